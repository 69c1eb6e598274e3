// The error of every failed call.

import { type OUTCOMES, type REASONS, TRANSIENT } from "./error-table.js";

/** Why a call failed. The manual's error reference describes each reason. */
export type Reason = (typeof REASONS)[number];

/** Whether a call took effect, considering all of its attempts. Only NOT_APPLIED makes it safe to call again. */
export type Outcome = (typeof OUTCOMES)[number];

/** Why a transaction across clusters was aborted. Fields that do not apply are empty. */
export interface AbortCause {
  /** A kind from the manual's error reference, such as "COMPARE_FAILED". */
  readonly kind: string;
  readonly participant: string;
  /** Whether the same shares may commit if they are executed again. */
  readonly retryable: boolean;
  /** The key that was locked or that failed its compare. */
  readonly key: Buffer;
  readonly statement: string;
  readonly sqlstate: string;
}

export interface ErrorDetails {
  /** With the outcome APPLIED, the revision of the write. With COMPACTED from a watch, that of the compaction. */
  readonly revision?: number;
  /** Whether the compares of a txn held, if it was executed. */
  readonly succeeded?: boolean;
  /** With LOCK_BUSY, the oldest key in the lock's queue. */
  readonly blockingKey?: Buffer;
  /** The cluster's ID of a transaction across clusters. */
  readonly transaction?: string;
  /** Repeating `execute` with this ID returns the outcome of the failed call. */
  readonly clientId?: string;
  readonly abortCause?: AbortCause;
  /** The session token that covers an applied write. */
  readonly sessionToken?: string;
}

export class QuorateError extends Error {
  override readonly name = "QuorateError";

  constructor(
    readonly reason: Reason,
    readonly outcome: Outcome,
    /** The message without the reason and the outcome. */
    readonly description: string,
    readonly details: ErrorDetails = {},
    options?: ErrorOptions,
  ) {
    super(`${description} (${reason}, outcome ${outcome})`, options);
  }
}

export function notApplied(reason: Reason, description: string, details?: ErrorDetails): QuorateError {
  return new QuorateError(reason, "NOT_APPLIED", description, details);
}

export function invalidArgument(description: string): QuorateError {
  return notApplied("INVALID_ARGUMENT", description);
}

export function closedError(): QuorateError {
  return notApplied("CONFIGURATION", "the client is closed: connect again");
}

export function withOutcome(error: QuorateError, outcome: Outcome, details = error.details): QuorateError {
  return new QuorateError(error.reason, outcome, error.description, details);
}

/** Returns a caught QuorateError, and throws anything else again. */
export function expectQuorateError(caught: unknown): QuorateError {
  if (caught instanceof QuorateError) return caught;
  throw caught;
}

export function hasReason(error: QuorateError, reasons: readonly Reason[]): boolean {
  return reasons.includes(error.reason);
}

/** Whether the same call may succeed later. */
export function isTransient(error: QuorateError): boolean {
  return hasReason(error, TRANSIENT);
}
