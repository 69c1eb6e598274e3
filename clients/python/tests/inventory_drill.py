"""Seven sellers, each with three threads, share one stock while leaders are killed and lock holders are frozen.

`cargo xtask test applications` builds them from packages, in the directory $QUORATE_INVENTORY.
"""

import base64
import json
import os
import queue
import signal
import subprocess
import sys
import textwrap
import threading
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest
from conftest import PROGRAMS, Member, wait_for

APPS = Path(os.environ["QUORATE_INVENTORY"])
JAVA = APPS / "examples/java/target"
SELLERS = {
    "rust": [APPS / "inventory-rust"],
    "go": [APPS / "inventory-go"],
    "python": [sys.executable, APPS / "inventory.py"],
    "typescript": ["node", APPS / "typescript/inventory.js"],
    "java": ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{JAVA}/classes:{JAVA}/dependency/*", "example.Inventory"],
    "shell": [APPS / "examples/inventory.sh"],
    "etcd": [APPS / "inventory-etcd"],
}
THREADS = 3


def signal_session(leader: subprocess.Popen[str], number: int) -> None:
    """Send a signal to a seller and to all processes that it has started."""
    for pid in [leader.pid, *(int(name) for name in os.listdir("/proc") if name.isdigit())]:
        with suppress(ProcessLookupError):
            if os.getsid(pid) == leader.pid:
                os.kill(pid, number)


class Market:
    def __init__(self, members, stock, sellers, secret, cleanup):
        self.members, self.stock = members, stock
        self.claims = []
        self._to_freeze, self._frozen = set(), queue.SimpleQueue()
        self._processes, self._readers = {}, []
        (secret / "endpoints").write_text(",".join(member.url for member in members))
        self._etcdctl("put", "inventory/stock", str(stock))
        # Sales begin when every seller is in the queue.
        self._etcdctl("put", "inventory/lock/gate", "closed")
        for name, command in sellers.items():
            process = subprocess.Popen(
                [*command, secret, name],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                text=True,
                cwd=APPS,
                env={**os.environ, "PATH": f"{PROGRAMS}:{os.environ['PATH']}"},
                start_new_session=True,
            )
            self._processes[name] = cleanup.enter_context(process)
            cleanup.callback(signal_session, process, signal.SIGKILL)
            self._readers.append(threading.Thread(target=self._follow, args=[name, process], daemon=True))
            self._readers[-1].start()
        wait_for(lambda: len(self._read("inventory/lock/")) > THREADS * len(sellers))
        self._etcdctl("del", "inventory/lock/gate")

    def _follow(self, name, process):
        for word, item in map(str.split, process.stdout):
            if word == "sold":
                self.claims.append((int(item), name))
            elif name in self._to_freeze:
                signal_session(process, signal.SIGSTOP)
                self._to_freeze.remove(name)
                self._frozen.put(int(item))

    def _etcdctl(self, *args):
        endpoints = ",".join(member.url for member in self.members)
        command = ["etcdctl", "--dial-timeout=30s", "--command-timeout=30s", "--endpoints", endpoints, "-w", "json"]
        return json.loads(subprocess.check_output([*command, *args]))

    def _read(self, prefix):
        """Values and versions by key, read without the clients under test."""

        def text(encoded):
            return base64.b64decode(encoded).decode()

        kvs = self._etcdctl("get", "--prefix", prefix).get("kvs", [])
        return {text(kv["key"]).removeprefix(prefix): (text(kv.get("value", "")), kv["version"]) for kv in kvs}

    def freeze_holder(self, name):
        """Freeze a seller after its read, until another one sells. Return false if its own write came first."""
        self._to_freeze.add(name)
        item = self._frozen.get(timeout=60)
        later = wait_for(lambda: [sold for sold, seller in self.claims if sold <= item and seller != name])
        signal_session(self._processes[name], signal.SIGCONT)
        return item in later

    def kill_leader(self):
        leader = wait_for(lambda: next(filter(Member.is_leader, self.members), None))
        leader.kill()
        before = len(self.claims)
        wait_for(lambda: len(self.claims) > before + 1)
        leader.start()

    def violations(self):
        """Wait until the stock is sold out, and compare the store with what the sellers reported."""
        assert {process.wait(120) for process in self._processes.values()} == {0}
        for reader in self._readers:
            reader.join()
        sales = {int(item): sale for item, sale in self._read("inventory/sales/").items()}
        left, writes = self._read("inventory/stock")[""]
        found = [f"item {item} was sold {count} times" for item, (_, count) in sales.items() if count != 1]
        claimed = Counter(item for item, _ in self.claims)
        found += [f"item {item} was reported {count} times" for item, count in claimed.items() if count != 1]
        sellers = {item: seller for item, (seller, _) in sales.items()}
        found += [f"{name} lost the sale of item {item}" for item, name in self.claims if sellers.get(item) != name]
        if (left, writes - 1) != ("0", self.stock) or sorted(sales) != list(range(1, self.stock + 1)):
            found.append(f"{writes - 1} sales from a stock of {self.stock}, {left} left")
        return found


@pytest.mark.parametrize("source", ["rust/src/main.rs", "go/main.go", "inventory.py", "typescript/inventory.ts"])
def test_the_application_has_at_most_40_lines(source):
    assert len((APPS / source).read_text().splitlines()) <= 40


def test_the_manual_quotes_the_tested_recipe_for_etcd_clients() -> None:
    page = (Path(__file__).parents[3] / "docs/develop/fencing-recipes.md").read_text()
    recipe = page.split("```go\n")[1].split("```")[0]
    assert textwrap.indent(recipe, "\t") in (APPS / "examples/inventory/main.go").read_text()


def test_no_item_is_oversold_or_sold_twice(cluster, tmp_path, cleanup):
    market = Market(cluster(3), 500, SELLERS, tmp_path, cleanup)
    for name in SELLERS:
        wait_for(lambda name=name: market.freeze_holder(name))
        market.kill_leader()
    assert market.violations() == []
    assert {seller for _, seller in market.claims} == set(SELLERS)


def test_the_checker_catches_a_seller_without_a_fence(cluster, tmp_path, cleanup):
    unfenced = (APPS / "inventory.py").read_text().replace("client.txn(", "client.without_fence().txn(")
    sellers = {"go": SELLERS["go"], "unfenced": [sys.executable, "-c", unfenced]}
    market = Market(cluster(), 50, sellers, tmp_path, cleanup)
    wait_for(lambda: market.freeze_holder("unfenced"))
    found = "\n".join(market.violations())
    for expected in ["was sold 2 times", "was reported 2 times", "go lost the sale", "sales from a stock of 50"]:
        assert expected in found
