//! `cargo xtask bench transactions`: the latency of range reads while transactions across clusters write to their keys.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::try_join_all;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;
use quorate_proto::quorate::v1::{ExecuteRequest, Protocol, Share, TransactionState};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tonic::transport::Channel;

use super::cluster::BenchCluster;
use super::rounds::percentiles_ms;
use super::setup::{BenchSetup, wait_for};
use super::table::ResultTable;
use crate::transfers::put;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The number of keys that transactions write in rotation. It exceeds the number of transactions that are open at any
/// time, so transactions do not conflict.
const KEYS: usize = 200;
const OPEN_MAX: usize = KEYS / 2;
const READER_PAUSE: Duration = Duration::from_millis(20);
/// The number of transactions to begin per second. The table shows the rate that was reached.
const RATE: u32 = 200;

/// The latency of each call, or `None` for a call that failed or was aborted.
type CallLatencies = Vec<Option<Duration>>;

pub async fn run(setup: &BenchSetup) -> Result<()> {
    let clusters = try_join_all(NAMES.map(|_| BenchCluster::start(setup, 3, &[]))).await?;
    let participants: Vec<_> = NAMES.into_iter().zip(clusters.iter().map(BenchCluster::endpoints)).collect();
    for cluster in &clusters {
        cluster.administrator().await?.add_participants(&participants).await?;
    }
    let coordinator = TransactionsClient::new(clusters[0].channels()?.remove(0));
    let first = async || execute(coordinator.clone(), Protocol::ThreePhase, 0).await.context("it did not commit");
    wait_for("the first transaction", first).await?;
    // Each member of one participant gets one reader.
    let members = clusters[1].channels()?;
    let mut table = ResultTable::new(
        "Protocol | Readers | Commits/s | p50 ms | p99 ms | Failed | Reads/s | p50 ms | p99 ms | Failed",
    );
    for (name, protocol) in [("2PC", Protocol::TwoPhase), ("3PC", Protocol::ThreePhase)] {
        for readers in [0, members.len()] {
            let began = Instant::now();
            let until = began + setup.duration;
            let reading = members[..readers].iter().map(|member| tokio::spawn(read(member.clone(), until)));
            let (commits, reads) = tokio::join!(write(&coordinator, protocol, until), try_join_all(reading));
            let elapsed = began.elapsed();
            let figures = [commits?, reads?.concat()].map(|calls| summarize(&calls, elapsed));
            table.row(&[name, &readers.to_string()], &figures.concat());
        }
    }
    Ok(())
}

/// Returns the rate, p50 and p99 of the successful calls, and the number of failed calls.
fn summarize(calls: &CallLatencies, elapsed: Duration) -> [f64; 4] {
    let succeeded = calls.iter().flatten().count();
    let [p50, p99] = percentiles_ms(calls.iter().flatten().copied(), [50, 99]);
    [succeeded as f64 / elapsed.as_secs_f64(), p50, p99, (calls.len() - succeeded) as f64]
}

async fn execute(mut coordinator: TransactionsClient<Channel>, protocol: Protocol, number: usize) -> Option<Duration> {
    let operations = vec![put(format!("busy/{:03}", number % KEYS), number.to_string())];
    let share =
        |name: &&str| Share { participant: (*name).to_owned(), operations: operations.clone(), compare: vec![] };
    let shares = NAMES.iter().take(if protocol == Protocol::ThreePhase { 3 } else { 2 }).map(share).collect();
    let began = Instant::now();
    let response =
        coordinator.execute(ExecuteRequest { shares, protocol: protocol.into(), ..Default::default() }).await;
    (response.ok()?.get_ref().state() == TransactionState::Committed).then(|| began.elapsed())
}

async fn write(coordinator: &TransactionsClient<Channel>, protocol: Protocol, until: Instant) -> Result<CallLatencies> {
    let (mut ticks, mut open, mut latencies) = (interval(Duration::from_secs(1) / RATE), JoinSet::new(), Vec::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while Instant::now() < until {
        ticks.tick().await;
        if open.len() >= OPEN_MAX {
            latencies.extend(open.join_next().await.transpose()?);
        }
        open.spawn(execute(coordinator.clone(), protocol, latencies.len() + open.len()));
    }
    latencies.extend(open.join_all().await);
    Ok(latencies)
}

async fn read(member: Channel, until: Instant) -> CallLatencies {
    let (mut kv, mut latencies) = (KvClient::new(member), Vec::new());
    let request = RangeRequest { key: "busy/".into(), range_end: "busy0".into(), ..Default::default() };
    while Instant::now() < until {
        let began = Instant::now();
        latencies.push(kv.range(request.clone()).await.ok().map(|_| began.elapsed()));
        sleep(READER_PAUSE).await;
    }
    latencies
}
