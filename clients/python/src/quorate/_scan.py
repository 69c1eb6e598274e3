"""Reads a large range in pages."""

from collections import deque
from collections.abc import AsyncIterator

from ._errors import NotAppliedError, Reason
from ._proto.kv_pb2 import RangeRequest
from ._proto.mvcc_pb2 import KeyValue
from ._store import History, Store


class Scan(AsyncIterator[KeyValue]):
    """An iterator of keys in order, all as of the revision of the first page.

    It raises an error with reason COMPACTED or RESTORED if that revision is no longer available.
    """

    def __init__(self, store: Store, request: RangeRequest, timeout: float | None) -> None:
        self._store, self._request, self._timeout = store, request, timeout
        self._page: deque[KeyValue] = deque()
        self._has_more = True
        self._history: History | None = None

    @property
    def revision(self) -> int:
        """The revision of the keys, or 0 before the first page. Later changes begin at the next revision."""
        return self._request.revision

    async def __anext__(self) -> KeyValue:
        while not self._page:
            if not self._has_more:
                raise StopAsyncIteration
            deadline = self._store.session.deadline(self._timeout)
            page, history = await self._store.range_with_history(self._request, deadline)
            if self._history not in (None, history):
                raise NotAppliedError(Reason.RESTORED, "the cluster was restored or replaced: start the scan again")
            self._history, self._request.revision, self._has_more = history, page.revision, page.more
            if page.kvs:
                self._request.key = page.kvs[-1].key + b"\0"
            self._page.extend(page.kvs)
        return self._page.popleft()
