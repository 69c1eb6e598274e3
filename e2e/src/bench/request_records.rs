//! `cargo xtask bench request-records`: measures the cost of load accounting, limits and the audit log. The results are ratios between
//! paired runs.

use std::io::{BufRead, BufReader};
use std::num::NonZeroUsize;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_proto::quorate::v1::quotas_client::QuotasClient;
use quorate_proto::quorate::v1::{Quota, QuotaAmount, SetQuotaRequest};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::cluster::BenchCluster;
use super::measure::{Measurement, measure, median, wait_for};
use super::programs::BenchPrograms;
use super::transactions::{START_LIMIT, START_POLL, channel};
use crate::poll;

/// Request limits that the load never reaches, so that only the cost of checking them is measured.
const LIMITS: [(&str, u64); 3] =
    [("bytes", 1 << 30), ("writes-per-second", 1_000_000), ("write-bytes-per-second", 1 << 30)];

#[derive(Args, Debug)]
pub struct RecordBenchOptions {
    /// Concurrent writers. A multiple of 24 spreads them evenly over the members
    #[arg(long, default_value = "72")]
    clients: NonZeroUsize,
    /// Number of paired rounds; the table shows medians
    #[arg(long, default_value = "9")]
    rounds: NonZeroUsize,
    /// Length of one measurement
    #[arg(long, default_value_t = 1.5)]
    seconds: f64,
}

pub fn run(options: &RecordBenchOptions, programs: &BenchPrograms) -> Result<()> {
    println!("{} writers, median of {} paired rounds", options.clients, options.rounds);
    println!(
        "{:<22}{:>10}{:>10}{:>7}{:>12}{:>10}{:>7}",
        "with", "puts/s", "without", "ratio", "CPU µs/put", "without", "ratio"
    );
    let dir = tempfile::tempdir()?;
    let start = |name: &str, flags: &[&str]| {
        let cluster = BenchCluster::start(&programs.node(), &dir.path().join(name), 3, flags)?;
        wait_for(&programs.e2e(), &cluster, &endpoints(&cluster), name).map(|()| cluster)
    };
    // Start new clusters for each comparison, so that both sides hold the same amount of data.
    let accounted = [start("accounted", &[])?, start("unaccounted", &["--disable-load-accounting"])?];
    block_in_place(|| Handle::current().block_on(set_limits(&accounted[0])))?;
    compare("accounting and limits", &accounted, options, programs)?;
    drop(accounted);
    let logged = [start("logged", &["--audit-log-level=writes"])?, start("unlogged", &[])?];
    compare("every write logged", &logged, options, programs)?;
    println!("The audit log received {} records and dropped none.", count_records(&logged[0])?);
    println!(
        "Targets: at least 0.97 of the baseline throughput with load accounting and limits, and at least 0.90 with every write in the audit log."
    );
    Ok(())
}

fn endpoints(cluster: &BenchCluster) -> [String; 2] {
    ["--endpoints".to_owned(), cluster.endpoints.join(",")]
}

async fn set_limits(cluster: &BenchCluster) -> Result<()> {
    let limits = LIMITS.map(|(resource, amount)| QuotaAmount { resource: resource.into(), amount }).into();
    let quota = Some(Quota { name: "bench".into(), prefixes: vec!["k".into()], limits, ..Quota::default() });
    let client = QuotasClient::new(channel(&cluster.endpoints[0])?);
    let set = async || anyhow::Ok(client.clone().set(SetQuotaRequest { quota: quota.clone() }).await?);
    poll::until("cluster version 0.4", START_LIMIT, START_POLL, set).await.map(drop)
}

fn compare(
    name: &str,
    sides: &[BenchCluster; 2],
    options: &RecordBenchOptions,
    programs: &BenchPrograms,
) -> Result<()> {
    let mut samples = [Vec::new(), Vec::new()];
    for side in (0..options.rounds.get()).flat_map(|round| [round % 2, 1 - round % 2]) {
        let cluster = &sides[side];
        samples[side].push(measure(
            &programs.e2e(),
            cluster,
            &endpoints(cluster),
            options.clients.get(),
            options.seconds,
        )?);
    }
    let columns = |figure: fn(&Measurement) -> f64| {
        let [with, without] = &samples;
        let ratio = median(with.iter().zip(without).map(|(with, without)| figure(with) / figure(without)).collect());
        let [with, without] = [with, without].map(|samples| median(samples.iter().map(figure).collect()));
        format!("{with:>10.0}{without:>10.0}{ratio:>7.2}")
    };
    println!("{name:<22}{}  {}", columns(|one| one.rate), columns(|one| one.cpu));
    Ok(())
}

/// Counts the audit log records of all members. Fails if any record was dropped, because the benchmark would then understate the cost
/// of logging.
fn count_records(cluster: &BenchCluster) -> Result<usize> {
    let mut count = 0;
    for member in &cluster.members {
        for line in BufReader::new(std::fs::File::open(&member.log)?).lines() {
            let line = line?;
            ensure!(!line.contains("\"dropped_total\""), "{} has dropped records: {line}", member.name);
            count += usize::from(line.contains("\"log\":\"audit\""));
        }
    }
    ensure!(count > 0, "the audit log is empty");
    Ok(count)
}
