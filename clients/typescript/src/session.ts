// Sends the calls of one client, with its request IDs and session tokens.

import type { DescMessage } from "@bufbuild/protobuf";

import { checkInteger } from "./arguments.js";
import { quorateValue } from "./classify.js";
import type { Connection } from "./connection.js";
import { expectQuorateError, hasReason } from "./errors.js";
import { Lease } from "./generated/etcd/etcdserverpb/lease_pb.js";
import { Leases } from "./lease.js";
import type { Reply } from "./link.js";
import { RequestIds } from "./request-ids.js";
import { type Call, REQUIRE_LEADER, type Safety, send } from "./retry.js";
import { Deadline, MAX_DELAY_MS } from "./time.js";
import { parseToken, type Tokens, withResponseToken, withToken } from "./tokens.js";

export class Session {
  readonly leases: Leases;
  readonly #requestIds: RequestIds;
  #tokens: Tokens = [];

  constructor(readonly connection: Connection) {
    this.leases = new Leases(connection);
    this.#requestIds = new RequestIds(this.leases);
  }

  get token(): string {
    return this.#tokens[0]?.text ?? "";
  }

  advance(given: string): void {
    const token = typeof given === "string" ? given.trim() : given;
    if (token !== "") this.#tokens = withToken(this.#tokens, parseToken(token), "first");
  }

  deadline(timeoutMs = this.connection.timeoutMs): Deadline {
    return new Deadline(checkInteger("timeoutMs", timeoutMs, 1, MAX_DELAY_MS));
  }

  /** Asks a member for the ID of its cluster, with a call that needs no permission. */
  async fetchClusterId(deadline: Deadline): Promise<bigint | undefined> {
    const call = { method: Lease.method.leaseTimeToLive, request: {}, headers: REQUIRE_LEADER, deadline };
    return (await send(this.connection, "readOnly", call)).response.header?.clusterId;
  }

  /** Sends a call and records its token. By default it includes all earlier tokens, because the primary serves it. */
  async send<I extends DescMessage, O extends DescMessage>(
    safety: Safety,
    call: Call<I, O>,
    included = this.#tokens,
  ): Promise<Reply<O>> {
    try {
      const reply = await send(this.connection, safety, call);
      this.#tokens = withResponseToken(this.#tokens, quorateValue(reply.trailers, "session"), included);
      return reply;
    } catch (caught) {
      const { outcome, details } = expectQuorateError(caught);
      if (outcome === "APPLIED") this.#tokens = withResponseToken(this.#tokens, details.sessionToken, included);
      throw caught;
    }
  }

  /** Reads at a level that is weaker than linearizable. The read still includes everything that the tokens cover. */
  async readWeakly<I extends DescMessage, O extends DescMessage>(
    call: Call<I, O>,
    consistency: string,
  ): Promise<Reply<O>> {
    // A request carries one token. With tokens of several clusters, repeat the read until one includes all the others.
    for (let remaining = this.#tokens; ;) {
      const [token, ...others] = remaining;
      const headers = { "quorate-consistency": consistency, ...(token && { "quorate-session": token.text }) };
      try {
        const reply = await this.send("readOnly", { ...call, headers }, token ? [token] : []);
        if (others.length === 0) return reply;
        remaining = withResponseToken(others, quorateValue(reply.trailers, "session"), []);
      } catch (caught) {
        if (expectQuorateError(caught).reason === "RESTORED") {
          this.#tokens = this.#tokens.filter((kept) => kept.text !== token?.text);
        }
        throw caught;
      }
    }
  }

  /** Retries a write so that it takes effect at most once. */
  async write<I extends DescMessage, O extends DescMessage>(call: Call<I, O>): Promise<Reply<O>> {
    for (;;) {
      try {
        return await this.#sendWithRequestId(call);
      } catch (caught) {
        const error = expectQuorateError(caught);
        if (error.outcome !== "NOT_APPLIED") throw error;
        // Send without an ID, because storing the ID needs space and deletes must work in a full store.
        if (hasReason(error, ["NO_SPACE", "TOO_MANY_SESSIONS"])) return this.send("unrepeatable", call);
        if (error.reason !== "SESSION_EXPIRED") throw error;
      }
    }
  }

  async #sendWithRequestId<I extends DescMessage, O extends DescMessage>(call: Call<I, O>): Promise<Reply<O>> {
    const id = await this.#requestIds.take(call.deadline);
    try {
      return await this.send("deduplicated", { ...call, headers: { ...call.headers, "quorate-request-id": id.text } });
    } catch (caught) {
      if (expectQuorateError(caught).reason === "SESSION_EXPIRED") void id.lease.revoke();
      throw caught;
    } finally {
      id.finish();
    }
  }
}
