//! A member with a cgroup and an ext4 volume of its own.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use quorate_testbed::{LOOPBACK, MemberPorts, TestbedMember};

use crate::chaos::rig::Image;

const CGROUP_V1: &str = "/sys/fs/cgroup/memory";

#[derive(Clone, Copy, Debug)]
pub struct PodSize {
    pub memory_mib: u64,
    pub volume_mib: u64,
}

/// The fields are dropped in this order, because a volume or a cgroup can be removed only when no process uses it.
pub struct LimitedPod {
    pub member: TestbedMember,
    image: Image,
    cgroup: MemoryGroup,
}

impl LimitedPod {
    pub async fn create(node: &Path, dir: &Path, name: &str, size: PodSize) -> Result<LimitedPod> {
        let (image, cgroup) = (Image::create(dir, name, size.volume_mib).await?, MemoryGroup::create()?);
        // The mount keeps the image until it is unmounted, so a failed run leaves only its logs.
        std::fs::remove_file(&image.file)?;
        let mut member = TestbedMember::new(node, dir, name, LOOPBACK, MemberPorts::free());
        member.data_dir = image.mount.join("data");
        let script = format!("echo 0 > {}/cgroup.procs && exec \"$0\" \"$@\"", cgroup.0.display());
        member.wrapper = vec!["sh".to_owned(), "-c".to_owned(), script];
        let pod = LimitedPod { member, image, cgroup };
        pod.limit_memory(size.memory_mib)?;
        Ok(pod)
    }

    pub fn limit_memory(&self, mib: u64) -> Result<()> {
        let dir = &self.cgroup.0;
        let (limit, swap) = match dir.starts_with(CGROUP_V1) {
            true => ("memory.limit_in_bytes", "memory.swappiness"),
            false => ("memory.max", "memory.swap.max"),
        };
        // A kernel without swap accounting lacks this file.
        let _ = std::fs::write(dir.join(swap), "0");
        std::fs::write(dir.join(limit), (mib << 20).to_string()).with_context(|| format!("cannot write {limit}"))
    }

    /// Kills the member if it runs, and starts it.
    pub fn restart(&mut self) -> Result<()> {
        self.check_alive()?;
        self.member.kill();
        self.member.spawn(|command| command)
    }

    /// Fails if the member has ended by itself. SIGKILL means that the kernel killed it for lack of memory.
    pub fn check_alive(&mut self) -> Result<()> {
        match self.member.try_ended()? {
            Some(status) => bail!("{} has ended ({status}): {}", self.member.name, self.member.log_tail(1)),
            None => Ok(()),
        }
    }

    /// The arguments with which `fallocate` takes all free space. It fails after it has allocated what it can.
    pub fn ballast_command(&self) -> Result<[String; 3]> {
        let bytes = self.ballast().metadata().map_or(0, |file| file.len()) + self.image.free_bytes()? + 4096;
        Ok(["-l".to_owned(), bytes.to_string(), self.ballast().display().to_string()])
    }

    pub fn free_volume(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.ballast())?)
    }

    fn ballast(&self) -> PathBuf {
        self.image.mount.join("ballast")
    }
}

struct MemoryGroup(PathBuf);

impl MemoryGroup {
    /// Version 1 nests the group in that of this process. Version 2 allows no children where there are processes.
    fn create() -> Result<MemoryGroup> {
        let own = std::fs::read_to_string("/proc/self/cgroup")?;
        let nested =
            own.lines().find_map(|line| line.split_once(":memory:")).map(|(_, path)| format!("{CGROUP_V1}{path}"));
        let parent = nested.unwrap_or_else(|| "/sys/fs/cgroup".to_owned());
        let dir = tempfile::Builder::new().prefix("quorate-limits-").tempdir_in(&parent);
        Ok(MemoryGroup(dir.with_context(|| format!("cannot create a cgroup in {parent}"))?.keep()))
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}
