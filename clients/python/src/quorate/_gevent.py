"""Detects monkey patching, and adapts gRPC to gevent."""

import functools
import importlib
import sys

from ._errors import NotAppliedError, Reason


def activate() -> bool:
    """Return whether gevent has patched this process. Raise an error for patches under which gRPC would block it."""
    eventlet, monkey = sys.modules.get("eventlet.patcher"), sys.modules.get("gevent.monkey")
    if eventlet and eventlet.is_monkey_patched("thread"):
        raise NotAppliedError(Reason.CONFIGURATION, "gRPC does not support eventlet: use gevent, threads or asyncio")
    if not monkey or not any(map(monkey.is_module_patched, ("socket", "threading"))):
        return False
    if not all(map(monkey.is_module_patched, ("threading", "time", "queue"))):
        message = "gevent has not patched threading, time and queue: call gevent.monkey.patch_all() without exclusions"
        raise NotAppliedError(Reason.CONFIGURATION, message)
    _init_grpc()
    return True


def is_active() -> bool:
    return _init_grpc.cache_info().currsize > 0


@functools.cache
def _init_grpc() -> None:
    importlib.import_module("grpc.experimental.gevent").init_gevent()


def reserve_threads(count: int) -> None:
    """Resize gevent's thread pool, in which gRPC occupies one thread for each channel that has an open call."""
    sys.modules["gevent"].get_hub().threadpool.maxsize += count
