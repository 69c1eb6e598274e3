"""The values of idempotency markers. The other libraries also run clients/idempotency.json."""

import json
from pathlib import Path
from typing import Any

import pytest
from conftest import fails
from quorate import Client, Reason, Share, op
from quorate._marker_value import digest_of_writes
from quorate._proto.kv_pb2 import TxnRequest

CASES = json.loads((Path(__file__).parents[2] / "idempotency.json").read_text(encoding="utf-8"))["idempotency_markers"]


def operation(listed: dict[str, Any]) -> op.RequestOp:
    if "get" in listed:
        return op.get(listed["get"])
    if "put" in listed:
        return op.put(listed["put"], "any value")
    if "delete" in listed:
        return op.delete(listed["delete"], end=listed.get("range_end"))
    nested = TxnRequest(success=map(operation, listed["then"]), failure=map(operation, listed["else"]))
    return op.RequestOp(request_txn=nested)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_marker_values(case: dict[str, Any]) -> None:
    shares = [Share(share["participant"], *map(operation, share["operations"])).message for share in case["shares"]]
    assert digest_of_writes(shares).decode() == case["digest"]


def test_a_marker_in_a_namespace_covers_the_keys_that_the_caller_gave(quorate_client: Client) -> None:
    once = quorate_client.namespace("shop/").with_idempotency_key("order-1042")
    revision = once.put("orders/1042", "paid").revision
    assert quorate_client.get("shop/_idempotency/order-1042").value.decode() == CASES[0]["digest"]
    message = f'^the idempotency key "order-1042" was used at revision {revision} for an operation on other keys: give'
    with fails(Reason.INVALID_ARGUMENT, match=message):
        once.put("invoices/1042", "sent")
