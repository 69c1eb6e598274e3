"""A gRPC channel to one member."""

import queue
import random
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import grpc
from google.protobuf.message import Message

from ._config import Settings
from ._errors import NEEDS_ANOTHER_MEMBER, NotAppliedError, Reason, classify

Headers = Sequence[tuple[str, str]]

DIAL_TIMEOUT = 5.0
# How long one endpoint or address may be silent before the next is tried as well.
DIAL_STAGGER = 0.25
_SILENT = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
# MemberListRequest(linearizable=True)
_LINEARIZABLE = b"\x08\x01"


class Link:
    """Requests are messages, and responses are bytes."""

    def __init__(self, settings: Settings, index: int, target: str) -> None:
        self.settings = settings
        self.index = index
        self.opened = time.monotonic()
        self.is_closed = False
        self._open_calls: set[object] = set()
        self._has_timed_out = False
        self._endpoint = settings.endpoints[index]
        # A shared pool would give the next link the same frozen socket.
        options: list[tuple[str, Any]] = [
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.max_receive_message_length", -1),
            ("grpc.enable_http_proxy", 0),
        ]
        if settings.server_name:
            options.append(("grpc.ssl_target_name_override", settings.server_name))
        else:  # The certificate must have the endpoint's name, not the address in `target`.
            options.append(("grpc.default_authority", self._endpoint.address))
        if self._endpoint.secure:
            tls = grpc.ssl_channel_credentials(settings.ca or None, settings.key or None, settings.cert or None)
            self._channel = grpc.secure_channel(target, tls, options)
        else:
            self._channel = grpc.insecure_channel(target, options)

    def close(self) -> None:
        self.is_closed = True
        self._channel.close()

    @contextmanager
    def _starting(self) -> Iterator[Any]:
        try:
            yield self._channel
        except ValueError as error:
            if self.is_closed:
                raise NotAppliedError(Reason.UNAVAILABLE, "the connection was closed") from error
            raise

    def call(self, method: str, request: Message, headers: Headers, timeout: float | None) -> tuple[bytes, Any]:
        self._open_calls.add(marker := object())
        try:
            with self._starting() as channel:
                data, call = channel.unary_unary(method).with_call(request.SerializeToString(), timeout, tuple(headers))
        except grpc.RpcError as error:
            self._has_timed_out |= error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
            raise
        finally:
            self._open_calls.discard(marker)
        return data, call

    def stream(self, method: str, request: Message, headers: Headers, timeout: float | None = None) -> Any:
        """Send one request and return a cancellable iterator of responses."""
        with self._starting() as channel:
            responses = channel.unary_stream(method)(request.SerializeToString(), timeout, tuple(headers))
        self._open_calls.add(marker := object())
        # The callback must not refer to `responses`, which is cancelled when its last reference is dropped.
        if not responses.add_callback(lambda: self._open_calls.discard(marker)):
            self._open_calls.discard(marker)
        return responses

    def needs_probe(self) -> bool:
        """Whether a call is open, or one has timed out since the last check."""
        has_timed_out, self._has_timed_out = self._has_timed_out, False
        return has_timed_out or bool(self._open_calls)

    def probe(self, headers: Headers, timeout: float) -> Any:
        """Start a linearizable read that needs no permission, which a member can answer only with a quorum.

        Without a token the call is denied, but Quorate confirms a denial with a quorum too.
        """
        with self._starting() as channel:
            return channel.unary_unary("/etcdserverpb.Cluster/MemberList").future(
                _LINEARIZABLE, timeout, tuple(headers)
            )

    def ping(self, timeout: float) -> Any:
        with self._starting() as channel:
            return channel.unary_unary("/grpc.health.v1.Health/Check").future(b"", timeout)

    def failure(self, ping: Any) -> str | None:
        """Any response will do, because a member without a leader still serves registers and weak reads."""
        if ping.code() not in _SILENT or ping.details().startswith("etcdserver"):
            return None
        cause = "no response" if ping.code() is grpc.StatusCode.DEADLINE_EXCEEDED else ping.details()
        if not any(text in cause for text in ("no response", "refused")):
            secure = self._endpoint.secure
            cause += " (check the scheme, the CA and the client certificate)" if secure else " (for TLS, use https://)"
        return f"{self._endpoint.address}: {cause}"


def has_quorum(probe: Any) -> bool:
    """Wait for the result of `Link.probe`."""
    return probe.code() is grpc.StatusCode.OK or classify(probe).reason not in NEEDS_ANOTHER_MEMBER


class _Resolved(NamedTuple):
    endpoint: int
    targets: list[str]
    failure: str = ""


def _resolve(settings: Settings, index: int, finished: queue.SimpleQueue[Any]) -> None:
    """List every address, because a headless Service resolves to all members, including frozen ones."""
    address = settings.endpoints[index].address
    host, _, port = address.rpartition(":")
    try:
        found = socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        finished.put(_Resolved(index, [], f"{address}: cannot resolve the name: {error}"))
        return
    ips = {str(ip) for *_, (ip, *_) in found}
    targets = [f"ipv6:[{ip}]:{port}" if ":" in ip else f"ipv4:{ip}:{port}" for ip in ips]
    finished.put(_Resolved(index, random.sample(targets, len(targets))))


def dial(settings: Settings, first: int, probe: Callable[[Link], Any] | None = None) -> Link:
    """Connect to the first member that responds, or that passes `probe`, beginning with the endpoint at `first`."""
    count = len(settings.endpoints)
    # An empty target stands for a name that is not resolved yet.
    untried = deque(((first + offset) % count, "") for offset in range(count))
    finished: queue.SimpleQueue[Any] = queue.SimpleQueue()
    resolving: set[int] = set()
    links: dict[Any, Link] = {}
    causes: list[str] = []
    try:
        while untried or resolving or links:
            if untried:
                index, target = untried.popleft()
                if target:
                    link = Link(settings, index, target)
                    ping = probe(link) if probe else link.ping(DIAL_TIMEOUT)
                    links[ping] = link
                    ping.add_done_callback(finished.put)
                else:
                    resolving.add(index)
                    threading.Thread(target=_resolve, args=[settings, index, finished], daemon=True).start()
            try:
                event = finished.get(timeout=DIAL_STAGGER if untried else DIAL_TIMEOUT)
            except queue.Empty:
                if not untried and not links:
                    causes += (f"{settings.endpoints[index].address}: no response from DNS" for index in resolving)
                    break
                continue
            if isinstance(event, _Resolved):
                resolving.remove(event.endpoint)
                untried.extendleft((event.endpoint, target) for target in event.targets)
                causes += filter(None, [event.failure])
            elif (cause := links[event].failure(event)) is None and (not probe or has_quorum(event)):
                return links.pop(event)
            else:
                causes += filter(None, [cause])
                links.pop(event).close()
    finally:
        for link in links.values():
            link.close()
    raise NotAppliedError(Reason.UNAVAILABLE, f"cannot connect: {'; '.join(dict.fromkeys(causes))}")
