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
import {
  hasWrites,
  toTxnResult,
  type TxnResult,
  withFenceCompares,
  withOutcomeOfBranch,
  withoutFenceCompares,
} from "./txn.js";

const OPT_OUT = "to write without a fence, make the call inside withoutFence(() => ...)";

export class Writer {
  /** `fences` lists the outermost lock first. The last fence is sent as the header. */
  constructor(
    private readonly session: Session,
    private readonly fences: readonly Fence[],
  ) {}

  async txn(request: TxnRequest, replication: Headers, deadline: Deadline): Promise<TxnResult> {
    this.#checkHeld();
    const headers = { ...(await this.#fenceHeader(deadline)), ...replication };
    const outer = this.fences.slice(0, -1);
    const sent = outer.length > 0 ? withFenceCompares(request, outer) : request;
    const call = { method: KV.method.txn, request: sent, headers: { ...REQUIRE_LEADER, ...headers }, deadline };
    const isRead = Object.keys(headers).length === 0 && !hasWrites([...request.success, ...request.failure]);
    const reply = await (isRead ? this.session.send("readOnly", call) : this.session.write(call)).catch(
      (caught: unknown) => {
        throw this.#reportIfLost(withOutcomeOfBranch(request, expectQuorateError(caught)));
      },
    );
    const response = outer.length > 0 ? withoutFenceCompares(reply.response) : reply.response;
    if (response) return toTxnResult(response, reply.trailers);
    const description = `an enclosing lock (${namesOf(outer)}) is no longer held`;
    this.fences.at(-1)?.holder?.reportLost(description);
    throw notApplied("LOCK_LOST", `${description}: acquire the locks again and reread your data`);
  }

  async execute(request: ExecuteRequest, deadline: Deadline): Promise<Committed> {
    const isRepeat = request.clientId !== "";
    const clientId = request.clientId || newClientId();
    let transaction;
    try {
      // A repeat must reach the coordinator even without its lock, to learn the outcome of the first call.
      if (!isRepeat) this.#checkHeld();
      if (this.fences.length > 1) {
        const problem = `a transaction across clusters can carry one fence, but is inside ${namesOf(this.fences)}`;
        throw invalidArgument(
          `${problem}: use one lock, or choose one with withoutFence(() => client.withFence(lock.fence).execute(...))`,
        );
      }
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

  /** Returns the header of the last fence. Fails unless all fences can belong to this client's cluster. */
  async #fenceHeader(deadline: Deadline): Promise<Headers> {
    const last = this.fences.at(-1);
    if (!last) return {};
    for (const fence of this.fences) {
      if (fence.holder && !(await fence.holder.sharesClusterWith(this.session, deadline))) {
        const problem = `the lock ${namesOf([fence])} is in another cluster, and cannot fence this client`;
        throw invalidArgument(`${problem}: call execute on a client of the lock's cluster, or ${OPT_OUT}`);
      }
      // A restore can bring back the key of a lost lock, and members check only the incarnation in the header.
      if (fence.incarnation !== last.incarnation) {
        throw notApplied(
          "RESTORED",
          `the cluster was restored between the grants of ${namesOf([fence, last])}: acquire them again`,
        );
      }
    }
    return { "quorate-fence": last.text };
  }

  /** Passes a member's rejection of the header to the lock's holder, and returns the error for the caller. */
  #reportIfLost(error: QuorateError): QuorateError {
    const last = this.fences.at(-1);
    const isRejected = error.reason === "LOCK_LOST" || error.details.abortCause?.kind === "LOCK_LOST";
    if (!last || !(isRejected || error.reason === "RESTORED")) return error;
    last.holder?.reportLost(error.description);
    if (last.holder) return error;
    // The fence of another process does not name its cluster.
    const hint = `the lock ${namesOf([last])} is lost, or is in another cluster; ${OPT_OUT}`;
    return new QuorateError(error.reason, error.outcome, `${error.description}: ${hint}`, error.details);
  }
}

function namesOf(fences: readonly Fence[]): string {
  return fences.map((fence) => `"${lockNameOf(fence).toString()}"`).join(", ");
}
