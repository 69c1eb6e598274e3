//! `cargo xtask bench backup`: the effect of a backup on a cluster under write load.
//!
//! Each phase is paired with an equally long period of the same load without a backup.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;

use super::cluster::BenchCluster;
use super::measure::{median, wait_for};
use super::programs::{BenchPrograms, output};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait, per MiB of data, for the checkpoints that follow the initial writes.
const SETTLING: Duration = Duration::from_millis(15);
const PHASES: [(&str, &[&str]); 2] =
    [("backup", &["create", "--no-verify", "--keep=1"]), ("verification", &["verify"])];

#[derive(Args, Debug)]
pub struct BackupBenchOptions {
    /// Total size of the values
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..))]
    size_mib: u32,
    #[arg(long, default_value = "1024")]
    value_bytes: NonZeroUsize,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    /// Concurrent clients that write without pause
    #[arg(long, default_value = "8")]
    clients: NonZeroUsize,
    /// Number of paired rounds; the table shows medians
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// Put the repository and scratch files here, such as on another device, instead of on the members' disk
    #[arg(long, value_name = "DIR")]
    storage_dir: Option<PathBuf>,
    /// Also measure the verification, which runs a scratch member on this machine
    #[arg(long)]
    verify: bool,
}

struct LoadPeriod {
    elapsed: Duration,
    p99_ms: f64,
    rate: f64,
    /// How far the first member's peak resident memory rose above its value at the start.
    growth_mib: f64,
}

pub fn run(options: &BackupBenchOptions, programs: &BenchPrograms) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let parent = options.storage_dir.as_deref().unwrap_or(dir.path());
    let storage = tempfile::tempdir_in(parent)
        .with_context(|| format!("--storage-dir {}: name a writable directory", parent.display()))?;
    let bytes = u64::from(options.size_mib) << 20;
    let flags = [&format!("--quota-backend-bytes={}", 4 * bytes + (2 << 30)), "--auto-compaction-retention=10s"];
    let cluster = BenchCluster::start(&programs.node(), &dir.path().join("members"), options.members, &flags)?;
    let endpoints = [format!("--endpoints={}", cluster.endpoints.join(","))];
    wait_for(&programs.e2e(), &cluster, &endpoints, "the cluster")?;
    let load = |flags: &str| {
        let mut command = Command::new(programs.e2e());
        command.arg("load").args(&endpoints).args(flags.split(' '));
        command
    };
    let keys = bytes.div_ceil(options.value_bytes.get() as u64);
    output(&mut load(&format!("--workload=fill --keys={keys} --value-bytes={}", options.value_bytes)))?;
    std::thread::sleep(SETTLING * options.size_mib);
    let key = dir.path().join("key");
    std::fs::write(&key, "0".repeat(32))?;
    let mut writers = load(&format!("--until-eof --clients={}", options.clients));
    println!(
        "{} MiB, {} members, {} clients, median of {} rounds",
        options.size_mib, options.members, options.clients, options.rounds
    );
    println!("phase            seconds    p99 ms  baseline p99 ratio put ratio  RSS +MiB  baseline");
    for (phase, arguments) in PHASES.into_iter().take(1 + usize::from(options.verify)) {
        let mut command = Command::new(programs.backup());
        command.env_clear().args(arguments).args(["--endpoints", &cluster.endpoints[0], "--prefix=repository"]);
        command.arg("--repository").arg(storage.path()).arg("--scratch-dir").arg(storage.path());
        command.arg("--encryption-key-file").arg(&key);
        let round = |_| {
            let during = under_load(&cluster, &mut writers, || output(&mut command).map(drop))?;
            let baseline = under_load(&cluster, &mut writers, || {
                std::thread::sleep(during.elapsed);
                Ok(())
            })?;
            Ok([during, baseline])
        };
        print_row(phase, &(0..options.rounds.get()).map(round).collect::<Result<Vec<_>>>()?);
    }
    println!("Targets: a p99 ratio of at most 1.5, and RSS growth less than 128 MiB above its baseline.");
    Ok(())
}

fn print_row(phase: &str, rounds: &[[LoadPeriod; 2]]) {
    let figures = |[during, baseline]: &[LoadPeriod; 2]| {
        [
            during.elapsed.as_secs_f64(),
            during.p99_ms,
            baseline.p99_ms,
            during.p99_ms / baseline.p99_ms,
            during.rate / baseline.rate,
            during.growth_mib,
            baseline.growth_mib,
        ]
    };
    let rows: Vec<_> = rounds.iter().map(figures).collect();
    print!("{phase:<14}");
    (0..rows[0].len()).for_each(|column| print!("{:>10.2}", median(rows.iter().map(|row| row[column]).collect())));
    println!();
}

fn under_load(
    cluster: &BenchCluster,
    writers: &mut Command,
    work: impl FnOnce() -> Result<()> + Send,
) -> Result<LoadPeriod> {
    let writers = writers.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (started, initial) = (Instant::now(), cluster.member_rss_mib(0)?);
    let mut peak = initial;
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            peak = peak.max(cluster.member_rss_mib(0)?);
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        work.join().expect("the worker thread does not panic")
    })?;
    let elapsed = started.elapsed();
    // `wait_with_output` closes the load generator's standard input, which makes it exit.
    let result: serde_json::Value = serde_json::from_slice(&writers.wait_with_output()?.stdout)?;
    ensure!(result["failed"] == 0, "writes failed: {result}");
    let number = |name: &str| result[name].as_f64().with_context(|| format!("no {name} in {result}"));
    Ok(LoadPeriod {
        elapsed,
        p99_ms: number("p99Us")? / 1e3,
        rate: number("ratePerSecond")?,
        growth_mib: peak - initial,
    })
}
