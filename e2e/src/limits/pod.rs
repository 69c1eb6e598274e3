//! A member with a cgroup and a volume of its own.

use std::path::Path;

use anyhow::{Result, bail};
use quorate_testbed::faults::LimitedCgroup;
use quorate_testbed::faults::volume::{FileSystem, Image};
use quorate_testbed::{LOOPBACK, MemberPorts, TestbedMember};

#[derive(Clone, Copy, Debug)]
pub struct PodSize {
    pub memory_mib: u64,
    pub volume_mib: u64,
    pub file_system: FileSystem,
}

/// The fields are dropped in this order, because a volume or a cgroup can be removed only when no process uses it.
pub struct LimitedPod {
    pub member: TestbedMember,
    pub image: Image,
    pub cgroup: LimitedCgroup,
}

impl LimitedPod {
    pub async fn create(node: &Path, dir: &Path, name: &str, size: PodSize) -> Result<LimitedPod> {
        let image = Image::format(dir, name, size.volume_mib, size.file_system).await?;
        // The mount keeps the image until it is unmounted, so a failed run leaves only its logs.
        std::fs::remove_file(&image.file)?;
        let mut member = TestbedMember::new(node, dir, name, LOOPBACK, MemberPorts::free());
        member.data_dir = image.mount.join("data");
        let cgroup = LimitedCgroup::with_memory(size.memory_mib)?;
        member.wrapper = cgroup.wrapper();
        Ok(LimitedPod { member, image, cgroup })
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
}
