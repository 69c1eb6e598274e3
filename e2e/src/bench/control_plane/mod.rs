//! `cargo xtask bench control-plane`: large lists, sorted scans and many watchers, paired with etcd or another build.
//!
//! Each round starts a new cluster for each side of the comparison. The clusters run one at a time and in alternating
//! order, so that neither is slowed by the other's background work.

mod workloads;

use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};

use super::OtherServerArgs;
use super::cluster::BenchCluster;
use super::fill::StoreFill;
use super::load::leader_first;
use super::rounds::PairedRounds;
use super::setup::BenchSetup;
use super::table::ResultTable;
use workloads::{ControlPlaneClient, TIMEOUT};

const MEMBERS: u8 = 3;
const FLAGS: [&str; 1] = ["--quota-backend-bytes=8000000000"];
const IDLE_WATCHERS: usize = 10_000;
const WATCHER_COST_ROUNDS: NonZeroUsize = NonZeroUsize::new(7).expect("7 is not zero");
/// Time for checkpoints to finish and for freed memory to return to the kernel.
const SETTLING: Duration = Duration::from_secs(10);

/// The rows of the table, in the order in which they run.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum ControlPlaneRow {
    /// Median latency of sequential puts while 4 clients query the newest key
    SortedScan,
    /// Highest latency of sequential puts during 3 concurrent unpaged lists
    UnpagedList,
    /// List in pages of 500 at an older revision
    PagedList,
    /// 1,000 prefix watchers catch up on 20,000 revisions
    CatchUp,
    /// 5,000 puts by 16 clients
    Puts,
    /// The same puts with 10,000 idle prefix watchers
    IdleWatchers,
    /// The duration of idle-watchers as a percentage of the duration of puts, from 7 paired rounds on one cluster
    IdleWatcherCost,
    /// 10,000 compare-and-swaps by 64 clients
    CompareAndSwap,
    /// Median latency of sequential puts while all keys are deleted and compacted
    DeleteAll,
    /// Resident memory per member and per key, on a separate cluster
    Memory,
}

#[derive(Args, Debug)]
pub struct ControlPlaneOptions {
    /// Number of keys with 1 KiB values
    #[arg(long, default_value = "100000")]
    keys: NonZeroUsize,
    /// Rows to measure; times are in milliseconds [default: all except idle-watcher-cost and memory]
    #[arg(long, value_delimiter = ',')]
    rows: Vec<ControlPlaneRow>,
    /// Number of keys with 256-byte values in the memory row
    #[arg(long, default_value = "1000000")]
    memory_keys: NonZeroUsize,
    #[command(flatten)]
    other: OtherServerArgs,
}

/// The result of one row, and the CPU time that all members used for it, including its setup.
struct RowSample {
    name: String,
    result: f64,
    cpu_ms: f64,
}

pub async fn run(options: &ControlPlaneOptions, setup: &BenchSetup) -> Result<()> {
    use ControlPlaneRow::{IdleWatcherCost, Memory};
    let is_selected = |row| options.rows.contains(&row) || options.rows.is_empty() && row != IdleWatcherCost;
    let rows = ControlPlaneRow::value_variants().iter().copied();
    let rows: Vec<_> = rows.filter(|&row| row != Memory && is_selected(row)).collect();
    let rounds = PairedRounds::run(setup.rounds, &[&setup.node(), options.other.program()?], async |program| {
        eprintln!("measuring {}", program.display());
        let mut samples = Vec::new();
        if !rows.is_empty() {
            samples.extend(measure_rows(setup, program, &rows, options.keys.get()).await?);
        }
        if options.rows.contains(&Memory) {
            samples.extend(measure_memory(setup, program, options.memory_keys.get()).await?);
        }
        Ok(samples)
    })
    .await?;
    let other = options.other.name();
    let mut table = ResultTable::new(&format!("Row | Quorate | {other} | Ratio | CPU ms | {other} | Ratio"));
    for (at, row) in rounds.samples(0).take(1).flatten().enumerate() {
        let figures = [rounds.compare(|rows| rows[at].result), rounds.compare(|rows| rows[at].cpu_ms)];
        table.row(&[&row.name], &figures.concat());
    }
    Ok(())
}

async fn leader(cluster: &BenchCluster) -> String {
    leader_first(cluster.members.iter().map(|member| member.client_url.clone()).collect()).await.remove(0)
}

async fn measure_rows(
    setup: &BenchSetup,
    program: &Path,
    rows: &[ControlPlaneRow],
    keys: usize,
) -> Result<Vec<RowSample>> {
    let cluster = BenchCluster::start_program(setup, program, MEMBERS, &FLAGS).await?;
    let (store, mut samples) = (StoreFill::pods(keys, 1024), Vec::new());
    store.write(&leader(&cluster).await).await?;
    for &row in rows {
        let name = row.to_possible_value().context("the row has no name")?.get_name().to_owned();
        let (before, client) = (cluster.cpu_us()?, ControlPlaneClient::connect(leader(&cluster).await, store).await?);
        let result = tokio::time::timeout(TIMEOUT, run_workload(&client, row)).await?.context(name.clone())?;
        samples.push(RowSample { name, result, cpu_ms: (cluster.cpu_us()? - before) / 1e3 });
    }
    Ok(samples)
}

async fn run_workload(client: &ControlPlaneClient, row: ControlPlaneRow) -> Result<f64> {
    match row {
        ControlPlaneRow::SortedScan => client.sorted_scan().await,
        ControlPlaneRow::UnpagedList => client.unpaged_list().await,
        ControlPlaneRow::PagedList => client.paged_list().await,
        ControlPlaneRow::CatchUp => client.catch_up().await,
        ControlPlaneRow::Puts => client.puts_with_watchers(0).await,
        ControlPlaneRow::IdleWatchers => client.puts_with_watchers(IDLE_WATCHERS).await,
        ControlPlaneRow::IdleWatcherCost => {
            let puts = async |&watchers: &usize| client.puts_with_watchers(watchers).await;
            Ok(100.0 * PairedRounds::run(WATCHER_COST_ROUNDS, &[IDLE_WATCHERS, 0], puts).await?.ratio(|ms| *ms))
        }
        ControlPlaneRow::CompareAndSwap => client.compare_and_swap().await,
        ControlPlaneRow::DeleteAll => client.delete_all().await,
        ControlPlaneRow::Memory => unreachable!("the memory row has its own cluster"),
    }
}

/// Returns the memory per member, and the overhead per key. The overhead excludes the key, its value and the memory of
/// an empty member.
async fn measure_memory(setup: &BenchSetup, program: &Path, keys: usize) -> Result<[RowSample; 2]> {
    let cluster = BenchCluster::start_program(setup, program, MEMBERS, &FLAGS).await?;
    let member_mib = || anyhow::Ok(cluster.rss_mib()? / f64::from(MEMBERS));
    let (store, empty_mib, before) = (StoreFill::pods(keys, 256), member_mib()?, cluster.cpu_us()?);
    store.write(&leader(&cluster).await).await?;
    let cpu_ms = (cluster.cpu_us()? - before) / 1e3;
    tokio::time::sleep(SETTLING).await;
    let (mib, pair_bytes) = (member_mib()?, (store.key)(0).len() + store.value_bytes);
    let overhead = (mib - empty_mib) * f64::from(1 << 20) / keys as f64 - pair_bytes as f64;
    Ok([("MiB per member", mib), ("Bytes per key", overhead)].map(|(name, result)| RowSample {
        name: name.to_owned(),
        result,
        cpu_ms,
    }))
}
