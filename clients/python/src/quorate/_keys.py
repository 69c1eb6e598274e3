"""Reads, writes and transactions, which clients and locks both offer."""

import math
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal

from google.protobuf.message import Message

from . import op
from ._encoding import Data, to_bytes
from ._errors import AppliedError, NotAppliedError, Outcome, QuorateError, Reason, with_outcome
from ._lease import Lease
from ._link import Headers
from ._proto import kv_pb2 as pb
from ._proto.mvcc_pb2 import KeyValue
from ._proto.transactions_pb2 import THREE_PHASE, TWO_PHASE, ExecuteRequest, Transaction
from ._retry import REQUIRE_LEADER, Call, Reply, Safety
from ._session import Session
from ._transaction import Committed, Share, committed, uuid7, wait_applied


@dataclass(frozen=True)
class Replication:
    """Overrides the cluster's settings for one write, as in `Replication("ALL", 2, "rollback")`."""

    policy: str | None = None
    timeout: float | None = None
    on_timeout: Literal["report", "rollback"] | None = None

    def headers(self) -> Headers:
        timeout = None if self.timeout is None else f"{math.ceil(self.timeout * 1000)}ms"
        values = {"quorate-ack": self.policy, "quorate-ack-timeout": timeout, "quorate-on-timeout": self.on_timeout}
        return [(name, value) for name, value in values.items() if value is not None]


@dataclass(frozen=True)
class RangeResult:
    """Keys in order, and the store's revision. `more` is true if the limit omitted some."""

    kvs: Sequence[KeyValue]
    revision: int
    more: bool


@dataclass(frozen=True)
class WriteResult:
    """The result of a put, delete or txn. It is false if a compare failed."""

    revision: int
    acked: str
    """The failure domains that acknowledged the write, under a replication policy."""
    degraded: str
    """The failure domains that the leader did not wait for."""
    succeeded: bool = True
    deleted: int = 0
    kvs: Sequence[KeyValue] = ()
    """What the gets of a txn found."""

    def __bool__(self) -> bool:
        return self.succeeded


def _receipt(reply: Reply) -> tuple[str, str]:
    return reply.trailers.get("quorate-acked", ""), reply.trailers.get("quorate-degraded", "")


def _writes(operations: Iterable[op.RequestOp]) -> bool:
    return any(
        _writes((*one.request_txn.success, *one.request_txn.failure))
        if one.HasField("request_txn")
        else not one.HasField("request_range")
        for one in operations
    )


def _by_branch(request: pb.TxnRequest, error: AppliedError) -> QuorateError:
    """Members before 0.4 report every executed txn as applied, even if it wrote nothing, and may omit the branch."""
    if error.succeeded is None and request.compare:
        return with_outcome(error, Outcome.UNKNOWN)
    branch = request.failure if error.succeeded is False else request.success
    return error if _writes(branch) else with_outcome(error, Outcome.NOT_APPLIED)


class Keys:
    """Calls are retried until their `timeout` in seconds, and writes take effect at most once.

    `consistency` is "linearizable", "lease", "sequential", "causal", "bounded=5s" or "eventual". At every level, a
    client reads its own writes.
    """

    def __init__(self, session: Session) -> None:
        self._session = session

    def get(
        self, key: Data, *, consistency: str = "linearizable", revision: int = 0, timeout: float | None = None
    ) -> KeyValue | None:
        """Read one key. Return None if it does not exist."""
        found = self._range(pb.RangeRequest(key=to_bytes(key), revision=revision), consistency, timeout)
        return found.kvs[0] if found.kvs else None

    def get_prefix(
        self,
        prefix: Data,
        *,
        after: Data | None = None,
        limit: int = 0,
        consistency: str = "linearizable",
        revision: int = 0,
        timeout: float | None = None,
    ) -> RangeResult:
        """Read the keys with a prefix. For the next page, pass the last key as `after`."""
        request = op.get(prefix, prefix=True).request_range
        request.limit, request.revision = limit, revision
        if after is not None:
            request.key = max(request.key, to_bytes(after, "after") + b"\0")
        return self._range(request, consistency, timeout)

    def put(
        self,
        key: Data,
        value: Data,
        *,
        lease: Lease | None = None,
        replication: Replication | None = None,
        timeout: float | None = None,
    ) -> WriteResult:
        """Write one key."""
        reply = self._write("Put", op.put(key, value, lease=lease).request_put, replication, timeout)
        return WriteResult(pb.PutResponse.FromString(reply.data).header.revision, *_receipt(reply))

    def delete(
        self, key: Data, *, prefix: bool = False, replication: Replication | None = None, timeout: float | None = None
    ) -> WriteResult:
        """Delete a key, or all keys that begin with it."""
        reply = self._write("DeleteRange", op.delete(key, prefix=prefix).request_delete_range, replication, timeout)
        response = pb.DeleteRangeResponse.FromString(reply.data)
        return WriteResult(response.header.revision, *_receipt(reply), deleted=response.deleted)

    def txn(
        self,
        *operations: op.RequestOp,
        when: Iterable[op.Compare] = (),
        otherwise: Iterable[op.RequestOp] = (),
        replication: Replication | None = None,
        timeout: float | None = None,
    ) -> WriteResult:
        """Atomically run `operations` if all compares in `when` hold, and `otherwise` if not."""
        request = pb.TxnRequest(compare=when, success=operations, failure=otherwise)
        only_reads = all(one.HasField("request_range") for one in (*request.success, *request.failure))
        with self._fenced() as fence:
            if only_reads and not fence and not replication:
                call = Call("/etcdserverpb.KV/Txn", request, self._session.deadline(timeout))
                reply = self._session.send(Safety.READ_ONLY, call)
            else:
                try:
                    reply = self._write("Txn", request, replication, timeout)
                except AppliedError as error:
                    raise _by_branch(request, error) from None
        response = pb.TxnResponse.FromString(reply.data)
        deleted = sum(one.response_delete_range.deleted for one in response.responses)
        kvs = [kv for one in response.responses for kv in one.response_range.kvs]
        return WriteResult(response.header.revision, *_receipt(reply), response.succeeded, deleted, kvs)

    def execute(
        self,
        *shares: Share,
        three_phase: bool = False,
        lock_wait: float = 0,
        client_id: str | None = None,
        timeout: float | None = None,
    ) -> Committed:
        """Change several clusters or databases atomically. An abort raises NotAppliedError with reason ABORTED.

        After UnknownOutcomeError, call again with `client_id=error.details["client_id"]` to learn the outcome without
        executing the transaction twice.

        This returns when all participants have applied the commit, or else after about 15 seconds or shortly before the
        timeout. See `Committed.all_applied` and `wait_applied`.
        """
        if lock_wait < 0:
            raise ValueError(f"lock_wait is {lock_wait}: pass zero or more seconds")
        request = ExecuteRequest(
            client_id=client_id or uuid7(),
            shares=[share.message for share in shares],
            protocol=THREE_PHASE if three_phase else TWO_PHASE,
            lock_wait_ms=math.ceil(lock_wait * 1000),
        )
        call = Call("/quorate.v1.Transactions/Execute", request, self._session.deadline(timeout))
        try:
            with self._fenced() as fence:
                headers = [REQUIRE_LEADER, ("allow-committing", "true"), *fence]
                reply = self._session.send(Safety.REPEATABLE, call._replace(headers=headers))
        except QuorateError as error:
            error.details["client_id"] = request.client_id
            if client_id and isinstance(error, NotAppliedError) and error.reason is not Reason.INVALID_ARGUMENT:
                raise with_outcome(error, Outcome.UNKNOWN) from None  # An earlier call may have used the ID.
            raise
        return committed(Transaction.FromString(reply.data))

    def wait_applied(self, transaction: Committed, *, timeout: float | None = None) -> Committed:
        """Wait until all participants have applied a result of `execute`, and return it with their revisions.

        At the timeout, this raises AppliedError with reason COMMITTING.
        """
        return wait_applied(self._session.connection, transaction, self._session.deadline(timeout))

    @contextmanager
    def _fenced(self) -> Iterator[Headers]:
        yield ()

    def _range(self, request: pb.RangeRequest, consistency: str, timeout: float | None) -> RangeResult:
        call = Call("/etcdserverpb.KV/Range", request, self._session.deadline(timeout))
        response = pb.RangeResponse.FromString(self._session.read(call, consistency).data)
        return RangeResult(list(response.kvs), response.header.revision, response.more)

    def _write(self, name: str, request: Message, replication: Replication | None, timeout: float | None) -> Reply:
        deadline = self._session.deadline(timeout)
        with self._fenced() as fence:
            headers = [REQUIRE_LEADER, *fence, *(replication.headers() if replication else ())]
            return self._session.write(Call(f"/etcdserverpb.KV/{name}", request, deadline, headers))
