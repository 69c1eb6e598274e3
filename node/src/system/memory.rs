//! Tracks this process's memory use and the limit at which the kernel would kill it.
//!
//! The limit is the lowest of the machine's memory, `ulimit -d`, `ulimit -v` and the limits of all enclosing cgroups (v1 or v2). Other processes
//! in those cgroups count as usage; the reclaimable page cache does not. While memory is low, writes that add data are
//! refused: see [`quorate_member::StorageQuota`].

pub mod budget;

use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use quorate_raft::Settings;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Semaphore, SemaphorePermit};

use budget::ClientBudgets;

/// The default quota is at most 1/`STATE_PART` of the memory. The remaining memory is needed for requests, the log, a received snapshot
/// and a restore. Deletions need it too, because they use memory before they free any.
const STATE_PART: u64 = 3;
/// The default quota is at most 1/`VOLUME_PART` of the volume, which must also hold the previous checkpoint and the log.
const VOLUME_PART: u64 = 3;
/// The default quota if the size of the memory is unknown, as in etcd.
const QUOTA_BYTES_FALLBACK: u64 = 2 << 30;
/// Memory is low when less than the reserve is free. The reserve is 1/`RESERVE_PART` of the limit, up to `RESERVE_BYTES_MAX`.
const RESERVE_PART: u64 = 8;
const RESERVE_BYTES_MAX: u64 = 128 << 20;
/// How often the process's memory use is sampled during writes. The memory limits are read once per `SURVEY_EVERY`.
const SAMPLE_INTERVAL_US: u64 = 10_000;
const SURVEY_EVERY: Duration = Duration::from_secs(1);
/// Replaces `SURVEY_EVERY` while there are no writes.
const RESTING_SURVEY_EVERY: Duration = Duration::from_secs(4);

/// The memory and disk limits of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    pub memory_bytes: u64,
    /// The size of the data volume.
    pub volume_bytes: u64,
}

impl Bounds {
    /// Returns the storage quota. `asked` is the value of --quota-backend-bytes. If it is 0, the quota is derived from the memory and
    /// disk limits. A negative value disables the quota.
    pub fn quota_bytes(&self, asked: i64) -> u64 {
        match u64::try_from(asked) {
            Ok(0) if self.memory_bytes == u64::MAX => QUOTA_BYTES_FALLBACK.min(self.volume_bytes / VOLUME_PART),
            Ok(0) => (self.memory_bytes / STATE_PART).min(self.volume_bytes / VOLUME_PART),
            Ok(asked) => asked,
            Err(_) => u64::MAX,
        }
    }

    /// The maximum total size of large commands in flight. About four copies of each command are in memory on its way through the log.
    pub(crate) fn large_bytes(&self) -> u64 {
        (self.memory_bytes / 32).min(128 << 20)
    }

    /// The number of applied log bytes that triggers a checkpoint.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        (self.memory_bytes / 32).min(64 << 20)
    }

    /// Lowers the Raft core's buffer limits to fractions of the memory. One limit can instead rise above its default: the size of the
    /// log that is retained during a snapshot transfer. A larger state takes longer to transfer.
    pub(crate) fn lower(&self, cfg: &mut Settings, write_bytes_max: usize) {
        let part = |of: u64| usize::try_from(self.memory_bytes / of).unwrap_or(usize::MAX);
        // Always leave space for a few writes of the maximum size. The core accepts a larger replica command when its buffers are empty.
        let least = 4 * write_bytes_max;
        let lower = |bound: &mut usize, of: u64| *bound = (*bound).min(part(of).max(least));
        lower(&mut cfg.keep_bytes, 32);
        lower(&mut cfg.inflight_bytes_max, 32);
        lower(&mut cfg.uncommitted_bytes_max, 16);
        lower(&mut cfg.unapplied_bytes_max, 16);
        lower(&mut cfg.held_bytes_max, 32);
        cfg.hold_bytes_max = part(8).max(least);
    }
}

/// A source of a memory limit.
#[derive(Clone, PartialEq, Eq, Debug)]
enum MemoryBound {
    /// The directory of a version 2 cgroup.
    V2(PathBuf),
    V1(PathBuf),
    Machine(PathBuf),
}

/// A limit and the unreclaimable memory that counts against it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct MemoryReading {
    limit: u64,
    used: u64,
}

impl MemoryBound {
    fn read(&self) -> Option<MemoryReading> {
        let number = |path: PathBuf| read_to_string(path).ok()?.trim().parse::<u64>().ok();
        match self {
            MemoryBound::V2(dir) => {
                let limits = ["memory.max", "memory.high"].into_iter().filter_map(|file| number(dir.join(file)));
                let stat = read_to_string(dir.join("memory.stat")).unwrap_or_default();
                let cache =
                    field(&stat, "active_file") + field(&stat, "inactive_file") + field(&stat, "slab_reclaimable");
                let used = number(dir.join("memory.current")).unwrap_or_default();
                Some(MemoryReading { limit: limits.min()?, used: used.saturating_sub(cache) })
            }
            MemoryBound::V1(dir) => {
                let stat = read_to_string(dir.join("memory.stat")).unwrap_or_default();
                // This field also reflects the limits of ancestor cgroups that are not visible inside a container.
                let above = field(&stat, "hierarchical_memory_limit");
                let limit = number(dir.join("memory.limit_in_bytes"))?.min(if above == 0 { u64::MAX } else { above });
                let cache = field(&stat, "total_active_file") + field(&stat, "total_inactive_file");
                let used = number(dir.join("memory.usage_in_bytes")).unwrap_or_default();
                Some(MemoryReading { limit, used: used.saturating_sub(cache) })
            }
            MemoryBound::Machine(meminfo) => {
                let text = read_to_string(meminfo).ok()?;
                let (total, free) = (field(&text, "MemTotal:") << 10, field(&text, "MemAvailable:") << 10);
                (total > 0).then(|| MemoryReading { limit: total, used: total.saturating_sub(free) })
            }
        }
    }
}

/// Returns the number on the line that starts with `name`, or 0 if there is none.
fn field(text: &str, name: &str) -> u64 {
    let mut lines = text.lines().map(str::split_whitespace);
    let found = lines.find_map(|mut words| (words.next() == Some(name)).then(|| words.next()?.parse().ok()));
    found.flatten().unwrap_or_default()
}

/// Finds all sources of memory limits for this process. `root` is the file system root, which tests replace.
fn levels(root: &Path) -> Vec<MemoryBound> {
    let read = |path: &str| read_to_string(root.join(path)).unwrap_or_default();
    let (groups, mounts) = (read("proc/self/cgroup"), read("proc/self/mountinfo"));
    let mut levels = vec![MemoryBound::Machine(root.join("proc/meminfo"))];
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else { continue };
        let is_v2 = controllers.is_empty();
        if !is_v2 && !controllers.split(',').any(|name| name == "memory") {
            continue;
        }
        let Some((top, dir)) = mounts.lines().find_map(|mount| directory(root, mount, is_v2, group)) else { continue };
        let above = dir.ancestors().take_while(|dir| dir.starts_with(&top)).map(Path::to_owned);
        levels.extend(above.map(if is_v2 { MemoryBound::V2 } else { MemoryBound::V1 }));
    }
    levels
}

/// If the `mountinfo` line is a matching cgroup mount, returns its mount point and the directory of `group` under it.
fn directory(root: &Path, mount: &str, is_v2: bool, group: &str) -> Option<(PathBuf, PathBuf)> {
    let (mounted, source) = mount.split_once(" - ")?;
    let (kind, options) = (source.split(' ').next()?, source.rsplit(' ').next()?);
    let fits = if is_v2 { kind == "cgroup2" } else { kind == "cgroup" && options.split(',').any(|o| o == "memory") };
    let mut words = mounted.split(' ').skip(3);
    let (shown, at) = (words.next()?, words.next()?);
    let top = root.join(at.trim_start_matches('/'));
    // In a container, the mount's root may be the process's own cgroup, regardless of the path in `/proc/self/cgroup`.
    let below = Path::new(group).strip_prefix(shown).ok().map(|below| top.join(below)).filter(|dir| dir.is_dir());
    fits.then(|| (top.clone(), below.unwrap_or(top)))
}

/// The memory use and limits of this process, for admission control and metrics.
#[derive(Debug)]
pub struct Memory {
    levels: Vec<MemoryBound>,
    /// The path of `/proc/self/status`.
    own: PathBuf,
    volume: PathBuf,
    asked: i64,
    bounds: ArcSwap<Bounds>,
    /// Resident bytes of this process.
    used: AtomicU64,
    /// The resident size at which this process would reach the tightest limit, given what other processes use now.
    allowed: AtomicU64,
    is_low: AtomicBool,
    sampled_us: AtomicU64,
    /// The permits for large commands in flight, one permit per KiB. The total, `large_kib`, is fixed at startup.
    large: Semaphore,
    large_kib: u32,
    budgets: Arc<ClientBudgets>,
}

/// Commands below this size need no memory permit, because the number of commands in flight is limited.
const LARGE_BYTES_MIN: u64 = 64 << 10;

impl Memory {
    /// `volume` must be an existing directory. `asked` is the value of --quota-backend-bytes.
    pub(crate) fn open(volume: &Path, asked: i64) -> Memory {
        let memory = Memory::open_at(Path::new("/"), volume, asked);
        let (Bounds { memory_bytes, volume_bytes }, quota_bytes) = (memory.bounds(), memory.quota_bytes());
        tracing::info!(memory_bytes, volume_bytes, quota_bytes, "determined the storage quota");
        if asked > 0 && quota_bytes > memory_bytes / 3 * 2 {
            tracing::warn!(
                "--quota-backend-bytes of {quota_bytes} does not fit in {memory_bytes} bytes of memory, so puts will \
                 be refused before the quota is reached: lower it, or give this member more memory"
            );
        }
        memory
    }

    fn open_at(root: &Path, volume: &Path, asked: i64) -> Memory {
        let mut memory = Memory {
            levels: levels(root),
            own: root.join("proc/self/status"),
            volume: volume.to_owned(),
            asked,
            bounds: ArcSwap::from_pointee(Bounds { memory_bytes: u64::MAX, volume_bytes: u64::MAX }),
            used: AtomicU64::new(0),
            allowed: AtomicU64::new(u64::MAX),
            is_low: AtomicBool::new(false),
            sampled_us: AtomicU64::new(0),
            large: Semaphore::new(0),
            large_kib: 0,
            budgets: Arc::default(),
        };
        memory.survey();
        memory.large_kib = u32::try_from(memory.bounds().large_bytes() >> 10).unwrap_or(u32::MAX);
        memory.large.add_permits(memory.large_kib as usize);
        memory
    }

    pub fn bounds(&self) -> Bounds {
        **self.bounds.load()
    }

    /// The current quota. It can change, because memory limits and volumes can be resized while the member runs.
    pub fn quota_bytes(&self) -> u64 {
        self.bounds().quota_bytes(self.asked)
    }

    /// Waits until a large command may be proposed; small commands are admitted immediately. The command counts as in flight until the
    /// permit is dropped.
    pub(crate) async fn admit(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        if bytes < LARGE_BYTES_MIN {
            return None;
        }
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        self.large.acquire_many(kib.min(self.large_kib)).await.ok()
    }

    pub fn budgets(&self) -> &Arc<ClientBudgets> {
        &self.budgets
    }

    pub fn used_bytes(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Whether memory is so low that writes that add data must be refused.
    pub fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Samples the process's memory use unless that was done recently. Cheap enough to call from the driver loop.
    pub(crate) fn sample_usage(&self, now_us: u64) {
        if now_us.saturating_sub(self.sampled_us.load(Ordering::Relaxed)) >= SAMPLE_INTERVAL_US {
            self.sampled_us.store(now_us, Ordering::Relaxed);
            self.weigh();
        }
    }

    fn weigh(&self) {
        let Ok(status) = read_to_string(&self.own) else { return };
        // File-backed pages, such as the executable's, are reclaimable and do not count.
        let used = (field(&status, "RssAnon:") + field(&status, "RssShmem:")) << 10;
        let allowed = self.allowed.load(Ordering::Relaxed);
        self.used.store(used, Ordering::Relaxed);
        let was_low = self.is_low();
        let is_low = is_low(was_low, used, allowed, self.bounds().memory_bytes);
        self.is_low.store(is_low, Ordering::Relaxed);
        if is_low && !was_low {
            tracing::warn!(
                used,
                allowed,
                "memory is almost exhausted: puts are refused; delete keys, compact, or raise the limit"
            );
        } else if was_low && !is_low {
            tracing::info!(used, allowed, "memory is no longer low: accepting puts again");
        }
    }

    /// Reads all limits and their usage again.
    fn survey(&self) {
        self.weigh();
        let rlimits = [Resource::Data, Resource::As].into_iter().filter_map(|resource| getrlimit(resource).current);
        let rlimit = rlimits.min();
        let of_process = rlimit.map(|limit| MemoryReading { limit, used: self.used_bytes() });
        let readings: Vec<MemoryReading> = self.levels.iter().filter_map(MemoryBound::read).chain(of_process).collect();
        let volume = rustix::fs::statvfs(&self.volume).map(|volume| volume.f_blocks.saturating_mul(volume.f_frsize));
        let lowest_limit = readings.iter().map(|reading| reading.limit).min().unwrap_or(u64::MAX);
        self.bounds.store(Arc::new(Bounds {
            // An rlimit also counts thread stacks and the address space that the allocator retains, so only half of it can hold data.
            memory_bytes: rlimit.map_or(lowest_limit, |limit| lowest_limit.min(limit / 2)),
            volume_bytes: volume.unwrap_or(u64::MAX),
        }));
        self.budgets.resize(lowest_limit);
        let free = readings.iter().map(|reading| reading.limit.saturating_sub(reading.used)).min();
        self.allowed.store(free.map_or(u64::MAX, |free| self.used_bytes().saturating_add(free)), Ordering::Relaxed);
        self.weigh();
    }
}

/// Whether memory is low. After memory has become low, it counts as low until 1.5 times the reserve is free. This keeps the result from
/// changing with every put.
fn is_low(was_low: bool, used: u64, allowed: u64, limit: u64) -> bool {
    let reserve = (limit / RESERVE_PART).min(RESERVE_BYTES_MAX);
    let wanted = if was_low { reserve + reserve / 2 } else { reserve };
    used.saturating_add(wanted) > allowed
}

/// Returns a function that takes a number of bytes that could be freed. The function returns true if memory is low and freeing those
/// bytes would significantly relieve the shortage.
pub(crate) fn shortage_probe() -> impl Fn(u64) -> bool + Sync {
    let memory = Memory::open_at(Path::new("/"), Path::new("/"), 0);
    move |freeable_bytes| {
        freeable_bytes >= memory.bounds().memory_bytes / RESERVE_PART && {
            memory.survey();
            memory.is_low()
        }
    }
}

/// Refreshes the limits periodically until the member stops.
pub(crate) fn watch(memory: &Memory, is_ending: impl Fn() -> bool, is_resting: impl Fn() -> bool) {
    while !is_ending() {
        std::thread::sleep(if is_resting() && !memory.is_low() { RESTING_SURVEY_EVERY } else { SURVEY_EVERY });
        memory.survey();
    }
}

/// Configures jemalloc to return freed memory to the kernel promptly, even while the process is idle.
#[cfg(feature = "jemalloc")]
pub(crate) fn configure_allocator() {
    use tikv_jemalloc_ctl::{Access, AsName};
    /// Freed memory returns to the kernel after about this long.
    const DECAY_MS: isize = 2_000;
    let configured = "arenas.dirty_decay_ms\0".name().write(DECAY_MS);
    let configured = configured.and_then(|()| "arena.0.dirty_decay_ms\0".name().write(DECAY_MS));
    if let Err(error) = configured.and_then(|()| "background_thread\0".name().write(true)) {
        tracing::warn!("cannot configure jemalloc, so freed memory may be released slowly: {error}");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Creates a fake file system root for a machine with 1 GiB of memory, and adds `files` to it.
    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a temporary directory");
        let all = [
            ("proc/meminfo", "MemTotal:  1048576 kB\nMemFree: 1 kB\nMemAvailable:   524288 kB\n"),
            ("proc/self/status", "Name:\tx\nRssAnon:\t   10240 kB\n"),
        ];
        for (path, text) in all.iter().chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        root
    }

    fn limit_and_free(files: &[(&str, &str)]) -> (u64, u64) {
        let root = machine(files);
        let memory = Memory::open_at(root.path(), root.path(), 0);
        let free = memory.allowed.load(Ordering::Relaxed) - memory.used_bytes();
        (memory.bounds().memory_bytes / MIB, free / MIB)
    }

    const V2: &str = "30 24 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
    const V1: &str = "33 24 0:27 /docker/x /sys/fs/cgroup/memory ro shared:9 - cgroup cgroup rw,memory\n";

    #[test]
    fn without_cgroups_the_memory_limit_is_the_physical_memory() {
        assert_eq!(limit_and_free(&[]), (1024, 512));
        assert_eq!(limit_and_free(&[("proc/self/cgroup", "0::/\n")]), (1024, 512), "nothing is mounted");
    }

    #[test]
    fn the_lowest_limit_among_ancestor_cgroups_applies_and_page_cache_is_excluded() {
        let base = "sys/fs/cgroup/a/b";
        let files = [
            ("proc/self/cgroup", "0::/a/b\n"),
            ("proc/self/mountinfo", V2),
            (&format!("{base}/memory.max"), "max\n"),
            (&format!("{base}/memory.high"), "max\n"),
            ("sys/fs/cgroup/a/memory.max", "268435456\n"),
            ("sys/fs/cgroup/a/memory.current", "104857600\n"),
            ("sys/fs/cgroup/a/memory.stat", "anon 1\ninactive_file 52428800\nactive_file 10485760\n"),
        ];
        assert_eq!(limit_and_free(&files), (256, 256 - 40));
        let throttled = [&files[..], &[("sys/fs/cgroup/a/memory.high", "134217728\n")]].concat();
        assert_eq!(limit_and_free(&throttled).0, 128);
    }

    #[test]
    fn cgroup_v1_includes_limits_of_hidden_ancestors() {
        let files = [
            ("proc/self/cgroup", "5:cpu:/docker/x\n4:hugetlb,memory:/docker/x\n0::/\n"),
            ("proc/self/mountinfo", V1),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "104857600\n"),
            ("sys/fs/cgroup/memory/memory.stat", "hierarchical_memory_limit 209715200\ntotal_inactive_file 52428800\n"),
        ];
        assert_eq!(limit_and_free(&files), (200, 150));
    }

    #[test]
    fn the_default_quota_is_derived_from_memory_and_volume_size() {
        let quota = |memory_bytes, volume_bytes, asked| Bounds { memory_bytes, volume_bytes }.quota_bytes(asked);
        assert_eq!(quota(300 * MIB, u64::MAX, 0), 100 * MIB);
        assert_eq!(quota(u64::MAX, 900 * MIB, 0), 300 * MIB);
        assert_eq!(quota(u64::MAX, u64::MAX, 0), 2 << 30, "the size of the memory is unknown");
        assert_eq!(quota(36 << 30, 100 << 30, 0), 12 << 30);
        assert_eq!(quota(36 << 30, 30 << 30, 0), 10 << 30);
        assert_eq!(quota(300 * MIB, 900 * MIB, 5 << 30), 5 << 30, "an explicit quota is not capped");
        assert_eq!(quota(300 * MIB, 900 * MIB, -1), u64::MAX);
    }

    #[tokio::test]
    async fn the_largest_command_is_admitted_after_the_limit_is_raised() {
        let root = machine(&[("proc/meminfo", "MemTotal: 65536 kB\nMemAvailable: 65536 kB\n")]);
        let memory = Memory::open_at(root.path(), root.path(), 0);
        fs::write(root.path().join("proc/meminfo"), "MemTotal: 1048576 kB\nMemAvailable: 1048576 kB\n")
            .expect("a file");
        memory.survey();
        let admitted = tokio::time::timeout(std::time::Duration::from_secs(1), memory.admit(8 * MIB)).await;
        assert!(admitted.is_ok_and(|permit| permit.is_some()), "the command should be admitted");
    }

    #[test]
    fn raft_buffer_limits_scale_with_the_available_memory() {
        let lan = Settings::lan(quorate_raft::types::MemberId(1));
        let with = |memory_bytes| {
            let mut cfg = lan.clone();
            Bounds { memory_bytes, volume_bytes: 0 }.lower(&mut cfg, lan.entry_bytes_max);
            cfg
        };
        assert_eq!(with(4 << 30), lan);
        assert_eq!(with(32 << 30), Settings { hold_bytes_max: 4 << 30, ..lan.clone() });
        let small = with(256 * MIB);
        let kept = small.keep_bytes + small.uncommitted_bytes_max + small.unapplied_bytes_max;
        assert!(kept as u64 <= 64 * MIB, "{small:?}");
        assert!(small.uncommitted_bytes_max >= 2 * small.entry_bytes_max);
    }

    #[test]
    fn the_low_memory_state_has_a_reserve_and_hysteresis() {
        let (limit, reserve) = (256 * MIB, 32 * MIB);
        assert!(!is_low(false, limit - reserve, limit, limit));
        assert!(is_low(false, limit - reserve + 1, limit, limit));
        assert!(is_low(true, limit - reserve, limit, limit));
        assert!(!is_low(true, limit - 2 * reserve, limit, limit));
        assert!(!is_low(false, 20 << 30, (20 << 30) + 200 * MIB, 64 << 30), "the reserve is capped on large machines");
    }
}
