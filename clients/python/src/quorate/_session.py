"""The state that a client shares with its locks: leases, request IDs and the session token."""

import os
import re
import threading
import time
from dataclasses import dataclass, field

from ._connection import Connection
from ._errors import AppliedError, NotAppliedError, QuorateError, Reason
from ._lease import Lease
from ._retry import REQUIRE_LEADER, Call, Deadline, Reply, Safety, deadline_for, send

SESSION_TTL = 60
CLOSE_TIMEOUT = 2.0
# How many results a member stores for one lease.
WINDOW = 32


@dataclass
class _Numbering:
    """Numbers writes under one lease, never so far ahead that an unfinished write's result is evicted."""

    lease: Lease
    last: int = 0
    unfinished: set[int] = field(default_factory=set)
    used: float = field(default_factory=time.monotonic)


def _parse_token(token: str) -> tuple[int, int, int]:
    match = re.fullmatch(r"([0-9a-f]{1,16})\.([0-9]{1,19})\.([0-9]{1,19})", token)
    if not match:
        raise ValueError(f"invalid session token {token!r}: pass another client's session_token")
    return int(match[1], 16), int(match[2]), int(match[3])


class Session:
    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.token = ""
        self._mutex = threading.Lock()
        self._granting = threading.Lock()
        self._is_closing = False
        self._leases: list[Lease] = []
        self._numberings: list[_Numbering] = []

    def deadline(self, timeout: float | None) -> Deadline:
        return deadline_for(timeout, self.connection.timeout)

    def close(self) -> None:
        if self.connection.pid != os.getpid():
            return
        self._is_closing = True
        deadline = Deadline(CLOSE_TIMEOUT)
        for lease in self._leases:
            if not lease.lost.is_set():
                lease.revoke(deadline.left)
        self.connection.closed.set()

    def grant(self, ttl: float, deadline: Deadline) -> Lease:
        if self._is_closing:
            raise NotAppliedError(Reason.CONFIGURATION, "the client is closed")
        lease = Lease(self.connection, ttl, deadline)
        with self._mutex:
            self._leases = [lease, *(other for other in self._leases if not other.lost.is_set())]
        return lease

    def advance(self, token: str) -> None:
        if not token:
            return
        new = _parse_token(token)
        with self._mutex:
            old = _parse_token(self.token) if self.token else None
            if old is None or new[0] != old[0] or new > old:
                self.token = token

    def send(self, safety: Safety, call: Call) -> Reply:
        try:
            reply = send(self.connection, safety, call)
        except AppliedError as error:
            self.advance(error.details.get("session", ""))
            raise
        self.advance(reply.trailers.get("quorate-session", ""))
        return reply

    def read(self, call: Call, consistency: str) -> Reply:
        token, headers = self.token, [REQUIRE_LEADER]
        if consistency != "linearizable":
            headers = [("quorate-consistency", consistency), *([("quorate-session", token)] if token else [])]
        try:
            return self.send(Safety.READ_ONLY, call._replace(headers=headers))
        except QuorateError as error:
            with self._mutex:
                if error.reason is Reason.RESTORED and self.token == token:
                    self.token = ""
            raise

    def write(self, call: Call) -> Reply:
        """Retry a write so that it takes effect at most once."""
        while True:
            try:
                return self._send_with_id(call)
            except NotAppliedError as error:
                if error.reason in (Reason.NO_SPACE, Reason.TOO_MANY_SESSIONS):
                    # Request IDs need space, and deletes must work in a full store.
                    return self.send(Safety.UNREPEATABLE, call)
                if error.reason is not Reason.SESSION_EXPIRED:
                    raise

    def _send_with_id(self, call: Call) -> Reply:
        numbering, number = self._take_number() or self._grant_and_take(call.deadline)
        try:
            if not numbering.lease.supports_request_ids:  # etcd would ignore the ID.
                return self.send(Safety.UNREPEATABLE, call)
            headers = [*call.headers, ("quorate-request-id", f"{numbering.lease.id:x}.{number}")]
            return self.send(Safety.DEDUPLICATED, call._replace(headers=headers))
        except QuorateError as error:
            if error.reason is Reason.SESSION_EXPIRED:
                numbering.lease.lost.set()
            raise
        finally:
            with self._mutex:
                numbering.unfinished.remove(number)

    def _take_number(self) -> tuple[_Numbering, int] | None:
        with self._mutex:
            # Let the leases that a burst left behind expire, because a cluster has a limited number of sessions.
            for surplus in self._numberings[1:]:
                if not surplus.unfinished and time.monotonic() - surplus.used >= SESSION_TTL:
                    surplus.lease.lost.set()
            self._numberings = [one for one in self._numberings if not one.lease.lost.is_set()]
            for numbering in self._numberings:
                if numbering.last + 1 - WINDOW not in numbering.unfinished:
                    numbering.last += 1
                    numbering.used = time.monotonic()
                    numbering.unfinished.add(numbering.last)
                    return numbering, numbering.last
        return None

    def _grant_and_take(self, deadline: Deadline) -> tuple[_Numbering, int]:
        if not self._granting.acquire(timeout=min(deadline.left, threading.TIMEOUT_MAX)):
            raise NotAppliedError(Reason.UNAVAILABLE, "timed out waiting for a lease for request IDs")
        try:
            while (taken := self._take_number()) is None:
                numbering = _Numbering(self.grant(SESSION_TTL, deadline))
                with self._mutex:
                    self._numberings.append(numbering)
            return taken
        finally:
            self._granting.release()
