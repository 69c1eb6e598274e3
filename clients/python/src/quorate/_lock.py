"""Fenced locks and elections."""

import math
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TypeVar

from ._encoding import Data
from ._errors import NotAppliedError, QuorateError, Reason
from ._keys import Keys
from ._lease import Lease
from ._link import Headers
from ._proto.election_pb2 import CampaignRequest
from ._proto.lock_pb2 import LockRequest
from ._retry import Call, Deadline, Safety, deadline_for
from ._session import Session

AnyLock = TypeVar("AnyLock", bound="Lock")

# How long a waiter that gives up tries to revoke its lease.
ABANDON_TIMEOUT = 1.0


class Lock(Keys):
    """A held lock. Leaving a `with` block releases it.

    Its writes and transactions are fenced: once the lock is lost, they change nothing and fail with reason LOCK_LOST.
    The event `lost` is set when the lock was released or may have expired. `fence` is the fencing token.
    """

    def __init__(self, session: Session, lease: Lease, key: bytes, fence: str) -> None:
        super().__init__(session)
        self.fence = fence
        self.lost: threading.Event = lease.lost
        self._lease = lease
        self._key = key
        threading.Thread(target=self._monitor_key, name="quorate-lock", daemon=True).start()

    def release(self) -> None:
        """Give up the lock. If the cluster is unreachable, the lock expires instead."""
        self._lease.revoke()

    def __enter__(self: AnyLock) -> AnyLock:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def _monitor_key(self) -> None:
        """Notice a lock that was broken by deleting its key, which leaves the lease alive."""
        while not self.lost.wait(self._lease.ttl / 3):
            with suppress(QuorateError):
                if self.get(self._key) is None:
                    self.lost.set()

    @contextmanager
    def _fenced(self) -> Iterator[Headers]:
        try:
            yield [("quorate-fence", self.fence)]
        except QuorateError as error:
            if error.reason in (Reason.LOCK_LOST, Reason.RESTORED):
                self.lost.set()
            raise


class Leadership(Lock):
    """A won election: a lock whose holder publishes a value. Releasing it resigns."""

    def proclaim(self, value: Data, *, timeout: float | None = None) -> None:
        """Change the published value."""
        # Unlike the Proclaim RPC, a put has a request ID, so a delayed retry cannot undo a later value.
        self.put(self._key, value, lease=self._lease, timeout=timeout)


def acquire(
    session: Session, method: str, request: LockRequest | CampaignRequest, ttl: float, timeout: float | None
) -> tuple[Lease, bytes, str]:
    """Wait in the queue, and join it again if the lease expires meanwhile. Return lease, key and fence."""
    if not request.name:
        raise ValueError("name is empty: locks and elections need one")
    deadline = deadline_for(timeout, math.inf)
    while True:
        lease = session.grant(ttl, Deadline(min(deadline.left, session.connection.timeout)))
        request.lease, is_held = lease.id, False
        try:
            # A failed wait has no effect, because its lease is revoked.
            reply = session.send(Safety.READ_ONLY, Call(method, request, deadline))
            if "quorate-fence" not in reply.trailers:
                message = "no fencing token: the server is not Quorate, or the name is too long"
                raise NotAppliedError(Reason.UNSUPPORTED, message)
            if is_held := not lease.lost.is_set():
                return lease, b"%s/%x" % (request.name, lease.id), reply.trailers["quorate-fence"]
        except QuorateError as error:
            if deadline.left == 0:
                raise NotAppliedError(
                    error.reason, f"timed out waiting for {request.name!r}: {error.message}"
                ) from None
            if error.reason is not Reason.LEASE_NOT_FOUND:
                raise
        finally:
            if not is_held:
                lease.revoke(ABANDON_TIMEOUT)
