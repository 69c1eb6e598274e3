//! How far the log is ahead of the checkpoints. The log, apply and checkpoint threads share it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use quorate_datadir::checkpoints::CheckpointPace;
use quorate_member::checkpointing::LogBacklog;
use quorate_member::sizing::{LogBytes, Sizing};
use quorate_process::locked;
use quorate_raft::types::{Entry, Index};

#[derive(Debug)]
pub(super) struct RunningCheckpoint {
    pub index: Index,
    pub expected_bytes: u64,
    pub pace: CheckpointPace,
}

#[derive(Debug, Default)]
pub(crate) struct CheckpointProgress {
    backlog: Mutex<LogBacklog>,
    /// Set only once the checkpoint no longer depends on the log, so that the log may wait for it.
    running: Mutex<Option<RunningCheckpoint>>,
    /// Why the last checkpoint failed, until one succeeds.
    failure: Mutex<Option<String>>,
    /// Whether that failure has another cause than a lack of space.
    pub is_failure_of_disk: AtomicBool,
    failures: AtomicU64,
    /// Whether the last attempt to send the current checkpoint as a snapshot failed.
    has_transfer_failed: AtomicBool,
    is_requested: AtomicBool,
    throttled: Mutex<Duration>,
}

impl CheckpointProgress {
    /// Begins with the recovered entries after the checkpoint at `index`, which are assumed to fill the log's
    /// `disk_bytes`.
    pub(crate) fn at_start(entries: &[Entry], index: Index, disk_bytes: u64) -> CheckpointProgress {
        let (progress, later) =
            (CheckpointProgress::default(), &entries[entries.partition_point(|entry| entry.index <= index)..]);
        if let Some(last) = later.last() {
            progress.backlog().append(last.index, LogBytes::of_entries(later, disk_bytes));
        }
        progress
    }

    pub(crate) fn backlog(&self) -> MutexGuard<'_, LogBacklog> {
        locked(&self.backlog)
    }

    /// Asks for a checkpoint within seconds, even if none is due or the last one has failed.
    pub(crate) fn request(&self) {
        self.is_requested.store(true, Ordering::Relaxed);
    }

    pub(super) fn take_request(&self) -> bool {
        self.is_requested.swap(false, Ordering::Relaxed)
    }

    pub(super) fn set_running(&self, running: Option<RunningCheckpoint>) {
        *locked(&self.running) = running;
    }

    pub(super) fn written_bytes(&self) -> u64 {
        locked(&self.running).as_ref().map_or(0, |running| running.pace.written_bytes())
    }

    /// Records a durable checkpoint or snapshot.
    pub(super) fn note_durable(&self, index: Index) {
        self.backlog().cover(index);
        if locked(&self.failure).take().is_some() {
            tracing::info!(index, "checkpoints succeed again");
        }
    }

    pub(super) fn note_failure(&self, summary: &str, why: &str) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        if locked(&self.failure).replace(why.to_owned()).is_none() {
            tracing::error!("{summary}: {why}");
        }
    }

    pub(crate) fn failure(&self) -> Option<String> {
        locked(&self.failure).clone()
    }

    pub(crate) fn failure_count(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(super) fn note_transfer(&self, has_failed: bool) {
        self.has_transfer_failed.store(has_failed, Ordering::Relaxed);
    }

    pub(super) fn has_transfer_failed(&self) -> bool {
        self.has_transfer_failed.load(Ordering::Relaxed)
    }

    pub(super) fn sizing_of_rewrites(&self, sizing: Sizing) -> Sizing {
        sizing.of_rewrites(self.has_transfer_failed())
    }

    /// Pauses the calling thread, so that the running checkpoint gains on the writes.
    pub(super) fn throttle(&self, pause: Duration) {
        std::thread::sleep(pause);
        *locked(&self.throttled) += pause;
    }

    pub(crate) fn throttled(&self) -> Duration {
        *locked(&self.throttled)
    }

    /// Whether writes must wait for the running checkpoint.
    pub(super) fn is_outrun(&self, sizing: &Sizing) -> bool {
        let running = locked(&self.running);
        let Some(RunningCheckpoint { index, expected_bytes, pace }) = &*running else { return false };
        self.backlog().outruns(*index, pace.written_bytes() * 100 / expected_bytes.max(&1), sizing)
    }

    /// Whether the log has used up its shares because checkpoints fail.
    pub(super) fn is_blocked(&self, sizing: &Sizing) -> bool {
        let is_failing = locked(&self.failure).is_some();
        is_failing && self.backlog().is_full(sizing)
    }
}

#[cfg(test)]
mod tests {
    use quorate_member::checkpointing::{CheckpointCosts, CheckpointPlan};
    use quorate_member::sizing::MemberLimits;
    use quorate_member::volume::VolumeUse;

    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn a_failed_transfer_causes_a_rewrite_only_if_the_checkpoint_has_much_obsolete_data() {
        let limits = MemberLimits { volume_bytes: 64 * GIB, ..MemberLimits::default() };
        let volume = VolumeUse { free_bytes: 50 * GIB, ..VolumeUse::default() };
        let costs = CheckpointCosts { full_bytes: 4 * GIB, incremental_bytes: Some(1), ..CheckpointCosts::default() };
        let progress = CheckpointProgress::default();
        let plans = || {
            let sizing = progress.sizing_of_rewrites(Sizing::of(limits, costs.full_bytes));
            [GIB / 2, 2 * GIB].map(|obsolete_bytes| CheckpointCosts { obsolete_bytes, ..costs }.plan(&volume, &sizing))
        };
        assert_eq!(plans(), [CheckpointPlan::Incremental; 2]);
        progress.note_transfer(true);
        assert_eq!(plans(), [CheckpointPlan::Incremental, CheckpointPlan::Full]);
        progress.note_transfer(false);
        assert_eq!(plans(), [CheckpointPlan::Incremental; 2]);
    }
}
