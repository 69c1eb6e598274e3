//! `cargo xtask bench control-plane`: large lists, sorted scans and many watchers, paired with etcd or another build.
//!
//! Each round starts a new cluster for each side of the comparison. The clusters run one at a time and in alternating order, so that
//! neither is slowed by the other's background work.

use std::num::NonZeroUsize;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;

use super::OtherServerArgs;
use super::cluster::BenchCluster;
use super::measure::{median, wait_for};
use super::programs::{BenchPrograms, output};

/// The rows of the table: the workloads of `quorate-e2e load` in the order in which they run, plus [`WATCHER_COST`] and [`MEMORY`].
const ROWS: [&str; 11] = [
    "sorted-scan",
    "unpaged-list",
    "paged-list",
    "fan-out",
    "catch-up",
    "puts",
    "idle-watchers",
    WATCHER_COST,
    "compare-and-swap",
    "delete-all",
    MEMORY,
];
/// The row that gives the duration of the `idle-watchers` workload as a percentage of the duration of `puts`. Both workloads run
/// several times on one cluster, in alternating order, and the row shows the median over those pairs.
const WATCHER_COST: &str = "idle-watcher-cost";
const WATCHER_COST_PAIRS: usize = 7;
const MEMORY: &str = "memory";
/// A second result of the memory row: the memory overhead per key, in resident bytes. It excludes the key, its value and the memory of
/// an empty member.
const KEY_OVERHEAD: &str = "bytes-per-key";
/// The combined size of one key and its value in the memory row.
const MEMORY_PAIR_BYTES: f64 = 23.0 + 256.0;
const MEMBERS: u8 = 3;
/// Time for checkpoints to finish and for freed memory to return to the kernel.
const SETTLING: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
pub struct ControlPlaneOptions {
    /// Number of keys with 1 KiB values
    #[arg(long, default_value = "100000")]
    keys: NonZeroUsize,
    /// Rows to measure [default: all except idle-watcher-cost and memory]
    #[arg(long, value_delimiter = ',', value_parser = ROWS)]
    rows: Vec<String>,
    /// Number of keys with 256-byte values in the memory row
    #[arg(long, default_value = "1000000")]
    memory_keys: NonZeroUsize,
    /// Number of paired rounds; the table shows medians
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    #[command(flatten)]
    other: OtherServerArgs,
}

/// The result of one row, and the CPU milliseconds that all members used for it, including its setup.
type RowSample = [f64; 2];

pub fn run(options: &ControlPlaneOptions, programs: &BenchPrograms) -> Result<()> {
    let other = options.other.program()?.to_owned();
    let is_default = |row: &&str| options.rows.is_empty() && ![WATCHER_COST, MEMORY].contains(row);
    let is_selected = |row: &&str| options.rows.iter().any(|name| name == row) || is_default(row);
    let rows: Vec<&str> = ROWS.into_iter().filter(is_selected).collect();
    let (servers, mut rounds) = ([programs.node(), other], Vec::new());
    for round in 0..options.rounds.get() {
        let mut pair = [Vec::new(), Vec::new()];
        for side in [round % 2, 1 - round % 2] {
            eprintln!("round {}: {}", round + 1, servers[side].display());
            // The memory row needs a cluster of its own.
            for rows in rows.chunk_by(|_, next| *next != MEMORY) {
                pair[side].extend(measure(&servers[side], &programs.e2e(), rows, options)?);
            }
        }
        rounds.push(pair);
    }
    let keys = if rows == [MEMORY] { options.memory_keys } else { options.keys };
    let other = servers[1].file_name().unwrap_or_default().display();
    println!("{keys} keys, median of {} paired rounds against {other}", options.rounds);
    println!("{:<18}{:>10}{:>10}{:>7}{:>10}{:>10}{:>7}", "row", "ours", "other", "ratio", "CPU ours", "other", "ratio");
    let overhead = rows.contains(&MEMORY).then_some(&KEY_OVERHEAD);
    for (at, row) in rows.iter().chain(overhead).enumerate() {
        print!("{row:<18}");
        for figure in 0..2 {
            let of = |pick: fn(f64, f64) -> f64| {
                median(rounds.iter().map(|[a, b]| pick(a[at][figure], b[at][figure])).collect())
            };
            print!("{:>10.1}{:>10.1}{:>7.2}", of(|ours, _| ours), of(|_, other| other), of(|ours, other| ours / other));
        }
        println!();
    }
    println!("Times are in ms, costs in percent, and memory in resident MiB per member. Lower is better.");
    println!("CPU time includes each row's setup.");
    Ok(())
}

fn measure(program: &Path, load: &Path, rows: &[&str], options: &ControlPlaneOptions) -> Result<Vec<RowSample>> {
    let dir = std::env::temp_dir().join(format!("quorate-bench-{}", std::process::id()));
    let cluster = BenchCluster::start(program, &dir, MEMBERS, &["--quota-backend-bytes", "8000000000"])?;
    let endpoints = cluster.endpoints.join(",");
    wait_for(load, &cluster, &["--endpoints", &endpoints, "--operation", "put"].map(str::to_owned), "the cluster")?;
    let (keys, value_bytes) = if rows == [MEMORY] { (options.memory_keys, "256") } else { (options.keys, "1024") };
    let run = |workload: &str| -> Result<RowSample> {
        let (mut command, before) = (Command::new(load), cluster.cpu_us()?);
        command.args(["load", "--endpoints", &endpoints, "--workload", workload]);
        command.args(["--keys", &keys.to_string(), "--value-bytes", value_bytes]);
        let output = output(&mut command).with_context(|| format!("the members' logs are in {}", dir.display()))?;
        Ok([output.trim().parse()?, (cluster.cpu_us()? - before) / 1e3])
    };
    let empty_mib = cluster.rss_mib()? / f64::from(MEMBERS);
    let [_, fill_cpu] = run("fill")?;
    let samples = if rows == [MEMORY] {
        std::thread::sleep(SETTLING);
        let mib = cluster.rss_mib()? / f64::from(MEMBERS);
        let overhead = (mib - empty_mib) * f64::from(1 << 20) / keys.get() as f64 - MEMORY_PAIR_BYTES;
        vec![[mib, fill_cpu], [overhead, fill_cpu]]
    } else {
        rows.iter().map(|&row| if row == WATCHER_COST { watcher_cost(run) } else { run(row) }).collect::<Result<_>>()?
    };
    drop(cluster);
    std::fs::remove_dir_all(dir)?;
    Ok(samples)
}

fn watcher_cost(run: impl Fn(&str) -> Result<RowSample>) -> Result<RowSample> {
    let (mut percents, mut cpu) = (Vec::new(), 0.0);
    for pair in 0..WATCHER_COST_PAIRS {
        let mut times = [0.0; 2];
        for side in [pair % 2, 1 - pair % 2] {
            let sample = run(["idle-watchers", "puts"][side])?;
            times[side] = sample[0];
            cpu += sample[1];
        }
        percents.push(100.0 * times[0] / times[1]);
    }
    Ok([median(percents), cpu])
}
