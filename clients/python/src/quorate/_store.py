"""Sends key requests and transactions, within a namespace and under a fence."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from google.protobuf.message import Message

from . import op
from ._errors import AbortKind, NotAppliedError, Outcome, QuorateError, Reason, with_outcome
from ._namespace import qualified, relative
from ._proto import kv_pb2 as pb
from ._proto.transactions_pb2 import ExecuteRequest, Transaction
from ._results import RangeResult, Replication, WriteResult
from ._retry import REQUIRE_LEADER, Call, Deadline, Safety
from ._runtime import Headers, Reply, Signal
from ._session import Session
from ._transaction import Committed, committed, uuid7

# The cluster's ID, and the cluster and incarnation in its tokens. Revisions of different histories cannot be compared.
History = tuple[int, Sequence[str]]


def _receipt(reply: Reply) -> tuple[str, str]:
    return reply.trailers.get("quorate-acked", ""), reply.trailers.get("quorate-degraded", "")


def writes(operations: Iterable[op.RequestOp]) -> bool:
    return any(
        writes((*one.request_txn.success, *one.request_txn.failure))
        if one.HasField("request_txn")
        else not one.HasField("request_range")
        for one in operations
    )


@dataclass(frozen=True)
class Store:
    session: Session
    prefix: bytes = b""
    fence: str = ""
    lost: Signal | None = None
    """Set when a member rejects the fence."""

    def unfenced(self) -> "Store":
        return replace(self, fence="", lost=None)

    @contextmanager
    def fenced(self) -> Iterator[Headers]:
        try:
            yield [("quorate-fence", self.fence)] if self.fence else []
        except QuorateError as error:
            is_lost = error.abort_cause is not None and error.abort_cause.kind is AbortKind.LOCK_LOST
            if self.lost and (is_lost or error.reason in (Reason.LOCK_LOST, Reason.RESTORED)):
                self.lost.set()
            raise

    async def range(
        self, request: pb.RangeRequest, deadline: Deadline, consistency: str = "linearizable"
    ) -> RangeResult:
        return (await self.range_with_history(request, deadline, consistency))[0]

    async def range_with_history(
        self, request: pb.RangeRequest, deadline: Deadline, consistency: str = "linearizable"
    ) -> tuple[RangeResult, History]:
        call = Call("/etcdserverpb.KV/Range", qualified(self.prefix, request), deadline)
        reply = await self.session.read(call, consistency)
        response = pb.RangeResponse.FromString(reply.data)
        revision = request.revision if request.revision > 0 else response.header.revision
        history = response.header.cluster_id, reply.trailers.get("quorate-session", "").split(".")[:2]
        return RangeResult(relative(self.prefix, response.kvs), revision, response.more, response.count), history

    async def put(self, request: pb.PutRequest, replication: Replication | None, deadline: Deadline) -> WriteResult:
        reply = await self._write("Put", request, replication, deadline)
        return WriteResult(pb.PutResponse.FromString(reply.data).header.revision, *_receipt(reply))

    async def delete(
        self, request: pb.DeleteRangeRequest, replication: Replication | None, deadline: Deadline
    ) -> WriteResult:
        reply = await self._write("DeleteRange", request, replication, deadline)
        response = pb.DeleteRangeResponse.FromString(reply.data)
        return WriteResult(response.header.revision, *_receipt(reply), deleted=response.deleted)

    async def txn(self, request: pb.TxnRequest, replication: Replication | None, deadline: Deadline) -> WriteResult:
        only_reads = all(one.HasField("request_range") for one in (*request.success, *request.failure))
        if only_reads and not self.fence and not replication:
            call = Call("/etcdserverpb.KV/Txn", qualified(self.prefix, request), deadline)
            reply = await self.session.send(Safety.READ_ONLY, call)
        else:
            reply = await self._write("Txn", request, replication, deadline)
        response = pb.TxnResponse.FromString(reply.data)
        deleted = sum(one.response_delete_range.deleted for one in response.responses)
        ranges = [one.response_range for one in response.responses if one.HasField("response_range")]
        reads = [relative(self.prefix, one.kvs) for one in ranges]
        kvs = [kv for read in reads for kv in read]
        return WriteResult(response.header.revision, *_receipt(reply), response.succeeded, deleted, kvs, reads)

    async def execute(self, request: ExecuteRequest, deadline: Deadline) -> Committed:
        if self.prefix:
            raise ValueError("a namespace cannot span clusters: run the transaction on the client itself")
        has_own_id, request.client_id = bool(request.client_id), request.client_id or uuid7()
        with self.fenced() as fence:
            headers = [REQUIRE_LEADER, ("allow-committing", "true"), *fence]
            try:
                call = Call("/quorate.v1.Transactions/Execute", request, deadline, headers)
                reply = await self.session.send(Safety.REPEATABLE, call)
            except QuorateError as error:
                error.details["client_id"] = request.client_id
                if has_own_id and isinstance(error, NotAppliedError) and error.reason is not Reason.INVALID_ARGUMENT:
                    raise with_outcome(error, Outcome.UNKNOWN) from None  # An earlier call may have used the ID.
                raise
            return committed(Transaction.FromString(reply.data))

    async def _write(self, name: str, request: Message, replication: Replication | None, deadline: Deadline) -> Reply:
        with self.fenced() as fence:
            headers = [REQUIRE_LEADER, *fence, *(replication.headers() if replication else ())]
            call = Call(f"/etcdserverpb.KV/{name}", qualified(self.prefix, request), deadline, headers)
            return await self.session.write(call)
