//! `cargo xtask bench kwok`: a real Kubernetes control plane on three members, with nodes and pods that kwok simulates.
//!
//! Each round builds a new control plane for each store, one at a time. It measures API requests that arrive at a fixed
//! rate, and then repeats them while the members are restarted in turn. Afterwards, the first control plane also
//! shows what it writes to its store.

mod components;
mod requests;
mod writes;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;

use super::OtherServerArgs;
use super::rounds::{PairedRounds, percentiles_ms};
use super::setup::BenchSetup;
use super::table::ResultTable;
use components::KwokCluster;
use writes::RegistryWrites;

/// The time for the controllers to finish their work on the new objects.
const SETTLING: Duration = Duration::from_secs(10);
/// The time between the restart of a member and the stop of the next one.
const RESTART_PAUSE: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub struct KwokOptions {
    /// Number of simulated nodes
    #[arg(long, default_value_t = 1_000)]
    nodes: usize,
    /// Number of Deployments, each with 50 pods
    #[arg(long, default_value_t = 60)]
    deployments: usize,
    /// API requests per second, in addition to those of the controllers and nodes
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// The directory with the programs of the control plane; `cargo xtask bench` provides it
    #[arg(long, value_name = "DIR")]
    kubernetes: PathBuf,
    /// The kwok program; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM")]
    kwok: PathBuf,
    /// The directory of kwok's stages; `cargo xtask bench` provides it
    #[arg(long, value_name = "DIR")]
    stages: PathBuf,
    #[command(flatten)]
    other: OtherServerArgs,
}

const ROWS: [&str; 8] = [
    "Seconds until all pods run",
    "API p50, ms",
    "API p99, ms",
    "Failed requests",
    "Store CPU, millicores",
    "Store memory, MiB",
    "Rolling restart: API p99, ms",
    "Rolling restart: failed requests",
];

pub async fn run(options: &KwokOptions, setup: &BenchSetup) -> Result<()> {
    let sides = [&setup.node(), options.other.program()?];
    let mut writes = None;
    let rounds =
        PairedRounds::run(setup.rounds, &sides, async |store| measure(options, setup, store, &mut writes).await)
            .await?;
    let mut table = ResultTable::new(&format!("Figure | Quorate | {} | Ratio", options.other.name()));
    for (at, name) in ROWS.into_iter().enumerate() {
        table.row(&[name], &rounds.compare(|figures| figures[at]));
    }
    if let Some(writes) = writes {
        println!();
        writes.print();
    }
    Ok(())
}

async fn measure(
    options: &KwokOptions,
    setup: &BenchSetup,
    store: &Path,
    writes: &mut Option<RegistryWrites>,
) -> Result<[f64; ROWS.len()]> {
    let mut cluster = KwokCluster::start(options, setup, store).await?;
    let started = Instant::now();
    cluster.populate(options).await?;
    let populated = started.elapsed().as_secs_f64();
    tokio::time::sleep(SETTLING).await;

    let (api, cpu_before, started) = (cluster.api.clone(), cluster.store.cpu_us()?, Instant::now());
    let steady = requests::send_during(&api, options, async {
        tokio::time::sleep(setup.duration).await;
        Ok(())
    })
    .await?;
    let millicores = (cluster.store.cpu_us()? - cpu_before) / 1e3 / started.elapsed().as_secs_f64();
    let memory = cluster.store.rss_mib()?;
    let restarting = requests::send_during(&api, options, cluster.restart_members(RESTART_PAUSE)).await?;

    let [p50, p99] = percentiles_ms(steady.latencies, [50, 99]);
    let [restart_p99] = percentiles_ms(restarting.latencies, [99]);
    let figures = [populated, p50, p99, steady.failures, millicores, memory, restart_p99, restarting.failures];
    eprintln!("{}: {figures:.1?}", store.display());
    if writes.is_none() {
        *writes = Some(RegistryWrites::record(&cluster, options).await?);
    }
    Ok(figures)
}
