//! Compares a three-member cluster with etcd or another Quorate build, on the same machine and in the same run.
//!
//! Absolute times drift, so each round measures both sides, in alternating order, and the result is the median of the paired ratios.
//! Server CPU time is read from /proc before and after each round and excludes the load generator.

use std::path::Path;

use anyhow::{Context, Result};

use super::BenchmarkArgs;
use super::cluster::BenchCluster;
use super::measure::{Measurement, measure, median, wait_for};
use super::programs::BenchPrograms;

pub const OPERATIONS: [&str; 3] = ["put", "range", "keep-alive"];
const SECONDS_DEFAULT: f64 = 3.0;
const PREPARE_SECONDS: f64 = 0.2;

fn call(cluster: &BenchCluster, operation: &str) -> Vec<String> {
    ["--endpoints", &cluster.endpoints.join(","), "--operation", operation].map(str::to_owned).to_vec()
}

pub fn run(args: &BenchmarkArgs, programs: &BenchPrograms) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("quorate-bench-{}", std::process::id()));
    let name = if args.other.against.is_some() { "the other build" } else { "etcd" };
    let theirs = BenchCluster::start(args.other.program()?, &dir.join("other"), 3, &[])?;
    let ours = BenchCluster::start(&programs.node(), &dir.join("quorate"), 3, &[])?;
    let load = programs.e2e();
    wait_for(&load, &theirs, &call(&theirs, "put"), name)?;
    wait_for(&load, &ours, &call(&ours, "put"), "quorate")?;
    let mut table = vec![format!(
        "{:<10} {:>7}  {:>9} {:>8} {:>8} {:>8} {:>7} | {:>6} {:>6} {:>6} {:>6} {:>6}",
        "op", "clients", "ops/s", "p50 µs", "p99 µs", "CPU µs", "MiB", "rate", "p50", "p99", "CPU", "RSS"
    )];
    println!(
        "ours (median)                                                 | ours / {name}, median of {} paired rounds",
        args.rounds
    );
    println!("{}", table[0]);
    for operation in &args.operations {
        // A short unmeasured run creates the data that the operation needs.
        measure(&load, &ours, &call(&ours, operation), 1, PREPARE_SECONDS)?;
        if let Err(error) = measure(&load, &theirs, &call(&theirs, operation), 1, PREPARE_SECONDS) {
            // An older build may not support the operation.
            let text = error.to_string();
            let why = text.rsplit("Error: ").next().and_then(|why| why.lines().next()).unwrap_or_default();
            println!("{operation:<10} skipped, because {name} does not support it: {why}");
            continue;
        }
        for &clients in &args.clients {
            let row = row(&load, &ours, &theirs, operation, clients, args)?;
            println!("{row}");
            table.push(row);
        }
    }
    println!("rate: higher is better; p50, p99, CPU per operation and RSS: lower is better");
    if let Some(out) = &args.out {
        std::fs::write(out, table.join("\n") + "\n").with_context(|| format!("cannot write {}", out.display()))?;
    }
    drop((ours, theirs));
    std::fs::remove_dir_all(dir)?;
    Ok(())
}

fn row(
    load: &Path,
    ours: &BenchCluster,
    theirs: &BenchCluster,
    operation: &str,
    clients: usize,
    args: &BenchmarkArgs,
) -> Result<String> {
    let seconds = args.seconds.unwrap_or(SECONDS_DEFAULT);
    let (mut mine, mut ratios) = (Vec::new(), Vec::new());
    for round in 0..args.rounds {
        let run = |cluster: &BenchCluster| measure(load, cluster, &call(cluster, operation), clients, seconds);
        let (a, b) = if round % 2 == 0 {
            let a = run(ours)?;
            (a, run(theirs)?)
        } else {
            let b = run(theirs)?;
            (run(ours)?, b)
        };
        mine.push(a);
        ratios.push(Measurement {
            rate: a.rate / b.rate,
            p50: a.p50 / b.p50,
            p99: a.p99 / b.p99,
            cpu: a.cpu / b.cpu,
            rss: a.rss / b.rss,
        });
    }
    let of = |rounds: &[Measurement], field: fn(&Measurement) -> f64| median(rounds.iter().map(field).collect());
    Ok(format!(
        "{operation:<10} {clients:>7}  {:>9.0} {:>8.0} {:>8.0} {:>8.1} {:>7.0} | {:>6.2} {:>6.2} {:>6.2} {:>6.2} {:>6.2}",
        of(&mine, |r| r.rate),
        of(&mine, |r| r.p50),
        of(&mine, |r| r.p99),
        of(&mine, |r| r.cpu),
        of(&mine, |r| r.rss),
        of(&ratios, |r| r.rate),
        of(&ratios, |r| r.p50),
        of(&ratios, |r| r.p99),
        of(&ratios, |r| r.cpu),
        of(&ratios, |r| r.rss),
    ))
}
