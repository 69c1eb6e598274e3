"""The operations of a client. `aio.Client` exposes them directly, and the blocking `Client` wraps them."""

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

from . import op
from ._cache import Cache, open_cache
from ._config import Config
from ._connection import Connection, Route
from ._encoding import Data, key_range, to_bytes
from ._errors import TRANSIENT, QuorateError, Reason
from ._fence import OPT_OUT, lock_names, split_fences
from ._keys import Keys
from ._lease import Lease
from ._lock import Leadership, Lock, Wait, acquire, limit_header
from ._opening import opening
from ._proto.election_pb2 import CampaignRequest
from ._proto.kv_pb2 import CompactionRequest
from ._proto.lock_pb2 import LockRequest
from ._proto.maintenance_pb2 import StatusRequest, StatusResponse
from ._proto.mvcc_pb2 import KeyValue
from ._proto.register_pb2 import ReadRegisterRequest, ReadRegisterResponse, WriteRegisterRequest
from ._proto.watch_pb2 import WatchCreateRequest
from ._results import RangeResult, Status
from ._retry import Call, Safety, deadline_for, retry
from ._runtime import Runtime
from ._session import Session
from ._store import Store
from ._watch import Watch, open_watch


def join_endpoints(endpoints: str | Sequence[str]) -> str:
    return endpoints if isinstance(endpoints, str) else ",".join(endpoints)


async def _connected(_: Route) -> None:
    pass


class CoreClient(Keys):
    def __init__(self, runtime: Runtime, config: Config, timeout: float) -> None:
        deadline_for(timeout, timeout)  # Validates the timeout.
        config = config.with_environment()
        fences = split_fences(os.environ.get("QUORATE_FENCE", ""))
        super().__init__(Store(Session(Connection(runtime, config, timeout)), fences=fences))

    async def connect(self) -> None:
        """Connect and log in. If no endpoint works, fail at once with the cause for each, and close the client."""
        connection, deadline = self._session.connection, self._session.deadline(None)
        try:
            try:
                await connection.route(deadline.timeout)
            except QuorateError as error:
                if error.reason not in TRANSIENT or not connection.has_connected:
                    raise
                await retry(connection, Safety.READ_ONLY, deadline, _connected)  # The login waits for an election.
        except BaseException:
            with suppress(QuorateError):
                await self.close()
            raise

    async def close(self) -> None:
        """Release the client's locks and leases, end its calls and watches, and wait for its threads or tasks."""
        if self._session.connection.runtime.pid == os.getpid():
            await self._session.leases.close()

    @property
    def session_token(self) -> str:
        """A token that covers everything this client has read or written. It is empty before the first call.

        After `advance_session` with a token of another cluster, it is that token until the next read or write succeeds.
        """
        return self._session.token

    def advance_session(self, token: str) -> None:
        """Make later reads include everything that another client's token covers. An empty token covers nothing."""
        self._session.advance(token)

    @opening
    async def lease(self, ttl: float, *, timeout: float | None = None) -> Lease:
        """Grant a lease that lasts until it is revoked, or for `ttl` seconds after this process stops."""
        return Lease(await self._session.leases.grant(ttl, self._session.deadline(timeout)), self._session)

    @opening
    async def lock(
        self, name: Data, *, shared: bool = False, permits: int = 1, ttl: float = 10, timeout: float | None = None
    ) -> Lock:
        """Wait for a lock, by default without a limit. Locks are granted in order of arrival, and are not reentrant.

        Any number of `shared` holders exclude the other kinds. With `permits`, the lock is a semaphore for that many
        holders. If this process stops, the lock is released after `ttl` seconds. A `ttl` of 0 means 10.

        At the timeout, the error has reason LOCK_BUSY and a `blocking_key`. If the cluster does not answer, the error
        has another reason. It comes up to two seconds later, or after three to four seconds if the timeout is shorter.
        """
        request, limit = LockRequest(name=to_bytes(name, "name")), limit_header(shared=shared, permits=permits)
        return Lock(self._store, self._marker, await acquire(self._store, request, ttl, Wait.up_to(timeout), limit))

    @opening
    async def try_lock(
        self, name: Data, *, shared: bool = False, permits: int = 1, ttl: float = 10, timeout: float | None = None
    ) -> Lock:
        """Like `lock`, but fail at once with reason LOCK_BUSY. `timeout` limits only the retries during an outage."""
        request, limit = LockRequest(name=to_bytes(name, "name")), limit_header(shared=shared, permits=permits)
        wait = Wait.none(self._session.deadline(timeout))
        return Lock(self._store, self._marker, await acquire(self._store, request, ttl, wait, limit))

    @opening
    async def campaign(self, name: Data, value: Data, *, ttl: float = 10, timeout: float | None = None) -> Leadership:
        """Wait until this client leads an election, and publish `value`. The other arguments are as for `lock`."""
        request = CampaignRequest(name=to_bytes(name, "name"), value=to_bytes(value, "value"))
        return Leadership(self._store, self._marker, await acquire(self._store, request, ttl, Wait.up_to(timeout)))

    async def leader(self, name: Data, *, timeout: float | None = None) -> KeyValue | None:
        """Return the leader's key and value, or None if there is no leader."""
        return next(iter((await self._oldest(to_bytes(name, "name") + b"/", timeout)).kvs), None)

    def observe(self, name: Data) -> AsyncIterator[KeyValue | None]:
        """Yield the result of `leader`, now and after each change. A slow reader skips to the newest leader."""
        return _Observer(self, to_bytes(name, "name") + b"/")

    async def _oldest(self, prefix: bytes, timeout: float | None) -> RangeResult:
        request = op.get(prefix, prefix=True).request_range
        request.limit, request.sort_target, request.sort_order = 1, request.CREATE, request.ASCEND
        return await self._store.range(request, self._session.deadline(timeout))

    @opening
    async def watch(
        self,
        key: Data,
        *,
        prefix: bool = False,
        end: Data | None = None,
        start_revision: int = 0,
        prev_kv: bool = False,
        timeout: float | None = None,
    ) -> Watch:
        """Watch a key, a prefix or a range. This returns once the watch exists, so it reports every later change.

        `timeout` limits the creation of the watch. To limit the wait for an event, use `Watch.next`.
        """
        start, range_end = key_range(key, prefix=prefix, end=end)
        request = WatchCreateRequest(key=start, range_end=range_end, start_revision=start_revision, prev_kv=prev_kv)
        return await open_watch(self._store, request, self._session.deadline(timeout))

    @opening
    async def cache(self, prefix: Data, *, timeout: float | None = None) -> Cache:
        """Load the keys with a prefix, and keep them current. The cache never shows a part of a transaction."""
        return await open_cache(self._store, prefix, self._session.deadline(timeout))

    async def status(self, *, timeout: float | None = None) -> Status:
        """Return the state of the connected member. This works without a leader."""
        call = Call("/etcdserverpb.Maintenance/Status", StatusRequest(), self._session.deadline(timeout), headers=())
        found = StatusResponse.FromString((await self._session.send(Safety.READ_ONLY, call)).data)
        ids, sizes = (found.header.cluster_id, found.header.member_id, found.leader), (found.dbSize, found.dbSizeInUse)
        return Status(found.version, *ids, found.header.revision, *sizes, list(found.errors))

    async def compact(self, revision: int, *, timeout: float | None = None) -> None:
        """Discard the history of all keys before `revision`. Do nothing if that history is already discarded."""
        if revision < 1:
            raise ValueError(f"revision is {revision}: pass a revision from a result, which is at least 1")
        call = Call("/etcdserverpb.KV/Compact", CompactionRequest(revision=revision), self._session.deadline(timeout))
        try:
            await self._session.send(Safety.REPEATABLE, call)
        except QuorateError as error:
            if error.reason is not Reason.COMPACTED:
                raise

    async def read_register(self, key: Data, *, timeout: float | None = None) -> bytes | None:
        """Read a quorum register, which works without a leader. Return None if it was never written."""
        request = ReadRegisterRequest(key=self._store.prefix + to_bytes(key))
        call = Call("/quorate.v1.Register/Read", request, self._session.deadline(timeout), headers=())
        response = ReadRegisterResponse.FromString((await self._session.send(Safety.READ_ONLY, call)).data)
        return response.value if response.HasField("tag") else None

    async def write_register(self, key: Data, value: Data, *, timeout: float | None = None) -> None:
        """Write a quorum register. After UnknownOutcomeError the value may appear at any later time."""
        problem = "registers support neither fences nor idempotency keys"
        if self._marker:
            raise ValueError(f"{problem}: use a client without them")
        if fences := self._store.write_fences():
            raise ValueError(f"{problem}, and this write is under the lock {lock_names(fences)}: {OPT_OUT}")
        request = WriteRegisterRequest(key=self._store.prefix + to_bytes(key), value=to_bytes(value, "value"))
        call = Call("/quorate.v1.Register/Write", request, self._session.deadline(timeout), headers=())
        await self._session.send(Safety.UNREPEATABLE, call)


class _Observer(AsyncIterator[KeyValue | None]):
    """Unlike an asynchronous generator, this iterator remains usable after a cancellation."""

    def __init__(self, client: CoreClient, prefix: bytes) -> None:
        self._client, self._prefix = client, prefix
        self._reported: Sequence[KeyValue] | None = None

    async def __anext__(self) -> KeyValue | None:
        while not self._client._session.connection.closed.is_set():
            try:
                found = await self._client._oldest(self._prefix, None)
                if found.kvs != self._reported:
                    self._reported = found.kvs
                    return next(iter(found.kvs), None)
                async with self._client.watch(self._prefix, prefix=True, start_revision=found.revision + 1) as changes:
                    await anext(changes, None)
            except QuorateError as error:
                if error.reason not in TRANSIENT | {Reason.COMPACTED, Reason.RESTORED}:
                    raise
        raise StopAsyncIteration
