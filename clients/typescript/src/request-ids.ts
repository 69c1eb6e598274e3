// Assigns request IDs, with which members apply a write at most once.

import { expectQuorateError, isTransient, notApplied } from "./errors.js";
import type { Lease, Leases } from "./lease.js";
import { Deadline, resultBefore } from "./time.js";

const SESSION_TTL_SECONDS = 60;
/** How many results a member stores for one lease. */
const WINDOW = 32;
/** Lets a grant with the caller's deadline report its own, more specific error. */
const GRANT_MARGIN_MS = 20;

/** The request numbers of one lease. */
interface Numbering {
  readonly lease: Lease;
  readonly unfinished: Set<number>;
  last: number;
  usedAt: number;
}

export interface RequestId {
  readonly text: string;
  readonly lease: Lease;
  /** Reports that the write will not be sent again, so that members may discard its result. */
  finish(): void;
}

export class RequestIds {
  #numberings: Numbering[] = [];
  #granting?: Promise<void>;

  constructor(private readonly leases: Leases) {}

  /** Returns an ID that evicts the stored result of no unfinished write. Grants another lease if that needs one. */
  async take(deadline: Deadline): Promise<RequestId> {
    for (;;) {
      const id = this.#takeFromCurrentLeases();
      if (id) return id;
      if (deadline.hasPassed) throw notApplied("UNAVAILABLE", "timed out waiting for a lease for request IDs");
      this.#granting ??= this.#addLease(deadline).finally(() => (this.#granting = undefined));
      try {
        await resultBefore(new Deadline(deadline.leftMs + GRANT_MARGIN_MS), this.#granting);
      } catch (caught) {
        // The grant may have had the earlier deadline of another caller.
        if (!isTransient(expectQuorateError(caught)) || deadline.hasPassed) throw caught;
      }
    }
  }

  #takeFromCurrentLeases(): RequestId | undefined {
    // Revoke the extra leases of an earlier burst of writes, because a cluster has a limited number of sessions.
    for (const { lease, unfinished, usedAt } of this.#numberings.slice(1)) {
      if (unfinished.size === 0 && performance.now() - usedAt >= SESSION_TTL_SECONDS * 1000) void lease.revoke();
    }
    this.#numberings = this.#numberings.filter(({ lease }) => lease.isValid);
    const numbering = this.#numberings.find(({ last, unfinished }) => !unfinished.has(last + 1 - WINDOW));
    if (!numbering) return undefined;
    const { lease, unfinished } = numbering;
    const number = ++numbering.last;
    numbering.usedAt = performance.now();
    unfinished.add(number);
    const text = `${BigInt.asUintN(64, lease.id).toString(16)}.${number}`;
    return { text, lease, finish: () => unfinished.delete(number) };
  }

  async #addLease(deadline: Deadline): Promise<void> {
    const lease = await this.leases.grant(SESSION_TTL_SECONDS, deadline);
    this.#numberings.push({ lease, unfinished: new Set(), last: 0, usedAt: performance.now() });
  }
}
