"""Locks, elections and the end of blocking calls."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import fails, wait_for
from quorate import Client, NotAppliedError, Reason, op, testing
from quorate._lease import Renewer


def test_a_lock_is_renewed_scoped_and_fenced(cluster, connect):
    client = connect(*cluster())
    with pytest.raises(ZeroDivisionError), client.lock("a b/é", ttl=4) as lock:
        assert not lock.lost.wait(4.5)
        lock.put("key", "first")
        raise ZeroDivisionError
    assert lock.lost.is_set()
    wait_for(lambda: not client.get_prefix("a b/").kvs)
    with client.lock("a b/é"):
        with fails(Reason.LOCK_LOST):
            lock.put("key", "stale")
        with fails(Reason.LOCK_LOST):
            lock.txn(op.get("key"))
    assert client.get("key").value == b"first"


def test_a_holder_notices_an_unreachable_cluster(cluster, connect):
    (member,) = cluster()
    lock = connect(member).lock("held", ttl=2)
    member.kill()
    assert lock.lost.wait(30)


def test_a_holder_notices_a_deleted_key(cluster, connect):
    client = connect(*cluster())
    lock = client.lock("held", ttl=2)
    client.delete("held/", prefix=True)
    assert lock.lost.wait(30)


def test_a_lock_outlasts_a_refused_renewal(cluster, connect, monkeypatch):
    lock = connect(*cluster()).lock("held", ttl=6)
    renew, renewals = Renewer._renew, []
    refusals = [NotAppliedError(Reason.UNAUTHENTICATED, "authentication failed")]

    async def refuse_once(lease, route, deadline):
        if refusals:
            raise refusals.pop()
        renewals.append(await renew(lease, route, deadline))
        return renewals[-1]

    monkeypatch.setattr(Renewer, "_renew", refuse_once)
    wait_for(lambda: renewals or lock.lost.is_set())
    assert not lock.lost.is_set()


def test_a_ttl_of_zero_means_ten_seconds(quorate_client: Client) -> None:
    with quorate_client.lock("lock", ttl=0) as lock:
        assert lock._core._grant.lease.ttl == 10
    with pytest.raises(ValueError, match="ttl is -1"):
        quorate_client.lock("lock", ttl=-1)


def test_a_short_wait_allows_three_seconds_for_the_answer(quorate_member: testing.Member) -> None:
    with quorate_member.client() as client:
        quorate_member.stop()
        start = time.monotonic()
        with fails(Reason.UNAVAILABLE):
            client.lock("lock", timeout=0.001)
        assert time.monotonic() - start > 2.9


def test_elections(cluster, connect):
    (member,) = cluster()
    client = connect(member)
    leaders = client.observe("boss")
    assert next(leaders) is None
    with ThreadPoolExecutor() as pool, client.campaign("boss", "first") as first:
        assert next(leaders).value == b"first"
        second = pool.submit(client.campaign, "boss", "second")
        # A candidate whose lease ends joins the queue again.
        (waiter,) = wait_for(lambda: [kv for kv in client.get_prefix("boss/").kvs if kv.value == b"second"])
        member.etcdctl(f"lease revoke {waiter.lease:x}")
        first.proclaim("renamed")
        assert next(leaders).value == b"renamed"
    with second.result():
        with fails(Reason.LOCK_LOST):
            first.proclaim("stale")
        assert next(leaders).value == client.leader("boss").value == b"second"


def test_close_ends_waits(cluster, connect):
    (member,) = cluster()
    client, holder = connect(member), connect(member)
    first, second = client.watch("a"), client.watch("a")
    with ThreadPoolExecutor() as pool, holder.lock("held"):
        waits = [pool.submit(list, first), pool.submit(list, second), pool.submit(client.lock, "held")]
        wait_for(lambda: len(holder.get_prefix("held/").kvs) == 2)
        first.close()
        assert waits[0].result(30) == []
        client.close()
        assert waits[1].result(30) == []
        with fails(Reason.CONFIGURATION):
            waits[2].result(30)
