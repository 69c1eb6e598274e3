//! `cargo xtask bench large-store`: takes a large store through its maintenance operations while clients write.

mod cluster;
mod phases;
mod writer;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use super::cluster::proc_bytes;
use super::fill::StoreFill;
use super::setup::BenchSetup;

const GIB: f64 = (1_u64 << 30) as f64;
const PREFIX: &str = "fill/";
const KEY_BYTES: usize = 18;
/// The overhead per key version that a member includes in the reported size of the store.
pub const OVERHEAD_BYTES: usize = 256;
/// What a member logs at the start of each snapshot transfer from the leader.
pub const SNAPSHOT_MESSAGE: &str = "receiving a snapshot";
const BATCH_KEYS_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 1 << 20;

#[derive(Args, Debug)]
pub struct LargeStoreOptions {
    /// Size of the store, as the members report it
    #[arg(long, default_value_t = 12_288, value_parser = clap::value_parser!(u32).range(512..))]
    size_mib: u32,
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u32).range(10_000..))]
    keys: u32,
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    /// The phases to run. They always run in the default order. `snapshot` and `replace` are skipped if there are fewer
    /// than three members
    #[arg(long, value_delimiter = ',', default_value = "restart,snapshot,checkpoint,replace,backup,restore")]
    phases: Vec<LargeStorePhase>,
    /// The members' election timeout in milliseconds
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u32).range(150..))]
    election_timeout: u32,
    /// Put the data directories and the backup here [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum LargeStorePhase {
    /// Restart a follower, or the only member
    Restart,
    /// Overwrite a quarter of the keys while a follower is down, so that the follower receives a snapshot while it
    /// still holds its old state
    Snapshot,
    /// Compact the overwritten revisions, which causes a full checkpoint
    Checkpoint,
    /// Replace a follower with a new member
    Replace,
    /// Save a backup and verify the file
    Backup,
    /// Start a new cluster of one member from the backup; implies `backup`
    Restore,
}

impl LargeStoreOptions {
    fn size_bytes(&self) -> u64 {
        u64::from(self.size_mib) << 20
    }

    /// Chooses the size of the values so that the store reaches the requested size.
    fn fill(&self) -> Result<StoreFill> {
        let (keys, overhead) = (usize::try_from(self.keys)?, KEY_BYTES + OVERHEAD_BYTES);
        let value_bytes = (usize::try_from(self.size_bytes())? / keys).checked_sub(overhead);
        let value_bytes = value_bytes.filter(|bytes| *bytes <= BATCH_BYTES_MAX).with_context(|| {
            format!("--keys {keys}: --size-mib divided by --keys must be between {overhead} bytes and 1 MiB per key")
        })?;
        let batch_keys = (BATCH_BYTES_MAX / (KEY_BYTES + value_bytes)).clamp(1, BATCH_KEYS_MAX);
        Ok(StoreFill { keys, key: |number| format!("{PREFIX}{number:013}"), value_bytes, batch_keys })
    }

    fn runs(&self, phase: LargeStorePhase) -> bool {
        let needs_followers = matches!(phase, LargeStorePhase::Snapshot | LargeStorePhase::Replace);
        self.phases.contains(&phase) && (self.members >= 3 || !needs_followers)
    }
}

pub async fn run(options: &LargeStoreOptions, setup: &BenchSetup) -> Result<()> {
    let parent = options.dir.as_ref().unwrap_or(&setup.dir);
    let dir = tempfile::tempdir_in(parent)
        .with_context(|| format!("--dir {}: name a writable directory", parent.display()))?;
    let store = options.fill()?;
    check_resources(options, dir.path())?;
    phases::run(options, setup, store, dir.path()).await
}

/// Checks that this machine has enough memory and disk space. Each member needs memory for its data and old revisions,
/// and disk space for two checkpoints and the log.
fn check_resources(options: &LargeStoreOptions, dir: &Path) -> Result<()> {
    let total_gib = (options.size_bytes() * u64::from(options.members)) as f64 / GIB;
    let volume = rustix::fs::statvfs(dir)?;
    let disk_gib = volume.f_bavail as f64 * volume.f_frsize as f64 / GIB;
    let memory_gib = proc_bytes("/proc/meminfo", "MemAvailable:")? as f64 / GIB;
    for (what, needed, free) in [("memory", 1.5 * total_gib, memory_gib), ("disk", 2.4 * total_gib + 1.0, disk_gib)] {
        ensure!(
            needed <= free,
            "--size-mib {} with --members {} needs {needed:.1} GiB of {what}, and {free:.1} GiB are free: lower either flag",
            options.size_mib,
            options.members
        );
    }
    Ok(())
}
