//! Pure functions that adapt checkpointing to a large state, for which a full checkpoint takes minutes.
//!
//! The *backlog* is the size of the entries that were applied since the last checkpoint began. They stay in memory
//! until the next checkpoint is durable.

use std::time::Duration;

/// For a state of up to this size, only the configured thresholds decide when a checkpoint is due.
const SMALL_STATE_BYTES: u64 = 1 << 30;
/// Writes are never throttled while the entries applied since the last checkpoint began are smaller than this in total.
const TOLERATED_BACKLOG_BYTES: u64 = 256 << 20;
/// The rate to which a leader limits writes while too many applied entries are waiting for a checkpoint: 64 MB/s.
const THROTTLED_BYTES_PER_US: u64 = 64;
const DELAY_MAX: Duration = Duration::from_millis(250);

/// Returns how many bytes of entries must be applied before another checkpoint is worthwhile. The threshold grows with
/// the state. A checkpoint consists of at most 64 files and is then rewritten in full, so with a fixed threshold the
/// total rewrite cost would grow with the square of the state size.
pub(super) fn backlog_bytes_min(state_bytes: u64) -> u64 {
    state_bytes.saturating_sub(SMALL_STATE_BYTES) / 64
}

/// Whether a running checkpoint may use small flushes, which slow down the checkpoint but delay log writes less.
/// `backlog_bytes` is the size of the entries applied since the checkpoint began, and `threshold_bytes` is the size
/// that triggers a checkpoint of a small state.
pub(super) fn may_share_disk(backlog_bytes: u64, state_bytes: u64, threshold_bytes: u64) -> bool {
    backlog_bytes <= (threshold_bytes / 2).max(state_bytes / 8)
}

/// Returns how long a leader pauses after applying `turn_bytes` of entries while a checkpoint runs. Without the pause,
/// writes could arrive faster than the checkpoint is written, and the log would hold a second copy of much of the
/// state.
pub(super) fn write_delay(backlog_bytes: u64, state_bytes: u64, turn_bytes: u64) -> Option<Duration> {
    (backlog_bytes > TOLERATED_BACKLOG_BYTES.max(state_bytes / 6))
        .then(|| Duration::from_micros(turn_bytes / THROTTLED_BYTES_PER_US).min(DELAY_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn a_large_state_is_rewritten_in_full_only_after_a_proportional_amount_of_writes() {
        assert_eq!(backlog_bytes_min(GIB), 0);
        let runs = quorate_datadir::checkpoints::RUNS_MAX as u64;
        for state_bytes in [2 * GIB, 12 * GIB, 200 * GIB] {
            assert!(runs * backlog_bytes_min(state_bytes) >= state_bytes / 2);
        }
    }

    #[test]
    fn a_growing_backlog_first_speeds_up_the_checkpoint_and_then_slows_writes() {
        let at = |backlog| (may_share_disk(backlog, 12 * GIB, 64 * MIB), write_delay(backlog, 12 * GIB, 64_000));
        assert_eq!(at(GIB), (true, None));
        assert_eq!(at(2 * GIB), (false, None));
        assert_eq!(at(3 * GIB), (false, Some(Duration::from_millis(1))));
        assert_eq!(write_delay(100 * MIB, MIB, MIB), None, "writes should not be delayed when the state is small");
    }
}
