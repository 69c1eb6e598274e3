"""Sell items under a fenced lock, in three threads, until none are left: inventory.py SECRET_DIR SELLER."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from quorate import Client, QuorateError, op


def sell_all(client: Client, seller: str) -> None:
    while True:
        try:
            with client.lock("inventory/lock", ttl=2):
                stock = client.get("inventory/stock")
                left = int(stock.value) if stock else 0
                if left == 0:
                    return
                print(f"selling {left}\n", end="", flush=True)
                time.sleep(0.02)  # The payment.
                client.txn(op.put("inventory/stock", str(left - 1)), op.put(f"inventory/sales/{left}", seller))
                print(f"sold {left}\n", end="", flush=True)
        except QuorateError as error:
            print(error, file=sys.stderr)


with Client(secret_dir=sys.argv[1]) as client, ThreadPoolExecutor() as threads:
    for selling in [threads.submit(sell_all, client, sys.argv[2]) for _ in range(3)]:
        selling.result()
