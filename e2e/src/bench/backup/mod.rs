//! `cargo xtask bench backup`: the effect of a backup on a cluster under write load.
//!
//! Each phase is paired with an equally long period of the same load without a backup.

mod snapshots;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;

use super::cluster::BenchCluster;
use super::fill::StoreFill;
use super::rounds::PairedRounds;
use super::setup::{BenchSetup, output};
use super::table::ResultTable;

const CLIENTS: usize = 8;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait, per MiB of data, for the checkpoints that follow the initial writes.
const SETTLING: Duration = Duration::from_millis(15);
const PHASES: [(&str, &[&str]); 2] =
    [("Backup", &["create", "--no-verify", "--keep=1"]), ("Verification", &["verify"])];

#[derive(Args, Debug)]
pub struct BackupBenchOptions {
    /// Total size of the values
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..))]
    size_mib: u32,
    /// Size of each value
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u16).range(1..=8192))]
    value_bytes: u16,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    /// Put the repository and scratch files here, such as on another device, instead of on the members' disk
    #[arg(long, value_name = "DIR")]
    storage_dir: Option<PathBuf>,
    /// Also measure the verification, which runs a scratch member on this machine
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    etcd: snapshots::SnapshotComparison,
}

impl BackupBenchOptions {
    /// Fills a cluster, and waits for the checkpoints that follow.
    async fn fill(&self, cluster: &BenchCluster) -> Result<()> {
        let (bytes, value_bytes) = (usize::try_from(self.size_mib)? << 20, usize::from(self.value_bytes));
        StoreFill::pods(bytes / value_bytes, value_bytes).write(cluster.url(0)).await?;
        tokio::time::sleep(SETTLING * self.size_mib).await;
        Ok(())
    }

    fn quota_flag(&self) -> String {
        format!("--quota-backend-bytes={}", (u64::from(self.size_mib) << 22) + (2 << 30))
    }
}

pub async fn run(options: &BackupBenchOptions, setup: &BenchSetup) -> Result<()> {
    let parent = options.storage_dir.as_ref().unwrap_or(&setup.dir);
    let storage = tempfile::tempdir_in(parent)
        .with_context(|| format!("--storage-dir {}: name a writable directory", parent.display()))?;
    if let Some(etcd) = options.etcd.programs() {
        return snapshots::run(options, &etcd, storage.path(), setup).await;
    }
    let flags = [&options.quota_flag(), "--auto-compaction-retention=10s"];
    let cluster = BenchCluster::start(setup, options.members, &flags).await?;
    options.fill(&cluster).await?;
    let key = setup.dir.join("key");
    std::fs::write(&key, "0".repeat(32))?;
    let mut table =
        ResultTable::new("Phase | Seconds | p99 ms | Without | Ratio | Rate ratio | Memory growth MiB | Without");
    for (phase, arguments) in PHASES.into_iter().take(1 + usize::from(options.verify)) {
        // A period without a backup lasts as long as the most recent backup.
        let mut last = Duration::ZERO;
        let rounds = PairedRounds::run(setup.rounds, &[true, false], async |&runs_backup| {
            let mut command = setup.command("quorate-backup");
            command.args(arguments).args(["--endpoints", cluster.url(0), "--prefix=repository"]);
            command.arg("--repository").arg(storage.path()).arg("--scratch-dir").arg(storage.path());
            command.arg("--encryption-key-file").arg(&key);
            let work = move || {
                if runs_backup {
                    return output(&mut command).map(drop);
                }
                std::thread::sleep(last);
                Ok(())
            };
            let (load, period) = cluster.load_during(CLIENTS, &[], observe(&cluster, work)).await?;
            last = period.elapsed;
            Ok((load, period))
        })
        .await?;
        let seconds = rounds.subject(|(_, period)| period.elapsed.as_secs_f64());
        let [p99, base_p99, p99_ratio] = rounds.compare(|(load, _)| load.p99_us / 1e3);
        let [growth, base_growth, _] = rounds.compare(|(_, period)| period.growth_mib);
        let rate_ratio = rounds.ratio(|(load, _)| load.rate);
        table.row(&[phase], &[seconds, p99, base_p99, p99_ratio, rate_ratio, growth, base_growth]);
    }
    Ok(())
}

struct LoadPeriod {
    elapsed: Duration,
    /// How far the first member's peak resident memory rose above its value at the start.
    growth_mib: f64,
}

async fn observe(cluster: &BenchCluster, work: impl FnOnce() -> Result<()> + Send + 'static) -> Result<LoadPeriod> {
    let (started, initial) = (Instant::now(), cluster.member_rss_mib(0)?);
    let (work, mut peak) = (tokio::task::spawn_blocking(work), initial);
    while !work.is_finished() {
        peak = peak.max(cluster.member_rss_mib(0)?);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    work.await??;
    Ok(LoadPeriod { elapsed: started.elapsed(), growth_mib: peak - initial })
}
