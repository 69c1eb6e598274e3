"""A member that answers its clients but not its peers."""

import select
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

from conftest import Member, free_address, wait_for
from quorate import Client
from quorate._threads import run

# Shorter than the first member's election timeout, so that member never notices its isolation.
LIMIT = 40


def relay(listener: socket.socket, target: str, cut: threading.Event) -> None:
    def forward(near: socket.socket) -> None:
        host, port = target.split(":")
        with suppress(OSError), near, socket.create_connection((host, int(port))) as far:
            while (data := (source := select.select([near, far], [], [])[0][0]).recv(1 << 16)) and not cut.is_set():
                (far if source is near else near).sendall(data)

    with suppress(OSError):
        while True:
            threading.Thread(target=forward, args=[listener.accept()[0]], daemon=True).start()


def start(directory: Path, cleanup: ExitStack, cut: threading.Event) -> list[str]:
    """After `cut`, the first member receives nothing from its peers, which still execute its writes."""
    listener, target = cleanup.enter_context(socket.create_server(("127.0.0.1", 0))), free_address()
    threading.Thread(target=relay, args=[listener, target, cut], daemon=True).start()
    addresses = [f"127.0.0.1:{listener.getsockname()[1]}", free_address(), free_address()]
    peers = {f"m{index}": f"http://{address}" for index, address in enumerate(addresses)}
    members = [Member(directory, "m0", peers, "http", [], listen_peer=f"http://{target}", election_timeout=50_000)]
    members += [Member(directory, name, peers, "http", []) for name in ("m1", "m2")]
    for member in members:
        cleanup.callback(member.kill)
    for member in members:
        member.wait_ready()
    return [member.url for member in members]


def test_calls_leave_an_isolated_member(tmp_path: Path, cleanup: ExitStack) -> None:
    cut, pool = threading.Event(), cleanup.enter_context(ThreadPoolExecutor(5))
    urls = start(tmp_path, cleanup, cut)
    healthy = cleanup.enter_context(Client(urls[1:]))
    writer, reader, renewer, waiter, watcher = (cleanup.enter_context(Client(urls, timeout=LIMIT)) for _ in range(5))
    writer.put("warm-up", "")
    lease, held, watch = renewer.lease(600), healthy.lock("lock", ttl=60), watcher.watch("k")
    calls = [pool.submit(lambda: waiter.lock("lock", ttl=600)), pool.submit(next, watch)]
    wait_for(lambda: len(healthy.get_prefix("lock/").kvs) == 2)

    cut.set()
    held.release()
    calls += [
        pool.submit(writer.put, "k", ""),
        pool.submit(reader.get, "k"),
        pool.submit(run, lease._core._renewer._renew_while_valid()),
    ]
    for call in calls:
        call.result(LIMIT)
    assert healthy.get("k").version == 1
    for idle in reader, renewer:
        wait_for(lambda client=idle: not run(client._core._session.connection.route(LIMIT)).link.needs_probe())
