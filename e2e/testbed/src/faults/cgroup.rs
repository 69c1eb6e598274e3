//! Limits the memory or the CPU time of a process, with either version of cgroups.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

const ROOT: &str = "/sys/fs/cgroup";
const QUOTA_PERIOD_US: u64 = 100_000;

/// Drop this after its processes have ended, because only an empty cgroup can be removed.
#[derive(Debug)]
pub struct LimitedCgroup {
    dir: PathBuf,
    is_v1: bool,
}

impl LimitedCgroup {
    /// Version 1 nests the group in that of this process. Version 2 allows no children where there are processes.
    pub fn with_memory(mib: u64) -> Result<LimitedCgroup> {
        let own = std::fs::read_to_string("/proc/self/cgroup")?;
        let nested = own.lines().find_map(|line| line.split_once(":memory:"));
        let group = LimitedCgroup::create(nested.map(|(_, path)| format!("{ROOT}/memory{path}")))?;
        // A kernel without swap accounting lacks this file.
        let _ = group.write(if group.is_v1 { "memory.swappiness" } else { "memory.swap.max" }, 0);
        group.limit_memory(mib).map(|()| group)
    }

    /// Moves a running process into a new group with a CPU quota.
    pub fn throttle(pid: u32, millicores: u64) -> Result<LimitedCgroup> {
        let is_v1 = Path::new(ROOT).join("cpu/cpu.cfs_quota_us").exists();
        let group = LimitedCgroup::create(is_v1.then(|| format!("{ROOT}/cpu")))?;
        group.write(if is_v1 { "cpu.cfs_quota_us" } else { "cpu.max" }, millicores * QUOTA_PERIOD_US / 1_000)?;
        group.write("cgroup.procs", pid.into()).map(|()| group)
    }

    pub fn limit_memory(&self, mib: u64) -> Result<()> {
        self.write(if self.is_v1 { "memory.limit_in_bytes" } else { "memory.max" }, mib << 20)
    }

    /// Returns a wrapper command that starts a program in this group.
    pub fn wrapper(&self) -> Vec<String> {
        let script = format!("echo 0 > {}/cgroup.procs && exec \"$0\" \"$@\"", self.dir.display());
        vec!["sh".to_owned(), "-c".to_owned(), script]
    }

    fn create(v1_parent: Option<String>) -> Result<LimitedCgroup> {
        let parent = v1_parent.as_deref().unwrap_or(ROOT);
        let dir = tempfile::Builder::new().prefix("quorate-").tempdir_in(parent);
        let dir = dir.with_context(|| format!("cannot create a cgroup in {parent}"))?.keep();
        Ok(LimitedCgroup { dir, is_v1: v1_parent.is_some() })
    }

    fn write(&self, file: &str, number: u64) -> Result<()> {
        let path = self.dir.join(file);
        std::fs::write(&path, number.to_string()).with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Drop for LimitedCgroup {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir(&self.dir) {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}
