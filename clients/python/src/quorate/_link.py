"""A gRPC channel to one member."""

import queue
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import grpc
from google.protobuf.message import Message

from ._config import Settings
from ._errors import NotAppliedError, Reason

Headers = Sequence[tuple[str, str]]

DIAL_TIMEOUT = 5.0
# How long one endpoint may be silent before the next is tried as well.
DIAL_STAGGER = 0.25
_SILENT = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)


class Link:
    """Requests are messages, and responses are bytes."""

    def __init__(self, settings: Settings, index: int) -> None:
        self.settings = settings
        self.index = index
        self.opened = time.monotonic()
        self.is_closed = False
        self._endpoint = settings.endpoints[index]
        # A shared pool would give the next link the same frozen socket.
        options: list[tuple[str, Any]] = [
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.max_receive_message_length", -1),
        ]
        if settings.server_name:
            options.append(("grpc.ssl_target_name_override", settings.server_name))
        target = f"dns:///{self._endpoint.address}"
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
        with self._starting() as channel:
            data, call = channel.unary_unary(method).with_call(request.SerializeToString(), timeout, tuple(headers))
        return data, call

    def stream(self, method: str, request: Message, headers: Headers, timeout: float | None = None) -> Any:
        """Send one request and return a cancellable iterator of responses."""
        with self._starting() as channel:
            return channel.unary_stream(method)(request.SerializeToString(), timeout, tuple(headers))

    def ping(self, timeout: float) -> Any:
        with self._starting() as channel:
            return channel.unary_unary("/grpc.health.v1.Health/Check").future(b"", timeout)

    def failure(self, ping: Any) -> str | None:
        """Any response will do, because a member without a leader still serves registers and weak reads."""
        if ping.code() not in _SILENT or ping.details().startswith("etcdserver"):
            return None
        cause = "no response" if ping.code() is grpc.StatusCode.DEADLINE_EXCEEDED else ping.details()
        if not any(text in cause for text in ("no response", "refused", "resolv")):
            secure = self._endpoint.secure
            cause += " (check the scheme, the CA and the client certificate)" if secure else " (for TLS, use https://)"
        return f"{self._endpoint.address}: {cause}"


def dial(settings: Settings, first: int) -> Link:
    """Connect to the first member that responds, beginning with the one at index `first`."""
    count = len(settings.endpoints)
    finished: queue.SimpleQueue[Any] = queue.SimpleQueue()
    links: dict[Any, Link] = {}
    causes: list[str] = []
    try:
        while len(causes) < count:
            if len(links) < count:
                link = Link(settings, (first + len(links)) % count)
                ping = link.ping(DIAL_TIMEOUT)
                links[ping] = link
                ping.add_done_callback(finished.put)
            with suppress(queue.Empty):
                ping = finished.get(timeout=DIAL_STAGGER)
                if (cause := links[ping].failure(ping)) is None:
                    return links.pop(ping)
                causes.append(cause)
    finally:
        for link in links.values():
            link.close()
    raise NotAppliedError(Reason.UNAVAILABLE, f"cannot connect: {'; '.join(causes)}")
