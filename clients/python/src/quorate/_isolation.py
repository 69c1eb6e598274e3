"""Detects a member that answers its clients but cannot reach its peers.

Such a member may not detect that: if only its outgoing traffic is lost, it still receives the leader's messages. The
client therefore probes it while calls are open, and fails over only to a member that passes the same probe. An election
or a cluster-wide overload interrupts no call.
"""

import time

from ._config import Settings
from ._dial import dial
from ._errors import QuorateError
from ._link import Link
from ._runtime import Headers, Job, Signal

PROBE_INTERVAL = 0.3
# How long a probe may take before other members are tried.
PROBE_TIMEOUT = 0.5
# After an election, all members answer at about the same time. The current member has this long to answer.
GRACE = 0.2
# Limits one search for a reachable member, so that the next search retries members that were down.
SEARCH_TIMEOUT = 3.0
REPROBE_DELAY = 0.05


async def replacement(link: Link, settings: Settings, headers: Headers, closed: Signal) -> Link | None:
    """Probe `link`. If it is isolated, return a link to a member that is not."""
    runtime, is_searching = link.runtime, True

    async def probe_until_passed() -> None:
        while is_searching and await link.probe(headers, SEARCH_TIMEOUT):
            if await runtime.wait(closed, REPROBE_DELAY):
                return

    passed = Job(runtime, "quorate-probe", probe_until_passed)
    try:
        if await passed.wait(PROBE_TIMEOUT):
            return None
        # The probe may be queued behind a large transfer, which a failover would only restart. A ping sent now is
        # queued behind both, so wait for its response first. Flow control can hold back the probe's response for longer
        # than the ping's, so then wait twice as long again. Both waits must end before the probe times out.
        sent = time.monotonic()
        if await link.ping((SEARCH_TIMEOUT - PROBE_TIMEOUT) / 3) or await passed.wait(2 * (time.monotonic() - sent)):
            return None
        other = await dial(runtime, settings, link.index + 1, closed, lambda one: one.probe(headers, SEARCH_TIMEOUT))
        if await passed.wait(GRACE):
            await other.close()
            return None
        return other
    except QuorateError:
        return None
    finally:
        is_searching = False
