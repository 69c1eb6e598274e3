//! Reads the memory limits of the machine and of the enclosing cgroups, version 1 or 2.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// A source of a memory limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum MemoryBound {
    /// The directory of a version 2 cgroup.
    V2(PathBuf),
    V1(PathBuf),
    Machine(PathBuf),
}

/// A limit and the unreclaimable memory that counts against it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct MemoryReading {
    pub limit: u64,
    pub used: u64,
}

impl MemoryBound {
    pub(super) fn read(&self) -> Option<MemoryReading> {
        match self {
            MemoryBound::V2(dir) => {
                let stat = read_to_string(dir.join("memory.stat")).unwrap_or_default();
                let cache =
                    field(&stat, "active_file") + field(&stat, "inactive_file") + field(&stat, "slab_reclaimable");
                let used = number(dir.join("memory.current")).unwrap_or_default();
                Some(MemoryReading { limit: self.own_limit()?, used: used.saturating_sub(cache) })
            }
            MemoryBound::V1(dir) => {
                let stat = read_to_string(dir.join("memory.stat")).unwrap_or_default();
                // This field also reflects the limits of ancestor cgroups that are not visible inside a container.
                let above = field(&stat, "hierarchical_memory_limit");
                let limit = self.own_limit()?.min(if above == 0 { u64::MAX } else { above });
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

    /// The limit that is set on this cgroup itself, whatever its ancestors allow.
    pub(super) fn own_limit(&self) -> Option<u64> {
        match self {
            MemoryBound::V2(dir) => {
                ["memory.max", "memory.high"].into_iter().filter_map(|file| number(dir.join(file))).min()
            }
            MemoryBound::V1(dir) => number(dir.join("memory.limit_in_bytes")),
            MemoryBound::Machine(_) => None,
        }
    }
}

fn number(file: PathBuf) -> Option<u64> {
    read_to_string(file).ok()?.trim().parse().ok()
}

/// Returns the number on the line that starts with `name`, or 0 if there is none.
pub(super) fn field(text: &str, name: &str) -> u64 {
    let mut lines = text.lines().map(str::split_whitespace);
    let found = lines.find_map(|mut words| (words.next() == Some(name)).then(|| words.next()?.parse().ok()));
    found.flatten().unwrap_or_default()
}

/// Finds all sources of memory limits for this process: the machine, and then each cgroup from the innermost one
/// outward. `root` is the file system root, which tests replace.
pub(super) fn levels(root: &Path) -> Vec<MemoryBound> {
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
