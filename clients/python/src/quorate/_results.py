"""Options and results of calls, which the blocking client and the asyncio client share."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from ._proto.mvcc_pb2 import KeyValue
from ._runtime import Headers


@dataclass(frozen=True)
class Replication:
    """Overrides the cluster's settings for one write, as in `Replication("ALL", 2, "rollback")`."""

    policy: str | None = None
    timeout: float | None = None
    on_timeout: Literal["report", "rollback"] | None = None

    def headers(self) -> Headers:
        timeout = None if self.timeout is None else f"{math.ceil(self.timeout * 1000)}ms"
        values = {"quorate-ack": self.policy, "quorate-ack-timeout": timeout, "quorate-on-timeout": self.on_timeout}
        return [(name, value) for name, value in values.items() if value is not None]


@dataclass(frozen=True)
class RangeResult:
    """Keys in order, and the revision at which they were read. `more` is true if the limit omitted some."""

    kvs: Sequence[KeyValue]
    revision: int
    more: bool
    count: int = 0
    """The number of keys in the range, regardless of the limit."""


@dataclass(frozen=True)
class WriteResult:
    """The result of a put, delete or txn. It is false if a compare failed."""

    revision: int
    acked: str
    """The failure domains that acknowledged the write, under a replication policy."""
    degraded: str
    """The failure domains that the leader did not wait for."""
    succeeded: bool = True
    deleted: int = 0
    kvs: Sequence[KeyValue] = ()
    """The keys that the gets of a txn found. Missing keys are omitted."""
    reads: Sequence[Sequence[KeyValue]] = ()
    """One list for each get of the branch that ran, in order. The list is empty if the key is missing."""

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True)
class Status:
    """The state of the member that the client is connected to. `leader` is 0 if the member knows no leader."""

    version: str
    """The release of etcd whose API the member serves."""
    cluster_id: int
    member_id: int
    leader: int
    revision: int
    db_size: int
    db_size_in_use: int
    errors: Sequence[str]
