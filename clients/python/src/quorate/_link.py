"""A gRPC channel to one member, and the streams on it."""

import time
from collections.abc import Mapping
from typing import Any

import grpc
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import BoolValue

from ._classify import classify
from ._config import Settings
from ._errors import NEEDS_ANOTHER_MEMBER, NotAppliedError, Outcome, QuorateError, Reason, RpcFailure, with_outcome
from ._proto.lease_pb2 import LeaseTimeToLiveRequest
from ._runtime import Headers, Job, RawStream, Reply, Runtime
from ._trust import usable_roots

# gRPC closes a connection on which no bytes have arrived for this many seconds.
SILENCE_LIMIT = 4
# grpcio does not show how many bytes arrive, but its keepalive timer restarts with every read. These options turn that
# timer into a limit on silence. The client's own pings make a quiet member send something.
_SILENCE_OPTIONS = (
    ("grpc.keepalive_time_ms", SILENCE_LIMIT * 1000),
    # Do not wait for the answer to the keepalive ping, which a proxy would give on behalf of a frozen member.
    ("grpc.http2.ping_timeout_ms", 0),
    ("grpc.http2.max_pings_without_data", 0),
    # Sets TCP_USER_TIMEOUT, which covers a blocked write. gRPC sends no ping during one.
    ("grpc.keepalive_timeout_ms", SILENCE_LIMIT * 1000),
    # The pings that measure the bandwidth would have the same timeout, so use a fixed flow control window instead.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 4 << 20),
)
_SILENT = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
# Has the same encoding as MemberListRequest(linearizable=True).
_LINEARIZABLE = BoolValue(value=True)


class Stream:
    """A stream of responses that loses none when a read times out or is cancelled."""

    def __init__(self, runtime: Runtime, raw: RawStream, open_calls: set[object]) -> None:
        self._runtime, self._raw, self._open_calls = runtime, raw, open_calls
        self._pending: Job[bytes | None] | None = None
        self.headers: Mapping[str, Any] | None = None
        """The response headers, once a response has been read."""
        open_calls.add(self)

    async def _read(self) -> bytes | None:
        data = await self._raw.read()
        if data is not None and self.headers is None:
            self.headers = await self._raw.headers()
        return data

    async def read(self, timeout: float | None) -> bytes | None:
        """Return the next response, or None at the timeout."""
        if self._pending is None and timeout is None and not self._runtime.can_cancel_waits:
            data = await self._read()
        else:
            pending = self._pending = self._pending or Job(self._runtime, "quorate-read", self._read)
            if not await pending.wait(timeout) or self._pending is not pending:  # Another reader may have taken it.
                return None
            self._pending = None
            data = pending.result()
        if data is None:
            raise NotAppliedError(Reason.UNAVAILABLE, "the member closed the stream")
        return data

    def send(self, request: Message) -> None:
        self._raw.send(request)

    def cancel(self) -> None:
        self._open_calls.discard(self)
        self._raw.cancel()


class Link:
    """Requests are messages, and responses are bytes."""

    def __init__(self, runtime: Runtime, settings: Settings, index: int, target: str) -> None:
        self.runtime = runtime
        self.settings = settings
        self.index = index
        self.opened = time.monotonic()
        self.address, self._is_secure = settings.endpoints[index]
        self._open_calls: set[object] = set()
        self._has_given_up = False
        self._is_quorate = False
        # A shared pool would give the next link the same frozen socket.
        options: list[tuple[str, Any]] = [
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.max_receive_message_length", -1),
            ("grpc.enable_http_proxy", 0),
            *_SILENCE_OPTIONS,
        ]
        if settings.server_name:
            options.append(("grpc.ssl_target_name_override", settings.server_name))
        else:  # The certificate must have the endpoint's name, not the address in `target`.
            options.append(("grpc.default_authority", self.address))
        tls = None
        if self._is_secure:
            host = settings.server_name or self.address.rpartition(":")[0].strip("[]")
            roots = usable_roots(settings.ca, host, time.time()) if settings.ca else None
            tls = grpc.ssl_channel_credentials(roots, settings.key or None, settings.cert or None)
        self._channel = runtime.channel(target, tls, options)

    @property
    def is_closed(self) -> bool:
        return self._channel.is_closed

    async def close(self) -> None:
        await self._channel.close()

    async def call(self, method: str, request: Message, headers: Headers, timeout: float | None) -> Reply:
        self._open_calls.add(marker := object())
        try:
            reply = await self._channel.call(method, request, headers, timeout)
            self._is_quorate |= "quorate-session" in reply.trailers
            return reply
        except RpcFailure as failure:
            self._has_given_up |= failure.code is grpc.StatusCode.DEADLINE_EXCEEDED
            raise
        except BaseException:  # Under asyncio, applications usually time out by cancelling.
            self._has_given_up = True
            raise
        finally:
            self._open_calls.discard(marker)

    async def require_quorate(self, headers: Headers, timeout: float | None) -> None:
        """Raise an error unless the server is Quorate."""
        if self._is_quorate:
            return
        try:
            # This call needs no permission and changes nothing. Quorate adds a session token to the response.
            await self.call("/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(), headers, timeout)
        except RpcFailure as failure:
            raise with_outcome(classify(failure), Outcome.NOT_APPLIED) from None
        if not self._is_quorate:
            problem = f"{self.address} is not a Quorate member, and would ignore the fence or replication policy"
            raise NotAppliedError(Reason.UNSUPPORTED, f"{problem}: list only Quorate members in endpoints")

    def stream(self, method: str, request: Message, headers: Headers, *, duplex: bool) -> Stream:
        """Send the first request. The caller must cancel the stream, even after it has failed."""
        return Stream(self.runtime, self._channel.stream(method, request, headers, duplex=duplex), self._open_calls)

    @property
    def has_open_calls(self) -> bool:
        return bool(self._open_calls)

    def needs_probe(self) -> bool:
        """Whether a call is open, or a call has timed out or was cancelled since the last check."""
        has_given_up, self._has_given_up = self._has_given_up, False
        return has_given_up or self.has_open_calls

    async def probe(self, headers: Headers, timeout: float) -> str | None:
        """Return None if the member answers a linearizable read, which needs a quorum, and otherwise the cause.

        Without a token the call is denied, but Quorate confirms a denial with a quorum too.
        """
        try:
            await self._channel.call("/etcdserverpb.Cluster/MemberList", _LINEARIZABLE, headers, timeout)
        except (RpcFailure, QuorateError) as failure:
            if (error := classify(failure)).reason in NEEDS_ANOTHER_MEMBER:
                return f"{self.address}: {error.message}"
        return None

    async def ping(self, timeout: float | None) -> str | None:
        """Return None if the member responds, and otherwise the cause.

        An error counts as a response, because a member without a leader still serves registers and weak reads.
        Without a timeout, the ping waits behind other data until the link has been silent for `SILENCE_LIMIT`.
        """
        try:
            await self._channel.call("/grpc.health.v1.Health/Check", Empty(), (), timeout)
        except QuorateError as error:
            return f"{self.address}: {error.message}"
        except RpcFailure as failure:
            is_from_member = "quorate-reason" in failure.trailers or classify(failure).reason is not Reason.UNAVAILABLE
            if failure.code not in _SILENT or is_from_member:
                return None
            if failure.code is grpc.StatusCode.DEADLINE_EXCEEDED:
                return f"{self.address}: no response"
            hint = "check the scheme, the CA and the client certificate" if self._is_secure else "use https:// for TLS"
            return f"{self.address}: {failure.message} (if the member is running, {hint})"
        return None
