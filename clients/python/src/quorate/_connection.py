"""Keeps a link to a responsive member, and a login, with the current credentials."""

import threading
import time
from contextlib import suppress
from typing import NamedTuple

import grpc

from ._classify import classify
from ._config import Config, Settings
from ._dial import dial
from ._errors import NEEDS_ANOTHER_MEMBER, Outcome, QuorateError, Reason, RpcFailure, closed_error, with_outcome
from ._isolation import PROBE_INTERVAL, replacement
from ._link import Link
from ._proto.auth_pb2 import AuthenticateRequest, AuthenticateResponse
from ._runtime import Headers, Runtime, SingleFlight, log

PING_INTERVAL = 1.0
LOGIN_TIMEOUT = 30.0
# The least time for which calls may continue on a link that was replaced.
DRAIN_TIME = 3.0
# Limits the rate of new connections during an election.
MIN_LINK_AGE = 0.1


class Login(NamedTuple):
    settings: Settings
    headers: Headers


class Route(NamedTuple):
    """The link and the login for one attempt."""

    link: Link
    login: Login


class Connection:
    def __init__(self, runtime: Runtime, config: Config, timeout: float) -> None:
        self.runtime = runtime
        self.timeout = timeout
        self.closed = runtime.signal()
        self.has_connected = False
        self._config = config
        self._settings = config.load()
        self._mutex = threading.Lock()
        self._link: Link | None = None
        self._login: Login | None = None
        self._repair: SingleFlight[Route] = SingleFlight(runtime, "quorate-dial", "no member has responded yet")
        self._next = 0

    async def pause(self, seconds: float) -> bool:
        """Sleep. If the connection is closed meanwhile, return True immediately."""
        return await self.runtime.wait(self.closed, seconds)

    async def route(self, timeout: float | None) -> Route:
        if self.closed.is_set():
            raise closed_error()
        self.runtime.check()
        with self._mutex:
            link, login = self._usable_link(), self._login
        if link and login and login.settings is link.settings:
            return Route(link, login)
        return await self._repair.join(self._run_repair, timeout)

    def report(self, route: Route, error: QuorateError) -> bool:
        """Handle a failed attempt. Return whether the next attempt will have different credentials."""
        self._leave_if_needed(route.link, error)
        if error.reason not in (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED):
            return False
        self._reload()
        # If authentication was enabled after the login, the member takes the certificate's name for the user.
        if route.link.settings.username and (error.reason is Reason.UNAUTHENTICATED or not route.login.headers):
            with self._mutex:
                if self._login is route.login:
                    self._login = None
            return True
        return self._settings is not route.link.settings

    def _usable_link(self) -> Link | None:
        link = self._link
        return link if link and not link.is_closed and link.settings is self._settings else None

    def _leave_if_needed(self, link: Link, error: QuorateError) -> None:
        if error.reason in NEEDS_ANOTHER_MEMBER and time.monotonic() - link.opened >= MIN_LINK_AGE:
            with self._mutex:
                if is_current := self._link is link:
                    self._link = None
            if is_current:
                log.info("leaving %s after %s", link.address, error.reason.name)

    def _reload(self) -> None:
        # The files are invalid halfway through a manual update.
        with self._mutex, suppress(QuorateError):
            self._settings = self._config.load(self._settings)

    async def _run_repair(self) -> Route:
        self._reload()
        link, login = self._usable_link(), self._login
        if link is None:
            link = self._link = await dial(self.runtime, self._settings, self._next, self.closed)
            self._adopt(link)
        if login is None or login.settings is not link.settings:
            login = self._login = Login(link.settings, await self._authenticate(link))
        return Route(link, login)

    def _adopt(self, link: Link) -> None:
        """Start to monitor a link that has become the current link."""
        log.info("connected to %s", link.address)
        self._next, self.has_connected = link.index + 1, True
        self.runtime.spawn("quorate-ping", lambda: self._monitor(link))
        self.runtime.spawn("quorate-probe", lambda: self._watch_quorum(link))

    async def _authenticate(self, link: Link) -> Headers:
        if not link.settings.username:
            return ()
        request = AuthenticateRequest(name=link.settings.username, password=link.settings.password)
        try:
            reply = await link.call("/etcdserverpb.Auth/Authenticate", request, (), LOGIN_TIMEOUT)
        except RpcFailure as failure:
            error = classify(failure)
            if failure.code is grpc.StatusCode.FAILED_PRECONDITION and error.reason is Reason.OTHER:
                return ()  # Authentication is not enabled.
            self._leave_if_needed(link, error)
            raise with_outcome(error, Outcome.NOT_APPLIED) from None
        return [("token", AuthenticateResponse.FromString(reply.data).token)]

    async def _monitor(self, link: Link) -> None:
        """Close the link once it is unresponsive or replaced, which moves its calls and streams to the next link."""
        try:
            while not await self.pause(PING_INTERVAL):
                self._reload()
                if self._usable_link() is not link:
                    await self._drain(link)
                    return
                if cause := await link.ping(None):
                    if not link.is_closed:
                        log.info("leaving %s", cause)
                    return
        finally:
            await link.close()

    async def _drain(self, link: Link) -> None:
        """Wait until the calls on a replaced link have had time to finish.

        The wait continues while pings are slow, because a transfer is then in progress, which would only start again on
        the next link.
        """
        await self.pause(DRAIN_TIME)
        while link.has_open_calls and not self.closed.is_set():
            sent = time.monotonic()
            if await link.ping(None) or time.monotonic() - sent < PING_INTERVAL:
                return

    async def _watch_quorum(self, link: Link) -> None:
        """Close the link if its member is isolated. That makes its calls and streams move to the replacement."""
        while not await self.pause(PROBE_INTERVAL) and not link.is_closed:
            headers = self._login.headers if self._login else ()
            if link.needs_probe() and (other := await replacement(link, self._settings, headers, self.closed)):
                log.info("leaving %s, which cannot reach a quorum", link.address)
                with self._mutex:
                    if is_needed := self._link in (link, None):
                        self._link = other
                if is_needed:
                    self._adopt(other)
                else:
                    await other.close()
                await link.close()
