//! `cargo xtask bench go-client`: measures load from etcd's Go client over mutual TLS, and compares the results with etcd or another
//! Quorate build.
//!
//! `clients/go/internal/benchload` generates and times the load. This module starts the servers and prints a Markdown table.

use std::fs::File;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;
use quorate_testbed::{LOOPBACK, OwnedProcess, TempCa, TestIdentity, free_port};
use serde::Deserialize;

use super::OtherServerArgs;
use super::cluster::BenchCluster;
use super::costs::picture::{Picture, PictureRow, milliseconds};
use super::measure::median;
use super::programs::{BenchPrograms, output};
use crate::kube_apiserver;

/// A wrapper command that adds 2 ms to each flush of a server. The seccomp filter lets all other system calls run at full speed.
const SLOW_FLUSHES: &str =
    "strace -D -f -qq --seccomp-bpf -o /dev/null -e trace=fdatasync,fsync -e inject=fdatasync,fsync:delay_exit=2000";

/// The server setup that a table row is measured on. Consecutive rows with the same setup use the same running servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BenchDeployment {
    Plain,
    /// Like `Plain`, but on new servers, so that a compaction does not have to remove the revisions written by earlier rows.
    Empty,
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

static ROWS: [GoClientRow; 11] = [
    row("put-1", "Put, 1 client", "put -leader -clients 1", BenchDeployment::Plain),
    row("put", "Put, 64 clients", "put -leader", BenchDeployment::Plain),
    row("put-any", "Put, 64 clients, all members", "put", BenchDeployment::Plain),
    row("get-1", "Get, 1 client", "get -leader -clients 1", BenchDeployment::Plain),
    row("get", "Get, 64 clients", "get -leader", BenchDeployment::Plain),
    row("get-any", "Get, 64 clients, all members", "get", BenchDeployment::Plain),
    row("fan-out", "Fan-out to 1,000 watchers", "fan-out -leader -clients 1000", BenchDeployment::Plain),
    row("kubernetes", "Kubernetes mix", "kubernetes", BenchDeployment::Empty),
    row("slow-put-1", "Slow disk: put, 1 client", "put -leader -clients 1", BenchDeployment::SlowDisk),
    row("slow-put", "Slow disk: put, 64 clients", "put -leader", BenchDeployment::SlowDisk),
    row("apiserver", "kube-apiserver", "apiserver -clients 32", BenchDeployment::ApiServer),
];

#[derive(Args, Debug)]
pub struct GoClientOptions {
    /// Rows to measure [default: all]
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(ROWS.iter().map(|row| row.name)))]
    rows: Vec<String>,
    /// Number of paired rounds; the table shows medians
    #[arg(long, default_value = "5")]
    rounds: NonZeroUsize,
    /// Length of one measurement
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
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

/// The output of the load generator. CPU times are per operation.
#[derive(Deserialize, Clone, Copy, Default, Debug)]
#[serde(rename_all = "camelCase")]
struct GoLoadSample {
    rate: f64,
    p50_us: f64,
    p99_us: f64,
    server_cpu_us: f64,
    generator_cpu_us: f64,
}

/// The servers on one side of the comparison, and the flags that the load generator needs to connect to them.
struct GoLoadTarget {
    flags: Vec<String>,
    _api_server: Option<OwnedProcess>,
    _cluster: BenchCluster,
}

struct GoClientBench<'a> {
    options: &'a GoClientOptions,
    ca: TempCa,
    client: TestIdentity,
}

impl GoClientBench<'_> {
    fn start(&self, program: &Path, dir: &Path, deployment: BenchDeployment) -> Result<GoLoadTarget> {
        let wrapper = if deployment == BenchDeployment::SlowDisk { SLOW_FLUSHES } else { "" };
        let wrapper: Vec<&str> = wrapper.split_whitespace().collect();
        let cluster = BenchCluster::with_mutual_tls(program, dir, &self.ca, &wrapper)?;
        let pids = cluster.members.iter().map(|member| Ok(member.pid()?.to_string())).collect::<Result<Vec<_>>>()?;
        let mut flags = vec![format!("-server-pids={}", pids.join(","))];
        let (mut endpoints, mut api_server) = (cluster.endpoints.join(","), None);
        if deployment == BenchDeployment::ApiServer {
            let port = free_port();
            let process = self.start_api_server(&endpoints, port, dir)?;
            flags.push(format!("-client-pids={}", process.id()));
            (endpoints, api_server) = (format!("https://{LOOPBACK}:{port}"), Some(process));
        }
        flags.push(format!("-endpoints={endpoints}"));
        Ok(GoLoadTarget { flags, _api_server: api_server, _cluster: cluster })
    }

    fn start_api_server(&self, endpoints: &str, port: u16, dir: &Path) -> Result<OwnedProcess> {
        let mut command = kube_apiserver::command(&self.options.kube_apiserver, endpoints, port, &self.client);
        command.arg("--etcd-certfile").arg(&self.client.cert).arg("--etcd-keyfile").arg(&self.client.key);
        command.arg("--etcd-cafile").arg(self.ca.ca()).arg("--client-ca-file").arg(self.ca.ca());
        // Disable API Priority and Fairness, which would limit the concurrency of the single user.
        command.arg("--enable-priority-and-fairness=false");
        OwnedProcess::spawn(command.stdin(Stdio::null()).stderr(File::create(dir.join("kube-apiserver.log"))?))
    }

    fn sample(&self, target: &GoLoadTarget, row: &GoClientRow, seconds: f64) -> Result<GoLoadSample> {
        let mut command = Command::new(&self.options.go_load);
        command.args(&target.flags).arg(format!("-duration={seconds}s")).arg("-cacert").arg(self.ca.ca());
        command.arg("-cert").arg(&self.client.cert).arg("-key").arg(&self.client.key);
        Ok(serde_json::from_str(&output(command.arg("-workload").args(row.load.split(' ')))?)?)
    }

    /// Measures both targets once per round, and returns one pair of samples for each round. The targets take turns going first.
    fn compare(&self, targets: &[GoLoadTarget; 2], row: &GoClientRow) -> Result<Vec<[GoLoadSample; 2]>> {
        // Warm up both sides with a short run, so that the startup work of one side does not affect the first sample of the other.
        for target in targets {
            self.sample(target, row, 0.1)?;
        }
        let mut pairs = vec![[GoLoadSample::default(); 2]; self.options.rounds.get()];
        for (round, pair) in pairs.iter_mut().enumerate() {
            for side in [round % 2, 1 - round % 2] {
                pair[side] = self.sample(&targets[side], row, self.options.seconds)?;
            }
        }
        Ok(pairs)
    }
}

/// Summarizes the samples as one table row and one chart row.
fn summarize(label: &str, pairs: &[[GoLoadSample; 2]], cores: f64) -> (String, PictureRow) {
    let own = |field: fn(&GoLoadSample) -> f64| median(pairs.iter().map(|[ours, _]| field(ours)).collect());
    let ratio = |field: fn(&GoLoadSample) -> f64| median(pairs.iter().map(|[a, b]| field(a) / field(b)).collect());
    // Compute the highest rate ratio that the load generator could reach. This is the ratio if the servers used no CPU time and the
    // generator had all cores.
    let ceiling = median(pairs.iter().map(|[ours, other]| cores * 1e6 / ours.generator_cpu_us / other.rate).collect());
    let (rate, rate_ratio, cpu_ratio) = (own(|one| one.rate), ratio(|one| one.rate), ratio(|one| one.server_cpu_us));
    let line = format!(
        "| {label} | {rate:.digits$} | {} | {} | {:.0} | {rate_ratio:.2} | {ceiling:.1} | {:.2} | {cpu_ratio:.2} |",
        milliseconds(own(|one| one.p50_us) / 1e3),
        milliseconds(own(|one| one.p99_us) / 1e3),
        own(|one| one.server_cpu_us),
        ratio(|one| one.p99_us),
        digits = usize::from(rate < 100.0),
    );
    (line, PictureRow { name: label.to_owned(), values: [Some(1.0 / rate_ratio), Some(cpu_ratio)] })
}

pub fn run(options: &GoClientOptions, programs: &BenchPrograms) -> Result<()> {
    ensure!((0.1..=600.0).contains(&options.seconds), "--seconds {}: give from 0.1 to 600", options.seconds);
    let (other, cores) = (options.other.program()?, std::thread::available_parallelism()?.get() as f64);
    let is_selected = |row: &&GoClientRow| options.rows.is_empty() || options.rows.iter().any(|name| name == row.name);
    let rows: Vec<&GoClientRow> = ROWS.iter().filter(is_selected).collect();
    let ca = TempCa::generate();
    let bench = GoClientBench { options, client: ca.issue("client"), ca };
    let (dir, mut chart_rows) =
        (std::env::temp_dir().join(format!("quorate-bench-{}", std::process::id())), Vec::new());
    println!("| Workload | Per second | p50 ms | p99 ms | CPU µs | Rate ratio | Ceiling | p99 ratio | CPU ratio |");
    println!("|---|---|---|---|---|---|---|---|---|");
    for rows in rows.chunk_by(|a, b| a.deployment == b.deployment) {
        let targets = [
            bench.start(&programs.node(), &dir.join("quorate"), rows[0].deployment)?,
            bench.start(other, &dir.join("other"), rows[0].deployment)?,
        ];
        for row in rows {
            let pairs = bench.compare(&targets, row).with_context(|| format!("the logs are in {}", dir.display()))?;
            let (line, chart_row) = summarize(row.label, &pairs, cores);
            println!("{line}");
            chart_rows.push(chart_row);
        }
        drop(targets);
        std::fs::remove_dir_all(&dir)?;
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

    #[test]
    fn a_result_row_shows_the_median_ratios_and_the_highest_ratio_that_the_generator_allows() {
        let sample = |rate: f64, server_cpu_us: f64| GoLoadSample {
            rate,
            p50_us: 2_000.0,
            p99_us: 9_000.0,
            server_cpu_us,
            generator_cpu_us: 100.0,
        };
        // The machine's speed differs between rounds, but the ratio within each pair does not.
        let pairs = [1.0, 4.0, 2.0].map(|speed| [sample(4e3 * speed, 50.0), sample(2e3 * speed, 200.0)]);
        let (line, chart_row) = summarize("Put", &pairs, 2.0);
        assert_eq!(line, "| Put | 8000 | 2.0 | 9.0 | 50 | 2.00 | 5.0 | 1.00 | 0.25 |");
        assert_eq!(chart_row.values, [Some(0.5), Some(0.25)]);
    }
}
