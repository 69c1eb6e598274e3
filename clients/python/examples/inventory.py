"""Sell items under a fenced lock until none are left: inventory.py SECRET_DIR SELLER."""

import sys
import time

from quorate import Client, QuorateError, op

with Client(secret_dir=sys.argv[1]) as client:
    while True:
        try:
            with client.lock("inventory/lock", ttl=2) as lock:
                stock = lock.get("inventory/stock")
                left = int(stock.value) if stock else 0
                if left == 0:
                    break
                print("selling", left, flush=True)
                time.sleep(0.02)  # The payment.
                lock.txn(op.put("inventory/stock", str(left - 1)), op.put(f"inventory/sales/{left}", sys.argv[2]))
                print("sold", left, flush=True)
        except QuorateError as error:
            print(error, file=sys.stderr)
