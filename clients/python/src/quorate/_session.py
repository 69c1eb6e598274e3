"""The state that a client shares with its locks: leases, request IDs and the session token."""

import os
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
from ._tokens import Tokens, merged, parse_token, recorded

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
        self._tokens: Tokens = ()
        self._mutex = threading.Lock()
        message = "timed out waiting for a lease for request IDs"
        self._granting: SingleFlight[None] = SingleFlight(connection.runtime, "quorate-grant", message)
        self._numberings: list[_Numbering] = []
        on_drop(self, partial(_close_dropped, connection, self.leases))

    def deadline(self, timeout: float | None) -> Deadline:
        return deadline_for(timeout, self.connection.timeout)

    @property
    def token(self) -> str:
        return next((token.text for token in self._tokens), "")

    def advance(self, token: str) -> None:
        if token := token.strip():
            with self._mutex:
                self._tokens = merged(self._tokens, parse_token(token), is_first=True)

    def _record(self, token: str, included: Tokens) -> None:
        with self._mutex:
            self._tokens = recorded(self._tokens, token, included)

    async def send(self, safety: Safety, call: Call, included: Tokens | None = None) -> Reply:
        """By default, the response includes every token so far, because only the primary serves the call."""
        included = self._tokens if included is None else included
        try:
            reply = await send(self.connection, safety, call)
        except AppliedError as error:
            self._record(error.details.get("session", ""), included)
            raise
        self._record(reply.trailers.get("quorate-session", ""), included)
        return reply

    async def read(self, call: Call, consistency: str) -> Reply:
        if consistency == "linearizable":
            return await self.send(Safety.READ_ONLY, call._replace(headers=[REQUIRE_LEADER]))
        # A request carries one token. With tokens of several clusters, repeat the read until one token includes all
        # the others.
        remaining = self._tokens
        while True:
            carried, remaining = remaining[:1], remaining[1:]
            headers = [("quorate-consistency", consistency), *(("quorate-session", token.text) for token in carried)]
            try:
                reply = await self.send(Safety.READ_ONLY, call._replace(headers=headers), carried)
            except QuorateError as error:
                if error.reason is Reason.RESTORED:
                    with self._mutex:
                        self._tokens = tuple(kept for kept in self._tokens if kept not in carried)
                raise
            if not remaining:
                return reply
            remaining = recorded(remaining, reply.trailers.get("quorate-session", ""), ())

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
