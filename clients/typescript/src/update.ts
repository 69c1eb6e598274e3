// Optimistic read-modify-write: runs a function, and commits its writes only if the keys that it read are unchanged.

import { type Data, type KeyValue, toBytes } from "./bytes.js";
import {
  expectQuorateError,
  hasReason,
  invalidArgument,
  notApplied,
  type QuorateError,
  withOutcome,
} from "./errors.js";
import * as op from "./op.js";
import { type Deadline, sleep } from "./time.js";
import type { Share } from "./transaction.js";

const FIRST_BACKOFF_MS = 4;
const MAX_BACKOFF_MS = 250;
/** The longest delay after an abort, as a multiple of the duration of the attempt. */
const ABORT_DELAY_FACTOR = 4;

/** The argument of the function that `update` runs. Reads see one revision and the update's own writes. */
export interface Update {
  /** Returns the value of a key, or undefined if the key does not exist. */
  get(key: Data): Promise<Buffer | undefined>;
  /** Writes a key when the update commits. The key keeps its lease. */
  put(key: Data, value: Data): void;
  /** Deletes a key when the update commits. */
  delete(key: Data): void;
}

/** The argument of the function that `updateAcross` runs. Each operation names its participant. */
export interface UpdateAcross {
  get(participant: string, key: Data): Promise<Buffer | undefined>;
  put(participant: string, key: Data, value: Data): void;
  delete(participant: string, key: Data): void;
}

/** How one attempt reads and commits: within a cluster, or across clusters. */
export interface UpdateTarget {
  /** Whether keys can have leases, which must then be read before the keys are written. */
  readonly hasLeases: boolean;
  read(participant: string, key: Buffer): Promise<KeyValue | undefined>;
  /** Applies shares that write. Fails if a compare is false. */
  commit(shares: Share[]): Promise<void>;
  /** Evaluates shares that only compare. Fails if a compare is false. */
  validate(shares: Share[]): Promise<void>;
}

interface AccessedKey {
  readonly participant: string;
  readonly key: Buffer;
  read?: Promise<KeyValue | undefined>;
  /** The buffered write. Its value is undefined for a delete. */
  write?: { value: Buffer | undefined };
}

/** The reads and the buffered writes of one run of the function. */
class Attempt implements UpdateAcross {
  readonly #keys = new Map<string, AccessedKey>();
  #hasEnded = false;
  #pendingGets = 0;

  constructor(private readonly target: UpdateTarget) {}

  async get(participant: string, key: Data): Promise<Buffer | undefined> {
    const accessed = this.#access(participant, key);
    this.#pendingGets++;
    try {
      const value = accessed.write ? accessed.write.value : (await this.#read(accessed))?.value;
      return value && Buffer.from(value);
    } finally {
      this.#pendingGets--;
    }
  }

  put(participant: string, key: Data, value: Data): void {
    this.#access(participant, key).write = { value: toBytes(value, "value") };
  }

  delete(participant: string, key: Data): void {
    this.#access(participant, key).write = { value: undefined };
  }

  /** Commits the writes. If there are none or the function has failed, checks that the reads existed together. */
  async finish(hasFailed: boolean): Promise<void> {
    this.#hasEnded = true;
    // The code that waits for such a read may have writes of its own, without which the others must not commit.
    if (this.#pendingGets > 0 && !hasFailed) {
      throw invalidArgument("the update's function returned during a get, so nothing was written: await every get");
    }
    const keys = [...this.#keys.values()];
    const writes = !hasFailed && keys.some(({ write }) => write);
    // A failed read fails the attempt even if the function caught the error, because it then acted without the key.
    const needsRead = ({ read, write }: AccessedKey) =>
      read !== undefined || (writes && write?.value && this.target.hasLeases);
    const found = await Promise.all(keys.map(async (one) => (needsRead(one) ? this.#read(one) : undefined)));
    const shares = new Map<string, { participant: string; when: op.Compare[]; operations: op.Operation[] }>();
    for (const [at, { participant, key, read, write }] of keys.entries()) {
      const share = shares.get(participant) ?? { participant, when: [], operations: [] };
      const keepLease = Boolean(found[at]?.lease);
      if (read !== undefined) share.when.push(op.modRevision(key, "==", found[at]?.modRevision ?? 0));
      if (writes && write)
        share.operations.push(write.value ? op.put(key, write.value, { keepLease }) : op.delete(key));
      if (read !== undefined || writes) shares.set(participant, share);
    }
    if (writes) return this.target.commit([...shares.values()]);
    // A single linearizable read is consistent by itself.
    if (keys.filter(({ read }) => read !== undefined).length > 1)
      await this.target.validate([...shares.values()]).catch(failAsRead);
  }

  #access(participant: string, data: Data): AccessedKey {
    if (this.#hasEnded) throw invalidArgument("the update has ended: await all uses of it inside its function");
    const key = toBytes(data, "key");
    const id = `${key.toString("hex")} ${participant}`;
    const accessed = this.#keys.get(id) ?? { participant, key };
    this.#keys.set(id, accessed);
    return accessed;
  }

  #read(accessed: AccessedKey): Promise<KeyValue | undefined> {
    return (accessed.read ??= this.target.read(accessed.participant, accessed.key).catch(failAsRead));
  }
}

/** Runs `body` with a new target until an attempt meets no conflict. No attempt starts after the deadline. */
export async function runUpdate<T>(
  newTarget: () => UpdateTarget,
  body: (update: UpdateAcross) => T | Promise<T>,
  deadline: Deadline,
): Promise<T> {
  for (let count = 1, backoffMs = FIRST_BACKOFF_MS; ; count++, backoffMs = Math.min(2 * backoffMs, MAX_BACKOFF_MS)) {
    const start = performance.now();
    const attempt = new Attempt(newTarget());
    const [result] = await Promise.allSettled([(async () => body(attempt))()]);
    try {
      await attempt.finish(result.status === "rejected");
    } catch (caught) {
      const error = expectQuorateError(caught);
      if (isWorthRerunning(error)) {
        const longestMs = longestDelayMs(error, backoffMs, performance.now() - start, deadline);
        await sleep(Math.min(Math.random() * longestMs, deadline.leftMs));
        if (deadline.hasPassed) throw timeoutError(error, count);
        continue;
      }
      if (result.status === "fulfilled") throw error;
    }
    if (result.status === "rejected") throw result.reason;
    return result.value;
  }
}

export function staleReadsError(): QuorateError {
  return notApplied("CONFLICT", "another write changed a key that the update had read");
}

function failAsRead(caught: unknown): never {
  throw withOutcome(expectQuorateError(caught), "NOT_APPLIED");
}

function isWorthRerunning(error: QuorateError): boolean {
  if (error.outcome !== "NOT_APPLIED") return false;
  const { abortCause, succeeded } = error.details;
  if (error.reason !== "ABORTED") return hasReason(error, ["CONFLICT", "COMPACTED"]) || succeeded === false;
  return !abortCause || abortCause.retryable || ["COMPARE_FAILED", "UNSPECIFIED"].includes(abortCause.kind);
}

/**
 * Returns the limit of the random delay after a conflict. Attempts across clusters wait for each other's locks, so
 * their duration grows with the contention, and a fixed limit would let few of them commit.
 */
function longestDelayMs(conflict: QuorateError, backoffMs: number, attemptMs: number, deadline: Deadline): number {
  if (conflict.reason !== "ABORTED") return backoffMs;
  return Math.max(backoffMs, Math.min(ABORT_DELAY_FACTOR * attemptMs, deadline.leftMs / 2));
}

/** Returns CONFLICT, unless the last attempt was aborted by an outage or without a known cause. */
function timeoutError(last: QuorateError, attempts: number): QuorateError {
  const kind = last.details.abortCause?.kind ?? "UNSPECIFIED";
  if (last.reason === "ABORTED" && ["UNAVAILABLE", "UNSPECIFIED"].includes(kind)) return last;
  return notApplied(
    "CONFLICT",
    `the update timed out after ${attempts} attempts: ${last.description}; try later, or take a lock`,
  );
}
