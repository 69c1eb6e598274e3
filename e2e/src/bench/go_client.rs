//! `cargo xtask bench go-client`: measures load from etcd's Go client over mutual TLS or plain text, and compares the
//! results with etcd or another Quorate build.
//!
//! `clients/go/internal/benchload` generates and times the load. This module starts the servers and prints a Markdown
//! table.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use clap::builder::PossibleValuesParser;
use quorate_testbed::faults::{SyscallEffect, SyscallFault};
use quorate_testbed::{LOOPBACK, OwnedProcess, TempCa, TestIdentity, free_port};

use super::OtherServerArgs;
use super::cluster::BenchCluster;
use super::costs::picture::{Picture, PictureRow};
use super::load::LoadRound;
use super::rounds::PairedRounds;
use super::setup::{BenchSetup, output};
use super::table::ResultTable;
use crate::kube_apiserver;

const SLOW_FLUSH: SyscallEffect = SyscallEffect::DelayAfter(Duration::from_millis(2));

/// The server setup that a table row is measured on. Consecutive rows with the same setup use the same running servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BenchDeployment {
    Plain,
    /// Like `Plain`, but on new servers, so that a compaction does not have to remove the revisions written by earlier
    /// rows.
    Empty,
    WithoutTls,
    SlowDisk,
    ApiServer,
}

#[derive(Debug)]
struct GoClientRow {
    name: &'static str,
    label: &'static str,
    /// The workload name and any additional flags for the load generator.
    load: &'static str,
    deployment: BenchDeployment,
}

const fn row(name: &'static str, label: &'static str, load: &'static str, deployment: BenchDeployment) -> GoClientRow {
    GoClientRow { name, label, load, deployment }
}

static ROWS: [GoClientRow; 13] = [
    row("put-1", "Put, 1 client", "put -leader -clients 1", BenchDeployment::Plain),
    row("put", "Put, 64 clients", "put -leader", BenchDeployment::Plain),
    row("put-any", "Put, 64 clients, all members", "put", BenchDeployment::Plain),
    row("get-1", "Get, 1 client", "get -leader -clients 1", BenchDeployment::Plain),
    row("get", "Get, 64 clients", "get -leader", BenchDeployment::Plain),
    row("get-any", "Get, 64 clients, all members", "get", BenchDeployment::Plain),
    row("fan-out", "Fan-out to 1,000 watchers", "fan-out -leader -clients 1000", BenchDeployment::Plain),
    row("kubernetes", "Kubernetes mix", "kubernetes", BenchDeployment::Empty),
    row(
        "put-plain",
        "Put, 64 clients, 16 connections, no TLS",
        "put -leader -connections 16",
        BenchDeployment::WithoutTls,
    ),
    row(
        "get-plain",
        "Get, 64 clients, 16 connections, no TLS",
        "get -leader -connections 16",
        BenchDeployment::WithoutTls,
    ),
    row("slow-put-1", "Slow disk: put, 1 client", "put -leader -clients 1", BenchDeployment::SlowDisk),
    row("slow-put", "Slow disk: put, 64 clients", "put -leader", BenchDeployment::SlowDisk),
    row("apiserver", "kube-apiserver", "apiserver -clients 32", BenchDeployment::ApiServer),
];

#[derive(Args, Debug)]
pub struct GoClientOptions {
    /// Rows to measure [default: all]
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(ROWS.iter().map(|row| row.name)))]
    rows: Vec<String>,
    /// Also draw the ratios into this SVG file
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// A build of clients/go/internal/benchload; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM")]
    go_load: PathBuf,
    /// The kube-apiserver binary for the apiserver row; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM")]
    kube_apiserver: PathBuf,
    #[command(flatten)]
    other: OtherServerArgs,
}

/// The servers on one side of the comparison, and the flags that the load generator needs to connect to them.
struct GoLoadTarget {
    flags: Vec<String>,
    _api_server: Option<OwnedProcess>,
    _cluster: BenchCluster,
}

struct GoClientBench<'a> {
    options: &'a GoClientOptions,
    setup: &'a BenchSetup,
    ca: TempCa,
    client: TestIdentity,
}

impl GoClientBench<'_> {
    async fn start(&self, program: &Path, deployment: BenchDeployment) -> Result<GoLoadTarget> {
        let fault = (deployment == BenchDeployment::SlowDisk).then(|| SyscallFault::flushes(SLOW_FLUSH));
        let cluster = match deployment {
            BenchDeployment::WithoutTls => BenchCluster::start_program(self.setup, program, 3, &[]).await?,
            _ => BenchCluster::with_mutual_tls(self.setup, program, &self.ca, fault)?,
        };
        let pids = cluster.members.iter().map(|member| Ok(member.pid()?.to_string())).collect::<Result<Vec<_>>>()?;
        let mut flags = vec![format!("-server-pids={}", pids.join(","))];
        let (mut endpoints, mut api_server) = (cluster.endpoints(), None);
        if deployment == BenchDeployment::ApiServer {
            let port = free_port();
            let process = self.start_api_server(&endpoints, port)?;
            flags.push(format!("-client-pids={}", process.id()));
            (endpoints, api_server) = (format!("https://{LOOPBACK}:{port}"), Some(process));
        }
        flags.push(format!("-endpoints={endpoints}"));
        Ok(GoLoadTarget { flags, _api_server: api_server, _cluster: cluster })
    }

    fn start_api_server(&self, endpoints: &str, port: u16) -> Result<OwnedProcess> {
        let mut command = kube_apiserver::command(&self.options.kube_apiserver, endpoints, port, &self.client);
        kube_apiserver::use_mutual_tls(&mut command, &self.ca, &self.client);
        let log = File::create(self.setup.dir.join(format!("kube-apiserver-{port}.log")))?;
        OwnedProcess::spawn(command.stdin(Stdio::null()).stderr(log))
    }

    fn sample(&self, target: &GoLoadTarget, row: &GoClientRow, duration: Duration) -> Result<LoadRound> {
        let mut command = Command::new(&self.options.go_load);
        command.args(&target.flags).arg(format!("-duration={duration:?}"));
        if row.deployment != BenchDeployment::WithoutTls {
            command
                .arg("-cacert")
                .arg(self.ca.ca())
                .arg("-cert")
                .arg(&self.client.cert)
                .arg("-key")
                .arg(&self.client.key);
        }
        Ok(serde_json::from_str(&output(command.arg("-workload").args(row.load.split(' ')))?)?)
    }
}

/// Returns the figures of one table row.
fn summarize(rounds: &PairedRounds<LoadRound>, cores: f64) -> [f64; 8] {
    [
        rounds.subject(|one| one.rate),
        rounds.subject(|one| one.p50_us / 1e3),
        rounds.subject(|one| one.p99_us / 1e3),
        rounds.subject(|one| one.server_cpu_us),
        rounds.ratio(|one| one.rate),
        // The ceiling is the rate ratio if the servers used no CPU time and the load generator had all cores.
        rounds.median(|pair| cores * 1e6 / pair[0].generator_cpu_us / pair[1].rate),
        rounds.ratio(|one| one.p99_us),
        rounds.ratio(|one| one.server_cpu_us),
    ]
}

pub async fn run(options: &GoClientOptions, setup: &BenchSetup) -> Result<()> {
    let (other, cores) = (options.other.program()?, std::thread::available_parallelism()?.get() as f64);
    let is_selected = |row: &&GoClientRow| options.rows.is_empty() || options.rows.iter().any(|name| name == row.name);
    let rows: Vec<&GoClientRow> = ROWS.iter().filter(is_selected).collect();
    let ca = TempCa::generate();
    let (bench, mut chart_rows) = (GoClientBench { options, setup, client: ca.issue("client"), ca }, Vec::new());
    let mut table = ResultTable::new(
        "Workload | Per second | p50 ms | p99 ms | CPU µs | Rate ratio | Ceiling | p99 ratio | CPU ratio",
    );
    for rows in rows.chunk_by(|a, b| a.deployment == b.deployment) {
        let targets =
            [bench.start(&setup.node(), rows[0].deployment).await?, bench.start(other, rows[0].deployment).await?];
        for row in rows {
            // Warm up both sides, so that the startup work of one side does not affect the first sample of the other.
            for target in &targets {
                bench.sample(target, row, Duration::from_millis(100))?;
            }
            let rounds =
                PairedRounds::run(setup.rounds, &targets, async |target| bench.sample(target, row, setup.duration))
                    .await?;
            table.row(&[row.label], &summarize(&rounds, cores));
            let values = [1.0 / rounds.ratio(|one| one.rate), rounds.ratio(|one| one.server_cpu_us)].map(Some);
            chart_rows.push(PictureRow { name: row.label.to_owned(), values });
        }
    }
    let Some(file) = &options.chart else { return Ok(()) };
    let name = if options.other.against.is_some() { "the other build" } else { "etcd" };
    let title = format!("Quorate relative to {name} (lower is better)");
    let circumstances = ["time for the same work", "server CPU per operation"];
    let chart = Picture { title: &title, circumstances, unit: "×", rows: chart_rows };
    std::fs::write(file, chart.svg()).with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_result_row_shows_the_ratios_and_the_highest_ratio_that_the_generator_allows() {
        let common = LoadRound { p50_us: 2e3, p99_us: 9e3, generator_cpu_us: 100.0, ..LoadRound::default() };
        let sides =
            [(8e3, 50.0), (4e3, 200.0)].map(|(rate, server_cpu_us)| LoadRound { rate, server_cpu_us, ..common });
        let rounds = PairedRounds::run(std::num::NonZeroUsize::MIN, &sides, async |side| Ok(*side)).await.unwrap();
        assert_eq!(summarize(&rounds, 2.0), [8e3, 2.0, 9.0, 50.0, 2.0, 5.0, 1.0, 0.25]);
    }
}
