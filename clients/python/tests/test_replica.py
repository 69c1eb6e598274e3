"""A client that has the endpoints of a primary cluster and of its replica."""

import asyncio
import subprocess
from collections.abc import Callable
from contextlib import ExitStack

from conftest import PROGRAMS, Member, fails, run, wait_for
from quorate import Client, Reason, aio


def test_watches_and_locks_continue_across_a_switchover(
    cluster: Callable[[], list[Member]], connect: Callable[..., Client], cleanup: ExitStack
) -> None:
    (a,), (b,) = cluster(), cluster()
    command = [str(PROGRAMS / "quoratectl"), "--endpoints", b.url, "replica"]
    lock, watch, local = connect(a, b).lock("held", ttl=60), connect(a, b).watch("key"), connect(b)
    lock.put("key", "before")
    follower = cleanup.enter_context(subprocess.Popen([*command, "follow", "--source-endpoints", a.url]))
    cleanup.callback(follower.kill)
    wait_for(lambda: b"lag:" in subprocess.check_output([*command, "status"]))
    assert local.get("key", consistency="eventual")
    primary = connect(a)
    primary.advance_session(local.session_token)
    assert primary.get("key", consistency="causal")
    local.advance_session(primary.session_token)
    assert local.get("key", consistency="causal")
    with fails(Reason.REPLICA):
        local.get("key", timeout=2)

    async def switch_over_under_an_asyncio_watch() -> None:
        async with aio.Client([a.url, b.url]) as client, client.watch("key") as events:
            run(*command, "switchover", "--source-endpoints", a.url)
            lock.put("key", "after")
            event = await events.next(60)
            assert event and event.kv.version == 2

    asyncio.run(switch_over_under_an_asyncio_watch())
    for version in (1, 2):
        event = watch.next(60)
        assert event and event.kv.version == version


def test_a_cache_reloads_if_the_history_changes_under_its_open_watch(
    cluster: Callable[[], list[Member]], connect: Callable[..., Client], cleanup: ExitStack
) -> None:
    """After a switchover, the watch continues without an error, but the tokens name another cluster."""
    (a,), (b,) = cluster(), cluster()
    command = [str(PROGRAMS / "quoratectl"), "--endpoints", b.url, "replica"]
    client = connect(a, b)
    client.put("other", "")
    follower = cleanup.enter_context(subprocess.Popen([*command, "follow", "--source-endpoints", a.url]))
    cleanup.callback(follower.kill)
    wait_for(lambda: b"lag:" in subprocess.check_output([*command, "status"]))
    cache = client.cache("k")

    run(*command, "switchover", "--source-endpoints", a.url)
    client.put("k", "v")
    assert list(cache.sync()) == [b"k"]
