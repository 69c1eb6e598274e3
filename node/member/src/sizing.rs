//! Divides a member's memory and volume among the data, the log, checkpoints, buffers and reserves.
//!
//! The member, the operator and the sizing table of the manual all use [`Sizing::of`].
//!
//! | Share of the volume | Use |
//! |---|---|
//! | 1/3 | The current checkpoint |
//! | 1/3 | The next full checkpoint, or a received snapshot |
//! | 1/16 | Obsolete data in the current checkpoint |
//! | 1/12 | The log since the last checkpoint |
//! | 1/27 | Older entries, which are kept for slow followers |
//! | 1/16 | Two partly used segments, the next segment and the reserve file |
//!
//! The remaining 9% are left to the file system. In memory, data can take a quarter more than its nominal size, because
//! the allocator rounds sizes up. Buffers and client budgets therefore shrink as the data grows beyond a third of the
//! memory.

use quorate_raft::settings::BufferLimits;

const MIB: u64 = 1 << 20;
/// The smallest memory limit and volume in which everything within the default quota is known to fit.
pub const MEMORY_BYTES_MIN: u64 = 128 * MIB;
pub const VOLUME_BYTES_MIN: u64 = 256 * MIB;
/// From this container limit on, fixed costs are small enough for the data to take `LARGE_DATA_PERCENT` of the memory.
pub const LARGE_MEMORY_BYTES: u64 = 2048 * MIB;
const LARGE_DATA_PERCENT: u64 = 60;
/// The default quota if the size of the memory is unknown, as in etcd.
const QUOTA_BYTES_FALLBACK: u64 = 2048 * MIB;
/// The memory of a member without data: threads, tables and network buffers.
const BASE_BYTES: u64 = 32 * MIB;
/// The space that a log entry takes on disk if it is written alone.
const BLOCK_BYTES: u64 = 4096;

/// What a member may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberLimits {
    /// `u64::MAX` if the size is unknown.
    pub memory_bytes: u64,
    /// Whether `memory_bytes` is the limit of the member's own cgroup, and so is not shared with other programs.
    pub is_memory_dedicated: bool,
    pub volume_bytes: u64,
    /// The quota that the administrator has set, where `u64::MAX` disables it.
    pub quota_bytes: Option<u64>,
}

impl Default for MemberLimits {
    fn default() -> MemberLimits {
        MemberLimits { memory_bytes: u64::MAX, is_memory_dedicated: false, volume_bytes: u64::MAX, quota_bytes: None }
    }
}

/// An amount of log entries, as they count in memory and on disk.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LogBytes {
    pub memory: u64,
    pub disk: u64,
}

/// The shares of a member's memory and volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizing {
    pub limits: MemberLimits,
    pub quota_bytes: u64,
    /// The most data that the memory allows, and the most that the volume allows. They are higher if the quota is
    /// explicit.
    pub data_by_memory: u64,
    pub data_by_volume: u64,

    /// Writes that add data are refused when less memory than this is free.
    pub reserve_bytes: u64,
    /// The memory from which client budgets and buffers are derived.
    pub working_bytes: u64,
    /// The total size of large commands in flight. About four copies of each are in memory on its way through the log.
    pub large_commands_bytes: u64,
    /// Registers briefly use twice this while their file is rewritten.
    pub registers_bytes: u64,

    pub segment_bytes: u64,
    /// A checkpoint is due after this much log.
    pub checkpoint_after: LogBytes,
    /// Writes are slowed so that the log grows by at most this much while a checkpoint is written.
    pub checkpoint_overlap: LogBytes,
    /// A log that is larger than this on disk keeps no additional entries for a lagging member.
    pub log_bytes_max: u64,
    /// A checkpoint with more obsolete data than this is rewritten.
    pub obsolete_bytes_max: u64,
    /// With at most this much obsolete data, a checkpoint also fits on a member with little space beyond the data.
    pub sent_obsolete_bytes_max: u64,
}

impl Sizing {
    /// Divides the limits of a member that holds `data_bytes` of data.
    pub fn of(limits: MemberLimits, data_bytes: u64) -> Sizing {
        let (memory, volume) = (limits.memory_bytes, limits.volume_bytes);
        let (data_by_memory, data_by_volume) = data_bounds(limits);
        let (obsolete_bytes_max, sent_obsolete_bytes_max) =
            obsolete_bounds(limits, data_bytes - data_bytes % (4 * MIB));
        // Round the size up, so that the result changes rarely.
        let step = (memory / 64).clamp(1, 256 * MIB);
        let data_bytes = data_bytes.div_ceil(step).saturating_mul(step);
        let reserve_bytes = (memory / 8).min(128 * MIB);
        // All of the memory up to a third of data, falling to a quarter of it at `LARGE_DATA_PERCENT`.
        let excess = data_bytes.saturating_sub(memory / 3 + step);
        let working_bytes = memory.saturating_sub(excess.saturating_mul(3)).max(memory / 4);
        let headroom = memory.saturating_sub(data_bytes.saturating_add(data_bytes / 4) + reserve_bytes + BASE_BYTES);
        Sizing {
            limits,
            quota_bytes: limits.quota_bytes.unwrap_or(data_by_memory.min(data_by_volume)),
            data_by_memory,
            data_by_volume,
            reserve_bytes,
            working_bytes,
            // Commands in flight are still written after the volume has filled up, so they must fit in the log's
            // reserve.
            large_commands_bytes: (memory / 32).min((memory / 64).clamp(32 * MIB, 128 * MIB)).min(volume / 128),
            registers_bytes: (memory / 16).min(256 * MIB),
            // A repair of the log reads whole segments into memory.
            segment_bytes: 1 << (volume / 64).min(memory / 16).clamp(MIB, 64 * MIB).ilog2(),
            checkpoint_after: LogBytes { memory: (working_bytes / 32).min(64 * MIB), disk: volume / 32 },
            // An entry can be in memory twice, and the entries of two checkpoints can be there at once.
            checkpoint_overlap: LogBytes { memory: (headroom / 6).max(working_bytes / 32), disk: volume / 24 },
            log_bytes_max: volume / 8,
            obsolete_bytes_max,
            sent_obsolete_bytes_max,
        }
    }

    /// Tolerates less obsolete data after a failed snapshot transfer, because the receiver may have a smaller volume.
    #[must_use]
    pub fn of_rewrites(self, has_transfer_failed: bool) -> Sizing {
        if has_transfer_failed { Sizing { obsolete_bytes_max: self.sent_obsolete_bytes_max, ..self } } else { self }
    }

    /// The most data that fits, whatever the quota allows.
    pub fn data_bytes_max(&self) -> u64 {
        self.data_by_memory.min(self.data_by_volume)
    }

    /// Whether an explicit quota is more than the member can hold.
    pub fn is_quota_too_large(&self) -> bool {
        self.limits.quota_bytes.is_some_and(|bytes| bytes != u64::MAX && bytes > self.data_bytes_max())
    }

    /// The size at which the data stops growing. Beyond it, the volume could not hold the next full checkpoint, and so
    /// deleting keys could not free any space. A full checkpoint of `data_bytes` of data takes `checkpoint_bytes`,
    /// which is less for small keys.
    pub fn growth_limit(&self, data_bytes: u64, checkpoint_bytes: u64) -> u64 {
        self.quota_bytes.min(self.data_by_volume.saturating_add(data_bytes.saturating_sub(checkpoint_bytes)))
    }

    /// The memory that a running member needs to install an upload. It then holds `kept_bytes` of other data, the
    /// upload, and the keys that the upload becomes.
    pub fn install_bytes(&self, kept_bytes: u64, upload_bytes: u64, installed_bytes: u64) -> u64 {
        let buffers = self.limits.memory_bytes / 32 + BASE_BYTES * 3 / 4;
        [kept_bytes, upload_bytes, installed_bytes, installed_bytes / 4].into_iter().fold(buffers, u64::saturating_add)
    }

    /// Lowers the `configured` limits of the Raft core to their shares. Only the log that is held during a snapshot
    /// transfer can rise above its default, because a larger state takes longer to transfer.
    pub fn buffer_limits(&self, configured: BufferLimits, write_bytes_max: usize) -> BufferLimits {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        // A few writes of the maximum size always fit. The core accepts a larger replica command when its buffers are
        // empty.
        let share = |of: u64| size(self.working_bytes / of).max(write_bytes_max.saturating_mul(4));
        let volume = self.limits.volume_bytes;
        BufferLimits {
            inflight_bytes_max: configured.inflight_bytes_max.min(share(32)),
            uncommitted_bytes_max: configured.uncommitted_bytes_max.min(share(16)),
            unapplied_bytes_max: configured.unapplied_bytes_max.min(share(16)),
            held_bytes_max: configured.held_bytes_max.min(share(32)),
            keep_entries: configured.keep_entries.min(volume / 48 / BLOCK_BYTES),
            keep_bytes: configured.keep_bytes.min(size((self.working_bytes / 32).min(volume / 64))),
            hold_bytes_max: share(8),
        }
    }
}

/// Obsolete data lengthens a start and a snapshot transfer, but each rewrite costs disk bandwidth. A compaction by
/// Kubernetes makes about half as much data obsolete as it retains, so every second one causes a rewrite.
fn obsolete_bounds(limits: MemberLimits, data_bytes: u64) -> (u64, u64) {
    let (least, volume) = ((limits.memory_bytes / 4).min(64 * MIB), limits.volume_bytes);
    let sent = (data_bytes / 4).max(least).min(volume / 16);
    let tolerated = data_bytes / 4 * 3;
    (tolerated.min(borrowable_bytes(volume, data_bytes)).max(sent), sent.min(data_bytes / 4 + MIB / 4))
}

/// Half of the volume's share that the data leaves unused. The other half lets the data grow meanwhile.
fn borrowable_bytes(volume_bytes: u64, data_bytes: u64) -> u64 {
    (volume_bytes / 3).saturating_sub(data_bytes) / 2
}

/// Returns how many bytes of log a leader keeps for a lagging member, if [`BufferLimits::hold_bytes_max`] allows it. A
/// large state takes so long to load that, without the extra log, a restarted member would always need a snapshot. A
/// small state needs no extra log, because its snapshot is cheap to send.
pub(crate) fn retained_log_bytes(volume_bytes: u64, data_bytes: u64) -> usize {
    let excess = data_bytes.saturating_sub(256 * MIB);
    usize::try_from(borrowable_bytes(volume_bytes, data_bytes).clamp(excess / 8, excess / 2)).unwrap_or(usize::MAX)
}

/// Returns the most data that the memory allows, and the most that the volume allows.
fn data_bounds(limits: MemberLimits) -> (u64, u64) {
    let (memory, volume) = (limits.memory_bytes, limits.volume_bytes);
    if limits.quota_bytes.is_some() {
        return (memory - memory.div_ceil(3), (volume - (volume / 5).min(2048 * MIB)) / 2);
    }
    let is_large = limits.is_memory_dedicated && memory >= LARGE_MEMORY_BYTES;
    let by_memory = match memory {
        u64::MAX => QUOTA_BYTES_FALLBACK,
        _ if is_large => memory / 100 * LARGE_DATA_PERCENT,
        _ => memory / 3,
    };
    (by_memory, volume / 3)
}

/// The number from which a member derives the sizes of its thread pools: half of its cores. The driver, log and apply
/// threads need the others. It is fixed when the member starts.
pub fn worker_threads(cores: usize) -> usize {
    (cores / 2).max(1)
}

#[cfg(test)]
mod tests {
    use quorate_raft::Settings;
    use quorate_raft::types::MemberId;

    use super::*;

    const GIB: u64 = 1024 * MIB;

    fn pod(memory_bytes: u64, volume_bytes: u64) -> MemberLimits {
        MemberLimits { memory_bytes, volume_bytes, is_memory_dedicated: true, quota_bytes: None }
    }

    fn quota_mib(limits: MemberLimits) -> u64 {
        Sizing::of(limits, 0).quota_bytes / MIB
    }

    #[test]
    fn the_default_quota_is_a_third_unless_the_container_is_large() {
        assert_eq!(quota_mib(pod(300 * MIB, u64::MAX)), 100);
        assert_eq!(quota_mib(pod(2 * GIB - 1, u64::MAX)), 682);
        assert_eq!(quota_mib(pod(2 * GIB, u64::MAX)), 1228);
        assert_eq!(quota_mib(pod(2 * GIB, 900 * MIB)), 300);
        assert_eq!(quota_mib(MemberLimits { is_memory_dedicated: false, ..pod(3 * GIB, u64::MAX) }), 1024);
        assert_eq!(quota_mib(MemberLimits::default()), 2048);
    }

    #[test]
    fn an_explicit_quota_is_kept_but_the_data_stops_where_a_checkpoint_could_not_be_rewritten() {
        let with = |quota| Sizing::of(MemberLimits { quota_bytes: Some(quota), ..pod(3 * GIB, 1000 * MIB) }, 0);
        assert_eq!((with(5 * GIB).quota_bytes, with(5 * GIB).growth_limit(0, 0)), (5 * GIB, 400 * MIB));
        assert_eq!(with(5 * GIB).growth_limit(300 * MIB, 100 * MIB), 600 * MIB);
        assert_eq!(
            [400 * MIB, 401 * MIB, u64::MAX].map(|quota| with(quota).is_quota_too_large()),
            [false, true, false]
        );
    }

    #[test]
    fn the_shares_add_up_to_at_most_the_limits() {
        let configured = Settings::lan(MemberId(1)).buffer_limits();
        let sizes = |least: u64| (0..40).scan(least, |size, _| Some(std::mem::replace(size, *size + *size / 5)));
        let memories = || sizes(MEMORY_BYTES_MIN).chain([LARGE_MEMORY_BYTES]);
        for (memory, volume) in memories().flat_map(|memory| sizes(VOLUME_BYTES_MIN).map(move |size| (memory, size))) {
            let data = Sizing::of(pod(memory, volume), 0).quota_bytes;
            let sizing = Sizing::of(pod(memory, volume), data);
            let buffers = sizing.buffer_limits(configured, 1_638_400);
            let kept = buffers.keep_bytes as u64;
            let log = 2 * sizing.checkpoint_overlap.disk + kept + buffers.keep_entries * BLOCK_BYTES;
            let on_disk = 2 * data + sizing.obsolete_bytes_max + log + 4 * sizing.segment_bytes;
            assert!(on_disk <= volume / 100 * 92, "{on_disk} of {sizing:?}");
            let in_memory = data + data / 4 + BASE_BYTES + 4 * sizing.checkpoint_overlap.memory + kept;
            assert!(in_memory + sizing.reserve_bytes <= memory, "{in_memory} of {sizing:?}");
        }
    }

    #[test]
    fn obsolete_data_and_retained_entries_may_use_the_share_of_the_volume_that_the_data_leaves_unused() {
        let tolerated = |volume| Sizing::of(pod(16 * GIB, volume), 4 * GIB).obsolete_bytes_max / MIB;
        assert_eq!([12, 24, 100].map(|gib| tolerated(gib * GIB)), [768, 2048, 3072]);
        assert_eq!([12, 18, 100].map(|gib| retained_log_bytes(gib * GIB, 4 * GIB) >> 20), [480, 1024, 1920]);
    }

    #[test]
    fn buffers_and_budgets_shrink_only_when_the_data_exceeds_a_third_of_the_memory() {
        let working = |data| Sizing::of(pod(2 * GIB, u64::MAX), data).working_bytes / MIB;
        assert_eq!([0, 2 * GIB / 3, 1228 * MIB, 2 * GIB].map(working), [2048, 2048, 512, 512]);
        let configured = Settings::lan(MemberId(1)).buffer_limits();
        assert_eq!(Sizing::of(pod(4 * GIB, u64::MAX), GIB).buffer_limits(configured, 2 << 20), configured);
    }
}
