//! `cargo xtask bench clients`: the put rate of the client libraries, which send request IDs, relative to clients that
//! send none.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use clap::Args;

use super::cluster::BenchCluster;
use super::rounds::PairedRounds;
use super::setup::BenchSetup;
use super::table::ResultTable;

#[derive(Args, Debug)]
pub struct ClientBenchOptions {
    /// Numbers of concurrent writers that share one client; each number gives one table row
    #[arg(long, value_delimiter = ',', default_value = "1,64,256")]
    writers: Vec<NonZeroUsize>,
    /// A build of clients/go/internal/benchload; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM")]
    go_load: PathBuf,
}

pub async fn run(options: &ClientBenchOptions, setup: &BenchSetup) -> Result<()> {
    let mut table = ResultTable::new("Library | Baseline | Writers | Puts/s | Rate ratio | Member CPU ratio");
    let e2e = setup.programs.join("quorate-e2e");
    for (language, baseline, program, subcommand) in
        [("Rust", "stub", &e2e, Some("put-load")), ("Go", "etcd", &options.go_load, None)]
    {
        for writers in options.writers.iter().map(ToString::to_string) {
            // Start a new cluster for each row, so that the history stays below the storage quota.
            let cluster = BenchCluster::start(setup, 3, &[]).await?;
            let rounds = PairedRounds::run(setup.rounds, &["quorate", baseline], async |client| {
                // Every kind of client connects to the same member.
                let flags = ["--endpoints", cluster.url(0), "--client", client, "--clients", &writers];
                cluster.measure(Command::new(program).args(subcommand).args(flags), setup.duration)
            })
            .await?;
            let [rate, _, ratio] = rounds.compare(|one| one.rate);
            table.row(&[language, baseline, &writers], &[rate, ratio, rounds.ratio(|one| one.server_cpu_us)]);
        }
    }
    Ok(())
}
