"""Threads, garbage collection, fork, gevent, and fences that another process passes on."""

import os
import signal
import subprocess
import sys
import textwrap
import threading
from contextlib import suppress
from pathlib import Path

import pytest
from conftest import PROGRAMS, wait_for
from quorate import Client
from quorate.testing import Member


def python(member: Member, program: str, *wrapper: str | Path) -> str:
    """Run a program that has the member's endpoint in `sys.argv[1]`, and return its output."""
    command = [*wrapper, sys.executable, "-c", textwrap.dedent(program), member.endpoint]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        try:
            output = process.communicate(timeout=120)[0]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    assert process.returncode == 0, output
    return output.strip()


def test_close_waits_for_all_threads(quorate_member: Member) -> None:
    before = set(threading.enumerate())
    for _ in range(5):
        with quorate_member.client() as client:
            lock, watch, cache = client.lock("lock"), client.watch("other"), client.cache("k")
            lock.put("k", "")
            assert watch.next(0.01) is None and "k" in cache.sync()
        assert set(threading.enumerate()) <= before


def test_a_dropped_lock_is_released_with_a_warning(quorate_client: Client, caplog: pytest.LogCaptureFixture) -> None:
    view = quorate_client.lock("lock", ttl=600).with_idempotency_key("order")
    view.put("k", "the view keeps the lock")
    with pytest.warns(ResourceWarning, match="dropped without release"):
        del view
    wait_for(lambda: quorate_client.count("lock/") == 0)
    assert "dropped without release" in caplog.text


def test_a_dropped_client_is_closed_with_a_warning(quorate_member: Member) -> None:
    before = set(threading.enumerate())
    watch = quorate_member.client().watch("k")
    assert watch.next(0.01) is None
    with pytest.warns(ResourceWarning, match="dropped without close"):
        del watch
    wait_for(lambda: set(threading.enumerate()) <= before)


def test_a_lease_in_use_outlives_its_object_and_its_client(quorate_member: Member) -> None:
    program = """
        import gc, sys, time, quorate
        client = quorate.Client(sys.argv[1])
        client.put("k", "alive", lease=client.lease(600))
        del client
        gc.collect()
        time.sleep(0.3)
        print(quorate.Client(sys.argv[1]).get("k").value)
    """
    assert python(quorate_member, program) == "b'alive'"


def test_parent_and_children_work_after_a_fork_with_open_calls(quorate_member: Member, quorate_client: Client) -> None:
    program = """
        import os, sys, threading, quorate
        from concurrent.futures import ThreadPoolExecutor
        with ThreadPoolExecutor() as pool, quorate.Client(sys.argv[1]) as client, client.lock("lock", ttl=60) as lock:
            watch, cache = client.watch("k"), client.cache("k")
            events = pool.submit(lambda: [next(watch).kv.version for _ in range(6)])
            for _ in range(3):
                lock.put("k", "parent")
                if (child := os.fork()) == 0:
                    try:
                        client.get("k")
                    except quorate.QuorateError as error:
                        client.close()
                        with quorate.Client(sys.argv[1]) as own:
                            own.put("k", error.message)
                    os._exit(0)
                assert os.waitpid(child, 0)[1] == 0
            print(events.result(), cache.sync()["k"].version, lock.lost.is_set())
    """
    assert python(quorate_member, program) == "[1, 2, 3, 4, 5, 6] 6 False"
    assert b"cannot be used after fork" in quorate_client.get("k").value


def test_a_child_of_an_open_asyncio_client_refuses_clients(quorate_member: Member) -> None:
    program = """
        import os; os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"  # gRPC's own fork handlers can crash the parent.
        import asyncio, sys, quorate
        def fork():
            if (child := os.fork()) == 0:
                try:
                    quorate.Client(sys.argv[1]).close()
                    print("connected", flush=True)
                except quorate.QuorateError as error:
                    print(error.reason.name, flush=True)
                os._exit(0)
            os.waitpid(child, 0)
        async def main():
            async with quorate.aio.Client(sys.argv[1]):
                fork()
        asyncio.run(main())
    """
    assert python(quorate_member, program) == "CONFIGURATION"


def test_a_loop_that_ends_with_an_open_client_logs_no_error(quorate_member: Member) -> None:
    program = """
        import asyncio, logging, sys, quorate
        logging.basicConfig(stream=sys.stdout, level=logging.ERROR)
        client, kept = quorate.aio.Client(sys.argv[1]), []
        async def main():
            kept.extend([await client.lock("lock"), await client.cache("k"), asyncio.create_task(client.get("k"))])
            await asyncio.sleep(0)
        asyncio.run(main())
    """
    assert "RpcFailure" not in python(quorate_member, program)


def test_gevent_runs_more_waiters_than_its_pool_has_threads(quorate_member: Member) -> None:
    program = """
        from gevent import monkey; monkey.patch_all()
        import sys, gevent, quorate
        def increment(client):
            with client.lock("lock", ttl=60) as lock:
                lock.update(lambda update: update.put("count", str(int(update.get("count") or 0) + 1)))
        clients = [quorate.Client(sys.argv[1]) for _ in range(12)]
        watchers = [gevent.spawn(next, client.watch("count")) for client in clients]
        cache = clients[0].cache("count")
        with clients[0].lock("lock", ttl=60):
            with gevent.Timeout(0.1, False):
                clients[1].lock("lock", ttl=600)
            workers = [gevent.spawn(increment, client) for client in clients * 2]
        gevent.joinall(watchers + workers, raise_error=True)
        print(cache.sync()["count"].value)
        for client in clients[1:]:
            client.close()
    """
    assert python(quorate_member, program) == "b'24'"


def test_gevent_without_patched_threads_is_refused(quorate_member: Member) -> None:
    program = """
        from gevent import monkey; monkey.patch_all(thread=False)
        import sys, quorate
        try:
            quorate.Client(sys.argv[1])
        except quorate.QuorateError as error:
            print(error)
    """
    assert "patch_all()" in python(quorate_member, program)


def test_the_command_of_quoratectl_lock_inherits_its_fence(quorate_member: Member) -> None:
    program = """
        import os, quorate
        with quorate.Client() as client:
            client.put("k", "fenced")
            forged = client.with_fence(os.environ["QUORATE_FENCE"] + "0")
            assert [fence.text for fence in client._core._store.fences] == [os.environ["QUORATE_FENCE"]]
            try:
                forged.put("k", "stale")
            except quorate.QuorateError as error:
                print(error.reason.name, client.get("k").value)
    """
    wrapper = [PROGRAMS / "quoratectl", "--endpoints", quorate_member.endpoint, "lock", "lock", "--"]
    assert python(quorate_member, program, *wrapper).endswith("LOCK_LOST b'fenced'")


def test_a_client_with_its_own_endpoints_and_fence_still_needs_the_inherited_lock(quorate_member: Member) -> None:
    program = """
        import os, quorate
        os.environ["QUORATE_FENCE"] += "0"  # The token of no holder.
        with quorate.Client(os.environ["ETCDCTL_ENDPOINTS"]) as client:
            other = client.lock("other")
            for view in (client, client.with_fence(other.fence)):
                try:
                    view.put("k", "stale")
                except quorate.QuorateError as error:
                    print(error.reason.name, end=" ")
            print(client.get("k"))
    """
    wrapper = [PROGRAMS / "quoratectl", "--endpoints", quorate_member.endpoint, "lock", "lock", "--"]
    assert python(quorate_member, program, *wrapper).endswith("LOCK_LOST LOCK_LOST None")


def test_the_fixture_explains_why_a_member_does_not_start() -> None:
    with pytest.raises(FileNotFoundError, match="QUORATE_NODE"):
        Member(program="no-such-program")
    with pytest.raises(RuntimeError, match=r"(?s)exited.*--no-such-flag"):
        Member("--no-such-flag")
