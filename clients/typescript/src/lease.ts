// Leases that renew themselves.

import type { Connection } from "./connection.js";
import { closedError, expectQuorateError, notApplied } from "./errors.js";
import { Lease as LeaseService } from "./generated/etcd/etcdserverpb/lease_pb.js";
import { Backoff, REQUIRE_LEADER, retry, send } from "./retry.js";
import { Deadline, resultBefore, sharedController, sleep } from "./time.js";

/** The client considers a lease lost slightly before its TTL ends, because clocks differ in speed. */
const TRUSTED_FRACTION = 0.95;
const CLOSE_TIMEOUT_MS = 2_000;

export class Lease {
  readonly #ended = sharedController();
  #revocation?: Promise<void>;

  constructor(
    private readonly connection: Connection,
    readonly id: bigint,
    readonly ttlMs: number,
    /** Counted from before the request that granted or last renewed the lease. */
    private expiry: Deadline,
    private readonly onRevoked: () => void,
  ) {}

  /** Aborted when the lease is revoked or may have expired. */
  get ended(): AbortSignal {
    return this.#ended.signal;
  }

  /** Unlike `ended`, this is also correct just after a pause, when the timers have not fired yet. */
  get isValid(): boolean {
    return !this.ended.aborted && !this.expiry.hasPassed;
  }

  /** Renews the lease now if its grant was slow, for example because of an election. */
  async renewIfOld(deadline: Deadline): Promise<void> {
    if (this.expiry.leftMs < this.ttlMs / 2) await this.#renew(deadline);
  }

  /** Renews the lease until it ends. Even a refused login is retried, because the Secret may be updated. */
  async keepAlive(): Promise<void> {
    let backoff = new Backoff(this.connection);
    while (this.isValid) {
      await sleep(Math.max(0, this.expiry.leftMs - (this.ttlMs * 2) / 3), this.ended, { isBackground: true });
      if (!this.isValid) break;
      try {
        await this.#renew(this.expiry);
        backoff = new Backoff(this.connection);
      } catch (caught) {
        if (expectQuorateError(caught).reason === "LEASE_NOT_FOUND" || this.connection.closed.aborted) break;
        await backoff.wait(this.expiry, this.ended);
      }
    }
    await this.revoke();
  }

  /** Ends the lease and deletes its keys. This never fails: if the cluster is unreachable, the lease expires. */
  revoke(deadline = new Deadline(Math.min(this.ttlMs, this.connection.timeoutMs))): Promise<void> {
    const call = {
      method: LeaseService.method.leaseRevoke,
      request: { ID: this.id },
      headers: REQUIRE_LEADER,
      deadline,
    };
    this.#revocation ??= send(this.connection, "repeatable", call).then(this.onRevoked, this.onRevoked);
    this.#ended.abort();
    return this.#revocation;
  }

  async #renew(deadline: Deadline): Promise<void> {
    this.expiry = await retry(this.connection, "readOnly", { deadline, signal: this.ended }, async (route) => {
      const expiry = new Deadline(this.ttlMs * TRUSTED_FRACTION);
      const headers = { ...route.login.headers, ...REQUIRE_LEADER };
      // On the wire, a stream with one request and one response is a unary call.
      const method = LeaseService.method.leaseKeepAlive;
      const { response } = await route.link.call(
        method,
        { ID: this.id },
        headers,
        deadline.within(this.ttlMs / 3),
        this.ended,
      );
      if (response.TTL <= 0n) throw notApplied("LEASE_NOT_FOUND", "the lease has expired or was revoked");
      return expiry;
    });
  }
}

/** The leases of one client. */
export class Leases {
  readonly #held = new Set<Lease>();
  #isClosing = false;

  constructor(private readonly connection: Connection) {}

  async grant(ttlSeconds: number, deadline: Deadline, signal?: AbortSignal): Promise<Lease> {
    if (this.#isClosing) throw closedError();
    const expiry = new Deadline(ttlSeconds * 1000 * TRUSTED_FRACTION);
    const request = { TTL: BigInt(ttlSeconds) };
    const call = { method: LeaseService.method.leaseGrant, request, headers: REQUIRE_LEADER, deadline, signal };
    // The grant is safe to retry: if a response is lost, the extra lease has no keys and expires.
    const { ID, TTL } = (await send(this.connection, "readOnly", call)).response;
    const lease: Lease = new Lease(this.connection, ID, Number(TTL) * 1000, expiry, () => this.#held.delete(lease));
    this.#held.add(lease);
    try {
      if (this.#isClosing) throw closedError();
      await lease.renewIfOld(deadline);
    } catch (error) {
      void lease.revoke();
      throw error;
    }
    void lease.keepAlive();
    return lease;
  }

  /** Revokes all leases, and refuses new ones. */
  async close(): Promise<void> {
    this.#isClosing = true;
    await resultBefore(new Deadline(CLOSE_TIMEOUT_MS), Promise.all([...this.#held].map((lease) => lease.revoke())));
  }
}
