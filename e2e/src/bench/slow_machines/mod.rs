//! `cargo xtask bench slow-machines`: applies each lasting fault to the leader, to a follower and to all members, of
//! Quorate and of etcd.
//!
//! Every cell has a new cluster with the server's default timing. The load begins with the fault, and is measured after
//! a warm-up.

mod faults;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use clap::builder::PossibleValuesParser;

use super::OtherServerArgs;
use super::cluster::BenchCluster;
use super::load::LoadRound;
use super::prepare::lead;
use super::rounds::PairedRounds;
use super::setup::{BenchSetup, wait_for};
use super::table::ResultTable;
use crate::members::status;
use faults::MachineFault;

/// With the default measurement of 5 s, the figures cover the time around 10 s after the fault began.
const WARM_UP: Duration = Duration::from_secs(7);

const FAULTS: [(&str, &str, MachineFault); 9] = [
    ("none", "None", MachineFault::None),
    ("flush-50", "Flush 50 ms", MachineFault::Flush { ms: 50 }),
    ("flush-700", "Flush 700 ms", MachineFault::Flush { ms: 700 }),
    ("flush-3000", "Flush 3 s", MachineFault::Flush { ms: 3_000 }),
    ("cpu", "CPU quota 0.1", MachineFault::CpuQuota { millicores: 100 }),
    ("pause", "Pause 400 ms every 2 s", MachineFault::Pause { ms: 400 }),
    ("relay", "None, through the relay", MachineFault::Link { ms: 0 }),
    ("loss", "Packet loss 5%", MachineFault::Loss { percent: 5 }),
    ("link", "Link delay 50 ms", MachineFault::Link { ms: 50 }),
];
const TARGETS: [&str; 3] = ["leader", "follower", "all"];

#[derive(Args, Debug)]
pub struct SlowMachineOptions {
    /// Faults to apply [default: all]
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(FAULTS.map(|fault| fault.0)))]
    faults: Vec<String>,
    /// Members that have the fault
    #[arg(long, value_delimiter = ',', value_parser = TARGETS, default_values = TARGETS)]
    on: Vec<String>,
    /// A build of clients/go/internal/benchload; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM")]
    go_load: PathBuf,
    #[command(flatten)]
    other: OtherServerArgs,
}

#[derive(Debug)]
struct FaultSample {
    /// The clients that rotate over all members.
    all: LoadRound,
    /// The clients of the two members that are healthy, unless the fault is on all members.
    others: LoadRound,
    elections: f64,
}

impl FaultSample {
    fn failures(&self) -> f64 {
        (self.all.failures + self.others.failures) as f64
    }
}

/// Makes the member at `position` the leader, and returns the term.
async fn place_leader(cluster: &BenchCluster, position: usize) -> Result<u64> {
    let endpoints = [0, 1, 2].map(|n| cluster.url((position + n) % 3).to_owned());
    wait_for("leadership to move", async || {
        lead(&endpoints).await?;
        Ok(status(&endpoints[0]).await?.raft_term)
    })
    .await
}

impl SlowMachineOptions {
    fn start_load(&self, endpoints: &str, clients: usize, duration: Duration) -> Result<Child> {
        let mut command = Command::new(&self.go_load);
        command.args(["-workload=put-get", "-endpoints", endpoints, &format!("-clients={clients}")]);
        command.args([format!("-warm-up={WARM_UP:?}"), format!("-duration={duration:?}")]);
        command.stdout(Stdio::piped()).spawn().with_context(|| format!("cannot start {}", self.go_load.display()))
    }

    async fn sample(&self, setup: &BenchSetup, program: &Path, fault: MachineFault, on: &str) -> Result<FaultSample> {
        let mut cluster = BenchCluster::define(setup, program, 3)?;
        for (at, member) in cluster.members.iter_mut().enumerate().filter(|_| fault.needs_relay()) {
            cluster.relays.insert(at, member, Ipv4Addr::LOCALHOST).await?;
        }
        let cluster = cluster.launch_with_default_timing(&[])?.ready(&[]).await?;
        // The first member has the fault.
        let first_term = place_leader(&cluster, usize::from(on == "follower")).await?;
        let slow = cluster.members.iter().enumerate().take(if on == "all" { 3 } else { 1 });
        let slow = slow.map(|(at, member)| Ok((at, member.pid()?))).collect::<Result<Vec<_>>>()?;
        let healthy = [cluster.url(1), cluster.url(2)].join(",");
        let loads =
            [self.start_load(&cluster.endpoints(), 8, setup.duration)?, self.start_load(&healthy, 4, setup.duration)?];
        tokio::time::sleep(Duration::from_millis(500)).await;
        let mut active = fault.begin(&slow, &cluster.relays, &setup.dir).await?;
        let [all, others] =
            loads.map(|load| anyhow::Ok(serde_json::from_slice::<LoadRound>(&load.wait_with_output()?.stdout)?));
        // A cluster can be without a leader, so take the highest term of the members that respond.
        let statuses = futures::future::join_all(cluster.members.iter().map(|member| status(&member.client_url))).await;
        let term = statuses.iter().flatten().map(|status| status.raft_term).max();
        active.release().await?;
        drop(cluster);
        let elections = term.map_or(f64::NAN, |term| term.saturating_sub(first_term) as f64);
        Ok(FaultSample { all: all?, others: others?, elections })
    }
}

pub async fn run(options: &SlowMachineOptions, setup: &BenchSetup) -> Result<()> {
    let node = setup.node();
    let programs = [node.as_path(), options.other.program()?];
    let mut table = ResultTable::new(&format!(
        "Fault | On | Per second | {0} | Failed | {0} | Elections | {0} | p99 ms of healthy members | {0}",
        options.other.name()
    ));
    let is_selected = |name: &str| options.faults.is_empty() || options.faults.iter().any(|given| given == name);
    for (_, label, fault) in FAULTS.into_iter().filter(|(name, ..)| is_selected(name)) {
        let is_baseline = matches!(fault, MachineFault::None | MachineFault::Link { ms: 0 });
        let targets = if is_baseline { vec!["-"] } else { options.on.iter().map(String::as_str).collect() };
        for on in targets {
            let measure = async |program: &&Path| options.sample(setup, program, fault, on).await;
            let rounds = PairedRounds::run(setup.rounds, &programs, measure).await?;
            let figures = [
                rounds.compare(|sample| sample.all.rate + sample.others.rate),
                rounds.compare(FaultSample::failures),
                rounds.compare(|sample| sample.elections),
                rounds.compare(|sample| if on == "all" { f64::NAN } else { sample.others.p99_us / 1e3 }),
            ];
            table.row(&[label, on], figures.map(|[ours, other, _]| [ours, other]).as_flattened());
        }
    }
    Ok(())
}
