"""Errors, typed by whether the call took effect."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any, ClassVar
from urllib.parse import unquote_to_bytes

from grpc import StatusCode as Code

from ._error_table import NEEDS_ANOTHER_MEMBER as NEEDS_ANOTHER_MEMBER
from ._error_table import TRANSIENT as TRANSIENT
from ._error_table import Outcome as Outcome
from ._error_table import Reason as Reason


class AbortKind(Enum):
    """Why a transaction across clusters was aborted. The manual's error reference describes each kind."""

    UNSPECIFIED = "UNSPECIFIED"
    CONFLICT = "CONFLICT"
    COMPARE_FAILED = "COMPARE_FAILED"
    ROW_COUNT_MISMATCH = "ROW_COUNT_MISMATCH"
    STATEMENT_FAILED = "STATEMENT_FAILED"
    INVALID_SHARE = "INVALID_SHARE"
    PERMISSION_DENIED = "PERMISSION_DENIED"
    UNAVAILABLE = "UNAVAILABLE"
    LOCK_LOST = "LOCK_LOST"
    NO_SPACE = "NO_SPACE"
    ADMINISTRATIVE = "ADMINISTRATIVE"


@dataclass(frozen=True)
class AbortCause:
    """The cause of an error with reason ABORTED. Fields that do not apply are empty."""

    kind: AbortKind
    participant: str
    retryable: bool
    """Whether the same shares may commit if they are executed again."""
    statement: str
    sqlstate: str
    key: bytes
    """The key that was locked or that failed its compare."""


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

    @property
    def revision(self) -> int | None:
        """The revision of the write for an AppliedError, or of the compaction for a watch, if it is known."""
        return int(self.details["revision"]) if "revision" in self.details else None

    @property
    def blocking_key(self) -> bytes | None:
        """With reason LOCK_BUSY, the oldest key in the lock's queue."""
        return unquote_to_bytes(self.details["blocking-key"]) if "blocking-key" in self.details else None

    @property
    def abort_cause(self) -> AbortCause | None:
        """With reason ABORTED, the cause. A transaction that was restored from a backup has none."""
        if "cause" not in self.details:
            return None
        return AbortCause(
            AbortKind[self.details["cause"]],
            self.details.get("participant", ""),
            self.details.get("retryable") == "true",
            self.details.get("statement", ""),
            self.details.get("sqlstate", ""),
            self.details.get("key", "").encode(errors="surrogateescape"),
        )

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


ERROR_CLASSES = {cls.outcome: cls for cls in (NotAppliedError, AppliedError, UnknownOutcomeError)}


class RpcFailure(Exception):
    """The gRPC status of one failed attempt. Applications never see this class."""

    def __init__(self, code: Code, message: str, trailers: Mapping[str, Any]) -> None:
        super().__init__(code, message)
        self.code, self.message, self.trailers = code, message, trailers


def with_outcome(error: QuorateError, outcome: Outcome) -> QuorateError:
    return ERROR_CLASSES[outcome](error.reason, error.message, error.details)


def closed_error(what: str = "client") -> QuorateError:
    return NotAppliedError(Reason.CONFIGURATION, f"the {what} is closed")


def disconnected_error() -> QuorateError:
    return NotAppliedError(Reason.UNAVAILABLE, "the connection was closed")
