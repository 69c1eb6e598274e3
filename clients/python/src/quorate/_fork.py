"""Makes `fork` safe while clients are open, or makes the child refuse new clients.

If a thread is inside gRPC during a fork, the child can hang and the parent can crash. Blocking clients therefore close
their channels just before a fork, and reconnect as after any broken connection. Channels that belong to an event loop
or to gevent cannot be closed from a fork handler.
"""

import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from . import _gevent
from ._errors import NotAppliedError, Reason

SETTLE_INTERVAL = 0.02
SETTLE_TIMEOUT = 2.0

# Held from before a fork until after it, and while a channel is being created.
gate = threading.RLock()
# Each open channel, with the function that closes it before a fork if that is possible.
open_channels: dict[object, Callable[[], None] | None] = {}
_has_inherited_channels = False
_settle_until = 0.0


def forget(channel: object) -> None:
    global _settle_until
    _settle_until = time.monotonic() + SETTLE_TIMEOUT
    open_channels.pop(channel, None)


def check(pid: int) -> None:
    if pid != os.getpid():  # Both processes would use the same request IDs.
        raise NotAppliedError(Reason.CONFIGURATION, "a client cannot be used after fork: create one per process")
    if _has_inherited_channels:
        message = (
            "this process was forked while an asyncio or gevent client was open, which leaves gRPC unusable: "
            "close the client before the fork, or use the start method spawn or forkserver"
        )
        raise NotAppliedError(Reason.CONFIGURATION, message)


def _has_busy_native_thread() -> bool:
    """Only Linux reports the state of native threads. On other systems, the fork is delayed by a fixed time."""
    python_threads = {str(thread.native_id) for thread in threading.enumerate()}
    for stat in Path("/proc/self/task").glob("*/stat"):
        with suppress(OSError):
            if stat.parent.name not in python_threads and stat.read_bytes().rpartition(b") ")[2][:1] in (b"R", b"D"):
                return True
    return False


def _settle() -> None:
    """gRPC's native threads destroy a closed channel later, under a mutex that a child must not inherit locked."""
    global _settle_until
    idle_checks = 0
    while idle_checks < 2 and time.monotonic() < _settle_until:
        time.sleep(SETTLE_INTERVAL)
        idle_checks = 0 if _has_busy_native_thread() else idle_checks + 1
    _settle_until = 0.0


def _before() -> None:
    gate.acquire()
    if not _has_inherited_channels:
        for close in open_channels.copy().values():
            if close:
                close()
        if not open_channels and not _gevent.is_active():
            _settle()


def _in_parent() -> None:
    gate.release()


def _in_child() -> None:
    global _has_inherited_channels, gate
    _has_inherited_channels, gate = bool(open_channels), threading.RLock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before, after_in_parent=_in_parent, after_in_child=_in_child)
