//! `cargo xtask bench`: compares puts, ranges and keep-alives on three members with etcd or another Quorate build.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::cluster::BenchCluster;
use super::load::LoadRound;
use super::rounds::PairedRounds;
use super::setup::BenchSetup;
use super::table::ResultTable;

const OPERATIONS: [&str; 3] = ["put", "range", "keep-alive"];
const PREPARATION: Duration = Duration::from_millis(200);
const FIGURES: [fn(&LoadRound) -> f64; 5] =
    [|one| one.rate, |one| one.p50_us, |one| one.p99_us, |one| one.server_cpu_us, |one| one.rss_mib];

#[derive(Args, Debug)]
pub struct OperationBenchOptions {
    /// Numbers of concurrent clients; each number gives one table row
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 256])]
    clients: Vec<usize>,
    /// Operations to measure
    #[arg(long, value_delimiter = ',', default_values = OPERATIONS, value_parser = OPERATIONS)]
    operations: Vec<String>,
}

pub async fn run(options: &OperationBenchOptions, other: &Path, setup: &BenchSetup) -> Result<()> {
    let sides = [BenchCluster::start(setup, 3, &[]).await?, BenchCluster::start_program(setup, other, 3, &[]).await?];
    let mut table = ResultTable::new(
        "Operation | Clients | Per second | p50 µs | p99 µs | CPU µs | MiB | Rate ratio | p50 ratio | p99 ratio | CPU ratio | Memory ratio",
    );
    for operation in &options.operations {
        let flags = ["--operation", operation];
        // A short unmeasured run creates the data that the operation needs.
        sides[0].load(1, PREPARATION, &flags)?;
        if let Err(error) = sides[1].load(1, PREPARATION, &flags) {
            // An older build may not support the operation.
            eprintln!("skipped {operation}, because it fails on {}: {error}", other.display());
            continue;
        }
        for &clients in &options.clients {
            let rounds =
                PairedRounds::run(setup.rounds, &sides, async |side| side.load(clients, setup.duration, &flags))
                    .await?;
            let figures = [FIGURES.map(|figure| rounds.subject(figure)), FIGURES.map(|figure| rounds.ratio(figure))];
            table.row(&[operation, &clients.to_string()], &figures.concat());
        }
    }
    Ok(())
}
