"""The FastAPI example serves 200 concurrent orders while requests are cancelled and leaders are killed.

`cargo xtask e2e clients` installs the wheel and copies the example into the directory $QUORATE_INVENTORY.
"""

import http.client
import json
import os
import random
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

from conftest import Member, wait_for
from quorate import Client

BUYERS, STOCK = 200, 100
HANG = 180


def serve(members: list[Member], cleanup: ExitStack) -> int:
    listener = cleanup.enter_context(socket.create_server(("127.0.0.1", 0), backlog=2 * BUYERS))
    command = [sys.executable, "-m", "uvicorn", "shop:app", "--log-level=warning", f"--fd={listener.fileno()}"]
    env = os.environ | {"QUORATE_ENDPOINTS": ",".join(member.url for member in members)}
    server = subprocess.Popen(command, cwd=os.environ["QUORATE_INVENTORY"], env=env, pass_fds=[listener.fileno()])
    cleanup.enter_context(server)
    cleanup.callback(server.kill)
    return int(listener.getsockname()[1])


def put(port: int, path: str) -> tuple[int, Any]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=HANG)) as connection:
        connection.request("PUT", path)
        response = connection.getresponse()
        return response.status, json.load(response)


def test_the_shop_neither_oversells_nor_hangs(
    cluster: Callable[[int], list[Member]], connect: Callable[..., Client], cleanup: ExitStack
) -> None:
    pool = cleanup.enter_context(ThreadPoolExecutor(BUYERS))
    members, statuses = cluster(3), []
    ports, store = [serve(members, cleanup) for _ in range(2)], connect(*members, timeout=60).namespace("shop/")
    for port in ports:  # The repeated delivery must not add to the stock.
        wait_for(lambda port=port: put(port, f"/deliveries/1?count={STOCK}")[0] == 200)

    def buy(order: int) -> int | None:
        dice = random.Random(order)
        for _ in range(50):
            # Timeouts from 1 ms to 4 s cancel handlers while they join the queue, wait, hold the lock and release it.
            timeout = 10 ** dice.uniform(-3, 0.6) if dice.random() < 0.4 else HANG
            status, body = put(dice.choice(ports), f"/orders/{order}?timeout={timeout}")
            statuses.append(status)
            if status in (200, 409):
                return body["item"] if status == 200 else None
            assert status == 503 or (status == 504 and timeout < HANG), body
        raise AssertionError(f"order {order} got no definite answer")

    with store.lock("lock", ttl=60):  # Sales begin when every buyer has a request in the queue.
        orders = [pool.submit(buy, order) for order in range(BUYERS)]
        wait_for(lambda: store.count("lock/") > BUYERS)
    for sold in (5, 50):
        wait_for(lambda sold=sold: store.count("orders/") >= sold)
        leader = wait_for(lambda: next(filter(Member.is_leader, members), None))
        leader.kill()
        leader.start()
        leader.wait_ready()

    items = {order: future.result(HANG) for order, future in enumerate(orders)}
    reported = {f"orders/{order}".encode(): item for order, item in items.items() if item is not None}
    assert sorted(reported.values()) == list(range(1, STOCK + 1))
    assert {kv.key: int(kv.value) for kv in store.scan("orders/")} == reported
    assert (store.get("stock").value, store.get("stock").version) == (b"0", STOCK + 1)
    print("responses by status:", Counter(statuses))
    assert 504 in statuses
    wait_for(lambda: store.count("lock/") == 0)  # A leaked lock would be renewed for as long as its server runs.
