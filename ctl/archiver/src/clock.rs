//! Protects the archive from a member whose clock is wrong.
//!
//! A single timestamp far in the future would permanently extend the restore window to that time. Retention would then treat the start
//! of the window as expired and delete it.

use std::sync::atomic::{AtomicU64, Ordering};

use jiff::Timestamp;
use quorate_proto::quorate::v1::LogMark;
use quorate_repository::FailureReason::InvalidConfiguration;
use quorate_repository::Result;

/// The maximum tolerated clock skew between a member and the archiver. It is much longer than a response can take, so a slow response
/// is not mistaken for skew.
const SKEW_MAX_US: u64 = 30_000_000;

#[derive(Debug, Default)]
pub(crate) struct ClockGuard {
    skew_us: AtomicU64,
}

/// The current time in Unix microseconds.
pub fn unix_us() -> u64 {
    Timestamp::now().as_microsecond().try_into().unwrap_or_default()
}

impl ClockGuard {
    pub fn limit(time_us: u64) -> u64 {
        let now_us = unix_us();
        if time_us > now_us + SKEW_MAX_US { now_us } else { time_us }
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
