//! Dates the archive by one clock, the archiver's, whichever member supplies the log.
//!
//! The archiver cannot know which of two clocks is right. Each segment therefore records how far they differed, and a
//! restore to a time considers both.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_proto::quorate::v1::{LogMark, ReadLogResponse};
use quorate_repository::FailureReason::InvalidConfiguration;
use quorate_repository::Result;
use quorate_repository::clock::{self, Instant};

/// The maximum tolerated clock skew between a member and the archiver. It is much longer than a response can take, so a
/// slow response is not mistaken for skew.
const SKEW_MAX_US: u64 = 30_000_000;
/// Clocks that differ by at most this much count as equal.
pub(crate) const TOLERANCE_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct ClockGuard {
    skew_us: AtomicU64,
}

/// The current time in Unix microseconds.
pub fn unix_us() -> u64 {
    clock::now().as_microsecond().try_into().unwrap_or_default()
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the time of a response by the archiver's clock. The request was sent at `asked_us`.
pub(crate) fn own_time(time_us: u64, asked_us: u64) -> u64 {
    let now_us = unix_us();
    if (asked_us.saturating_sub(TOLERANCE_US)..=now_us + TOLERANCE_US).contains(&time_us) { time_us } else { now_us }
}

/// Like [`own_time`], for the mark of a member's current state.
pub(crate) fn own_mark(mark: LogMark, asked_us: u64) -> LogMark {
    match own_time(mark.complete_us, asked_us) {
        time_us if time_us == mark.complete_us => mark,
        now_us => LogMark { committed_us: now_us, complete_us: asked_us.min(now_us), ..mark },
    }
}

/// Converts the messages of one read of the log to the archiver's clock.
pub(crate) struct MemberClock {
    asked: Instant,
    /// How far the member's clock is ahead.
    pub skew_us: i64,
}

impl MemberClock {
    pub fn before_request() -> MemberClock {
        MemberClock { asked: Instant::now(), skew_us: 0 }
    }

    pub fn convert(&mut self, message: &mut ReadLogResponse) {
        let now_us = unix_us();
        let asked_us = now_us.saturating_sub(self.asked.elapsed().as_micros() as u64);
        let sent_us = message.now_us.saturating_add_signed(-self.skew_us);
        if own_time(sent_us, asked_us) != sent_us {
            self.skew_us = message.now_us.cast_signed().saturating_sub(now_us.cast_signed());
        }
        let times = message.marks.iter_mut().flat_map(|mark| [&mut mark.committed_us, &mut mark.complete_us]);
        for time_us in times.filter(|time_us| **time_us > 0) {
            *time_us = ClockGuard::limit(time_us.saturating_add_signed(-self.skew_us));
        }
    }
}

/// Detects forward steps of the archiver's clock.
pub(crate) struct StepDetector(Instant, u64);

impl StepDetector {
    pub fn start() -> StepDetector {
        StepDetector(Instant::now(), unix_us())
    }

    /// The size of the step since the previous call, or 0.
    pub fn take_step_us(&mut self) -> i64 {
        let StepDetector(then, then_us) = std::mem::replace(self, StepDetector::start());
        let step_us = self.1.saturating_sub(then_us).saturating_sub(then.elapsed().as_micros() as u64);
        if step_us > TOLERANCE_US { step_us.cast_signed() } else { 0 }
    }
}

impl ClockGuard {
    pub fn is_in_future(time_us: u64) -> bool {
        time_us > unix_us() + SKEW_MAX_US
    }

    pub fn limit(time_us: u64) -> u64 {
        if Self::is_in_future(time_us) { unix_us() } else { time_us }
    }

    pub fn limit_mark(mark: LogMark) -> LogMark {
        LogMark { committed_us: Self::limit(mark.committed_us), complete_us: Self::limit(mark.complete_us), ..mark }
    }

    pub fn observe(&self, member_now_us: u64) {
        self.skew_us.store(member_now_us.abs_diff(unix_us()), Ordering::Relaxed);
    }

    pub fn check(&self) -> Result<()> {
        match self.skew_us.load(Ordering::Relaxed) {
            ..=SKEW_MAX_US => Ok(()),
            skew_us => Err(InvalidConfiguration.error(format!(
                "the clocks of the cluster and the archiver differ by {}s, so --to-time is unreliable: synchronize them",
                skew_us / 1_000_000
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_timestamp_far_in_the_future_is_replaced_and_reported() {
        let (guard, now) = (ClockGuard::default(), unix_us());
        let limited = ClockGuard::limit_mark(LogMark { committed_us: now, complete_us: 2 * now, ..LogMark::default() });
        assert!(limited.committed_us == now && (now..=unix_us()).contains(&limited.complete_us));
        for (time_us, is_accepted) in [(2 * now, false), (now / 2, false), (unix_us(), true)] {
            guard.observe(time_us);
            assert_eq!(guard.check().is_ok(), is_accepted);
        }
    }
}
