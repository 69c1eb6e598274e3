"""Keeps a link to a responsive member, and a login, with the current credentials."""

import os
import threading
import time
from concurrent import futures
from contextlib import closing, suppress
from typing import NamedTuple

import grpc

from ._config import Config, Settings
from ._errors import NEEDS_ANOTHER_MEMBER, NotAppliedError, Outcome, QuorateError, Reason, classify, with_outcome
from ._isolation import PROBE_INTERVAL, replacement
from ._link import Headers, Link, dial
from ._proto.auth_pb2 import AuthenticateRequest, AuthenticateResponse

PING_INTERVAL = 1.0
PING_TIMEOUT = 3.0
LOGIN_TIMEOUT = 30.0
# How long calls may continue on a link that was replaced.
DRAIN_TIME = 3.0
# Limits the rate of new connections during an election.
MIN_LINK_AGE = 0.1


class Login(NamedTuple):
    settings: Settings
    headers: Headers


class Route(NamedTuple):
    """What one attempt is sent with."""

    link: Link
    login: Login


class Connection:
    def __init__(self, config: Config, timeout: float) -> None:
        self.timeout = timeout
        self.closed = threading.Event()
        self.has_connected = False
        self.pid = os.getpid()
        self._config = config
        self._settings = config.load()
        self._mutex = threading.Lock()
        self._link: Link | None = None
        self._login: Login | None = None
        self._repair: futures.Future[Route] | None = None
        self._next = 0

    def route(self, timeout: float | None) -> Route:
        if self.closed.is_set():
            raise NotAppliedError(Reason.CONFIGURATION, "the client is closed")
        if self.pid != os.getpid():  # Both processes would use the same request IDs.
            raise NotAppliedError(Reason.CONFIGURATION, "a client cannot be used after fork: create one per process")
        with self._mutex:
            link, login = self._usable_link(), self._login
            if link and login and login.settings is link.settings:
                return Route(link, login)
            if self._repair is None or self._repair.done():
                # The repair is shared, and continues if its callers give up.
                self._repair = futures.Future()
                threading.Thread(target=self._run_repair, args=[self._repair], name="quorate-dial", daemon=True).start()
            repair = self._repair
        try:
            return repair.result(timeout)
        except futures.TimeoutError:
            raise NotAppliedError(Reason.UNAVAILABLE, "no member has responded yet") from None

    def report(self, route: Route, error: QuorateError) -> bool:
        """React to a failed attempt. Return whether the next attempt will have different credentials."""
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
                if self._link is link:
                    self._link = None

    def _reload(self) -> None:
        # The files are invalid halfway through a manual update.
        with self._mutex, suppress(QuorateError):
            self._settings = self._config.load(self._settings)

    def _run_repair(self, repair: futures.Future[Route]) -> None:
        try:
            self._reload()
            link, login = self._usable_link(), self._login
            if link is None:
                link = self._link = dial(self._settings, self._next)
                self._adopt(link)
            if login is None or login.settings is not link.settings:
                login = self._login = Login(link.settings, self._authenticate(link))
            repair.set_result(Route(link, login))
        except Exception as error:
            repair.set_exception(error)

    def _adopt(self, link: Link) -> None:
        """Start to monitor a link that has become the current one."""
        self._next, self.has_connected = link.index + 1, True
        threading.Thread(target=self._monitor, args=[link], name="quorate-ping", daemon=True).start()
        threading.Thread(target=self._watch_quorum, args=[link], name="quorate-probe", daemon=True).start()

    def _authenticate(self, link: Link) -> Headers:
        if not link.settings.username:
            return ()
        request = AuthenticateRequest(name=link.settings.username, password=link.settings.password)
        try:
            response, _ = link.call("/etcdserverpb.Auth/Authenticate", request, (), LOGIN_TIMEOUT)
        except grpc.RpcError as failure:
            error = classify(failure)
            if "authentication is not enabled" in error.message:
                return ()
            self._leave_if_needed(link, error)
            raise with_outcome(error, Outcome.NOT_APPLIED) from None
        return [("token", AuthenticateResponse.FromString(response).token)]

    def _monitor(self, link: Link) -> None:
        """Close the link once it is silent or replaced. That makes its calls and streams move to the next link."""
        with closing(link), suppress(QuorateError):  # _watch_quorum may have closed it.
            while not self.closed.wait(PING_INTERVAL):
                self._reload()
                if self._usable_link() is not link:
                    self.closed.wait(DRAIN_TIME)
                    return
                if link.failure(link.ping(PING_TIMEOUT)):
                    return

    def _watch_quorum(self, link: Link) -> None:
        """Close the link if its member is isolated. That makes its calls and streams move to the replacement."""
        while not self.closed.wait(PROBE_INTERVAL) and not link.is_closed:
            login = self._login
            if link.needs_probe() and (other := replacement(link, self._settings, login.headers if login else ())):
                with self._mutex:
                    if is_needed := self._link in (link, None):
                        self._link = other
                if is_needed:
                    self._adopt(other)
                else:
                    other.close()
                link.close()
