// Sends writes under a fixed set of fences, and refuses those that the fences cannot protect.

import { expectQuorateError, invalidArgument, notApplied, QuorateError, withOutcome } from "./errors.js";
import { type Fence, lockNameOf } from "./fence.js";
import { KV, type TxnRequest } from "./generated/etcd/etcdserverpb/kv_pb.js";
import { Register } from "./generated/quorate/v1/register_pb.js";
import { type ExecuteRequest, Transactions } from "./generated/quorate/v1/transactions_pb.js";
import type { Headers } from "./link.js";
import { REQUIRE_LEADER } from "./retry.js";
import type { Session } from "./session.js";
import type { Deadline } from "./time.js";
import { type Committed, expectCommitted, newClientId } from "./transaction.js";
import { hasWrites, toTxnResult, type TxnResult } from "./txn.js";

const OPT_OUT = "to write without a fence, make the call inside withoutFence(() => ...)";

export class Writer {
  /** `fences` lists the outermost lock first. */
  constructor(
    private readonly session: Session,
    private readonly fences: readonly Fence[],
  ) {}

  async txn(request: TxnRequest, replication: Headers, deadline: Deadline): Promise<TxnResult> {
    this.#checkHeld();
    const headers = { ...(await this.#fenceHeader(deadline)), ...replication };
    const call = { method: KV.method.txn, request, headers: { ...REQUIRE_LEADER, ...headers }, deadline };
    const isRead = Object.keys(headers).length === 0 && !hasWrites([...request.success, ...request.failure]);
    const reply = await (isRead ? this.session.send("readOnly", call) : this.session.write(call)).catch(
      (caught: unknown) => {
        throw this.#reportIfLost(expectQuorateError(caught));
      },
    );
    return toTxnResult(reply.response, reply.trailers);
  }

  async execute(request: ExecuteRequest, deadline: Deadline): Promise<Committed> {
    const isRepeat = request.clientId !== "";
    const clientId = request.clientId || newClientId();
    let transaction;
    try {
      // A repeat must reach the coordinator even without its lock, to learn the outcome of the first call.
      if (!isRepeat) this.#checkHeld();
      const headers = { ...REQUIRE_LEADER, "allow-committing": "true", ...(await this.#fenceHeader(deadline)) };
      const call = { method: Transactions.method.execute, request: { ...request, clientId }, headers, deadline };
      transaction = (await this.session.send("repeatable", call)).response;
    } catch (caught) {
      const error = expectQuorateError(caught);
      // The refusal of a repeat says nothing about the first call.
      const isInDoubt = isRepeat && error.outcome === "NOT_APPLIED" && error.reason !== "INVALID_ARGUMENT";
      throw this.#reportIfLost(
        withOutcome(error, isInDoubt ? "UNKNOWN" : error.outcome, { ...error.details, clientId }),
      );
    }
    try {
      return expectCommitted(transaction);
    } catch (caught) {
      const error = expectQuorateError(caught);
      throw this.#reportIfLost(withOutcome(error, error.outcome, { ...error.details, clientId }));
    }
  }

  async writeRegister(key: Buffer, value: Buffer, deadline: Deadline): Promise<void> {
    if (this.fences.length > 0) {
      throw invalidArgument(
        `the lock ${namesOf(this.fences)} cannot fence a register: write a key instead, or ${OPT_OUT}`,
      );
    }
    const call = { method: Register.method.write, request: { key, value }, headers: {}, deadline };
    await this.session.send("unrepeatable", call);
  }

  /** Fails if this process already knows that one of the locks is lost or released. */
  #checkHeld(): void {
    const loss = this.fences.map(({ holder }) => holder?.loss()).find(Boolean);
    if (loss) throw notApplied(loss.reason, loss.description);
  }

  /** Returns the header of the fences. Fails unless all fences can belong to this client's cluster. */
  async #fenceHeader(deadline: Deadline): Promise<Headers> {
    if (this.fences.length === 0) return {};
    for (const fence of this.fences) {
      if (fence.holder && !(await fence.holder.sharesClusterWith(this.session, deadline))) {
        const problem = `the lock ${namesOf([fence])} is in another cluster, and cannot fence this client`;
        throw invalidArgument(`${problem}: take all locks in one cluster and call execute there, or ${OPT_OUT}`);
      }
    }
    return { "quorate-fence": this.fences.map(({ text }) => text).join(",") };
  }

  /**
   * Passes a member's rejection of a fence to its lock, and returns the error for the caller. The member does not say
   * which of several fences failed, so their holders find that out by themselves.
   */
  #reportIfLost(error: QuorateError): QuorateError {
    const isRejected = error.reason === "LOCK_LOST" || error.details.abortCause?.kind === "LOCK_LOST";
    if (!(isRejected || error.reason === "RESTORED")) return error;
    if (this.fences.length === 1) this.fences[0]?.holder?.reportLost(error.description);
    const foreign = this.fences.filter(({ holder }) => !holder);
    if (foreign.length === 0) return error;
    // The fence of another process does not name its cluster.
    const hint = `the lock ${namesOf(foreign)} may be lost, or in another cluster; ${OPT_OUT}`;
    return new QuorateError(error.reason, error.outcome, `${error.description}: ${hint}`, error.details);
  }
}

function namesOf(fences: readonly Fence[]): string {
  return fences.map((fence) => `"${lockNameOf(fence).toString()}"`).join(", ");
}
