//! Decides how often a member probes its peers.
//!
//! Frequent probes cost more than heartbeats, so they are sent only by a member that has requests and has recently seen
//! delays, and by its peers. Heartbeats, timers and log writes reveal such delays without further messages.

use quorate_raft::types::Time;

/// The interval between frequent probes. It differs from the 100 ms period of a CPU quota, so that probes sample all
/// of it.
pub(super) const BUSY_PROBE_US: u64 = 90_000;
const IDLE_PROBE_US: u64 = 2_000_000;
/// A member is in use after this many requests within one idle interval. Readiness checks alone stay below that.
const REQUESTS_MIN: u64 = 12;
/// No shorter delay can make a member slow.
pub(super) const NOTABLE_DELAY_US: u64 = super::SlowCause::Cpu.floor_us();
/// Notable delays must add up to this within `DELAYS_WINDOW_US`, because every shared machine has single ones.
const DELAYS_SUM_US: u64 = 100_000;
const DELAYS_WINDOW_US: u64 = 1_000_000;
/// A delay counts as recent for this multiple of its length, so that long pauses are measured even if they are rare.
const RECENT_FACTOR: u64 = 100;
const RECENT_US: (u64, u64) = (2 * IDLE_PROBE_US, 60_000_000);

#[derive(Debug, Default)]
pub(crate) struct ProbePace {
    due: Option<Time>,
    /// The number of requests since the given time.
    requests: (u64, Time),
    used_until: Time,
    /// The sum of the notable delays since the given time.
    delays_us: (u64, Time),
    delayed_until: Time,
    /// Until when a peer wants frequent probes.
    asked_until: Time,
}

impl ProbePace {
    pub(super) fn due(&self) -> Option<Time> {
        self.due
    }

    /// Whether this member wants frequent probes.
    pub(super) fn is_busy(&self, now: Time) -> bool {
        now < self.used_until.min(self.delayed_until)
    }

    /// Counts a read or a log write.
    pub(crate) fn note_request(&mut self, now: Time) {
        if now.since(self.requests.1) >= IDLE_PROBE_US {
            self.requests = (0, now);
        }
        self.requests.0 += 1;
        if self.requests.0 >= REQUESTS_MIN {
            self.used_until = now.after(2 * IDLE_PROBE_US);
            self.hasten(now);
        }
    }

    pub(crate) fn note_delay(&mut self, now: Time, delay_us: u64) {
        if delay_us < NOTABLE_DELAY_US {
            return;
        }
        if now.since(self.delays_us.1) >= DELAYS_WINDOW_US {
            self.delays_us = (0, now);
        }
        self.delays_us.0 = self.delays_us.0.saturating_add(delay_us);
        if self.delays_us.0 >= DELAYS_SUM_US {
            self.remember_delay(now, delay_us);
        }
    }

    fn remember_delay(&mut self, now: Time, delay_us: u64) {
        let recent_us = delay_us.saturating_mul(RECENT_FACTOR).clamp(RECENT_US.0, RECENT_US.1);
        self.delayed_until = self.delayed_until.max(now.after(recent_us));
        self.hasten(now);
    }

    /// Starts frequent probes even if there are no requests.
    pub(super) fn note_suspicion(&mut self, now: Time) {
        self.used_until = now.after(2 * IDLE_PROBE_US);
        self.remember_delay(now, NOTABLE_DELAY_US);
    }

    pub(super) fn note_busy_peer(&mut self, now: Time) {
        self.asked_until = now.after(IDLE_PROBE_US);
        self.hasten(now);
    }

    /// If a probe is due, schedules the next one, and returns how late this one is and the interval.
    pub(super) fn take_due(&mut self, now: Time) -> Option<(u64, u64)> {
        let due = *self.due.get_or_insert(now);
        if now < due {
            return None;
        }
        let late_us = now.since(due);
        self.note_delay(now, late_us);
        let every_us = self.interval_us(now);
        // Keep the timer's phase. A timer that restarts when it fires would always expire early in a throttled period.
        self.due = Some(now.after(every_us - late_us % every_us));
        Some((late_us, every_us))
    }

    fn interval_us(&self, now: Time) -> u64 {
        if self.is_busy(now) || now < self.asked_until { BUSY_PROBE_US } else { IDLE_PROBE_US }
    }

    fn hasten(&mut self, now: Time) {
        self.due = self.due.map(|due| due.min(now.after(self.interval_us(now))));
    }
}
