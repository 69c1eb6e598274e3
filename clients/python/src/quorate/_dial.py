"""Finds a member that responds."""

import ipaddress
import random
import socket
import time
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from ._config import Settings
from ._errors import NotAppliedError, Reason, closed_error
from ._link import Link
from ._runtime import Job, Runtime, Signal

DIAL_TIMEOUT = 5.0
# How long to wait for an endpoint or address before the next is tried in parallel.
DIAL_STAGGER = 0.25
# A resolver needs five seconds to turn from a silent name server to the next.
LOOKUP_TIMEOUT = 30.0

# The targets of each address in the last answer of a name server. They are tried while a slow lookup runs.
_last_known: dict[str, list[str]] = {}

Check = Callable[[Link], Coroutine[Any, Any, str | None]]


async def _targets(runtime: Runtime, address: str) -> list[str]:
    """List every address, because a headless Service resolves to all members, including frozen members."""
    host, _, port = address.rpartition(":")
    ips = None
    with suppress(ValueError):
        ips = {str(ipaddress.ip_address(host.strip("[]")))}
    try:
        ips = ips or await runtime.resolve(host.strip("[]"), port)
    except OSError as error:
        # A name server that fails does not show that the name is gone.
        if error.errno == socket.EAI_AGAIN and (known := _last_known.get(address)):
            return known
        _last_known[address] = []
        raise
    targets = _last_known[address] = [f"ipv6:[{ip}]:{port}" if ":" in ip else f"ipv4:{ip}:{port}" for ip in ips]
    return random.sample(targets, len(targets))


async def dial(
    runtime: Runtime,
    settings: Settings,
    first: int,
    closed: Signal,
    check: Check = lambda link: link.ping(DIAL_TIMEOUT),
) -> Link:
    """Connect to the first member for which `check` reports no problem, beginning with the endpoint at `first`."""
    count = len(settings.endpoints)
    # An empty target stands for a name that is not resolved yet.
    untried = deque(((first + offset) % count, "") for offset in range(count))
    resolving: dict[Job[list[str]], int] = {}
    checking: dict[Job[str | None], Link] = {}
    queued: set[tuple[int, str]] = set()
    causes: list[str] = []
    progress, last_start = runtime.signal(), time.monotonic()

    def notify() -> None:
        progress.set()

    def try_next(index: int, targets: list[str]) -> None:
        untried.extendleft([(index, target) for target in targets if (index, target) not in queued])
        queued.update(untried)

    def is_lookup_awaited() -> bool:
        # A name that has been looked up before must not delay the next round of the other endpoints.
        is_first = any(settings.endpoints[index].address not in _last_known for index in resolving.values())
        return bool(resolving) and time.monotonic() - last_start < (LOOKUP_TIMEOUT if is_first else DIAL_TIMEOUT)

    try:
        while untried or checking or is_lookup_awaited():
            if untried:
                (index, target), last_start = untried.popleft(), time.monotonic()
                if target:
                    try:
                        link = Link(runtime, settings, index, target)
                    except ValueError as error:
                        causes.append(f"{settings.endpoints[index].address}: {error}")
                        continue
                    checking[Job(runtime, "quorate-dial", partial(check, link), notify)] = link
                else:
                    lookup = partial(_targets, runtime, settings.endpoints[index].address)
                    resolving[Job(runtime, "quorate-dns", lookup, notify)] = index
            await runtime.wait(progress, DIAL_STAGGER)
            progress = runtime.signal()
            if closed.is_set():
                raise closed_error()
            for resolved in [job for job in resolving if job.is_done]:
                index = resolving.pop(resolved)
                try:
                    try_next(index, resolved.result())
                except (OSError, UnicodeError) as error:
                    causes.append(f"{settings.endpoints[index].address}: cannot resolve the name: {error}")
            for index in resolving.values():
                try_next(index, _last_known.get(settings.endpoints[index].address, []))
            for checked in [job for job in checking if job.is_done]:
                if (cause := checked.result()) is None:
                    return checking.pop(checked)
                causes.append(cause)
                await checking.pop(checked).close()
    finally:
        for link in checking.values():
            await link.close()
    causes += (f"{settings.endpoints[index].address}: no response from DNS" for index in resolving.values())
    raise NotAppliedError(Reason.UNAVAILABLE, f"cannot connect: {'; '.join(dict.fromkeys(causes))}")
