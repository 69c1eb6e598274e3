//! Tests migration between a real etcd and Quorate with `quoratectl migrate`, while clients keep using one address.

mod apiserver;
mod clients;
mod explorer;
mod kills;
mod mishaps;
mod rig;
mod scenarios;
mod shapes;
mod sites;

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::scenario::ScenarioReport;

const SCENARIOS: [&str; 10] = [
    "refusals",
    "following",
    "left-behind",
    "large-there",
    "large-back",
    "proxy",
    "mishaps",
    "kills",
    "kube-apiserver",
    "explorer",
];

#[derive(Args, Debug)]
pub struct MigrationArgs {
    /// Path of etcd
    #[arg(long)]
    etcd: PathBuf,
    /// Path of another etcd release, which the explorer uses in turn with --etcd. It can be repeated
    #[arg(long)]
    older_etcd: Vec<PathBuf>,
    /// Path of etcdctl
    #[arg(long)]
    etcdctl: PathBuf,
    /// Path of kube-apiserver
    #[arg(long)]
    kube_apiserver: PathBuf,
    /// Number of keys that etcd holds in the kube-apiserver scenario, in addition to the API server's own
    #[arg(long, default_value = "100000")]
    keys: usize,
    /// The seed of the explorer's first run
    #[arg(long, default_value = "0")]
    seed: u64,
    /// The number of the explorer's runs
    #[arg(long, default_value = "200")]
    runs: u64,
    /// Scenarios to run [default: all]
    #[arg(long, value_delimiter = ',', value_parser = SCENARIOS)]
    only: Vec<String>,
}

pub async fn run(args: MigrationArgs) -> Result<()> {
    let mut report = ScenarioReport::default();
    for name in SCENARIOS.into_iter().filter(|name| args.only.is_empty() || args.only.iter().any(|only| only == name)) {
        let body = async {
            match name {
                "refusals" => Box::pin(scenarios::refusals(&args)).await,
                "following" => Box::pin(scenarios::following(&args)).await,
                "left-behind" => Box::pin(scenarios::left_behind(&args)).await,
                "large-there" => Box::pin(shapes::there(&args)).await,
                "large-back" => Box::pin(shapes::back(&args)).await,
                "proxy" => Box::pin(shapes::through_proxy(&args)).await,
                "mishaps" => Box::pin(mishaps::run(&args)).await,
                "kills" => Box::pin(kills::run(&args)).await,
                "explorer" => Box::pin(explorer::run(&args)).await,
                _ => Box::pin(apiserver::run(&args)).await,
            }
        };
        // Each scenario has its own clusters, so continue after a failure. The report records the result.
        let _ = report.scenario(name, body).await;
    }
    report.print()
}
