"""The Python client for Quorate. Start with `Client`, or with `aio.Client` under asyncio.

`op` builds the parts of transactions, and `quorate.testing` starts a member for an application's tests.
"""

from . import aio, op
from ._blocking import Cache, Client, Keys, Leadership, Lease, Lock, Scan, Update, UpdateAcross, Watch
from ._cache import Snapshot
from ._errors import (
    AbortCause,
    AbortKind,
    AppliedError,
    NotAppliedError,
    Outcome,
    QuorateError,
    Reason,
    UnknownOutcomeError,
)
from ._proto.mvcc_pb2 import Event, KeyValue
from ._results import RangeResult, Replication, Status, WriteResult
from ._scope import without_fence
from ._transaction import Committed, Share, uuid7

__all__ = [
    "AbortCause",
    "AbortKind",
    "AppliedError",
    "Cache",
    "Client",
    "Committed",
    "Event",
    "KeyValue",
    "Keys",
    "Leadership",
    "Lease",
    "Lock",
    "NotAppliedError",
    "Outcome",
    "QuorateError",
    "RangeResult",
    "Reason",
    "Replication",
    "Scan",
    "Share",
    "Snapshot",
    "Status",
    "UnknownOutcomeError",
    "Update",
    "UpdateAcross",
    "Watch",
    "WriteResult",
    "aio",
    "op",
    "uuid7",
    "without_fence",
]
