"""A commit that a participant has yet to apply."""

import os
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress

from conftest import PROGRAMS, Member, fails, wait_for
from quorate import AppliedError, Client, Committed, Reason, Share, UnknownOutcomeError, op


def write(key: str) -> list[Share]:
    return [Share("a", op.get("old"), op.put(key, "")), Share("b", op.put(key, ""))]


def test_wait_applied(cluster: Callable[[], list[Member]], connect: Callable[[Member], Client]) -> None:
    (a,), (b,) = cluster(), cluster()
    for member in a, b:
        member.configure("participant/a", a.url)
        member.configure("participant/b", b.url)
    client = connect(a)
    assert client.execute(*write("old")).all_applied

    def ctl(*words: str) -> subprocess.CompletedProcess[str]:
        command = [PROGRAMS / "quoratectl", "--endpoints", a.url, "tx", *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=60)

    def retry() -> Committed | None:
        with suppress(UnknownOutcomeError):
            return client.execute(*write("new"), client_id=undecided.value.details["client_id"], timeout=1)
        return None

    # Cluster a votes, and then gets a policy under which it cannot confirm the commit.
    b.process.send_signal(signal.SIGSTOP)
    os.waitpid(b.process.pid, os.WUNTRACED)
    with fails(Reason.UNAVAILABLE, UnknownOutcomeError) as undecided:
        client.execute(*write("new"), timeout=1)
    wait_for(lambda: "in doubt here" in ctl("list").stdout)
    a.configure("synchronous-timeout", "100ms")
    a.configure("synchronous", "ANY 1 (nowhere)")
    b.process.send_signal(signal.SIGCONT)
    committing = wait_for(retry)
    assert (committing.state, committing.all_applied) == ("COMMITTING", False)
    with fails(Reason.COMMITTING, AppliedError):
        client.wait_applied(committing, timeout=0.1)
    assert '"all_applied":false' in ctl("show", committing.id, "-w", "json").stdout
    wait_for(lambda: ctl("wait", committing.id, "--command-timeout=500ms").returncode == 4)

    a.configure("synchronous", "MAJORITY")
    applied = client.wait_applied(committing)
    assert applied.all_applied and applied.participants["a"].revision == client.get("new").mod_revision
    assert [kv.key for kv in applied.participants["a"].kvs] == [b"old"]
