"""Watches that survive failovers."""

import threading
from collections import deque
from collections.abc import Iterator
from typing import Any

import grpc

from ._connection import Connection, Route
from ._errors import TRANSIENT, NotAppliedError, Outcome, QuorateError, Reason, classify, with_outcome
from ._proto.mvcc_pb2 import Event
from ._proto.watch_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from ._retry import MAX_BACKOFF, MIN_BACKOFF, REQUIRE_LEADER, Deadline, Safety, retry

_CANCEL_REASONS = {
    "invalid auth token": Reason.UNAUTHENTICATED,
    "user name is empty": Reason.UNAUTHENTICATED,
    "permission denied": Reason.PERMISSION_DENIED,
    "ResourceExhausted": Reason.OVERLOADED,
}


class Watch(Iterator[Event]):
    """An iterator of events that continues across failovers and new logins without gaps or repeats.

    It raises an error with reason COMPACTED or RESTORED if events were lost.
    """

    def __init__(self, connection: Connection, request: WatchCreateRequest, deadline: Deadline) -> None:
        self._connection = connection
        self._request = request  # start_revision is where to resume.
        self._events: deque[Event] = deque()
        self._closed = threading.Event()
        self._cluster = 0
        self._stream: Any = None
        self._route: Route | None = retry(connection, Safety.READ_ONLY, deadline, self._open)

    def close(self) -> None:
        """End the iteration. Any thread may call this."""
        self._closed.set()
        self._stream.cancel()

    def __enter__(self) -> "Watch":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __next__(self) -> Event:
        while not self._is_closed():
            if self._events:
                return self._events.popleft()
            try:
                if self._route:
                    self._receive()
                else:
                    # The short deadline lets the loop notice close().
                    self._route = retry(self._connection, Safety.READ_ONLY, Deadline(2 * MAX_BACKOFF), self._open)
            except (grpc.RpcError, QuorateError) as failure:
                if not self._is_closed():
                    self._recover(classify(failure))
        self._stream.cancel()
        raise StopIteration

    def _is_closed(self) -> bool:
        return self._closed.is_set() or self._connection.closed.is_set()

    def _recover(self, error: QuorateError) -> None:
        self._stream.cancel()
        route, self._route = self._route, None
        has_new_login = route is not None and self._connection.report(route, error)
        if not has_new_login and error.reason not in TRANSIENT:
            raise with_outcome(error, Outcome.NOT_APPLIED) from None
        self._closed.wait(MIN_BACKOFF)

    def _open(self, route: Route) -> Route:
        request, headers = WatchRequest(create_request=self._request), [*route.login.headers, REQUIRE_LEADER]
        self._stream = route.link.stream("/etcdserverpb.Watch/Watch", request, headers)
        self._receive()
        return route

    def _receive(self) -> None:
        data = next(self._stream, None)
        if data is None:
            raise NotAppliedError(Reason.UNAVAILABLE, "the member closed the stream")
        response = WatchResponse.FromString(data)
        if response.canceled:
            self._stream.cancel()
            raise _cancellation(response)
        if response.created:
            if self._cluster not in (0, response.header.cluster_id):
                raise NotAppliedError(Reason.RESTORED, "the cluster was replaced: read the keys and watch again")
            self._cluster = response.header.cluster_id
        if response.events:
            self._request.start_revision = response.events[-1].kv.mod_revision + 1
        elif not response.created or self._request.start_revision == 0:
            self._request.start_revision = max(self._request.start_revision, response.header.revision + 1)
        self._events.extend(response.events)


def _cancellation(response: WatchResponse) -> QuorateError:
    if revision := response.compact_revision:
        message = f"events before revision {revision} have been compacted: read the keys and watch again"
        return NotAppliedError(Reason.COMPACTED, message, {"revision": str(revision)})
    reason = next((reason for text, reason in _CANCEL_REASONS.items() if text in response.cancel_reason), Reason.OTHER)
    return NotAppliedError(reason, f"the watch was cancelled: {response.cancel_reason}")
