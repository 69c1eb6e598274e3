// The data by which the client classifies errors. This file contains no logic.

/** Why a call can fail. The manual's error reference describes each reason. */
export const REASONS = [
  "ABORTED",
  "ALREADY_APPLIED",
  "COMMITTING",
  "COMPACTED",
  "CONFIGURATION",
  "CONFLICT",
  "INVALID_ARGUMENT",
  "KEY_LOCKED",
  "LEASE_NOT_FOUND",
  "LOCK_BUSY",
  "LOCK_LOST",
  "NOT_REPLICATED",
  "NOT_SERVING",
  "NO_LEADER",
  "NO_QUORUM",
  "NO_SPACE",
  "OTHER",
  "OVERLOADED",
  "PERMISSION_DENIED",
  "QUOTA_EXCEEDED",
  "RATE_LIMITED",
  "REPLICA",
  "RESPONSE_LOST",
  "RESTORED",
  "ROLLED_BACK",
  "SESSION_EXPIRED",
  "TOO_MANY_SESSIONS",
  "TRANSACTION_FINISHED",
  "TRANSACTION_UNKNOWN",
  "UNAUTHENTICATED",
  "UNAVAILABLE",
  "UNSUPPORTED",
] as const;

export const OUTCOMES = ["NOT_APPLIED", "APPLIED", "UNKNOWN"] as const;

/** After these reasons, the next attempt goes to another member. */
export const NEEDS_ANOTHER_MEMBER = ["NO_LEADER", "NOT_SERVING", "NO_QUORUM", "UNAVAILABLE", "REPLICA"] as const;

/** After these reasons, the next attempt goes to the same member. */
export const NEEDS_ANOTHER_ATTEMPT = ["KEY_LOCKED", "OVERLOADED"] as const;

/** Members store these results under the request ID, so no other attempt can have a different result. */
export const STORED_RESULTS = ["LOCK_LOST", "LEASE_NOT_FOUND", "RESPONSE_LOST"] as const;

/** The gRPC code, part of the text, reason and outcome of errors without trailers. The first match applies. */
export const ERRORS_BY_TEXT = [
  // These texts come from @grpc/grpc-js. With the first, it did not send the call.
  ["UNAVAILABLE", "No connection established", "UNAVAILABLE", "NOT_APPLIED"],
  ["INTERNAL", "Write error", "UNAVAILABLE", "UNKNOWN"],
  ["UNIMPLEMENTED", "No message received", "UNAVAILABLE", "UNKNOWN"],
  ["UNIMPLEMENTED", "Too many responses received", "OTHER", "UNKNOWN"],
  // The other rows are the same in all libraries.
  ["UNAVAILABLE", "etcdserver: no leader", "NO_LEADER", "NOT_APPLIED"],
  ["UNAVAILABLE", "waiting for index", "NOT_SERVING", "NOT_APPLIED"],
  ["UNAVAILABLE", "key is locked by", "KEY_LOCKED", "NOT_APPLIED"],
  ["UNAVAILABLE", "nothing was written", "NO_QUORUM", "NOT_APPLIED"],
  ["UNAVAILABLE", "no registers yet", "NO_QUORUM", "NOT_APPLIED"],
  ["UNAVAILABLE", "", "UNAVAILABLE", "UNKNOWN"],
  ["DEADLINE_EXCEEDED", "", "UNAVAILABLE", "UNKNOWN"],
  ["CANCELLED", "", "UNAVAILABLE", "UNKNOWN"],
  ["INTERNAL", "RST_STREAM", "UNAVAILABLE", "UNKNOWN"],
  ["RESOURCE_EXHAUSTED", "larger than max", "INVALID_ARGUMENT", "NOT_APPLIED"],
  ["RESOURCE_EXHAUSTED", "too many requests", "OVERLOADED", "NOT_APPLIED"],
  ["RESOURCE_EXHAUSTED", "database space exceeded", "NO_SPACE", "NOT_APPLIED"],
  ["RESOURCE_EXHAUSTED", "too many sessions", "TOO_MANY_SESSIONS", "NOT_APPLIED"],
  ["RESOURCE_EXHAUSTED", "too many leases", "TOO_MANY_SESSIONS", "NOT_APPLIED"],
  ["FAILED_PRECONDITION", "not supported for learner", "NOT_SERVING", "NOT_APPLIED"],
  ["FAILED_PRECONDITION", "history before restore", "RESTORED", "NOT_APPLIED"],
  ["FAILED_PRECONDITION", "the token is of cluster", "RESTORED", "NOT_APPLIED"],
  ["FAILED_PRECONDITION", "fence: ", "LOCK_LOST", "NOT_APPLIED"],
  ["FAILED_PRECONDITION", "request id: ", "SESSION_EXPIRED", "NOT_APPLIED"],
  ["FAILED_PRECONDITION", "needs cluster version", "UNSUPPORTED", "NOT_APPLIED"],
  ["FAILED_PRECONDITION", "", "OTHER", "NOT_APPLIED"],
  ["NOT_FOUND", "lease not found", "LEASE_NOT_FOUND", "NOT_APPLIED"],
  ["NOT_FOUND", "every participant has ended", "TRANSACTION_FINISHED", "NOT_APPLIED"],
  ["NOT_FOUND", "", "OTHER", "NOT_APPLIED"],
  ["OUT_OF_RANGE", "has been compacted", "COMPACTED", "NOT_APPLIED"],
  ["ABORTED", "rolled back", "ROLLED_BACK", "NOT_APPLIED"],
  ["ALREADY_EXISTS", "request id: ", "RESPONSE_LOST", "APPLIED"],
  ["UNKNOWN", "session is expired", "LEASE_NOT_FOUND", "NOT_APPLIED"],
  ["ALREADY_EXISTS", "the write is committed", "NOT_REPLICATED", "APPLIED"],
  ["UNKNOWN", "the write is committed", "NOT_REPLICATED", "APPLIED"],
  ["ALREADY_EXISTS", "the write was applied", "RESPONSE_LOST", "APPLIED"],
  ["UNKNOWN", "the write was applied", "RESPONSE_LOST", "APPLIED"],
  ["ALREADY_EXISTS", "the request was executed", "RESPONSE_LOST", "APPLIED"],
  ["UNKNOWN", "the request was executed", "RESPONSE_LOST", "APPLIED"],
  ["UNAUTHENTICATED", "", "UNAUTHENTICATED", "NOT_APPLIED"],
  ["PERMISSION_DENIED", "", "PERMISSION_DENIED", "NOT_APPLIED"],
  ["UNIMPLEMENTED", "", "UNSUPPORTED", "NOT_APPLIED"],
  ["INVALID_ARGUMENT", "user name is empty", "UNAUTHENTICATED", "NOT_APPLIED"],
  ["INVALID_ARGUMENT", "revision of auth store is old", "UNAUTHENTICATED", "NOT_APPLIED"],
  ["INVALID_ARGUMENT", "authentication failed", "UNAUTHENTICATED", "NOT_APPLIED"],
  ["INVALID_ARGUMENT", "", "INVALID_ARGUMENT", "NOT_APPLIED"],
] as const;

/** A part of the text with which a member cancels a watch, and the reason. The first match applies. */
export const WATCH_CANCELLATIONS = [
  ["invalid auth token", "UNAUTHENTICATED"],
  ["user name is empty", "UNAUTHENTICATED"],
  ["permission denied", "PERMISSION_DENIED"],
  ["etcdserver: quota exceeded", "QUOTA_EXCEEDED"],
  ["ResourceExhausted", "OVERLOADED"],
] as const;
