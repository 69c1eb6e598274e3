"""Detects a member that answers its clients but cannot reach its peers.

Such a member may not notice: if it only cannot send, it still hears from the leader. The client therefore probes it
while calls are open, and leaves it only for a member that passes the same probe. An election or a cluster-wide overload
interrupts no call.
"""

import time
from contextlib import suppress

import grpc

from ._config import Settings
from ._errors import QuorateError
from ._link import Headers, Link, dial, has_quorum

PROBE_INTERVAL = 0.3
# How long a probe may take before other members are tried.
PROBE_TIMEOUT = 0.5
# After an election, all members answer at about the same time. The current one gets this long to do so.
GRACE = 0.2
# Limits one search, so that the next one tries members that were down.
SEARCH_TIMEOUT = 3.0
REPROBE_DELAY = 0.05


class _Probing:
    """Probes one member, and does so again after each failure."""

    def __init__(self, link: Link, headers: Headers) -> None:
        self._link, self._headers = link, headers
        self._probe = link.probe(headers, SEARCH_TIMEOUT)

    def passes_within(self, seconds: float) -> bool:
        end = time.monotonic() + seconds
        with suppress(grpc.FutureTimeoutError, grpc.FutureCancelledError, QuorateError):
            while True:
                self._probe.exception(max(0, end - time.monotonic()))
                if has_quorum(self._probe):
                    return True
                time.sleep(REPROBE_DELAY)
                self._probe = self._link.probe(self._headers, SEARCH_TIMEOUT)
        return False


def replacement(link: Link, settings: Settings, headers: Headers) -> Link | None:
    """Probe `link`. If it is isolated, return a link to a member that is not."""
    try:
        current = _Probing(link, headers)
        if current.passes_within(PROBE_TIMEOUT):
            return None
        # The probe may be queued behind a large transfer, which a failover would only restart. A later ping cannot
        # overtake it.
        if link.failure(link.ping(SEARCH_TIMEOUT)) or current.passes_within(0):
            return None
        other = dial(settings, link.index + 1, lambda candidate: candidate.probe(headers, SEARCH_TIMEOUT))
    except QuorateError:
        return None
    if current.passes_within(GRACE):
        other.close()
        return None
    return other
