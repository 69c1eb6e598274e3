//! Measures writes and linearizable reads by the number of members and the distance between them.

use anyhow::{Context, Result};
use quorate_testbed::Testbed;

use super::{CROWD, Choice, CostArgs, conditions, cores_busy, page};
use crate::bench::cluster::BenchCluster;
use crate::bench::rounds::PairedRounds;
use crate::bench::setup::BenchSetup;
use crate::bench::table::ResultTable;

const MEMBERS: [u8; 3] = [3, 5, 7];
/// Zero stands for one zone, which needs no relay.
const ROUND_TRIPS_MS: [u64; 4] = [0, 1, 30, 80];
/// Flags that shorten the start of each cluster.
const FLAGS: [&str; 2] = [Testbed::SMALL_LOG, Testbed::NO_OBJECTIONS];

pub async fn run(args: &CostArgs, setup: &BenchSetup) -> Result<()> {
    let mut table = ResultTable::new(
        "Round trip between sites | Members | Failures tolerated | Write ms | Linearizable read ms | CPU µs per write",
    );
    let mut busy = Vec::new();
    for round_trip_ms in ROUND_TRIPS_MS {
        busy.push(cores_busy()?);
        let distance = if round_trip_ms == 0 { "One zone".to_owned() } else { format!("{round_trip_ms} ms") };
        for members in MEMBERS {
            let figures = measure(setup, members, round_trip_ms).await;
            let figures = figures.with_context(|| format!("{distance}, {members} members"))?;
            table.row(&[&distance, &members.to_string(), &(members / 2).to_string()], &figures);
        }
    }
    let text = format!("Latencies are {}\n\n{}", conditions(setup, &busy)?, table.text);
    match &args.out {
        Some(out) => page::write(out, &text),
        None => page::update_part(&args.checkout.join("docs/choosing.md"), "sizes", &text),
    }
}

/// Returns the figures of one row.
async fn measure(setup: &BenchSetup, members: u8, round_trip_ms: u64) -> Result<[f64; 3]> {
    let cluster = &match round_trip_ms * 1000 / 2 {
        0 => BenchCluster::start(setup, members, &FLAGS).await?,
        delay_us => BenchCluster::in_zones(setup, &vec![delay_us; members.into()], &FLAGS).await?,
    };
    let write = Choice { name: "write", cluster, flags: Vec::new(), synchronous_commit: "" };
    let read = Choice { name: "read", cluster, flags: vec!["--operation=range"], synchronous_commit: "" };
    // One client sends so few writes to distant members that its CPU time would be mostly that of heartbeats.
    let loads = [(&write, 1), (&read, 1), (&write, CROWD)];
    let rounds = PairedRounds::run(setup.rounds, &loads, async |load| load.0.sample(setup, 0, load.1)).await?;
    // The kernel reports CPU time in steps of 10 ms, which is too coarse for a single round.
    let cpu_us: f64 = rounds.samples(2).map(|sample| sample.server_cpu_us * sample.operations as f64).sum();
    let writes: usize = rounds.samples(2).map(|sample| sample.operations).sum();
    let p50_ms = |load: usize| rounds.median(|round| round[load].p50_us / 1e3);
    Ok([p50_ms(0), p50_ms(1), cpu_us / writes as f64])
}
