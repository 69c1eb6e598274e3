//! `cargo xtask bench counts`: what three members do for a request that arrives alone.
//!
//! Unlike times, these counts hardly depend on other load on the machine. They include heartbeats and other background
//! work, so they are comparable only at the same rate. Both servers use their default timing.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result};

use super::OtherServerArgs;
use super::cluster::BenchCluster;
use super::idle::settled_clusters;
use super::load::{LoadRound, leader_first};
use super::rounds::PairedRounds;
use super::setup::{BenchSetup, output};
use super::table::ResultTable;

/// The name of each row, its operation, its requests per second, and the member that gets them. The leader is 0.
const WORKLOADS: [(&str, &str, u32, usize); 5] = [
    ("Put", "put", 100, 0),
    ("Put", "put", 10, 0),
    ("Get", "range", 100, 0),
    ("Get on a follower", "range", 100, 1),
    ("Keep-alive", "keep-alive", 100, 0),
];
const TRACEPOINTS: [&str; 3] = ["raw_syscalls:sys_enter", "syscalls:sys_enter_fsync", "syscalls:sys_enter_fdatasync"];

/// A counter for each thread or connection.
type Counters = BTreeMap<String, f64>;

/// Threads and connections that have ended meanwhile are left out.
fn growth(before: &Counters, after: &Counters) -> f64 {
    after.iter().map(|(name, count)| count - before.get(name).unwrap_or(&0.0)).sum()
}

fn number_after(text: &str, label: &str) -> Option<f64> {
    text.split_once(label)?.1.split_whitespace().next()?.parse().ok()
}

/// The voluntary context switches, the CPU time in nanoseconds, and the packets with data between members.
fn counters(cluster: &BenchCluster) -> Result<[Counters; 3]> {
    let [mut switches, mut cpu_ns, mut packets] = <[Counters; 3]>::default();
    for member in &cluster.members {
        for thread in std::fs::read_dir(format!("/proc/{}/task", member.pid()?))?.flatten() {
            let read = |file: &str, label: &str| {
                let text = std::fs::read_to_string(thread.path().join(file)).ok()?;
                Some((thread.path().display().to_string(), number_after(&text, label)?))
            };
            switches.extend(read("status", "\nvoluntary_ctxt_switches:"));
            cpu_ns.extend(read("schedstat", ""));
        }
        let filter = format!("sport = :{0} or dport = :{0}", member.ports.peer);
        for line in output(Command::new("ss").args(["-tinHO", &filter]))?.lines() {
            let addresses: String = line.split_whitespace().skip(3).take(2).collect();
            packets.extend(number_after(line, "data_segs_out:").map(|count| (addresses, count)));
        }
    }
    Ok([switches, cpu_ns, packets])
}

fn requests_of(generator: &mut Command) -> Result<f64> {
    Ok(serde_json::from_str::<LoadRound>(&output(generator)?)?.operations as f64)
}

/// Returns the system calls and the flushes per request. Tracing costs CPU time, so this needs a run of its own.
fn traced(cluster: &BenchCluster, generator: &Command, setup: &BenchSetup) -> Result<[f64; 2]> {
    let pids: Vec<String> =
        cluster.members.iter().map(|member| Ok(member.pid()?.to_string())).collect::<Result<_>>()?;
    let (mut perf, path) = (Command::new("perf"), setup.dir.join("perf.csv"));
    perf.args(["stat", "-x,", "-e", &TRACEPOINTS.join(","), "-p", &pids.join(","), "-o"]).arg(&path);
    perf.arg("--").arg(generator.get_program()).args(generator.get_args());
    let requests = requests_of(&mut perf).context("cannot count system calls; this needs perf and root")?;
    let report = std::fs::read_to_string(&path)?;
    let [calls, full, data] = TRACEPOINTS.map(|event| {
        let count = report.lines().find(|line| line.contains(event)).and_then(|line| line.split(',').next());
        count.and_then(|count| count.parse::<f64>().ok()).with_context(|| format!("perf has not counted {event}"))
    });
    Ok([calls? / requests, (full? + data?) / requests])
}

pub async fn run(other: &OtherServerArgs, setup: &BenchSetup) -> Result<()> {
    let clusters = settled_clusters(other, setup).await?;
    let columns = ["Context switches", "System calls", "Peer packets", "Flushes", "CPU µs"];
    let columns = columns.map(|name| format!("{name} | {}", other.name())).join(" | ");
    let mut table = ResultTable::new(&format!("Request | Per second | {columns} | CPU ratio"));
    for (name, operation, rate, member) in WORKLOADS {
        let rounds = PairedRounds::run(setup.rounds, &clusters, async |cluster| {
            let urls = leader_first(cluster.members.iter().map(|member| member.client_url.clone()).collect()).await;
            let generator = |ms: u128| {
                let mut generator = cluster.generator(&urls[member], 1);
                generator.args([
                    format!("--operation={operation}"),
                    format!("--rate={rate}"),
                    format!("--duration={ms}ms"),
                ]);
                generator
            };
            // The first run of keep-alives grants their leases.
            requests_of(&mut generator(100))?;
            let [calls, flushes] = traced(cluster, &generator(setup.duration.as_millis()), setup)?;
            let before = counters(cluster)?;
            let requests = requests_of(&mut generator(setup.duration.as_millis()))?;
            let after = counters(cluster)?;
            let [switches, cpu_ns, packets] = [0, 1, 2].map(|at| growth(&before[at], &after[at]) / requests);
            Ok([switches, calls, packets, flushes, cpu_ns / 1e3])
        })
        .await?;
        let pairs = (0..5).flat_map(|at| rounds.compare(|sample| sample[at]).into_iter().take(2));
        table.row(&[name, &rate.to_string()], &Vec::from_iter(pairs.chain([rounds.ratio(|sample| sample[4])])));
    }
    Ok(())
}
