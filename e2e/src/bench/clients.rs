//! `cargo xtask bench clients`: the put rate of the client libraries, which send request IDs, relative to clients that send none.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;

use super::cluster::BenchCluster;
use super::measure::{median, wait_for};
use super::programs::{BenchPrograms, output};

const TARGET: f64 = 0.9;

#[derive(Args, Debug)]
pub struct ClientBenchOptions {
    /// Paired rounds for each row
    #[arg(long, default_value = "7")]
    rounds: NonZeroUsize,
    /// Length of one measurement
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Numbers of concurrent writers that share one client; each number gives one table row
    #[arg(long, value_delimiter = ',', default_value = "1,64,256")]
    writers: Vec<NonZeroUsize>,
    #[arg(long, value_delimiter = ',', default_value = "rust,go", value_parser = ["rust", "go"])]
    languages: Vec<String>,
    /// A build of clients/go/internal/benchload; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM")]
    go_load: Option<PathBuf>,
}

struct PutGenerator {
    program: PathBuf,
    subcommand: Option<&'static str>,
    baseline: &'static str,
}

impl PutGenerator {
    /// Returns the put rate and the members' CPU time per put. Every kind of client connects to the same member.
    fn measure(&self, cluster: &BenchCluster, client: &str, writers: NonZeroUsize, seconds: f64) -> Result<(f64, f64)> {
        let mut command = Command::new(&self.program);
        command.args(self.subcommand).args(["--endpoints", &cluster.endpoints[0], "--client", client]);
        command.args([format!("--clients={writers}"), format!("--duration={seconds}s")]);
        let before = cluster.cpu_us()?;
        let result: serde_json::Value = serde_json::from_str(&output(&mut command)?)?;
        let number = |name: &str| result[name].as_f64().with_context(|| format!("no {name} in {result}"));
        Ok((number("rate")?, (cluster.cpu_us()? - before) / number("operations")?))
    }

    fn compare(&self, cluster: &BenchCluster, writers: NonZeroUsize, options: &ClientBenchOptions) -> Result<String> {
        let mut rounds = Vec::new();
        for round in 0..options.rounds.get() {
            let mut clients = ["quorate", self.baseline];
            clients.rotate_left(round % 2);
            let mut results = clients.map(|client| self.measure(cluster, client, writers, options.seconds));
            results.rotate_left(round % 2);
            let [ours, theirs] = results;
            let ((rate, cpu), (base_rate, base_cpu)) = (ours?, theirs?);
            rounds.push([rate, rate / base_rate, cpu / base_cpu]);
        }
        let [rate, ratio, cpu] = [0, 1, 2].map(|column| median(rounds.iter().map(|round| round[column]).collect()));
        let verdict = if ratio >= TARGET { "met" } else { "MISSED" };
        Ok(format!("{:<8} {writers:>7} {rate:>8.0} {ratio:>10.2} {cpu:>16.2}  {verdict}", self.baseline))
    }
}

pub fn run(options: &ClientBenchOptions, programs: &BenchPrograms) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("quorate-bench-{}", std::process::id()));
    println!("client baseline writers   puts/s rate ratio member CPU ratio  target {TARGET}");
    for language in &options.languages {
        let generator = match language.as_str() {
            "go" => {
                let program = options.go_load.clone().context("give --go-load, or --languages rust")?;
                PutGenerator { program, subcommand: None, baseline: "etcd" }
            }
            _ => PutGenerator { program: programs.e2e(), subcommand: Some("put-load"), baseline: "stub" },
        };
        for &writers in &options.writers {
            // Start a new cluster for each row, so that the history stays below the storage quota.
            let cluster = BenchCluster::start(&programs.node(), &dir, 3, &[])?;
            let put = ["--endpoints", &cluster.endpoints.join(","), "--operation", "put"].map(str::to_owned);
            wait_for(&programs.e2e(), &cluster, &put, "quorate")?;
            println!("{language:<6} {}", generator.compare(&cluster, writers, options)?);
            drop(cluster);
            std::fs::remove_dir_all(&dir)?;
        }
    }
    Ok(())
}
