"""The Python client for Quorate. Start with `Client`; `op` builds the parts of transactions."""

from . import op
from ._client import Client
from ._errors import AppliedError, NotAppliedError, Outcome, QuorateError, Reason, UnknownOutcomeError
from ._keys import Keys, RangeResult, Replication, WriteResult
from ._lease import Lease
from ._lock import Leadership, Lock
from ._proto.mvcc_pb2 import Event, KeyValue
from ._transaction import Committed, Share
from ._watch import Watch

__all__ = [
    "AppliedError",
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
    "Share",
    "UnknownOutcomeError",
    "Watch",
    "WriteResult",
    "op",
]
