//! `cargo xtask bench request-records`: the cost of load accounting, limits, the audit log and tracing.

use std::io::{BufRead, BufReader};

use anyhow::{Result, ensure};

use super::cluster::BenchCluster;
use super::load::EVEN_CLIENTS;
use super::rounds::PairedRounds;
use super::setup::BenchSetup;
use super::table::ResultTable;
use crate::admin::HIGH_RATES;

pub async fn run(setup: &BenchSetup) -> Result<()> {
    let mut table = ResultTable::new("With | Puts/s | Without | Ratio | CPU µs per put | Without | Ratio");
    let mut compare = async |name: &str, sides: &[BenchCluster; 2]| {
        let rounds =
            PairedRounds::run(setup.rounds, sides, async |side| side.load(EVEN_CLIENTS, setup.duration, &[])).await?;
        table.row(&[name], &[rounds.compare(|one| one.rate), rounds.compare(|one| one.server_cpu_us)].concat());
        anyhow::Ok(())
    };
    // Start new clusters for each comparison, so that both sides hold the same amount of data.
    let start = async |flags: &[&str]| BenchCluster::start(setup, 3, flags).await;
    let accounted = [start(&[]).await?, start(&["--disable-load-accounting"]).await?];
    let limits = [[("bytes", 1 << 30)].as_slice(), &HIGH_RATES].concat();
    accounted[0].administrator().await?.set_quota("k", &[], &limits).await?;
    compare("Accounting and limits", &accounted).await?;
    drop(accounted);
    // No request is sampled, so the members never connect to this address.
    let traced = ["--enable-distributed-tracing", "--distributed-tracing-address=127.0.0.1:1"];
    compare("Tracing, nothing sampled", &[start(&traced).await?, start(&[]).await?]).await?;
    let logged = [start(&["--audit-log-level=writes"]).await?, start(&[]).await?];
    compare("Every write logged", &logged).await?;
    println!("\nThe audit log received {} records and dropped none.", count_records(&logged[0])?);
    Ok(())
}

/// Counts the audit log records of all members. Fails if any record was dropped, because the benchmark would then
/// understate the cost of logging.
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
