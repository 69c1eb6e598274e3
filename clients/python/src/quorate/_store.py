"""Sends key requests and transactions, within a namespace and under the fences that apply."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from google.protobuf.message import Message

from . import op
from ._errors import AbortKind, NotAppliedError, Outcome, QuorateError, Reason, with_outcome
from ._fence import OPT_OUT, Fence, distinct, lock_names
from ._namespace import qualified, relative
from ._proto import kv_pb2 as pb
from ._proto.transactions_pb2 import ExecuteRequest, Transaction
from ._results import RangeResult, Replication, WriteResult
from ._retry import REQUIRE_LEADER, Call, Deadline, Safety
from ._runtime import Headers, Reply
from ._scope import fences_in_scope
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
    fences: tuple[Fence, ...] = ()
    """The view's own fences, outermost first."""
    uses_scope: bool = True
    """Whether writes also carry the fences of the enclosing `with` blocks."""

    def unfenced(self) -> Store:
        return replace(self, fences=(), uses_scope=False)

    def write_fences(self) -> list[Fence]:
        """Return all fences that a write of the caller must carry."""
        if not self.uses_scope:
            return list(self.fences)
        enclosing = [outer for fence in self.fences if fence.holder for outer in fence.holder.enclosing]
        return distinct([*enclosing, *fences_in_scope(), *self.fences])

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
        fences = self.write_fences()
        reply = await self._write("Put", qualified(self.prefix, request), fences, replication, deadline)
        return WriteResult(pb.PutResponse.FromString(reply.data).header.revision, *_receipt(reply))

    async def delete(
        self, request: pb.DeleteRangeRequest, replication: Replication | None, deadline: Deadline
    ) -> WriteResult:
        fences = self.write_fences()
        reply = await self._write("DeleteRange", qualified(self.prefix, request), fences, replication, deadline)
        response = pb.DeleteRangeResponse.FromString(reply.data)
        return WriteResult(response.header.revision, *_receipt(reply), deleted=response.deleted)

    async def txn(
        self, request: pb.TxnRequest, replication: Replication | None, deadline: Deadline, released_key: bytes = b""
    ) -> WriteResult:
        """`released_key` is the key of a lock, which both branches then delete. It is outside the namespace."""
        request = qualified(self.prefix, request)
        if released_key:
            request.success.append(op.delete(released_key))
            request.failure.append(op.delete(released_key))
        operations = [*request.success, *request.failure]
        fences = self.write_fences() if writes(operations) else self.fences
        if all(one.HasField("request_range") for one in operations) and not fences and not replication:
            reply = await self.session.send(Safety.READ_ONLY, Call("/etcdserverpb.KV/Txn", request, deadline))
        else:
            reply = await self._write("Txn", request, fences, replication, deadline)
        response = pb.TxnResponse.FromString(reply.data)
        if released_key:
            del response.responses[-1]
        deleted = sum(one.response_delete_range.deleted for one in response.responses)
        ranges = [one.response_range for one in response.responses if one.HasField("response_range")]
        reads = [relative(self.prefix, one.kvs) for one in ranges]
        kvs = [kv for read in reads for kv in read]
        return WriteResult(response.header.revision, *_receipt(reply), response.succeeded, deleted, kvs, reads)

    async def execute(self, request: ExecuteRequest, deadline: Deadline) -> Committed:
        if self.prefix:
            raise ValueError("a namespace cannot span clusters: run the transaction on the client itself")
        has_own_id, request.client_id = bool(request.client_id), request.client_id or uuid7()
        has_writes = any(writes(share.operations) for share in request.shares)
        fences = self.write_fences() if has_writes else self.fences
        # A released lock is left for the coordinator to refuse, because a repeat must learn the first call's outcome.
        with self._fence_header(fences) as fence:
            headers = [REQUIRE_LEADER, ("allow-committing", "true"), *fence]
            try:
                await self._require_same_cluster(fences, deadline)
                call = Call("/quorate.v1.Transactions/Execute", request, deadline, headers)
                reply = await self.session.send(Safety.REPEATABLE, call)
            except QuorateError as error:
                error.details["client_id"] = request.client_id
                if has_own_id and isinstance(error, NotAppliedError) and error.reason is not Reason.INVALID_ARGUMENT:
                    raise with_outcome(error, Outcome.UNKNOWN) from None  # An earlier call may have used the ID.
                raise
            return committed(Transaction.FromString(reply.data))

    async def _write(
        self, name: str, request: Message, fences: Sequence[Fence], replication: Replication | None, deadline: Deadline
    ) -> Reply:
        method, headers = f"/etcdserverpb.KV/{name}", [REQUIRE_LEADER, *(replication.headers() if replication else ())]
        if not fences:
            return await self.session.write(Call(method, request, deadline, headers))
        if released := [fence for fence in fences if fence.is_released]:
            problem = f"the lock {lock_names(released)} was released"
            remedy = (
                "finish the write before the lock's commit or the end of its block. If the lock does not protect "
                "the write, start its task or thread under `with quorate.without_fence():`"
            )
            raise NotAppliedError(Reason.LOCK_LOST, f"{problem}: {remedy}")
        await self._require_same_cluster(fences, deadline)
        with self._fence_header(fences) as fence:
            return await self.session.write(Call(method, request, deadline, [*headers, *fence]))

    async def _require_same_cluster(self, fences: Sequence[Fence], deadline: Deadline) -> None:
        """Refuse a lock that another client of this process has acquired in another cluster."""
        for fence in fences:
            holder = fence.holder
            if not holder or holder.session() is self.session or self.session in holder.other_sessions:
                continue
            request = pb.RangeRequest(key=fence.parse().key)
            _, (cluster_id, _) = await Store(self.session).range_with_history(request, deadline)
            if cluster_id != holder.cluster_id:
                problem = f"the lock {fence.lock_name!r} is in another cluster, and cannot fence this client"
                remedy = f"call execute on a client of the lock's cluster, or {OPT_OUT}"
                raise NotAppliedError(Reason.INVALID_ARGUMENT, f"{problem}: {remedy}")
            holder.other_sessions.add(self.session)

    @contextmanager
    def _fence_header(self, fences: Sequence[Fence]) -> Iterator[Headers]:
        """Yield the header of the fences. If a member rejects it, mark its lock as lost.

        The member does not say which of several fences failed, so their holders find that out by themselves.
        """
        try:
            yield [("quorate-fence", ",".join(fence.text for fence in fences))] if fences else []
        except QuorateError as error:
            is_aborted = error.abort_cause is not None and error.abort_cause.kind is AbortKind.LOCK_LOST
            is_rejected = is_aborted or error.reason in (Reason.LOCK_LOST, Reason.RESTORED)
            holder = fences[0].holder if len(fences) == 1 else None
            # The event of another client's lock may belong to the event loop of another thread.
            if is_rejected and holder and holder.session() is self.session:
                holder.lost.set()
            raise
