"""Runs clients/retry-cases.json, which the other libraries also run."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest
from quorate import Client, QuorateError, Share, op
from quorate._proto.lease_pb2 import LeaseGrantResponse
from quorate._proto.transactions_pb2 import COMMITTED, Transaction

CASES = json.loads((Path(__file__).parents[2] / "retry-cases.json").read_text(encoding="utf-8"))
SHARE = Share("a", op.put("k", "1"))
CALLS: dict[str, Callable[[Client], object]] = {
    "read": lambda client: client.get("k"),
    "write": lambda client: client.put("k", "1"),
    "keyed_write": lambda client: client.with_idempotency_key("order").put("k", "1"),
    "register_write": lambda client: client.write_register("k", "1"),
    "transaction": lambda client: client.execute(SHARE),
    "repeated_transaction": lambda client: client.execute(SHARE, client_id="earlier"),
}
GRANT = LeaseGrantResponse(ID=1, TTL=3600).SerializeToString()
RESPONSES = {"LeaseGrant": GRANT, "LeaseKeepAlive": GRANT, "Execute": Transaction(state=COMMITTED).SerializeToString()}


class ScriptedServer(grpc.GenericRpcHandler):
    """Fails the attempts of a call with its errors, and then succeeds."""

    def __init__(self, errors: list[dict[str, str]]) -> None:
        self.errors = errors
        self.attempts = 0

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        return grpc.unary_unary_rpc_method_handler(partial(self._handle, details.method.rpartition("/")[2]))

    def _handle(self, method: str, _: bytes, context: grpc.ServicerContext) -> bytes:
        if method in ("Range", "Put", "Txn", "Write", "Execute"):
            self.attempts += 1
            if self.attempts <= len(self.errors):
                error = self.errors[self.attempts - 1]
                if "code" in error:
                    context.abort(grpc.StatusCode[error["code"]], error["text"])
                context.set_trailing_metadata([(f"quorate-{name}", value) for name, value in error.items()])
                context.abort(grpc.StatusCode.UNAVAILABLE, "refused")
        context.set_trailing_metadata([("quorate-session", "1.1.1")])
        return RESPONSES.get(method, b"")

    @contextmanager
    def client(self) -> Iterator[Client]:
        """Start the server, and yield a client of it."""
        with ThreadPoolExecutor(4) as pool:
            server = grpc.server(pool, [self])
            port = server.add_insecure_port("127.0.0.1:0")
            server.start()
            try:
                with Client(f"127.0.0.1:{port}") as client:
                    yield client
            finally:
                server.stop(None).wait()


@pytest.mark.parametrize("case", CASES["retries"], ids=lambda case: case["name"])
def test_retries(case: dict[str, Any]) -> None:
    server = ScriptedServer(case["errors"])
    failure = {}
    with server.client() as client:
        try:
            CALLS[case["call"]](client)
        except QuorateError as error:
            failure = {"reason": error.reason.name, "outcome": error.outcome.name}
    assert {**failure, "attempts": server.attempts} == case["want"]


@pytest.mark.parametrize("case", CASES["session_tokens"], ids=lambda case: repr(case["text"]))
def test_session_tokens(case: dict[str, Any]) -> None:
    with ScriptedServer([]).client() as client:
        if case["want"] is None:
            with pytest.raises(ValueError, match="invalid session token"):
                client.advance_session(case["text"])
        else:
            client.advance_session(case["text"])
            assert client.session_token == case["want"]
