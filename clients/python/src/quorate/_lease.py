"""Leases that renew themselves."""

import math
import threading
from contextlib import suppress

from ._connection import Connection, Route
from ._errors import NotAppliedError, QuorateError, Reason
from ._proto import lease_pb2 as pb
from ._retry import MAX_BACKOFF, MIN_BACKOFF, REQUIRE_LEADER, Call, Deadline, Safety, retry, send

# A lease is given up slightly early, because clocks differ in speed.
TRUSTED_FRACTION = 0.95


class Lease:
    """A lease that is renewed in the background. Leaving a `with` block revokes it.

    The event `lost` is set when the lease was revoked or may have expired.
    """

    def __init__(self, connection: Connection, ttl: float, deadline: Deadline) -> None:
        if not 0 < ttl < math.inf:
            raise ValueError(f"ttl is {ttl}: pass a positive number of seconds")
        request = pb.LeaseGrantRequest(TTL=math.ceil(ttl))
        self._expiry = Deadline(request.TTL * TRUSTED_FRACTION)
        # A surplus lease from a retry is empty and expires.
        reply = send(connection, Safety.READ_ONLY, Call("/etcdserverpb.Lease/LeaseGrant", request, deadline))
        granted = pb.LeaseGrantResponse.FromString(reply.data)
        self.id: int = granted.ID
        self.ttl: int = granted.TTL
        self.lost = threading.Event()
        self.supports_request_ids = "quorate-session" in reply.trailers
        self._connection = connection
        if self._expiry.left < self.ttl / 2:  # The grant waited for an election, or raised the TTL.
            self._expiry = self._renew_before(deadline)
        threading.Thread(target=self._keep_alive, name="quorate-lease", daemon=True).start()

    def revoke(self, timeout: float | None = None) -> None:
        """End the lease and delete its keys. If the cluster is unreachable, the lease expires instead."""
        self.lost.set()
        deadline = Deadline(min(self.ttl, self._connection.timeout) if timeout is None else timeout)
        call = Call("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=self.id), deadline)
        with suppress(QuorateError):
            send(self._connection, Safety.REPEATABLE, call)

    def __enter__(self) -> "Lease":
        return self

    def __exit__(self, *_: object) -> None:
        self.revoke()

    def _keep_alive(self) -> None:
        try:
            with suppress(QuorateError):
                while not self.lost.wait(max(0, self._expiry.left - self.ttl * 2 / 3)):
                    self._expiry = self._renew_while_valid()
        finally:
            self.lost.set()

    def _renew_while_valid(self) -> Deadline:
        """Retry unless the lease is gone: even a refused login may succeed once the Secret is updated."""
        backoff = MIN_BACKOFF
        while True:
            try:
                return self._renew_before(self._expiry)
            except QuorateError as error:
                if error.reason is Reason.LEASE_NOT_FOUND or self._connection.closed.is_set():
                    raise
                if self.lost.wait(min(backoff, self._expiry.left)) or self._expiry.left == 0:
                    raise
            backoff = min(2 * backoff, MAX_BACKOFF)

    def _renew_before(self, deadline: Deadline) -> Deadline:
        return retry(self._connection, Safety.READ_ONLY, deadline, lambda route: self._renew(route, deadline))

    def _renew(self, route: Route, deadline: Deadline) -> Deadline:
        expiry = Deadline(self.ttl * TRUSTED_FRACTION)  # Counted from before the request.
        request, headers = pb.LeaseKeepAliveRequest(ID=self.id), [*route.login.headers, REQUIRE_LEADER]
        timeout = min(self.ttl / 3, deadline.left)
        for data in route.link.stream("/etcdserverpb.Lease/LeaseKeepAlive", request, headers, timeout):
            if pb.LeaseKeepAliveResponse.FromString(data).TTL <= 0:
                raise NotAppliedError(Reason.LEASE_NOT_FOUND, "the lease has expired or was revoked")
            return expiry
        raise NotAppliedError(Reason.UNAVAILABLE, "the member closed the stream")
