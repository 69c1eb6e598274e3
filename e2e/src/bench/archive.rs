//! `cargo xtask bench archive`: the overhead of log archiving, its lag, and the replay speed.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::num::NonZeroUsize;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_testbed::{LOOPBACK, OwnedProcess, free_port};
use rustix::process::Signal;
use serde_json::Value;

use super::cluster::BenchCluster;
use super::measure::{median, wait_for};
use super::programs::{BenchPrograms, output};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member is frozen. This is longer than an election takes, and longer than the archiver's timeout for an unresponsive
/// member.
const FREEZE: Duration = Duration::from_secs(4);
const FIGURES: [&str; 6] = [
    "put rate, relative to no archiver",
    "put p99, relative to no archiver",
    "member RSS above no archiver, MiB",
    "largest lag, seconds",
    "largest lag with one member frozen",
    "revisions replayed per second",
];

#[derive(Args, Debug)]
pub struct ArchiveBenchOptions {
    /// Length of each period of load
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(5..))]
    seconds: u64,
    /// Concurrent clients that write without pause
    #[arg(long, default_value = "64")]
    clients: NonZeroUsize,
    /// Number of paired rounds; the output shows medians
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
}

struct BenchArchiver {
    _process: OwnedProcess,
    address: String,
}

impl BenchArchiver {
    fn start(mut command: Command) -> Result<BenchArchiver> {
        let address = format!("{LOOPBACK}:{}", free_port());
        let process = OwnedProcess::spawn(command.args(["--listen-status", &address]))?;
        let (archiver, started) = (BenchArchiver { _process: process, address }, Instant::now());
        while !archiver.status().is_ok_and(|status| status["window"].is_object()) {
            ensure!(started.elapsed() < START_TIMEOUT, "the archiver did not store a base backup in time");
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        Ok(archiver)
    }

    fn status(&self) -> Result<Value> {
        fetch_status(&self.address)
    }
}

/// Reads the status that an archiver or a follower serves at its `--listen-status` address.
pub fn fetch_status(address: &str) -> Result<Value> {
    let (mut socket, mut response) = (TcpStream::connect(address)?, String::new());
    socket.write_all(b"GET /status HTTP/1.0\r\n\r\n")?;
    socket.read_to_string(&mut response)?;
    Ok(serde_json::from_str(response.split_once("\r\n\r\n").context("no status")?.1)?)
}

pub fn number(json: &Value, name: &str) -> Result<f64> {
    json[name].as_f64().with_context(|| format!("no {name} in {json}"))
}

pub fn run(options: &ArchiveBenchOptions, programs: &BenchPrograms) -> Result<()> {
    let mut rounds = Vec::new();
    for _ in 0..options.rounds.get() {
        let [base_rate, base_p99, base_rss, ..] = measure(options, programs, false)?;
        let [rate, p99, rss, lag, failover_lag, replay] = measure(options, programs, true)?;
        rounds.push([rate / base_rate, p99 / base_p99, rss - base_rss, lag, failover_lag, replay]);
    }
    println!("3 members, {} clients, median of {} rounds", options.clients, options.rounds);
    for (column, name) in FIGURES.iter().enumerate() {
        println!("{name:<40}{:>12.2}", median(rounds.iter().map(|round| round[column]).collect()));
    }
    Ok(())
}

/// Starts a new cluster and returns one measurement for each entry of [`FIGURES`]. The values are absolute, not ratios.
fn measure(options: &ArchiveBenchOptions, programs: &BenchPrograms, archives: bool) -> Result<[f64; 6]> {
    let dir = tempfile::tempdir()?;
    let cluster =
        BenchCluster::start(&programs.node(), &dir.path().join("members"), 3, &["--auto-compaction-retention=2s"])?;
    let endpoints = [format!("--endpoints={}", cluster.endpoints.join(","))];
    wait_for(&programs.e2e(), &cluster, &endpoints, "the cluster")?;
    let backup = |subcommand: &str| {
        let mut command = Command::new(programs.backup());
        command
            .env_clear()
            .args([subcommand, "--prefix=repository", "--json", "--repository"])
            .arg(dir.path())
            .args(&endpoints);
        command
    };
    let archiver = archives.then(|| BenchArchiver::start(backup("archive"))).transpose()?;
    let mut load = Command::new(programs.e2e());
    load.args(["load", "--until-eof", &format!("--clients={}", options.clients)]).args(&endpoints);
    let writers = load.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (mut failover_lag, mut replay_rate) = (0.0, 0.0);
    let lag = largest_lag(archiver.as_ref(), Duration::from_secs(options.seconds))?;
    let rss = cluster.rss_mib()? / 3.0;
    let result: Value = serde_json::from_slice(&writers.wait_with_output()?.stdout)?;
    ensure!(result["failed"] == 0, "writes failed: {result}");
    if archives {
        let _writers = OwnedProcess::spawn(&mut load)?;
        // Freeze every member in turn, so that the leader is frozen at least once.
        for member in &cluster.members {
            member.signal(Signal::STOP)?;
            failover_lag = largest_lag(archiver.as_ref(), FREEZE)?.max(failover_lag);
            member.signal(Signal::CONT)?;
            failover_lag = largest_lag(archiver.as_ref(), FREEZE)?.max(failover_lag);
        }
    }
    drop((archiver, cluster));
    if archives {
        let started = Instant::now();
        let fetched = serde_json::from_str(&output(backup("fetch").arg(dir.path().join("fetched.db")))?)?;
        replay_rate = number(&fetched, "revision")? / started.elapsed().as_secs_f64();
    }
    Ok([number(&result, "ratePerSecond")?, number(&result, "p99Us")?, rss, lag, failover_lag, replay_rate])
}

/// Returns the archiver's largest lag during `period`, or 0 without an archiver.
fn largest_lag(archiver: Option<&BenchArchiver>, period: Duration) -> Result<f64> {
    let (started, mut lag) = (Instant::now(), 0.0);
    while started.elapsed() < period {
        std::thread::sleep(SAMPLE_INTERVAL);
        if let Some(status) = archiver.map(BenchArchiver::status).transpose()? {
            ensure!(status["gaps"] == 0, "the archiver reported a gap in the log archive: {status}");
            lag = number(&status, "lagSeconds")?.max(lag);
        }
    }
    Ok(lag)
}
