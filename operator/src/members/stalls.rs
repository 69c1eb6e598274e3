//! Measures how long a member's log has not advanced, by comparing its successive reports.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use quorate_plan::Role;
use quorate_proto::admin::v1::StatusResponse;

/// The timers of a pod are dropped once it has not reported for this long.
const FORGET_AFTER: Duration = Duration::from_secs(300);

/// A log index paired with a second counter, which is the number of snapshot chunks or the term. A change in either
/// value counts as progress.
type LogPosition = (u64, u64);

/// The position that each stage of a member's log (appending, flushing and committing) has reached. A stage's position
/// is `None` while that stage has no work to do.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogPositions {
    appended: Option<LogPosition>,
    flushed: Option<LogPosition>,
    committed: Option<LogPosition>,
}

impl LogPositions {
    pub fn of(status: &StatusResponse) -> LogPositions {
        let StatusResponse { last_index, durable_index, commit_index, snapshot_chunks, term, .. } = *status;
        let is_leader = status.role == Role::Leader.as_str();
        LogPositions {
            appended: Some((last_index, snapshot_chunks)),
            flushed: (durable_index < last_index).then_some((durable_index, snapshot_chunks)),
            committed: (is_leader && commit_index < last_index).then_some((commit_index, term)),
        }
    }
}

/// For each stage of a member's log, how long the stage has had pending work without advancing.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LogStalls {
    pub append_ms: u64,
    pub flush_ms: u64,
    pub commit_ms: u64,
}

#[derive(Debug, Default)]
struct StallTimer(Option<(LogPosition, Instant)>);

impl StallTimer {
    fn observe(&mut self, position: Option<LogPosition>, now: Instant) -> u64 {
        self.0 = position.map(|position| self.0.filter(|(known, _)| *known == position).unwrap_or((position, now)));
        self.0.map_or(0, |(_, since)| u64::try_from(now.duration_since(since).as_millis()).unwrap_or(u64::MAX))
    }
}

/// The stall timers of each pod, by pod UID, with the time of the pod's last report.
#[derive(Debug, Default)]
pub(super) struct StallTimers(HashMap<String, (Instant, [StallTimer; 3])>);

impl StallTimers {
    pub fn observe(&mut self, pod_uid: &str, positions: LogPositions, now: Instant) -> LogStalls {
        self.0.retain(|_, (reported, _)| now.duration_since(*reported) < FORGET_AFTER);
        let (reported, [append, flush, commit]) =
            self.0.entry(pod_uid.to_owned()).or_insert_with(|| (now, Default::default()));
        *reported = now;
        LogStalls {
            append_ms: append.observe(positions.appended, now),
            flush_ms: flush.observe(positions.flushed, now),
            commit_ms: commit.observe(positions.committed, now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_timer_is_reset_by_a_snapshot_chunk_or_a_gap_in_the_reports() {
        let (mut timers, start) = (StallTimers::default(), Instant::now());
        let mut idle = |minutes: u64, last_index, snapshot_chunks| {
            let positions = LogPositions::of(&StatusResponse { last_index, snapshot_chunks, ..Default::default() });
            timers.observe("pod", positions, start + Duration::from_secs(60 * minutes)).append_ms / 60_000
        };
        assert_eq!([idle(0, 0, 0), idle(3, 0, 0), idle(6, 0, 1), idle(9, 0, 1), idle(10, 5, 1)], [0, 3, 0, 3, 0]);
        assert_eq!(idle(16, 5, 1), 0);
    }

    #[test]
    fn log_is_stalled_only_if_pending_entries_do_not_advance() {
        let (mut timers, start) = (StallTimers::default(), Instant::now());
        // Each row has the time in seconds, the last, durable and commit indexes, and the expected flush and commit
        // stalls in seconds.
        for (seconds, [last_index, durable_index, commit_index], expected) in [
            (0, [5, 5, 5], (0, 0)),
            (60, [5, 5, 5], (0, 0)),
            (64, [6, 5, 5], (0, 0)),
            (68, [9, 5, 5], (4, 4)),
            (72, [9, 9, 5], (0, 8)),
            (76, [12, 10, 9], (0, 0)),
        ] {
            let role = Role::Leader.as_str().to_owned();
            let status = StatusResponse { role, last_index, durable_index, commit_index, ..Default::default() };
            let stalls = timers.observe("pod", LogPositions::of(&status), start + Duration::from_secs(seconds));
            assert_eq!((stalls.flush_ms / 1_000, stalls.commit_ms / 1_000), expected, "at {seconds} s");
        }
    }
}
