"""A server that is etcd."""

import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

from conftest import fails, free_address, wait_for
from quorate import Client, QuorateError, Reason, Replication, op


def test_guarantees_that_etcd_would_ignore_are_refused(
    tmp_path: Path, cleanup: ExitStack, quorate_client: Client
) -> None:
    url, peer = f"http://{free_address()}", f"http://{free_address()}"
    flags = [f"--data-dir={tmp_path}", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    flags += [f"--listen-peer-urls={peer}", "--log-level=error"]
    cleanup.callback(cleanup.enter_context(subprocess.Popen(["etcd", *flags])).kill)

    def connect() -> Client | None:
        with suppress(QuorateError):
            return Client(url)
        return None

    client = cleanup.enter_context(wait_for(connect))
    client.put("k", "plain")
    with fails(Reason.UNSUPPORTED, match="not a Quorate member"):
        client.with_fence("lock/1@1.1").put("k", "fenced")
    with fails(Reason.UNSUPPORTED, match="not a Quorate member"):
        client.txn(op.delete("k"), replication=Replication("ALL"))
    with quorate_client.lock("lock", ttl=600), fails(Reason.INVALID_ARGUMENT, match="another cluster"):
        client.put("k", "in a block")
    assert client.get("k").value == b"plain"
