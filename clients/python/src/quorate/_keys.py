"""Reads, writes and transactions, which clients and locks both offer."""

import copy
import math
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from typing import Self

from . import op
from ._encoding import Data, put_request, to_bytes
from ._fence import distinct, split_fences
from ._idempotency import Marker
from ._proto import kv_pb2 as pb
from ._proto.mvcc_pb2 import KeyValue
from ._proto.transactions_pb2 import THREE_PHASE, TWO_PHASE, ExecuteRequest
from ._results import RangeResult, Replication, WriteResult
from ._scan import Scan
from ._store import Store
from ._transaction import Committed, Share, wait_applied
from ._update import Update, UpdateAcross, run_update


class Keys:
    """Calls are retried until their `timeout` in seconds, and writes take effect at most once.

    `consistency` is "linearizable", "lease", "sequential", "causal", "bounded=5s" or "eventual". At every level, a
    client reads its own writes.

    `namespace`, `with_fence`, `without_fence` and `with_idempotency_key` return views. A view shares the connection of
    its origin, so closing either closes both.
    """

    def __init__(self, store: Store, marker: Marker | None = None) -> None:
        self._store, self._marker, self._session = store, marker, store.session

    def _view(self, store: Store, marker: Marker | None) -> Self:
        view = copy.copy(self)
        view._store, view._marker = store, marker
        return view

    def namespace(self, prefix: Data) -> Self:
        """Return a view that adds `prefix` to all keys and lock names, and removes it from results."""
        return self._view(replace(self._store, prefix=self._store.prefix + to_bytes(prefix, "prefix")), self._marker)

    def with_fence(self, fence: str) -> Self:
        """Return a view whose writes succeed only while the lock with this `Lock.fence` is held, in any process.

        Separate several fences with commas, outermost first. The view's other fences and those of the enclosing
        `with` blocks still apply.
        """
        if not fence.strip():
            raise ValueError("fence is empty: pass the fence of a lock, or call without_fence()")
        fences = tuple(distinct([*self._store.fences, *split_fences(fence)]))
        return self._view(replace(self._store, fences=fences), self._marker)

    def without_fence(self) -> Self:
        """Return a view whose writes do not depend on a lock, even inside the `with` block of one."""
        return self._view(self._store.unfenced(), self._marker)

    def with_idempotency_key(self, key: Data, *, retention: float = 24 * 3600, prefix: Data = "_idempotency/") -> Self:
        """Return a view that applies at most one write under `key`, such as an order number, across all processes.

        For at least `retention` seconds, a repeat raises AppliedError with reason ALREADY_APPLIED, whatever its values.
        A write to other keys is refused with reason INVALID_ARGUMENT, but all updates count as repeats of each other.
        A false condition or an abort does not use the key up. The record is stored at `prefix + key`.
        """
        if not key:
            raise ValueError("the idempotency key is empty: pass a value that identifies the operation")
        if not 1 <= retention < math.inf:
            raise ValueError(f"retention is {retention}: pass at least one second")
        return self._view(self._store, Marker(to_bytes(prefix, "prefix"), to_bytes(key), retention))

    async def get(
        self, key: Data, *, consistency: str = "linearizable", revision: int = 0, timeout: float | None = None
    ) -> KeyValue | None:
        """Read one key. Return None if it does not exist."""
        request = pb.RangeRequest(key=to_bytes(key), revision=revision)
        found = await self._store.range(request, self._session.deadline(timeout), consistency)
        return found.kvs[0] if found.kvs else None

    async def get_prefix(
        self,
        prefix: Data,
        *,
        after: Data | None = None,
        limit: int = 0,
        keys_only: bool = False,
        consistency: str = "linearizable",
        revision: int = 0,
        timeout: float | None = None,
    ) -> RangeResult:
        """Read the keys with a prefix, or only those greater than `after`. To read in pages, use `scan`."""
        request = op.get(prefix, prefix=True, keys_only=keys_only).request_range
        request.limit, request.revision = limit, revision
        if after is not None:
            request.key = max(request.key, to_bytes(after, "after") + b"\0")
        return await self._store.range(request, self._session.deadline(timeout), consistency)

    async def get_range(
        self,
        start: Data,
        end: Data | None = None,
        *,
        limit: int = 0,
        descending: bool = False,
        keys_only: bool = False,
        consistency: str = "linearizable",
        revision: int = 0,
        timeout: float | None = None,
    ) -> RangeResult:
        """Read the keys from `start` up to but excluding `end`, or up to the last key if `end` is None."""
        request = op.get(start, end=b"\0" if end is None else end, keys_only=keys_only).request_range
        request.limit, request.revision = limit, revision
        if descending:
            request.sort_order = request.DESCEND
        return await self._store.range(request, self._session.deadline(timeout), consistency)

    async def count(
        self,
        prefix: Data,
        *,
        end: Data | None = None,
        consistency: str = "linearizable",
        revision: int = 0,
        timeout: float | None = None,
    ) -> int:
        """Count the keys with a prefix. With `end`, count the keys from `prefix` up to but excluding `end`."""
        request = op.get(prefix, prefix=end is None, end=end).request_range
        request.count_only, request.revision = True, revision
        return (await self._store.range(request, self._session.deadline(timeout), consistency)).count

    def scan(
        self,
        prefix: Data,
        *,
        end: Data | None = None,
        page_size: int = 1000,
        keys_only: bool = False,
        revision: int = 0,
        timeout: float | None = None,
    ) -> Scan:
        """Iterate over the keys that `count` would count, all at one revision. `timeout` applies to each page."""
        if page_size < 1:
            raise ValueError(f"page_size is {page_size}: pass at least 1")
        request = op.get(prefix, prefix=end is None, end=end, keys_only=keys_only).request_range
        request.limit, request.revision = page_size, revision
        return Scan(self._store, request, timeout)

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        lease: op.AnyLease | None = None,
        replication: Replication | None = None,
        timeout: float | None = None,
    ) -> WriteResult:
        """Write one key."""
        if self._marker:
            return await self.txn(op.put(key, value, lease=lease), replication=replication, timeout=timeout)
        request = put_request(key, value, lease.id if lease else 0)
        return await self._store.put(request, replication, self._session.deadline(timeout))

    async def delete(
        self,
        key: Data,
        *,
        prefix: bool = False,
        end: Data | None = None,
        replication: Replication | None = None,
        timeout: float | None = None,
    ) -> WriteResult:
        """Delete a key, all keys that begin with it, or the keys from it up to but excluding `end`."""
        operation = op.delete(key, prefix=prefix, end=end)
        if self._marker:
            return await self.txn(operation, replication=replication, timeout=timeout)
        return await self._store.delete(operation.request_delete_range, replication, self._session.deadline(timeout))

    async def txn(
        self,
        *operations: op.RequestOp,
        when: Iterable[op.Compare] = (),
        otherwise: Iterable[op.RequestOp] = (),
        replication: Replication | None = None,
        timeout: float | None = None,
    ) -> WriteResult:
        """Atomically run `operations` if all compares in `when` hold, and `otherwise` if not."""
        request = pb.TxnRequest(compare=when, success=operations, failure=otherwise)
        if self._marker:
            return await self._marker.txn(self._store, request, replication, self._session.deadline(timeout))
        return await self._store.txn(request, replication, self._session.deadline(timeout))

    async def update[T](
        self,
        function: Callable[[Update], Awaitable[T]],
        *,
        replication: Replication | None = None,
        timeout: float | None = None,
    ) -> T:
        """Call `function`, commit its writes atomically, and return its result.

        If a key that it read has changed, the function runs again, so it should have no other effects. If it raises an
        exception, nothing is written. No attempt starts after the timeout; the error then has reason CONFLICT.
        """
        return await run_update(lambda: Update(self._store, self._marker, timeout, replication), function)

    async def update_across[T](
        self, function: Callable[[UpdateAcross], Awaitable[T]], *, timeout: float | None = None
    ) -> T:
        """Like `update`, for keys in several clusters and for statements of PostgreSQL participants."""
        return await run_update(lambda: UpdateAcross(self._store, self._marker, timeout), function)

    async def execute(
        self,
        *shares: Share,
        three_phase: bool = False,
        lock_wait: float = 0,
        client_id: str | None = None,
        timeout: float | None = None,
    ) -> Committed:
        """Change several clusters or databases atomically.

        An abort raises NotAppliedError with reason ABORTED and an `abort_cause`. After UnknownOutcomeError, call again
        with `client_id=error.details["client_id"]` to learn the outcome without executing the transaction twice.

        This returns when all participants have applied the commit, or else after about 15 seconds or shortly before the
        timeout. See `Committed.all_applied` and `wait_applied`.
        """
        if lock_wait < 0:
            raise ValueError(f"lock_wait is {lock_wait}: pass zero or more seconds")
        request = ExecuteRequest(
            client_id=client_id,
            shares=[share.message for share in shares],
            protocol=THREE_PHASE if three_phase else TWO_PHASE,
            lock_wait_ms=math.ceil(lock_wait * 1000),
        )
        if self._marker:
            return await self._marker.execute(self._store, request, self._session.deadline(timeout))
        return await self._store.execute(request, self._session.deadline(timeout))

    async def wait_applied(self, transaction: Committed, *, timeout: float | None = None) -> Committed:
        """Wait until all participants have applied a result of `execute`, and return it with their revisions.

        At the timeout, this raises AppliedError with reason COMMITTING.
        """
        return await wait_applied(self._session.connection, transaction, self._session.deadline(timeout))
