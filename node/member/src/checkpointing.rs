//! Decides when a checkpoint is due, which kind fits on the volume, and how fast the log may grow meanwhile.
//!
//! The *backlog* is the part of the log that no durable checkpoint covers. It stays in memory and on disk, and is
//! replayed after a restart, so it must remain within its shares of both.

use std::collections::VecDeque;
use std::ops::{Add, Sub};

use quorate_raft::types::{Entry, Index, Record};

use crate::sizing::{LogBytes, Sizing};
use crate::volume::VolumeUse;

/// The memory that an entry occupies in addition to its command.
pub const ENTRY_OVERHEAD_BYTES: u64 = 256;
/// The backlog is recorded in steps of at least this size on disk.
const STEP_BYTES: u64 = 64 << 10;

impl Add for LogBytes {
    type Output = LogBytes;
    fn add(self, other: LogBytes) -> LogBytes {
        LogBytes { memory: self.memory.saturating_add(other.memory), disk: self.disk.saturating_add(other.disk) }
    }
}

impl Sub for LogBytes {
    type Output = LogBytes;
    fn sub(self, other: LogBytes) -> LogBytes {
        LogBytes { memory: self.memory.saturating_sub(other.memory), disk: self.disk.saturating_sub(other.disk) }
    }
}

impl LogBytes {
    pub fn exceeds(self, limit: LogBytes) -> bool {
        self.memory > limit.memory || self.disk > limit.disk
    }

    /// The size of a batch of records that took `disk` bytes of the log's files.
    pub fn of_batch<'a>(records: impl IntoIterator<Item = &'a Record>, disk: u64) -> LogBytes {
        let entries = records.into_iter().flat_map(|record| match record {
            Record::Append(entries) => &entries[..],
            Record::HardState(_) | Record::TruncateTo(_) | Record::SnapshotMark(_) => &[],
        });
        LogBytes::of_entries(entries, disk)
    }

    pub fn of_entries<'a>(entries: impl IntoIterator<Item = &'a Entry>, disk: u64) -> LogBytes {
        LogBytes {
            memory: entries.into_iter().map(|entry| entry.size_bytes() as u64 + ENTRY_OVERHEAD_BYTES).sum(),
            disk,
        }
    }
}

/// The size of the backlog, by log index.
#[derive(Clone, Default, Debug)]
pub struct LogBacklog {
    /// The last index of each step, and the total size up to it.
    steps: VecDeque<(Index, LogBytes)>,
    /// The total size at the start of the last step.
    before_last: LogBytes,
    covered: LogBytes,
    total: LogBytes,
}

impl LogBacklog {
    /// Records a batch after which the log ends at `last`.
    pub fn append(&mut self, last: Index, bytes: LogBytes) {
        if self.total.disk - self.before_last.disk >= STEP_BYTES || self.steps.pop_back().is_none() {
            self.before_last = self.total;
        }
        // Truncated entries keep their space until the entries that replace them are covered.
        while self.steps.pop_back_if(|(index, _)| *index >= last).is_some() {}
        self.total = self.total + bytes;
        self.steps.push_back((last, self.total));
    }

    /// Records that a checkpoint at `index` is durable.
    pub fn cover(&mut self, index: Index) {
        while let Some((_, total)) = self.steps.pop_front_if(|(last, _)| *last <= index) {
            self.covered = total;
        }
    }

    pub fn bytes(&self) -> LogBytes {
        self.total - self.covered
    }

    /// The part of the backlog that a checkpoint at `index` would cover.
    pub fn up_to(&self, index: Index) -> LogBytes {
        let steps = self.steps.partition_point(|(last, _)| *last <= index);
        steps.checked_sub(1).map_or(LogBytes::default(), |at| self.steps[at].1 - self.covered)
    }

    /// Whether writes must wait for the checkpoint at `index`, of which `percent` are written. The log may grow in
    /// proportion to the checkpoint's progress, so that writes slow down evenly instead of stopping.
    pub fn outruns(&self, index: Index, percent: u64, sizing: &Sizing) -> bool {
        let allowed = |overlap: u64| overlap / 400 * (100 + 3 * percent.min(100));
        let LogBytes { memory, disk } = sizing.checkpoint_overlap;
        (self.bytes() - self.up_to(index)).exceeds(LogBytes { memory: allowed(memory), disk: allowed(disk) })
    }

    /// Whether the backlog up to `index` takes so much of the volume that a checkpoint is due.
    pub fn is_due(&self, index: Index, volume: &VolumeUse, sizing: &Sizing, has_compacted: bool) -> bool {
        let bytes_max = match (volume.is_low(), has_compacted) {
            // Even a small checkpoint can release a whole segment.
            (true, true) => 0,
            (true, false) => volume.segment_bytes,
            (false, _) => sizing.checkpoint_after.disk,
        };
        self.up_to(index).disk >= bytes_max
    }

    /// Whether the backlog has used up its shares. If checkpoints fail, the member is then out of space.
    pub fn is_full(&self, sizing: &Sizing) -> bool {
        self.bytes().exceeds(sizing.checkpoint_overlap + sizing.checkpoint_overlap)
    }
}

/// What a checkpoint would cost and free.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CheckpointCosts {
    pub full_bytes: u64,
    /// `None` if the current checkpoint cannot be extended.
    pub incremental_bytes: Option<u64>,
    /// The data in the current checkpoint and the increment that is no longer in the state.
    pub obsolete_bytes: u64,
    /// The size of the current checkpoint's files.
    pub current_bytes: u64,
    /// The space of the log that the checkpoint covers.
    pub log_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointPlan {
    Incremental,
    Full,
    /// Plan again when this many bytes are free. Replaced checkpoints, or else the reserves, will provide them.
    AwaitSpace(u64),
    /// A checkpoint needs this many more bytes.
    NoSpace(u64),
}

impl CheckpointCosts {
    /// Whether a full checkpoint is worthwhile because of the space that it frees, and can be written.
    pub fn should_shrink(&self, volume: &VolumeUse, sizing: &Sizing) -> bool {
        let is_short = volume.shortfall(self.full_bytes + self.incremental_bytes.unwrap_or(0)) > 0;
        let tolerated = if is_short { volume.segment_bytes } else { u64::MAX };
        self.obsolete_bytes > sizing.obsolete_bytes_max.min(tolerated)
            && !matches!(self.plan_full(volume), CheckpointPlan::NoSpace(_))
    }

    /// Chooses a checkpoint that fits. An attempt that fails would fill the volume, and take the space that the log
    /// needs.
    pub fn plan(&self, volume: &VolumeUse, sizing: &Sizing) -> CheckpointPlan {
        let full = self.plan_full(volume);
        let Some(bytes) = self.incremental_bytes else { return full };
        // A snapshot transfer can hold a replaced checkpoint for long. Extend the current one meanwhile, if that leaves
        // enough space.
        let is_waiting = self.full_bytes > volume.free_bytes && volume.retiring_bytes > 0;
        let can_postpone = is_waiting && bytes <= volume.free_bytes && volume.shortfall(self.full_bytes + bytes) == 0;
        match (self.fit(CheckpointPlan::Incremental, bytes, 0, volume), full) {
            (CheckpointPlan::NoSpace(one), CheckpointPlan::NoSpace(other)) => CheckpointPlan::NoSpace(one.min(other)),
            (CheckpointPlan::NoSpace(_), _) => full,
            _ if self.should_shrink(volume, sizing) && !can_postpone => full,
            (incremental, _) => incremental,
        }
    }

    /// Plans a full checkpoint, or a received snapshot.
    pub fn plan_full(&self, volume: &VolumeUse) -> CheckpointPlan {
        self.fit(CheckpointPlan::Full, self.full_bytes, self.current_bytes, volume)
    }

    /// Returns `plan` if its `bytes` can be written now.
    fn fit(&self, plan: CheckpointPlan, bytes: u64, replaced_bytes: u64, volume: &VolumeUse) -> CheckpointPlan {
        // The active segment stays, and so may one with the entries that slow followers need.
        let freed_bytes = replaced_bytes + self.log_bytes.saturating_sub(2 * volume.segment_bytes);
        match (volume.missing_for_checkpoint(bytes, freed_bytes), volume.wanted_for_checkpoint(bytes)) {
            (0, wanted) if wanted <= volume.free_bytes => plan,
            (0, wanted) => CheckpointPlan::AwaitSpace(wanted),
            (missing, _) => CheckpointPlan::NoSpace(missing),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::CheckpointPlan::{AwaitSpace, Full, Incremental, NoSpace};
    use super::*;
    use crate::sizing::MemberLimits;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    fn sizing(volume_bytes: u64, data_bytes: u64) -> Sizing {
        Sizing::of(MemberLimits { volume_bytes, ..MemberLimits::default() }, data_bytes)
    }

    fn volume(free_mib: u64, retiring_mib: u64) -> VolumeUse {
        let (free_bytes, retiring_bytes) = (free_mib * MIB, retiring_mib * MIB);
        VolumeUse {
            free_bytes,
            retiring_bytes,
            reserved_bytes: 8 * MIB,
            segment_bytes: 4 * MIB,
            ..VolumeUse::default()
        }
    }

    fn costs(full: u64, incremental: Option<u64>, obsolete: u64, log: u64) -> CheckpointCosts {
        CheckpointCosts {
            full_bytes: full * MIB,
            incremental_bytes: incremental.map(|mib| mib * MIB),
            obsolete_bytes: obsolete * MIB,
            current_bytes: (full + obsolete - incremental.unwrap_or(0)) * MIB,
            log_bytes: log * MIB,
        }
    }

    #[test]
    fn a_checkpoint_is_rewritten_for_obsolete_data_but_not_for_growth() {
        let plan = |costs: CheckpointCosts| costs.plan(&volume(1 << 20, 0), &sizing(u64::MAX, 8 * GIB));
        assert_eq!(plan(costs(8192, Some(4096), 0, 4096)), Incremental);
        assert_eq!(plan(costs(8192, Some(2048), 6144, 2048)), Incremental);
        assert_eq!(plan(costs(8192, Some(2048), 6145, 2048)), Full);
        assert_eq!(plan(costs(8192, None, 0, 1)), Full);
    }

    #[test]
    fn a_short_volume_gets_the_checkpoint_that_fits() {
        let plan = |costs: CheckpointCosts, volume| costs.plan(&volume, &sizing(256 * MIB, 80 * MIB));
        assert_eq!(plan(costs(80, Some(4), 20, 4), volume(20, 0)), Incremental, "a full one does not fit");
        assert_eq!(plan(costs(80, Some(4), 8, 4), volume(85, 0)), Full, "a full one would soon not fit");
        assert_eq!(plan(costs(80, Some(4), 20, 4), volume(20, 90)), Incremental, "a full one can follow later");
        assert_eq!(plan(costs(80, Some(4), 20, 4), volume(20, 62)), AwaitSpace(81 * MIB));
        assert_eq!(plan(costs(80, None, 0, 4), volume(20, 0)), NoSpace(52 * MIB + MIB / 2));
    }

    #[test]
    fn the_reserve_is_lent_only_to_a_checkpoint_that_frees_more_than_it_takes() {
        let volume = VolumeUse { deletion_bytes: 4 * MIB, ..volume(0, 0) };
        let plan = |costs: CheckpointCosts| costs.plan(&volume, &sizing(256 * MIB, 0));
        assert_eq!(plan(costs(7, Some(28), 80, 0)), AwaitSpace(15 * MIB / 2), "all keys were deleted");
        assert_eq!(plan(costs(80, Some(1), 1, 12)), AwaitSpace(2 * MIB), "small writes filled the log");
        assert_eq!(plan(costs(80, Some(1), 1, 4)), NoSpace(MIB), "they are all in the active segment");
        assert_eq!(plan(costs(80, Some(6), 6, 6)), NoSpace(6 * MIB));
        assert_eq!(plan(costs(8, None, 80, 0)), NoSpace(MIB / 2), "the log needs space meanwhile");
    }

    #[test]
    fn a_small_state_is_rewritten_if_no_increment_fits() {
        let volume = VolumeUse { reserved_bytes: 0, tail_bytes: 2 * MIB, ..volume(0, 0) };
        assert_eq!(costs(1, Some(2), 3, 2).plan(&volume, &sizing(256 * MIB, 0)), AwaitSpace(3 * MIB / 2));
    }

    #[test]
    fn the_backlog_follows_appends_truncations_and_checkpoints() {
        let batch = LogBytes { memory: 300, disk: 4096 };
        let mut backlog = LogBacklog::default();
        (1..=1600).for_each(|index| backlog.append(index, batch));
        assert_eq!((backlog.steps.len(), backlog.up_to(800).disk), (100, 800 * 4096));
        backlog.append(700, batch);
        backlog.cover(690);
        assert_eq!(backlog.bytes().disk, (1601 - 688) * 4096);
        backlog.cover(700);
        assert_eq!(backlog.bytes(), LogBytes::default());
    }

    #[test]
    fn the_log_may_grow_in_proportion_to_the_progress_of_a_checkpoint() {
        let (sizing, mut backlog) = (sizing(240 * MIB, 0), LogBacklog::default());
        backlog.append(10, LogBytes { memory: 0, disk: 8 * MIB });
        backlog.append(20, LogBytes { memory: 0, disk: 6 * MIB });
        assert_eq!([0, 40, 50].map(|percent| backlog.outruns(10, percent, &sizing)), [true, true, false]);
        assert!(!backlog.is_full(&sizing));
        backlog.append(30, LogBytes { memory: 0, disk: 7 * MIB });
        assert!(backlog.is_full(&sizing));
    }
}
