"""Refusals by quotas and rate limits."""

from collections.abc import Callable

from conftest import PROGRAMS, Member, fails, run
from quorate import Client, Reason


def test_quota_refusals_are_reported_without_retries(
    cluster: Callable[[], list[Member]], connect: Callable[..., Client]
) -> None:
    (member,) = cluster()
    client = connect(member)
    command = [str(PROGRAMS / "quoratectl"), "--endpoints", member.url, "quota", "set"]
    run(*command, "size", "--prefix=a/", "--bytes=1")
    run(*command, "rate", "--prefix=b/", "--write-bytes-per-second=1")
    with fails(Reason.QUOTA_EXCEEDED):
        client.put("a/1", "v")
    client.put("b/1", "v" * 10_000)
    with fails(Reason.RATE_LIMITED):
        client.put("b/1", "v")
    client.delete("b/1")
    assert client.get("b/1") is None
