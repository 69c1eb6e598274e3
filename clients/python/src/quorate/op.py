"""Operations and compares for `Keys.txn` and `Share`. Strings are encoded as UTF-8."""

from typing import Literal, Protocol

from ._encoding import Data, key_range, put_request, to_bytes
from ._proto.kv_pb2 import Compare, DeleteRangeRequest, RangeRequest, RequestOp

__all__ = [
    "Compare",
    "RequestOp",
    "absent",
    "create_revision",
    "delete",
    "get",
    "mod_revision",
    "put",
    "value",
    "version",
]

Relation = Literal["==", "!=", "<", ">"]


class AnyLease(Protocol):
    """A lease of the blocking client or of the asyncio client."""

    @property
    def id(self) -> int: ...


def get(key: Data, *, prefix: bool = False, end: Data | None = None, keys_only: bool = False) -> RequestOp:
    """Read a key, all keys that begin with it, or the keys from it up to but excluding `end`."""
    start, range_end = key_range(key, prefix=prefix, end=end)
    return RequestOp(request_range=RangeRequest(key=start, range_end=range_end, keys_only=keys_only))


def put(key: Data, value: Data, *, lease: AnyLease | None = None) -> RequestOp:
    """Write a key. With a lease, the key is deleted when the lease ends."""
    return RequestOp(request_put=put_request(key, value, lease.id if lease else 0))


def delete(key: Data, *, prefix: bool = False, end: Data | None = None) -> RequestOp:
    """Delete a key, all keys that begin with it, or the keys from it up to but excluding `end`."""
    start, range_end = key_range(key, prefix=prefix, end=end)
    return RequestOp(request_delete_range=DeleteRangeRequest(key=start, range_end=range_end))


def value(key: Data, relation: Relation, other: Data) -> Compare:
    """Compare a key's value bytewise. This never holds for a missing key."""
    return _compare(key, relation, Compare(target=Compare.VALUE, value=to_bytes(other, "value")))


def version(key: Data, relation: Relation, other: int) -> Compare:
    """Compare the number of writes since the key was created."""
    return _compare(key, relation, Compare(target=Compare.VERSION, version=other))


def mod_revision(key: Data, relation: Relation, other: int) -> Compare:
    """Compare the revision of the key's last write."""
    return _compare(key, relation, Compare(target=Compare.MOD, mod_revision=other))


def create_revision(key: Data, relation: Relation, other: int) -> Compare:
    """Compare the revision that created the key."""
    return _compare(key, relation, Compare(target=Compare.CREATE, create_revision=other))


def absent(key: Data) -> Compare:
    """A compare that is true if the key does not exist."""
    return version(key, "==", 0)


def _compare(key: Data, relation: Relation, compare: Compare) -> Compare:
    results = {"==": Compare.EQUAL, "!=": Compare.NOT_EQUAL, "<": Compare.LESS, ">": Compare.GREATER}
    if relation not in results:
        raise ValueError(f"relation is {relation!r}: use one of {', '.join(results)}")
    compare.key, compare.result = to_bytes(key), results[relation]
    return compare
