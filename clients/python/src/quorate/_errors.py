"""Errors, typed by whether the call took effect."""

from collections.abc import Mapping
from enum import Enum
from typing import Any, ClassVar

import grpc
from grpc import StatusCode as Code


class Outcome(Enum):
    """Whether a call took effect, considering all of its attempts."""

    NOT_APPLIED = "NOT_APPLIED"
    APPLIED = "APPLIED"
    UNKNOWN = "UNKNOWN"


class Reason(Enum):
    """Why a call failed. The manual's error reference describes each reason."""

    ABORTED = "ABORTED"
    COMMITTING = "COMMITTING"
    COMPACTED = "COMPACTED"
    CONFIGURATION = "CONFIGURATION"
    INVALID_ARGUMENT = "INVALID_ARGUMENT"
    KEY_LOCKED = "KEY_LOCKED"
    LEASE_NOT_FOUND = "LEASE_NOT_FOUND"
    LOCK_LOST = "LOCK_LOST"
    NOT_REPLICATED = "NOT_REPLICATED"
    NOT_SERVING = "NOT_SERVING"
    NO_LEADER = "NO_LEADER"
    NO_QUORUM = "NO_QUORUM"
    NO_SPACE = "NO_SPACE"
    OTHER = "OTHER"
    OVERLOADED = "OVERLOADED"
    PERMISSION_DENIED = "PERMISSION_DENIED"
    RESPONSE_LOST = "RESPONSE_LOST"
    RESTORED = "RESTORED"
    ROLLED_BACK = "ROLLED_BACK"
    SESSION_EXPIRED = "SESSION_EXPIRED"
    TOO_MANY_SESSIONS = "TOO_MANY_SESSIONS"
    UNAUTHENTICATED = "UNAUTHENTICATED"
    UNAVAILABLE = "UNAVAILABLE"
    UNSUPPORTED = "UNSUPPORTED"


NEEDS_ANOTHER_MEMBER = {Reason.NO_LEADER, Reason.NOT_SERVING, Reason.NO_QUORUM, Reason.UNAVAILABLE}
TRANSIENT = NEEDS_ANOTHER_MEMBER | {Reason.KEY_LOCKED, Reason.OVERLOADED}


class QuorateError(Exception):
    """A failed call. `details` holds values such as "revision", "succeeded", "transaction" and "client_id"."""

    outcome: ClassVar[Outcome] = Outcome.UNKNOWN

    def __init__(self, reason: Reason, message: str, details: Mapping[str, str] | None = None) -> None:
        super().__init__(reason, message)
        self.reason = reason
        self.message = message
        self.details = dict(details or {})

    @property
    def succeeded(self) -> bool | None:
        """Whether the compares of a txn held, if it was executed and the member said so."""
        return {"true": True, "false": False}.get(self.details.get("succeeded", ""))

    def __str__(self) -> str:
        return f"{self.message} ({self.reason.name}, outcome {self.outcome.name})"


class NotAppliedError(QuorateError):
    """The call changed nothing and never will."""

    outcome = Outcome.NOT_APPLIED


class AppliedError(QuorateError):
    """The write took effect, but its replication was not confirmed or its response was lost.

    If `succeeded` is False, the write was that of a txn's `otherwise` branch.
    """

    outcome = Outcome.APPLIED


class UnknownOutcomeError(QuorateError):
    """The call may have taken effect, or still may."""

    outcome = Outcome.UNKNOWN


_CLASSES = {cls.outcome: cls for cls in (NotAppliedError, AppliedError, UnknownOutcomeError)}

# For errors without details, such as those of release 0.1. The first match counts.
_FALLBACKS = [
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
    (Code.NOT_FOUND, "", Reason.OTHER, Outcome.NOT_APPLIED),
    (Code.OUT_OF_RANGE, "has been compacted", Reason.COMPACTED, Outcome.NOT_APPLIED),
    (Code.ABORTED, "rolled back", Reason.ROLLED_BACK, Outcome.NOT_APPLIED),
    (Code.ALREADY_EXISTS, "request id: ", Reason.RESPONSE_LOST, Outcome.APPLIED),
    (Code.UNKNOWN, "session is expired", Reason.LEASE_NOT_FOUND, Outcome.NOT_APPLIED),
    (Code.UNKNOWN, "the write is committed", Reason.NOT_REPLICATED, Outcome.APPLIED),
    (Code.UNKNOWN, "the write was applied", Reason.RESPONSE_LOST, Outcome.APPLIED),
    (Code.UNKNOWN, "the request was executed", Reason.RESPONSE_LOST, Outcome.APPLIED),
    (Code.UNAUTHENTICATED, "", Reason.UNAUTHENTICATED, Outcome.NOT_APPLIED),
    (Code.PERMISSION_DENIED, "", Reason.PERMISSION_DENIED, Outcome.NOT_APPLIED),
    (Code.UNIMPLEMENTED, "", Reason.UNSUPPORTED, Outcome.NOT_APPLIED),
    (Code.INVALID_ARGUMENT, "user name is empty", Reason.UNAUTHENTICATED, Outcome.NOT_APPLIED),
    (Code.INVALID_ARGUMENT, "revision of auth store is old", Reason.UNAUTHENTICATED, Outcome.NOT_APPLIED),
    (Code.INVALID_ARGUMENT, "authentication failed", Reason.UNAUTHENTICATED, Outcome.NOT_APPLIED),
    (Code.INVALID_ARGUMENT, "", Reason.INVALID_ARGUMENT, Outcome.NOT_APPLIED),
]


def with_outcome(error: QuorateError, outcome: Outcome) -> QuorateError:
    return _CLASSES[outcome](error.reason, error.message, error.details)


def trailers_of(call: Any) -> dict[str, Any]:
    return dict(call.trailing_metadata() or ())


def classify(error: grpc.RpcError | QuorateError) -> QuorateError:
    """Describe the failure of one attempt."""
    if isinstance(error, QuorateError):
        return error
    message = error.details() or ""
    trailers = trailers_of(error).items()
    details = {name.removeprefix("quorate-"): value for name, value in trailers if name.startswith("quorate-")}
    if "reason" in details:
        outcome = Outcome.__members__.get(details.pop("outcome", ""), Outcome.UNKNOWN)
        return _CLASSES[outcome](Reason.__members__.get(details.pop("reason"), Reason.OTHER), message, details)
    if error.code() is Code.UNAVAILABLE and message.startswith("failed to connect to all addresses"):
        return NotAppliedError(Reason.UNAVAILABLE, message)  # gRPC did not send it.
    for code, text, reason, outcome in _FALLBACKS:
        if error.code() is code and text in message:
            return _CLASSES[outcome](reason, message, details)
    return UnknownOutcomeError(Reason.OTHER, message)
