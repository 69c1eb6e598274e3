"""The leases of the keys that an update writes, and the delay before it runs again."""

import random
import time
from collections.abc import Callable

import pytest
from conftest import Member
from quorate import Client, Update, UpdateAcross


def test_an_update_keeps_leases(quorate_client: Client) -> None:
    client = quorate_client
    runs = []

    def change(update: Update) -> None:
        runs.append(update)
        update.put("read", update.get("read") + b"1")
        for key in "unread", "permanent", "new":
            update.put(key, "1")
        client.put("permanent", "a new value of an unread key is not a conflict")

    with client.lease(600) as lease:
        client.put("read", "", lease=lease)
        client.put("unread", "", lease=lease)
        client.update(change)
        assert [kv.value for kv in client.scan("")] == [b"1"] * 4
    assert [kv.key for kv in client.scan("")] == [b"new", b"permanent"]
    assert len(runs) == 1


def test_an_update_writes_keys_that_the_user_cannot_read(
    cluster: Callable[[], list[Member]], connect: Callable[..., Client]
) -> None:
    (member,) = cluster()
    member.etcdctl(
        "user add root:secret",
        "user grant-role root root",
        "user add app:secret",
        "role add app",
        "role grant-permission app write log",
        "role grant-permission app readwrite leased",
        "user grant-role app app",
        "auth enable",
    )
    client = connect(member, username="app", password="secret")
    lease = client.lease(600)
    client.put("leased", "", lease=lease)
    client.update(lambda update: (update.put("log", "1"), update.put("leased", "1")))
    assert client.get("leased").lease == lease.id
    assert connect(member, username="root", password="secret").get("log").value == b"1"


def test_the_delay_after_an_abort_grows_with_the_duration_of_the_attempt(
    cluster: Callable[[], list[Member]], connect: Callable[..., Client], monkeypatch: pytest.MonkeyPatch
) -> None:
    (member,) = cluster()
    member.configure("participant/a", member.url)
    client = connect(member)
    starts: list[float] = []

    def conflict_once(update: UpdateAcross) -> None:
        starts.append(time.monotonic())
        update.put("a", "k", update.get("a", "k") or "")
        if len(starts) == 1:
            client.put("k", "changed")
            time.sleep(0.2)

    monkeypatch.setattr(random, "uniform", max)
    client.update_across(conflict_once)
    assert starts[1] - starts[0] >= 1
