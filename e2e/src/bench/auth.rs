//! `cargo xtask bench auth`: measures the effect of authentication and concurrent logins on puts. The results are ratios between paired
//! runs.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use clap::Args;

use super::cluster::BenchCluster;
use super::measure::{Measurement, measure, median, wait_for};
use super::programs::{BenchPrograms, output};

/// The etcdctl commands that create the users. The load runs as a user with a prefix permission, because root skips the range checks.
const SETUP: [&str; 8] = [
    "user add root --no-password",
    "role add root",
    "user grant-role root root",
    "role add bench",
    "role grant-permission bench readwrite k --prefix",
    "user add bench:bench",
    "user grant-role bench bench",
    "auth enable",
];

#[derive(Args, Debug)]
pub struct AuthBenchOptions {
    /// Concurrent writers. A multiple of 24 spreads them evenly over the members
    #[arg(long, default_value = "72")]
    clients: NonZeroUsize,
    /// Concurrent logins
    #[arg(long, default_value = "100")]
    logins: NonZeroUsize,
    /// Number of paired rounds; the table shows medians
    #[arg(long, default_value = "5")]
    rounds: NonZeroUsize,
    /// Length of one measurement
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// The etcdctl that creates the users; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM")]
    etcdctl: PathBuf,
}

fn load_flags(cluster: &BenchCluster, more: &str) -> Vec<String> {
    format!("--endpoints {} {more}", cluster.endpoints.join(",")).split_whitespace().map(str::to_owned).collect()
}

pub fn run(options: &AuthBenchOptions, programs: &BenchPrograms) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("quorate-bench-{}", std::process::id()));
    let start = |name: &str| {
        let cluster = BenchCluster::start(&programs.node(), &dir.join(name), 3, &[])?;
        wait_for(&programs.e2e(), &cluster, &load_flags(&cluster, ""), name).map(|()| cluster)
    };
    let (open, secured) = (start("open")?, start("secured")?);
    for words in SETUP {
        output(Command::new(&options.etcdctl).args(["--endpoints", &secured.endpoints[0]]).args(words.split(' ')))?;
    }
    let user = "--user bench:bench";
    let logins = format!("{user} --logins {}", options.logins);
    let failures = format!("{logins} --wrong-password");
    println!("{} writers, {} logins, median of {} paired rounds", options.clients, options.logins, options.rounds);
    println!(
        "{:<16}{:>10}{:>10}{:>7}{:>10}{:>10}{:>7}",
        "with", "puts/s", "without", "ratio", "p99 µs", "without", "ratio"
    );
    for (name, sides) in [
        ("authentication", [(&secured, user), (&open, "")]),
        ("logins", [(&secured, &logins), (&secured, user)]),
        ("failing logins", [(&secured, &failures), (&secured, user)]),
    ] {
        let mut samples = [Vec::new(), Vec::new()];
        for side in (0..options.rounds.get()).flat_map(|round| [round % 2, 1 - round % 2]) {
            let (cluster, flags) = sides[side];
            samples[side].push(measure(
                &programs.e2e(),
                cluster,
                &load_flags(cluster, flags),
                options.clients.get(),
                options.seconds,
            )?);
        }
        println!("{name:<16}{}{}", columns(&samples, |one| one.rate), columns(&samples, |one| one.p99));
    }
    println!(
        "Targets: authentication keeps at least 0.90 of the baseline throughput, and logins raise p99 latency by a factor of at most 2.00."
    );
    drop((open, secured));
    Ok(std::fs::remove_dir_all(dir)?)
}

fn columns([with, without]: &[Vec<Measurement>; 2], figure: fn(&Measurement) -> f64) -> String {
    let ratio = median(with.iter().zip(without).map(|(with, without)| figure(with) / figure(without)).collect());
    let [with, without] = [with, without].map(|samples| median(samples.iter().map(figure).collect()));
    format!("{with:>10.0}{without:>10.0}{ratio:>7.2}")
}
