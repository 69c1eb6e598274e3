//! `cargo xtask bench replica`: measures the lag of a replica behind a slow link, the replica's cost to the primary,
//! and the write pause during a switchover.
//!
//! All processes share one machine, so the replica's own work also slows the primary's clients. The primary's CPU time
//! per put is not affected by this sharing, so it shows the cost that remains when each cluster has its own machines.

use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Result;
use quorate_testbed::OwnedProcess;
use quorate_testbed::faults::PeerRelays;

use super::cluster::BenchCluster;
use super::lag::LagReporter;
use super::load::LoadRound;
use super::rounds::PairedRounds;
use super::setup::{BenchSetup, number, output};
use super::table::ResultTable;

const CLIENTS: usize = 64;
/// The one-way delay of the link between the follower and the primary.
const LINK_DELAY: Duration = Duration::from_millis(50);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
const FLAGS: [&str; 1] = ["--auto-compaction-retention=2s"];

#[derive(Default)]
struct ReplicaSample {
    load: LoadRound,
    lag: f64,
    pause: f64,
}

pub async fn run(setup: &BenchSetup) -> Result<()> {
    let peak = BenchCluster::start(setup, 3, &FLAGS).await?.load(CLIENTS, setup.duration, &[])?.rate;
    let rate = format!("--rate={:.0}", peak / 2.0);
    let rounds = PairedRounds::run(setup.rounds, &[true, false], async |&has_replica| {
        let primary = BenchCluster::start(setup, 3, &FLAGS).await?;
        if has_replica {
            return with_replica(setup, &primary, &rate).await;
        }
        Ok(ReplicaSample { load: primary.load(CLIENTS, setup.duration, &[&rate])?, ..Default::default() })
    })
    .await?;
    let figures = [
        peak,
        rounds.subject(|one| one.load.rate),
        rounds.ratio(|one| one.load.rate),
        rounds.ratio(|one| one.load.server_cpu_us),
        rounds.ratio(|one| one.load.p50_us),
        rounds.ratio(|one| one.load.p99_us),
        rounds.subject(|one| one.lag),
        rounds.subject(|one| one.pause),
    ];
    ResultTable::new(
        "Peak puts/s | Puts/s | Rate ratio | CPU ratio | p50 ratio | p99 ratio | Largest lag s | Switchover pause s",
    )
    .row(&[], &figures);
    Ok(())
}

/// Measures the primary while a replica follows it through a relay. Then switches over under the same load.
async fn with_replica(setup: &BenchSetup, primary: &BenchCluster, rate: &str) -> Result<ReplicaSample> {
    let replica = BenchCluster::start_empty(setup, 3, &FLAGS)?;
    let (mut relays, mut relayed) = (PeerRelays::default(), Vec::new());
    for (at, member) in primary.members.iter().enumerate() {
        relayed.push(relays.listen(at, Ipv4Addr::LOCALHOST, member.ports.client).await?.to_string());
        relays.set_delay(at, LINK_DELAY);
    }
    let ctl = |subcommand: &str| {
        let mut command = setup.command("quoratectl");
        command.args(["replica", subcommand, "--endpoints", &replica.endpoints()]);
        command.args(["--source-endpoints", &relayed.join(",")]);
        command
    };
    let follower = LagReporter::start(
        ctl("follow").stderr(Stdio::null()),
        |status| status["lagSeconds"].as_f64().is_some_and(|lag| lag < 1.0),
        |status| status["phase"] == "Following",
    )
    .await?;
    let (load, lag) =
        primary.load_during(CLIENTS, &[rate], follower.largest_lag(setup.duration, SAMPLE_INTERVAL)).await?;
    let _writers = OwnedProcess::spawn(&mut primary.background_generator(CLIENTS, &[rate]))?;
    let switched = serde_json::from_str(&output(ctl("switchover").arg("--write-out=json"))?)?;
    Ok(ReplicaSample { load, lag, pause: number(&switched, "pause_seconds")? })
}
