"""Fences, and how one request carries several of them.

A member accepts one fence, in a header. A txn carries the others as compares of their keys' create revisions. That is
exact because a granted lock is held for as long as its key exists, and the header shows that no restore intervened.
"""

import re
import weakref
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from . import op
from ._errors import NotAppliedError, Reason
from ._proto.kv_pb2 import RequestOp, TxnRequest, TxnResponse
from ._runtime import Signal
from ._session import Session

OPT_OUT = "to write without a fence, use client.without_fence()"


@dataclass(eq=False)
class Holder:
    """What this process knows about a lock that it has acquired."""

    session: weakref.ref[Session]
    cluster_id: int
    lost: Signal
    is_released: bool = False
    was_lost: bool = False
    """Whether the lock may have been lost before the application released it."""
    enclosing: Sequence["Fence"] = ()
    """The fences of the blocks around the lock's own block."""
    other_sessions: weakref.WeakSet[Session] = field(default_factory=weakref.WeakSet)
    """The other clients that are known to use the lock's cluster."""


class FenceParts(NamedTuple):
    key: bytes
    incarnation: int
    token: int


@dataclass(frozen=True)
class Fence:
    """The condition that a lock is still held. `holder` is None if the fence was passed as a string."""

    text: str
    holder: Holder | None = None

    def parse(self) -> FenceParts:
        match = re.fullmatch(r"(.+)@([0-9]{1,19})\.([0-9]{1,18})", self.text)
        if not match:
            message = f"the fence is {self.text!r}: pass the fence of a lock, which is KEY@INCARNATION.TOKEN"
            raise NotAppliedError(Reason.INVALID_ARGUMENT, message)
        return FenceParts(unquote_to_bytes(match[1]), int(match[2]), int(match[3]))

    @property
    def lock_name(self) -> str:
        return unquote_to_bytes(self.text.rpartition("@")[0]).rpartition(b"/")[0].decode(errors="replace")

    @property
    def is_released(self) -> bool:
        return self.holder is not None and self.holder.is_released


def lock_names(fences: Iterable[Fence]) -> str:
    return ", ".join(repr(fence.lock_name) for fence in fences)


def distinct(fences: Iterable[Fence]) -> list[Fence]:
    """Remove repeated fences, and released locks that were acquired again, as by a task that outlived a block."""
    kept: list[Fence] = []
    for fence in fences:
        if all(fence.text != one.text for one in kept):
            is_replacement = not fence.is_released
            kept = [
                one for one in kept if not (is_replacement and one.is_released and one.lock_name == fence.lock_name)
            ]
            kept.append(fence)
    return kept


def require_one_fence(fences: Sequence[Fence]) -> None:
    """Refuse a transaction across clusters with several fences. It cannot compare lock keys, which have leases."""
    if len(fences) > 1:
        problem = f"a transaction across clusters can carry one fence, but is inside the locks {lock_names(fences)}"
        remedy = "use one lock, or choose one with client.without_fence().with_fence(lock.fence)"
        raise NotAppliedError(Reason.INVALID_ARGUMENT, f"{problem}: {remedy}")


def with_fence_compares(request: TxnRequest, fences: Sequence[Fence]) -> TxnRequest:
    """Return a txn that runs neither branch of `request` unless all fences hold. The last is left to the header."""
    *compared, last = (fence.parse() for fence in fences)
    # A restore can bring back the key of a lost lock, and members check only the incarnation in the header.
    if any(one.incarnation != last.incarnation for one in compared):
        message = f"the cluster was restored between the grants of the locks {lock_names(fences)}: acquire them again"
        raise NotAppliedError(Reason.RESTORED, message)
    held = [op.create_revision(one.key, "==", one.token) for one in compared]
    otherwise = RequestOp(request_txn=TxnRequest(compare=held, success=request.failure))
    return TxnRequest(compare=[*held, *request.compare], success=request.success, failure=[otherwise])


def without_fence_compares(response: TxnResponse, fences: Sequence[Fence]) -> TxnResponse:
    """Turn the response to `with_fence_compares` into that of the original request, or raise LOCK_LOST."""
    if response.succeeded:
        return response
    otherwise = response.responses[0].response_txn
    if not otherwise.succeeded:
        problem = f"an enclosing lock ({lock_names(fences[:-1])}) is no longer held"
        raise NotAppliedError(Reason.LOCK_LOST, f"{problem}: acquire the locks again and reread your data")
    return TxnResponse(header=response.header, responses=otherwise.responses)
