"""Turns the failure of one attempt into a typed error.

Members send a reason and an outcome in trailers. The tables of texts are only for peers that cannot: etcd, older
members, gRPC itself, and etcd's watch protocol. No other module reads the text of an error.
"""

from grpc import StatusCode as Code

from ._errors import ERROR_CLASSES, Outcome, QuorateError, Reason, RpcFailure, UnknownOutcomeError

# Classifies errors without trailers by their code and text. The first matching row applies.
_FALLBACKS = [
    # gRPC did not send the call.
    (Code.UNAVAILABLE, "failed to connect to all addresses", Reason.UNAVAILABLE, Outcome.NOT_APPLIED),
    (Code.UNAVAILABLE, "etcdserver: no leader", Reason.NO_LEADER, Outcome.NOT_APPLIED),
    (Code.UNAVAILABLE, "waiting for index", Reason.NOT_SERVING, Outcome.NOT_APPLIED),
    (Code.UNAVAILABLE, "key is locked by", Reason.KEY_LOCKED, Outcome.NOT_APPLIED),
    (Code.UNAVAILABLE, "nothing was written", Reason.NO_QUORUM, Outcome.NOT_APPLIED),
    (Code.UNAVAILABLE, "no registers yet", Reason.NO_QUORUM, Outcome.NOT_APPLIED),
    (Code.UNAVAILABLE, "", Reason.UNAVAILABLE, Outcome.UNKNOWN),
    (Code.DEADLINE_EXCEEDED, "", Reason.UNAVAILABLE, Outcome.UNKNOWN),
    (Code.CANCELLED, "", Reason.UNAVAILABLE, Outcome.UNKNOWN),
    # A proxy reset the stream, for example because it was idle.
    (Code.INTERNAL, "RST_STREAM", Reason.UNAVAILABLE, Outcome.UNKNOWN),
    (Code.UNKNOWN, "Stream removed", Reason.UNAVAILABLE, Outcome.UNKNOWN),
    (Code.RESOURCE_EXHAUSTED, "larger than max", Reason.INVALID_ARGUMENT, Outcome.NOT_APPLIED),
    (Code.RESOURCE_EXHAUSTED, "too many requests", Reason.OVERLOADED, Outcome.NOT_APPLIED),
    (Code.RESOURCE_EXHAUSTED, "database space exceeded", Reason.NO_SPACE, Outcome.NOT_APPLIED),
    (Code.RESOURCE_EXHAUSTED, "too many sessions", Reason.TOO_MANY_SESSIONS, Outcome.NOT_APPLIED),
    (Code.RESOURCE_EXHAUSTED, "too many leases", Reason.TOO_MANY_SESSIONS, Outcome.NOT_APPLIED),
    (Code.FAILED_PRECONDITION, "not supported for learner", Reason.NOT_SERVING, Outcome.NOT_APPLIED),
    (Code.FAILED_PRECONDITION, "history before restore", Reason.RESTORED, Outcome.NOT_APPLIED),
    (Code.FAILED_PRECONDITION, "the token is of cluster", Reason.RESTORED, Outcome.NOT_APPLIED),
    (Code.FAILED_PRECONDITION, "fence: ", Reason.LOCK_LOST, Outcome.NOT_APPLIED),
    (Code.FAILED_PRECONDITION, "request id: ", Reason.SESSION_EXPIRED, Outcome.NOT_APPLIED),
    (Code.FAILED_PRECONDITION, "needs cluster version", Reason.UNSUPPORTED, Outcome.NOT_APPLIED),
    (Code.FAILED_PRECONDITION, "", Reason.OTHER, Outcome.NOT_APPLIED),
    (Code.NOT_FOUND, "lease not found", Reason.LEASE_NOT_FOUND, Outcome.NOT_APPLIED),
    (Code.NOT_FOUND, "every participant has ended", Reason.TRANSACTION_FINISHED, Outcome.NOT_APPLIED),
    (Code.NOT_FOUND, "", Reason.OTHER, Outcome.NOT_APPLIED),
    (Code.OUT_OF_RANGE, "has been compacted", Reason.COMPACTED, Outcome.NOT_APPLIED),
    (Code.ABORTED, "rolled back", Reason.ROLLED_BACK, Outcome.NOT_APPLIED),
    (Code.ALREADY_EXISTS, "request id: ", Reason.RESPONSE_LOST, Outcome.APPLIED),
    (Code.UNKNOWN, "session is expired", Reason.LEASE_NOT_FOUND, Outcome.NOT_APPLIED),
    (Code.ALREADY_EXISTS, "the write is committed", Reason.NOT_REPLICATED, Outcome.APPLIED),
    (Code.ALREADY_EXISTS, "the write was applied", Reason.RESPONSE_LOST, Outcome.APPLIED),
    (Code.ALREADY_EXISTS, "the request was executed", Reason.RESPONSE_LOST, Outcome.APPLIED),
    (Code.UNAUTHENTICATED, "", Reason.UNAUTHENTICATED, Outcome.NOT_APPLIED),
    (Code.PERMISSION_DENIED, "", Reason.PERMISSION_DENIED, Outcome.NOT_APPLIED),
    (Code.UNIMPLEMENTED, "", Reason.UNSUPPORTED, Outcome.NOT_APPLIED),
    (Code.INVALID_ARGUMENT, "user name is empty", Reason.UNAUTHENTICATED, Outcome.NOT_APPLIED),
    (Code.INVALID_ARGUMENT, "revision of auth store is old", Reason.UNAUTHENTICATED, Outcome.NOT_APPLIED),
    (Code.INVALID_ARGUMENT, "authentication failed", Reason.UNAUTHENTICATED, Outcome.NOT_APPLIED),
    (Code.INVALID_ARGUMENT, "", Reason.INVALID_ARGUMENT, Outcome.NOT_APPLIED),
]

_WATCH_CANCELLATIONS = {
    "invalid auth token": Reason.UNAUTHENTICATED,
    "user name is empty": Reason.UNAUTHENTICATED,
    "permission denied": Reason.PERMISSION_DENIED,
    "etcdserver: quota exceeded": Reason.QUOTA_EXCEEDED,
    "ResourceExhausted": Reason.OVERLOADED,
}


def classify(failure: RpcFailure | QuorateError) -> QuorateError:
    if isinstance(failure, QuorateError):
        return failure
    trailers = failure.trailers.items()
    details = {name.removeprefix("quorate-"): value for name, value in trailers if name.startswith("quorate-")}
    if "reason" in details:
        outcome = Outcome.__members__.get(details.pop("outcome", ""), Outcome.UNKNOWN)
        reason = Reason.__members__.get(details.pop("reason"), Reason.OTHER)
        return ERROR_CLASSES[outcome](reason, failure.message, details)
    for code, text, reason, outcome in _FALLBACKS:
        if failure.code is code and text in failure.message:
            return ERROR_CLASSES[outcome](reason, failure.message, details)
    return UnknownOutcomeError(Reason.OTHER, failure.message)


def watch_cancellation(cancel_reason: str) -> Reason:
    return next((reason for text, reason in _WATCH_CANCELLATIONS.items() if text in cancel_reason), Reason.OTHER)
