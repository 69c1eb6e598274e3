"""The value of an idempotency marker, which shows what the call wrote. All client libraries compute the same."""

import hashlib
from collections.abc import Iterable, Iterator

from ._proto.kv_pb2 import RequestOp
from ._proto.transactions_pb2 import Share

# The value for an update. It is no digest, because a repeat may write other keys.
UPDATE = b"update"


def _write_targets(participant: bytes, operations: Iterable[RequestOp]) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yield the participant, key and range end of each put and delete, including both branches of nested txns."""
    for one in operations:
        if one.HasField("request_put"):
            yield participant, one.request_put.key, b""
        elif one.HasField("request_delete_range"):
            yield participant, one.request_delete_range.key, one.request_delete_range.range_end
        elif one.HasField("request_txn"):
            yield from _write_targets(participant, [*one.request_txn.success, *one.request_txn.failure])


def digest_of_writes(shares: Iterable[Share]) -> bytes:
    targets = {target for share in shares for target in _write_targets(share.participant.encode(), share.operations)}
    encoded = b"".join(len(field).to_bytes(8, "big") + field for target in sorted(targets) for field in target)
    return hashlib.sha256(encoded).hexdigest().encode()
