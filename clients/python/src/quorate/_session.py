"""The state that a client shares with its locks: leases, request IDs and the session token."""

import os
import re
import threading
import time
import warnings
from dataclasses import dataclass, field
from functools import partial

from ._connection import Connection
from ._errors import AppliedError, NotAppliedError, QuorateError, Reason
from ._lease import Leases, Renewer
from ._marker_leases import MarkerLeases
from ._retry import REQUIRE_LEADER, Call, Deadline, Safety, deadline_for, obtain, send
from ._runtime import Reply, SingleFlight, on_drop

SESSION_TTL = 60
# How many results a member stores for one lease.
WINDOW = 32


@dataclass
class _Numbering:
    """Assigns request numbers under one lease, without evicting the stored result of an unfinished write."""

    lease: Renewer
    last: int = 0
    unfinished: set[int] = field(default_factory=set)
    used: float = field(default_factory=time.monotonic)


def _parse_token(token: str) -> tuple[int, int, int]:
    match = re.fullmatch(r"([0-9a-f]{1,16})\.([0-9]{1,19})\.([0-9]{1,19})", token)
    if not match:
        raise ValueError(f"invalid session token {token!r}: pass another client's session_token")
    return int(match[1], 16), int(match[2]), int(match[3])


def _close_dropped(connection: Connection, leases: Leases) -> None:
    if connection.has_connected and not leases.is_closing and connection.runtime.pid == os.getpid():
        connection.runtime.defer("quorate-close", leases.close)
        warnings.warn("a Quorate client was dropped without close()", ResourceWarning, stacklevel=1)


class Session:
    """Every object that an application holds refers to the session, and the connection closes with the last of them."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.leases = Leases(connection)
        self.marker_leases = MarkerLeases(connection)
        self.token = ""
        self._mutex = threading.Lock()
        message = "timed out waiting for a lease for request IDs"
        self._granting: SingleFlight[None] = SingleFlight(connection.runtime, "quorate-grant", message)
        self._numberings: list[_Numbering] = []
        on_drop(self, partial(_close_dropped, connection, self.leases))

    def deadline(self, timeout: float | None) -> Deadline:
        return deadline_for(timeout, self.connection.timeout)

    def advance(self, token: str) -> None:
        if not token:
            return
        new = _parse_token(token)
        with self._mutex:
            old = _parse_token(self.token) if self.token else None
            if old is None or new[0] != old[0] or new > old:
                self.token = token

    async def send(self, safety: Safety, call: Call) -> Reply:
        try:
            reply = await send(self.connection, safety, call)
        except AppliedError as error:
            self.advance(error.details.get("session", ""))
            raise
        self.advance(reply.trailers.get("quorate-session", ""))
        return reply

    async def read(self, call: Call, consistency: str) -> Reply:
        token, headers = self.token, [REQUIRE_LEADER]
        if consistency != "linearizable":
            headers = [("quorate-consistency", consistency), *([("quorate-session", token)] if token else [])]
        try:
            return await self.send(Safety.READ_ONLY, call._replace(headers=headers))
        except QuorateError as error:
            with self._mutex:
                if error.reason is Reason.RESTORED and self.token == token:
                    self.token = ""
            raise

    async def write(self, call: Call) -> Reply:
        """Retry a write so that it takes effect at most once."""
        while True:
            try:
                return await self._send_with_id(call)
            except NotAppliedError as error:
                if error.reason in (Reason.NO_SPACE, Reason.TOO_MANY_SESSIONS):
                    # Send without a request ID, because storing the ID needs space and deletes must work in a full
                    # store.
                    return await self.send(Safety.UNREPEATABLE, call)
                if error.reason is not Reason.SESSION_EXPIRED:
                    raise

    async def _send_with_id(self, call: Call) -> Reply:
        self.connection.runtime.check()
        refill = partial(self._add_numbering, call.deadline)
        numbering, number = await obtain(self._take_number, self._granting, refill, call.deadline)
        try:
            if not numbering.lease.supports_request_ids:  # etcd would ignore the ID.
                return await self.send(Safety.UNREPEATABLE, call)
            headers = [*call.headers, ("quorate-request-id", f"{numbering.lease.id:x}.{number}")]
            return await self.send(Safety.DEDUPLICATED, call._replace(headers=headers))
        except QuorateError as error:
            if error.reason is Reason.SESSION_EXPIRED:
                numbering.lease.lost.set()
            raise
        finally:
            with self._mutex:
                numbering.unfinished.remove(number)

    def _take_number(self) -> tuple[_Numbering, int] | None:
        with self._mutex:
            # Let the extra leases from an earlier burst of writes expire, because a cluster has a limited number of
            # sessions.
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

    async def _add_numbering(self, deadline: Deadline) -> None:
        numbering = _Numbering(await self.leases.grant(SESSION_TTL, deadline))
        with self._mutex:
            self._numberings.append(numbering)
