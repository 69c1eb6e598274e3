"""Ranges, namespaces, updates, idempotency keys, logging and interceptors, beyond the shared scenarios."""

import logging
import pickle
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from conftest import LossyRelay, Member, fails, wait_for
from quorate import (
    AbortCause,
    AbortKind,
    AppliedError,
    Client,
    NotAppliedError,
    QuorateError,
    Reason,
    Share,
    UnknownOutcomeError,
    Update,
    op,
    testing,
)
from quorate._proto import transactions_pb2 as pb
from quorate._transaction import committed


def keys(kvs: Any) -> list[str]:
    return [kv.key.decode() for kv in kvs]


def test_ranges_counts_and_compaction(quorate_client: Client) -> None:
    client = quorate_client
    first = client.txn(*(op.put(key, "value") for key in "abcd")).revision
    assert keys(client.get_range("b", "d").kvs) == ["b", "c"]
    last = client.get_range("b", limit=1, descending=True, keys_only=True)
    assert (keys(last.kvs), last.kvs[0].value, last.count, last.more) == (["d"], b"", 3, True)
    assert [keys(read) for read in client.txn(op.get("x"), op.put("e", ""), op.get("a")).reads] == [[], ["a"]]
    with client.watch("b", end="c") as watch:
        assert client.delete("a", end="c").deleted == 2
        assert watch.next(30).kv.key == b"b" and watch.next(0.05) is None
    assert (client.count(""), client.count("", end="d"), client.count("", revision=first)) == (3, 1, 4)
    assert client.get_prefix("", revision=first).revision == first
    status = client.status()
    assert status.leader == status.member_id and status.revision == first + 2
    for _ in range(2):
        client.compact(status.revision)
    with fails(Reason.COMPACTED):
        client.get("a", revision=first)


def test_a_namespace_confines_every_call(quorate_client: Client) -> None:
    quorate_client.txn(op.put("app", "outside"), op.put("app0", "outside"))
    inner = quorate_client.namespace("app").namespace("/")
    with inner.watch("", prefix=True, prev_kv=True) as watch, inner.cache("") as cache:
        inner.put("a", "1")
        assert keys(inner.txn(op.put("a", "2"), op.get("", prefix=True), when=[op.value("a", "==", "1")]).kvs) == ["a"]
        assert [(event.kv.key, event.prev_kv.key) for event in (next(watch), next(watch))] == [
            (b"a", b""),
            (b"a", b"a"),
        ]
        with inner.campaign("boss", "me") as leadership:
            leadership.proclaim("renamed")
            leadership.update(lambda update: update.put("b", update.get("a")))
            assert (inner.leader("boss").key, inner.leader("boss").value) == (leadership.key, b"renamed")
        assert keys(cache.sync().values()) == keys(inner.scan("", page_size=1)) == keys(inner.get_range("a").kvs)
    assert keys(quorate_client.scan("")) == ["app", "app/a", "app/b", "app0"]
    assert inner.delete("", prefix=True).deleted == 2


def test_bad_arguments_change_nothing(quorate_client: Client) -> None:
    client, once = quorate_client, quorate_client.with_idempotency_key("order")
    for text, misuse in [
        ("permits is 0", lambda: client.lock("lock", permits=0)),
        ("either shared or permits", lambda: client.try_lock("lock", shared=True, permits=2)),
        ("page_size is 0", lambda: client.scan("", page_size=0)),
        ("non-empty end", lambda: client.delete("a", end="")),
        ("fence is empty", lambda: client.with_fence("\n")),
        ("key is empty", lambda: client.with_idempotency_key("")),
        ("retention is 0", lambda: client.with_idempotency_key("order", retention=0)),
        ("otherwise contains a write", lambda: once.txn(op.put("a", ""), otherwise=[op.put("b", "")])),
        ("registers support neither", lambda: client.with_fence("lock/1@1.1").write_register("a", "")),
        ("key is empty", lambda: client.namespace("app/").put("", "")),
        ("cannot span clusters", lambda: client.namespace("app/").execute(Share("a", op.put("a", "")))),
        ("the update has ended", lambda: client.update(lambda update: update).put("a", "")),
    ]:
        with pytest.raises((ValueError, RuntimeError), match=text):
            misuse()
    assert client.count("") == 0


def test_an_update_never_commits_stale_reads(quorate_client: Client) -> None:
    client, seen = quorate_client, []

    def always_conflicts(update: Update) -> None:
        update.put("result", update.get("k") or "")
        client.put("k", "")

    def swallows_a_failed_read(update: Update) -> str:
        update.get("k")
        if not seen:
            client.compact(client.put("other", "new").revision)
        try:
            seen.append(update.get("other"))
        except QuorateError as error:
            seen.append(error.reason)
        update.put("result", str(seen[-1]))
        update.delete("k")
        return f"{update.get('k')} {update.get('result')}"

    with pytest.raises(QuorateError) as caught:
        client.update(always_conflicts, timeout=2)
    assert caught.value.reason is Reason.CONFLICT and client.get("result") is None
    assert client.update(swallows_a_failed_read) == "None b\"b'new'\""
    assert (seen, client.get("result").version) == ([Reason.COMPACTED, b"new"], 1)


def test_a_lost_response_does_not_repeat_an_update(
    cluster: Callable[[], list[Member]], connect: Callable[..., Client]
) -> None:
    (member,) = cluster()
    relay, direct, attempts = LossyRelay(member), connect(member), []

    def write_many(update: Update) -> None:
        attempts.append(update.get("0"))
        for key in range(100):  # The response is too large for the member to store.
            update.put(str(key), "lossy")

    relay.lose(lambda: wait_for(lambda: direct.get("0")))
    connect(relay).with_idempotency_key("order").update(write_many)
    assert (attempts, direct.get("0").version) == ([None], 1)


def test_idempotency_markers_share_a_lease_and_outlive_the_client(quorate_member: testing.Member) -> None:
    with quorate_member.client() as client:
        revision = client.with_idempotency_key("1").put("k", "1").revision
        assert client.with_idempotency_key("2").delete("k").deleted == 1
    with quorate_member.client() as client:
        (lease,) = {kv.lease for kv in client.scan("_idempotency/")}
        with fails(Reason.ALREADY_APPLIED, AppliedError) as caught:
            client.with_idempotency_key("1").put("k", "1")
        assert lease and caught.value.revision == revision and client.get("k") is None
        quorate_member.stop()
        with fails(Reason.UNAVAILABLE, UnknownOutcomeError):  # An earlier call may have used the key.
            client.with_idempotency_key("1").put("k", "1", timeout=0.1)


def test_a_cache_reports_changes_and_reloads_a_wiped_cluster(
    quorate_member: testing.Member, quorate_client: Client
) -> None:
    with quorate_client.cache("k") as cache:
        assert cache.changed(0.01) is None
        for _ in range(3):
            quorate_client.put("k", "old")
        old = cache.sync()
        assert cache.changed(30) and cache.changed(0.01, since=old) is None
        quorate_member.stop()
        assert wait_for(lambda: cache.error).reason is Reason.UNAVAILABLE
        quorate_member.data_dir.rename(quorate_member.data_dir.with_name("old"))
        quorate_member.start()
        assert len(cache.sync()) == 0 and old["k"].value == b"old"
        wait_for(lambda: cache.error is None)


def test_an_abort_has_a_typed_cause() -> None:
    cause = pb.AbortCause(kind=4, participant="billing", statement="charge", sqlstate="23505", key=b"\xff")
    with fails(Reason.ABORTED) as caught:
        committed(pb.Transaction(state=pb.ABORTED, abort_cause=cause))
    expected = AbortCause(AbortKind.STATEMENT_FAILED, "billing", False, "charge", "23505", b"\xff")
    assert pickle.loads(pickle.dumps(caught.value)).abort_cause == expected
    with fails(Reason.ABORTED) as caught:
        committed(pb.Transaction(state=pb.ABORTED, abort_cause=pb.AbortCause(kind=99)))
    assert caught.value.abort_cause.kind is AbortKind.UNSPECIFIED
    assert [kind.name for kind in AbortKind] == pb.AbortCause.Kind.keys()


class RenameLockHeaders(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor):
    """Renames the lock headers, so that the member refuses them as unknown."""

    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        metadata = [(name.replace("quorate-lock-", "quorate-unknown-"), value) for name, value in details.metadata]
        return continuation(details._replace(metadata=metadata), request)

    def intercept_unary_stream(self, continuation: Any, details: Any, request: Any) -> Any:
        yield from continuation(details, request)  # Tracing libraries wrap streams like this.


def test_interceptors_change_calls(quorate_member: testing.Member) -> None:
    with Client(quorate_member.endpoint, interceptors=[RenameLockHeaders()]) as client, client.watch("k") as watch:
        with client.lock("lock") as lock:
            lock.put("k", "")
        assert next(watch).kv.key == b"k"
        with fails(Reason.INVALID_ARGUMENT, match="quorate-unknown-"):
            client.try_lock("lock")
        with fails(Reason.INVALID_ARGUMENT, match="quorate-unknown-"):
            client.lock("lock", shared=True)


class DeadlineExceededError(grpc.RpcError):
    """The error of a call whose deadline has passed. A real call with a timeout of zero can still succeed."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.DEADLINE_EXCEEDED

    def details(self) -> str:
        return "Deadline Exceeded"

    def trailing_metadata(self) -> None:
        return None


class RefuseThenStall(grpc.UnaryUnaryClientInterceptor):
    """Refuses the first read as an overloaded member would, and delays every later read until its deadline."""

    def __init__(self) -> None:
        self.has_refused = False

    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        if not details.method.endswith("/Range"):
            return continuation(details, request)
        if not self.has_refused:
            self.has_refused = True
            raise NotAppliedError(Reason.OVERLOADED, "too many requests")
        time.sleep(details.timeout)
        raise DeadlineExceededError


def test_a_deadline_does_not_hide_the_error_of_an_earlier_attempt(quorate_member: testing.Member) -> None:
    with Client(quorate_member.endpoint, interceptors=[RefuseThenStall()]) as client, fails(Reason.OVERLOADED):
        client.get("k", timeout=2)


def test_a_failover_is_logged_without_values(quorate_member: testing.Member, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG, "quorate"), quorate_member.client() as client:
        client.put("k", "secret")
        quorate_member.stop()
        with pytest.raises(QuorateError):
            client.put("k", "secret", timeout=2)
    assert all(text in caplog.text for text in ("connected to", "leaving", "retrying after UNAVAILABLE"))
    assert "secret" not in caplog.text


def test_the_oldest_tested_releases_are_the_lower_bounds() -> None:
    project = Path(__file__).parents[1]
    bounds = re.findall(r'"((?:grpcio|protobuf))>=([\d.]+)"', (project / "pyproject.toml").read_text())
    assert bounds == re.findall(r"(\w+)==([\d.]+)", (project / "requirements-oldest.txt").read_text()) != []
