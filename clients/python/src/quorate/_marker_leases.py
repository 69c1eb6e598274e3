"""The leases that delete idempotency markers after their retention. They are never renewed or revoked."""

import math
import threading
from dataclasses import dataclass
from functools import partial

from ._connection import Connection
from ._proto.lease_pb2 import LeaseGrantRequest, LeaseGrantResponse
from ._retry import Call, Deadline, Safety, obtain, send
from ._runtime import SingleFlight

# Limits the number of keys that expire at once.
MAX_MARKERS = 1000


@dataclass
class _SharedLease:
    id: int
    usable: Deadline
    markers: int = 0


class MarkerLeases:
    """Attaches all markers that are created within a tenth of the retention period to the same lease."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._mutex = threading.Lock()
        self._by_retention: dict[float, _SharedLease] = {}
        message = "timed out waiting for a lease for idempotency keys"
        self._granting: SingleFlight[None] = SingleFlight(connection.runtime, "quorate-grant", message)

    async def get(self, retention: float, deadline: Deadline) -> int:
        refill = partial(self._grant, retention, deadline)
        return await obtain(partial(self._take, retention), self._granting, refill, deadline)

    def forget(self, retention: float) -> None:
        with self._mutex:
            self._by_retention.pop(retention, None)

    def _take(self, retention: float) -> int | None:
        with self._mutex:
            lease = self._by_retention.get(retention)
            if lease is None or lease.markers >= MAX_MARKERS or lease.usable.left == 0:
                return None
            lease.markers += 1
            return lease.id

    async def _grant(self, retention: float, deadline: Deadline) -> None:
        # Half of the extra minute is for the grant, and half for the write that uses the lease last.
        usable, request = Deadline(retention / 10 + 30), LeaseGrantRequest(TTL=math.ceil(retention * 1.1) + 60)
        call = Call("/etcdserverpb.Lease/LeaseGrant", request, deadline)
        granted = LeaseGrantResponse.FromString((await send(self._connection, Safety.READ_ONLY, call)).data)
        with self._mutex:
            self._by_retention[retention] = _SharedLease(granted.ID, usable)
