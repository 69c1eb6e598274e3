// Fences, and the scopes in which writes carry them.

import { AsyncLocalStorage } from "node:async_hooks";
import { inspect } from "node:util";

import { percentDecoded } from "./bytes.js";
import { invalidArgument, type QuorateError } from "./errors.js";
import type { Session } from "./session.js";
import type { Deadline } from "./time.js";

/** The condition that a lock is still held. */
export interface Fence {
  /** LOCK-KEY@INCARNATION.TOKEN, as it is sent to members. */
  readonly text: string;
  readonly key: Buffer;
  readonly incarnation: bigint;
  /** The revision that created the key. */
  readonly token: bigint;
  /** Absent if the fence came from another process. */
  readonly holder?: Holder;
}

/** What this process knows about a lock that it has acquired. */
export interface Holder {
  /** Aborted with LOCK_LOST when the lock is lost or released. */
  readonly signal: AbortSignal;
  /** Returns the reason of `signal`, and also detects an expiry whose timer has not fired yet. */
  loss(): QuorateError | undefined;
  reportLost(cause: string): void;
  /** Whether a client is connected to the lock's cluster. */
  sharesClusterWith(session: Session, deadline: Deadline): Promise<boolean>;
}

/** The fences of the enclosing locks, outermost first. All clients of the process share the scopes. */
const scopes = new AsyncLocalStorage<readonly Fence[]>();

export function parseFence(name: string, given: string): Fence {
  const text = typeof given === "string" ? given.trim() : "";
  const [, key, incarnation, token] = /^([ -~]+)@(\d{1,19})\.(\d{1,18})$/.exec(text) ?? [];
  if (!key || !incarnation || !token) {
    throw invalidArgument(`${name} is ${inspect(given)}: pass the fence of a lock, which is KEY@INCARNATION.TOKEN`);
  }
  return { text, key: percentDecoded(key), incarnation: BigInt(incarnation), token: BigInt(token) };
}

/** Parses a list of fences that is separated by commas. */
export function parseFences(name: string, given: string): Fence[] {
  return (typeof given === "string" ? given.split(",") : [given]).map((one) => parseFence(name, one));
}

/** Returns the name of a fence's lock. */
export function lockNameOf({ key }: Fence): Buffer {
  return key.subarray(0, key.lastIndexOf("/"));
}

/** Returns the fences of the caller's scope. The outermost scope is that of `quoratectl lock`, if there is one. */
export function fencesInScope(): readonly Fence[] {
  const fences = scopes.getStore();
  if (fences) return fences;
  const inherited = process.env.QUORATE_FENCE;
  return inherited ? parseFences("QUORATE_FENCE", inherited) : [];
}

/** Runs `body`, and every task that it starts, in a scope with exactly these fences. */
export function runInScope<T>(fences: readonly Fence[], body: () => T): T {
  return scopes.run(fences, body);
}

/**
 * Runs `body`, and every task that it starts, outside the scopes of all enclosing locks. Its writes are fenced only by
 * locks that it acquires itself, and by a `Lock` or `withFence` that it writes through.
 */
export function withoutFence<T>(body: () => T): T {
  return runInScope([], body);
}
