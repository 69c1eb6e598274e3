"""Keys, retries, failover, replication policies and restores."""

import pickle
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest
from conftest import LossyRelay, Member, fails, wait_for
from quorate import AppliedError, Client, Committed, Event, Reason, Replication, Share, UnknownOutcomeError, op
from quorate._proto.transactions_pb2 import ParticipantResult
from quorate._threads import run


def test_reads_and_writes(cluster, connect):
    client = connect(*cluster())
    first = client.put("a/é", "1")
    assert client.txn(op.put("a/é", "2"), op.put(b"a/\xff\xff", b"\0"), when=[op.value("a/é", "==", "1")])
    lost = client.txn(op.delete("a/é"), when=[op.absent("a/é")], otherwise=[op.get("a/é")])
    assert not lost and lost.kvs[0].value == b"2"
    assert client.get("a/é", revision=first.revision).value == b"1"
    page = client.get_prefix("", limit=1)
    assert page.more and client.get_prefix("", after=page.kvs[0].key).kvs == client.get_prefix(b"a/\xff").kvs
    assert client.delete("a/", prefix=True).deleted == 2
    with client.lease(30) as lease:
        client.put("leased", "", lease=lease)
        assert client.get("leased")
    assert client.get("leased") is None
    assert client.read_register("mode") is None
    client.write_register("mode", "")
    assert client.read_register("mode") == b""
    for index in range(5):  # More than gRPC's default limit of 4 MiB.
        client.put(f"large/{index}", bytes(1 << 20))
    assert len(client.get_prefix("large/").kvs) == 5


def test_bad_arguments_are_named(cluster, connect):
    client = connect(*cluster())
    with pytest.raises(TypeError, match="value must be str or bytes, not int"):
        client.put("a", 5)
    with pytest.raises(ValueError, match="timeout is 0"):
        client.get("a", timeout=0)
    with pytest.raises(ValueError, match="invalid session token"):
        client.advance_session("abc")
    with fails(Reason.INVALID_ARGUMENT, match="strong") as caught:
        client.get("a", consistency="strong")
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    client.close()
    with fails(Reason.CONFIGURATION, match="closed"):
        client.put("a", "b")


def test_lost_responses(cluster, connect):
    (member,) = cluster()
    member.configure("participant/self", member.url)
    relay = LossyRelay(member)
    client, direct = connect(relay), connect(member)

    relay.lose(lambda: wait_for(lambda: direct.get("put")))
    assert client.put("put", "lossy").revision == direct.get("put").create_revision
    relay.lose(lambda: wait_for(lambda: direct.get("execute")))
    client.execute(Share("self", op.put("execute", "lossy")))
    relay.lose(lambda: wait_for(lambda: direct.get("large")))
    with fails(Reason.RESPONSE_LOST, AppliedError) as caught:
        client.txn(op.put("large", "lossy" * 100), op.get("large"))
    assert caught.value.details["succeeded"] == "true"
    relay.lose(lambda: wait_for(lambda: direct.read_register("register")))
    with fails(Reason.UNAVAILABLE, UnknownOutcomeError):
        client.write_register("register", "lossy")
    relay.lose(lambda: wait_for(lambda: direct.get("restored")) and member.restore())
    with fails(Reason.SESSION_EXPIRED, UnknownOutcomeError):
        client.put("restored", "lossy")
    assert [kv.version for kv in direct.get_prefix("").kvs] == [1] * 4


def test_a_watch_survives_a_stream_reset(cluster, connect):
    (member,) = cluster()
    relay = LossyRelay(member)
    watch = connect(relay).watch("a")
    relay.reset_streams()
    connect(member).put("a", "1")
    assert next(watch).kv.version == 1


def test_an_oversized_write_is_not_applied(cluster, connect):
    with fails(Reason.INVALID_ARGUMENT, match="larger than max"):
        connect(*cluster()).put("a", bytes(9 << 20))


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_failover_neither_loses_nor_repeats(cluster, connect, fault):
    members = cluster(3)
    client = connect(*members, timeout=60)
    with client.watch("count") as watch, client.lock("held", ttl=30) as lock, ThreadPoolExecutor(40) as pool:
        writes = [pool.submit(lock.put, "count", "") for _ in range(160)]
        writes[20].result()
        members[run(client._core._session.connection.route(30)).link.index].process.send_signal(fault)
        assert len({write.result().revision for write in writes}) == 160
        client.delete("count")
        assert [next(watch).kv.version for _ in writes] == list(range(1, 161))
        assert next(watch).type == Event.DELETE


def test_the_leases_of_a_burst_are_given_up(cluster, connect):
    client = connect(*cluster())
    session = client._core._session
    for _ in range(2):
        run(session._add_numbering(session.deadline(None)))
    (first, _), *_, (surplus, _) = [session._take_number() for _ in range(33)]
    first.unfinished.clear()
    surplus.used -= 60
    client.put("a", "")
    assert not surplus.lease.lost.is_set()  # It has an unfinished write.
    surplus.unfinished.clear()
    client.put("a", "")
    assert surplus.lease.lost.is_set()


def test_replication_policies(cluster, connect):
    client = connect(*cluster())
    assert "m0" in client.put("all", "", replication=Replication("ALL")).acked
    with fails(Reason.NOT_REPLICATED, AppliedError):
        client.put("kept", "", replication=Replication("ANY 1 (elsewhere)", 0.1))
    with fails(Reason.ROLLED_BACK):
        client.put("discarded", "", replication=Replication("ANY 1 (elsewhere)", 0.1, "rollback"))
    assert [(kv.key, kv.version) for kv in client.get_prefix("").kvs] == [(b"all", 1), (b"kept", 1)]


def test_a_failed_compare_is_not_reported_as_the_write(
    cluster: Callable[[], list[Member]], connect: Callable[[Member], Client]
) -> None:
    client, unmet = connect(*cluster()), Replication("ANY 1 (elsewhere)", 0.05)
    client.put("k", "")
    assert not client.txn(op.put("k", "mine"), when=[op.absent("k")], replication=unmet)
    with fails(Reason.NOT_REPLICATED, AppliedError) as caught:
        client.txn(op.put("k", "mine"), when=[op.absent("k")], otherwise=[op.put("other", "")], replication=unmet)
    assert caught.value.succeeded is False


def test_restore_invalidates_tokens_locks_and_watches(cluster, connect):
    (member,) = cluster()
    client, reader = connect(member), connect(member)
    client.put("a", "1")
    reader.advance_session(client.session_token)
    lock, watch = client.lock("held", ttl=60), client.watch("a")
    member.restore()
    with fails(Reason.RESTORED):
        reader.get("a", consistency="causal")
    assert reader.get("a", consistency="causal").value == b"1"
    with fails(Reason.RESTORED):
        next(watch)
    with fails(Reason.COMPACTED):
        next(client.watch("a", start_revision=1))
    with fails(Reason.RESTORED):
        lock.put("a", "stale")
    assert lock.lost.is_set()
    client.put("a", "2")
    assert client.get("a").version == 2


def test_a_full_store_accepts_deletes(cluster, connect):
    (member,) = cluster(1, "--quota-backend-bytes=2097152")
    client = connect(member)
    with fails(Reason.NO_SPACE):
        for index in range(20):
            client.put(str(index), bytes(500_000))
    assert client.delete("0").deleted == connect(member).delete("1").deleted == 1


def test_transactions_across_clusters(cluster, connect):
    (stock,), (billing,) = cluster(), cluster()
    for member in stock, billing:
        member.configure("participant/stock", stock.url)
        member.configure("participant/billing", billing.url)
    client = connect(stock)
    client.put("apples", "5")
    take = Share("stock", op.get("apples"), op.put("apples", "4"), when=[op.value("apples", "==", "5")])
    bill = Share("billing").call("charge", "alice", Decimal("1.10"), b"\xff", None)
    with client.lock("held") as lock:
        assert lock.execute(take, bill).participants["stock"].kvs[0].value == b"5"
    with fails(Reason.LOCK_LOST):
        lock.execute(bill)
    with fails(Reason.ABORTED):
        client.execute(take, bill)
    update = client.update_across(lambda update: update.put("stock", "pears", "1") or update)
    assert update.result.participants["stock"].revision == client.get("pears").mod_revision
    stored = connect(billing).get("charge#0")
    assert (stored.value, stored.version) == (rb'["alice", "1.10", "\\xff", null]', 1)
    result = ParticipantResult(kvs=[{"key": b"charge#0", "value": b'[{"balance":0.10}]'}])
    assert Committed("id", {"billing": result}).rows("billing", "charge") == [{"balance": Decimal("0.10")}]


def test_stubs_coexist_with_the_public_protocol_names(tmp_path, pytestconfig):
    protos = pytestconfig.rootpath / "../../common/proto/proto"
    files = [path.relative_to(protos) for path in protos.glob("etcd/*/*.proto")]
    subprocess.run(
        [sys.executable, "-m", "grpc_tools.protoc", "-I.", f"--python_out={tmp_path}", *files], cwd=protos, check=True
    )
    modules = ", ".join(".".join(file.with_suffix("").parts) + "_pb2" for file in files)
    assert subprocess.run([sys.executable, "-c", f"import quorate, {modules}"], cwd=tmp_path).returncode == 0
