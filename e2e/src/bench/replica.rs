//! `cargo xtask bench replica`: measures the lag of a replica behind a slow link, the replica's cost to the primary, and the write
//! pause during a switchover.
//!
//! All processes share one machine, so the replica's own work also slows the primary's clients. The primary's CPU time per put is not
//! affected by this sharing, so it shows the cost that remains when each cluster has its own machines.

use std::num::NonZeroUsize;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_testbed::{LOOPBACK, OwnedProcess, free_port};
use serde_json::Value;

use super::archive::{fetch_status, number};
use super::cluster::BenchCluster;
use super::measure::{Measurement, measure, median, wait_for};
use super::programs::{BenchPrograms, output};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
const START_TIMEOUT: Duration = Duration::from_secs(60);
const FLAGS: [&str; 1] = ["--auto-compaction-retention=2s"];
const FIGURES: [&str; 7] = [
    "puts per second",
    "put rate, relative to no replica",
    "primary's CPU per put, relative to no replica",
    "put p50, relative to no replica",
    "put p99, relative to no replica",
    "largest lag, seconds",
    "pause of a switchover, seconds",
];

#[derive(Args, Debug)]
pub struct ReplicaBenchOptions {
    /// Length of each period of load
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Concurrent clients
    #[arg(long, default_value = "64")]
    clients: NonZeroUsize,
    /// One-way delay of the link between the follower and the primary
    #[arg(long, default_value = "50ms", value_parser = quorate_duration::parse)]
    link_delay: Duration,
    /// Members of the replica cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    replica_members: u8,
    /// Number of paired rounds; the output shows medians
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
}

/// A replica cluster and its follower process, which reaches the primary through a relay.
struct RemoteSite {
    status_address: String,
    /// The flags that identify the two clusters in `quoratectl replica` commands.
    flags: [String; 2],
    _processes: (OwnedProcess, OwnedProcess, BenchCluster),
}

fn endpoints_flag(cluster: &BenchCluster) -> String {
    format!("--endpoints={}", cluster.endpoints.join(","))
}

fn start_cluster(programs: &BenchPrograms, dir: &Path, size: u8) -> Result<BenchCluster> {
    BenchCluster::start(&programs.node(), dir, size, &FLAGS)
}

impl RemoteSite {
    fn start(
        options: &ReplicaBenchOptions,
        programs: &BenchPrograms,
        primary: &BenchCluster,
        dir: &Path,
    ) -> Result<RemoteSite> {
        let cluster = start_cluster(programs, dir, options.replica_members)?;
        let (mut routes, mut relayed) = (Vec::new(), Vec::new());
        for member in &primary.members {
            let address = format!("{LOOPBACK}:{}", free_port());
            routes.push(format!("{address}={LOOPBACK}:{}={}", member.ports.client, options.link_delay.as_micros()));
            relayed.push(address);
        }
        let relay = OwnedProcess::spawn(Command::new(programs.e2e()).args(["relay", "--routes", &routes.join(",")]))?;
        let flags = [endpoints_flag(&cluster), format!("--source-endpoints={}", relayed.join(","))];
        let status_address = format!("{LOOPBACK}:{}", free_port());
        let mut follow = Command::new(programs.ctl());
        follow.env_clear().args(["replica", "follow", "--listen-status", &status_address]).args(&flags);
        let follower = OwnedProcess::spawn(follow.stderr(Stdio::null()))?;
        let (site, started) =
            (RemoteSite { status_address, flags, _processes: (follower, relay, cluster) }, Instant::now());
        loop {
            match site.lag() {
                Ok(lag) if lag < 1.0 => return Ok(site),
                lag => ensure!(started.elapsed() < START_TIMEOUT, "the replica did not catch up: {lag:?}"),
            }
            std::thread::sleep(SAMPLE_INTERVAL);
        }
    }

    fn lag(&self) -> Result<f64> {
        let status = fetch_status(&self.status_address)?;
        ensure!(
            status["phase"] == "Following",
            "the replica's follower process is not in the Following phase: {status}"
        );
        number(&status, "lagSeconds")
    }

    fn largest_lag(&self, is_over: &AtomicBool) -> Result<f64> {
        let mut lag = 0.0;
        while !is_over.load(Ordering::Relaxed) {
            lag = self.lag()?.max(lag);
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        Ok(lag)
    }

    fn switch_over(&self, programs: &BenchPrograms) -> Result<f64> {
        let mut command = Command::new(programs.ctl());
        command.env_clear().args(["replica", "switchover", "--write-out=json"]).args(&self.flags);
        number(&serde_json::from_str::<Value>(&output(&mut command)?)?, "pause_seconds")
    }
}

pub fn run(options: &ReplicaBenchOptions, programs: &BenchPrograms) -> Result<()> {
    let peak = load_new_cluster(options, programs, None, false)?.0.rate;
    let mut rounds = Vec::new();
    for round in 0..options.rounds.get() {
        let load = |has_replica| load_new_cluster(options, programs, Some(peak / 2.0), has_replica);
        let ((alone, ..), (followed, lag, pause)) = if round % 2 == 0 {
            (load(false)?, load(true)?)
        } else {
            let followed = load(true)?;
            (load(false)?, followed)
        };
        let ratio = |figure: fn(&Measurement) -> f64| figure(&followed) / figure(&alone);
        rounds.push([
            followed.rate,
            ratio(|m| m.rate),
            ratio(|m| m.cpu),
            ratio(|m| m.p50),
            ratio(|m| m.p99),
            lag,
            pause,
        ]);
    }
    println!(
        "3 members, {} clients at half of {peak:.0} puts per second, {:?} each way, median of {} rounds",
        options.clients, options.link_delay, options.rounds
    );
    for (column, name) in FIGURES.iter().enumerate() {
        println!("{name:<48}{:>12.2}", median(rounds.iter().map(|round| round[column]).collect()));
    }
    Ok(())
}

/// Returns the primary's measurements. With a replica, also returns the largest lag and the write pause during a switchover under the
/// same load.
fn load_new_cluster(
    options: &ReplicaBenchOptions,
    programs: &BenchPrograms,
    rate: Option<f64>,
    has_replica: bool,
) -> Result<(Measurement, f64, f64)> {
    let dir = tempfile::tempdir()?;
    let primary = start_cluster(programs, &dir.path().join("primary"), 3)?;
    let mut call = vec![endpoints_flag(&primary)];
    wait_for(&programs.e2e(), &primary, &call, "the primary")?;
    call.extend(rate.map(|rate| format!("--rate={rate:.0}")));
    let load = || measure(&programs.e2e(), &primary, &call, options.clients.get(), options.seconds);
    if !has_replica {
        return Ok((load()?, 0.0, 0.0));
    }
    let (site, is_over) =
        (RemoteSite::start(options, programs, &primary, &dir.path().join("replica"))?, AtomicBool::new(false));
    let (figures, lag) = std::thread::scope(|scope| {
        let sampler = scope.spawn(|| site.largest_lag(&is_over));
        let figures = load();
        is_over.store(true, Ordering::Relaxed);
        (figures, sampler.join().ok().context("the sampler panicked"))
    });
    let mut writers = Command::new(programs.e2e());
    writers.args(["load", "--until-eof", &format!("--clients={}", options.clients)]).args(&call);
    let _writers = OwnedProcess::spawn(writers.stdin(Stdio::piped()).stdout(Stdio::null()))?;
    Ok((figures?, lag??, site.switch_over(programs)?))
}
