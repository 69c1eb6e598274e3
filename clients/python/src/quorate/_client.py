"""The entry point of the library."""

import os
from collections.abc import Iterator, Sequence

from . import op
from ._config import Config, StrPath
from ._connection import Connection
from ._encoding import Data, key_range, to_bytes
from ._errors import TRANSIENT, QuorateError, Reason
from ._keys import Keys, RangeResult
from ._lease import Lease
from ._lock import Leadership, Lock, acquire
from ._proto.election_pb2 import CampaignRequest
from ._proto.lock_pb2 import LockRequest
from ._proto.mvcc_pb2 import KeyValue
from ._proto.register_pb2 import ReadRegisterRequest, ReadRegisterResponse, WriteRegisterRequest
from ._proto.watch_pb2 import WatchCreateRequest
from ._retry import Call, Deadline, Safety, deadline_for, retry
from ._session import Session
from ._watch import Watch


class Client(Keys):
    """A connection to a cluster. Threads can share it; processes cannot. Close it, or use it in a `with` block.

    `secret_dir` may contain the files endpoints, ca.crt, tls.crt, tls.key, username and password; other arguments
    override them. All files are reloaded when they change. If neither `endpoints` nor `secret_dir` is given, they
    default to $QUORATE_ENDPOINTS and $QUORATE_SECRET_DIR. `timeout` is the default limit of a call in seconds.

    If no endpoint works, the constructor fails at once with the cause for each.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] = (),
        *,
        secret_dir: StrPath | None = None,
        ca_file: StrPath | None = None,
        cert_file: StrPath | None = None,
        key_file: StrPath | None = None,
        server_name: str | None = None,
        username: str | None = None,
        password: str | None = None,
        timeout: float = 30,
    ) -> None:
        if not endpoints and not secret_dir:
            endpoints, secret_dir = os.environ.get("QUORATE_ENDPOINTS", ""), os.environ.get("QUORATE_SECRET_DIR")
        joined = endpoints if isinstance(endpoints, str) else ",".join(endpoints)
        config = Config(joined, secret_dir, ca_file, cert_file, key_file, server_name, username, password)
        super().__init__(Session(Connection(config, timeout)))
        try:
            self._connect(deadline_for(timeout, timeout))
        except BaseException:
            self.close()
            raise

    def _connect(self, deadline: Deadline) -> None:
        connection = self._session.connection
        try:
            connection.route(deadline.timeout)
        except QuorateError as error:
            if error.reason not in TRANSIENT or not connection.has_connected:
                raise
            retry(connection, Safety.READ_ONLY, deadline, lambda _: None)  # The login waits for an election.

    def close(self) -> None:
        """Release the client's locks and leases, and end its calls and watches."""
        self._session.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def session_token(self) -> str:
        """A token that covers everything this client has read or written. It is empty before the first call."""
        return self._session.token

    def advance_session(self, token: str) -> None:
        """Make later reads include everything that another client's token covers."""
        self._session.advance(token)

    def lease(self, ttl: float, *, timeout: float | None = None) -> Lease:
        """Grant a lease that lasts until it is revoked, or for `ttl` seconds after this process stops."""
        return self._session.grant(ttl, self._session.deadline(timeout))

    def lock(self, name: Data, *, ttl: float = 10, timeout: float | None = None) -> Lock:
        """Wait for a lock, by default without a limit. Locks are not reentrant.

        If this process stops, the lock is released after `ttl` seconds.
        """
        request = LockRequest(name=to_bytes(name, "name"))
        return Lock(self._session, *acquire(self._session, "/v3lockpb.Lock/Lock", request, ttl, timeout))

    def campaign(self, name: Data, value: Data, *, ttl: float = 10, timeout: float | None = None) -> Leadership:
        """Wait until this client leads an election, and publish `value`. The other arguments are as for `lock`."""
        request = CampaignRequest(name=to_bytes(name, "name"), value=to_bytes(value, "value"))
        won = acquire(self._session, "/v3electionpb.Election/Campaign", request, ttl, timeout)
        return Leadership(self._session, *won)

    def leader(self, name: Data, *, timeout: float | None = None) -> KeyValue | None:
        """Return the leader's key and value, or None if there is no leader."""
        return next(iter(self._oldest(to_bytes(name, "name") + b"/", timeout).kvs), None)

    def observe(self, name: Data) -> Iterator[KeyValue | None]:
        """Yield the result of `leader`, now and after each change. A slow reader skips to the newest leader."""
        prefix, reported = to_bytes(name, "name") + b"/", None
        while not self._session.connection.closed.is_set():
            try:
                found = self._oldest(prefix, None)
                if found.kvs != reported:
                    reported = found.kvs
                    yield next(iter(found.kvs), None)
                with self.watch(prefix, prefix=True, start_revision=found.revision + 1) as changes:
                    next(changes, None)
            except QuorateError as error:
                if error.reason not in TRANSIENT | {Reason.COMPACTED, Reason.RESTORED}:
                    raise

    def _oldest(self, prefix: bytes, timeout: float | None) -> RangeResult:
        request = op.get(prefix, prefix=True).request_range
        request.limit, request.sort_target, request.sort_order = 1, request.CREATE, request.ASCEND
        return self._range(request, "linearizable", timeout)

    def watch(self, key: Data, *, prefix: bool = False, start_revision: int = 0, prev_kv: bool = False) -> Watch:
        """Watch a key or prefix. This returns once the watch exists, so it reports every later change."""
        start, end = key_range(key, prefix=prefix)
        request = WatchCreateRequest(key=start, range_end=end, start_revision=start_revision, prev_kv=prev_kv)
        request.progress_notify = True  # Keeps the resume point of a quiet watch ahead of compaction.
        return Watch(self._session.connection, request, self._session.deadline(None))

    def read_register(self, key: Data, *, timeout: float | None = None) -> bytes | None:
        """Read a quorum register, which works without a leader. Return None if it was never written."""
        request = ReadRegisterRequest(key=to_bytes(key))
        call = Call("/quorate.v1.Register/Read", request, self._session.deadline(timeout), headers=())
        response = ReadRegisterResponse.FromString(self._session.send(Safety.READ_ONLY, call).data)
        return response.value if response.HasField("tag") else None

    def write_register(self, key: Data, value: Data, *, timeout: float | None = None) -> None:
        """Write a quorum register. After UnknownOutcomeError the value may appear at any later time."""
        request = WriteRegisterRequest(key=to_bytes(key), value=to_bytes(value, "value"))
        call = Call("/quorate.v1.Register/Write", request, self._session.deadline(timeout), headers=())
        self._session.send(Safety.UNREPEATABLE, call)
