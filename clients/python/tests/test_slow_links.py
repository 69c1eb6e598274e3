"""Transfers and watches on links that are slow, stall or keep breaking."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from conftest import Member, fails, wait_for
from quorate import Client, Reason, aio
from tunnel import BYTES_PER_SECOND, Tunnel

# Needs ten seconds in the tunnel.
VALUE = b"x" * (10 * BYTES_PER_SECOND)
# The revision of the first write to a new cluster.
REVISION = 2


@pytest.fixture
def member(cluster: Callable[[], list[Member]]) -> Member:
    [member] = cluster()
    with Client(member.url) as client:
        assert client.put("large", VALUE).revision == REVISION
    return member


@pytest.fixture
def tunnel(member: Member, cleanup: ExitStack) -> Tunnel:
    return cleanup.enter_context(closing(Tunnel(member.url)))


def upload(client: Client, _: Tunnel) -> None:
    client.put("upload", VALUE)


def download(client: Client, _: Tunnel) -> None:
    assert client.get("large").value == VALUE


def download_with_asyncio(_: Client, tunnel: Tunnel) -> None:
    async def get() -> None:
        async with aio.Client(tunnel.url, timeout=60) as client:
            assert (await client.get("large")).value == VALUE

    asyncio.run(get())


def receive_event(client: Client, _: Tunnel) -> None:
    with client.watch("large", start_revision=REVISION) as watch:
        assert watch.next(timeout=60).kv.value == VALUE


def download_while_renewals_time_out(client: Client, tunnel: Tunnel) -> None:
    with client.lease(ttl=6):
        download(client, tunnel)


def count_transfers(member: Member, work: Callable[[Client, Tunnel], None], *, stalls: bool = False) -> int:
    with closing(Tunnel(member.url)) as tunnel, Client(tunnel.url, timeout=60) as client:
        tunnel.stalls_first_transfer = stalls
        work(client, tunnel)
        return tunnel.transfers


def test_a_transfer_is_repeated_only_if_its_connection_stalls(member: Member) -> None:
    works = [upload, download, download_with_asyncio, receive_event, download_while_renewals_time_out]
    with ThreadPoolExecutor(10) as pool:
        slow = {work.__name__: pool.submit(count_transfers, member, work) for work in works}
        stalled = [pool.submit(count_transfers, member, work, stalls=True) for work in (upload, receive_event)]
    assert {name: count.result() for name, count in slow.items()} == dict.fromkeys(slow, 1)
    assert [count.result() for count in stalled] == [2, 2]


def test_a_watch_fails_if_its_event_never_arrives(tunnel: Tunnel) -> None:
    tunnel.breaks_transfers = True
    with Client(tunnel.url, timeout=2) as client:
        watch = client.watch("large", start_revision=REVISION, timeout=60)
        with watch, fails(Reason.UNAVAILABLE, match=f"no progress.*start_revision={REVISION}"):
            watch.next(timeout=60)


def test_a_quiet_watch_survives_any_number_of_broken_connections(member: Member, tunnel: Tunnel) -> None:
    with Client(tunnel.url, timeout=1) as client, Client(member.url) as writer:
        watch = client.watch("quiet", timeout=60)
        writer.put("other", "1")  # The watch resumes before this revision, and has no event to receive.
        for _ in range(7):
            tunnel.disconnect()
            assert watch.next(timeout=1.5) is None
        writer.put("quiet", "1")
        assert watch.next(timeout=60).kv.value == b"1"


def test_a_watch_logs_an_outage_and_outlasts_it(member: Member, caplog: pytest.LogCaptureFixture) -> None:
    with Client(member.url, timeout=1) as client, client.watch("quiet", timeout=60) as watch:
        member.kill()
        wait_for(lambda: watch.next(timeout=0.1) or "no progress" in caplog.text)
        member.start()
        client.put("quiet", "1", timeout=60)
        assert watch.next(timeout=60).kv.value == b"1"
