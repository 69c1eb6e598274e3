//! `cargo xtask bench transactions`: the latency of range reads while transactions across clusters write to their keys.

use std::num::{NonZeroU8, NonZeroU32};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use futures::future::try_join_all;
use quorate_proto::admin::v1::ConfigureRequest;
use quorate_proto::admin::v1::admin_client::AdminClient;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;
use quorate_proto::quorate::v1::{ExecuteRequest, Protocol, Share, TransactionState};
use tokio::runtime::Handle;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tonic::transport::{Channel, Endpoint};

use super::cluster::BenchCluster;
use super::programs::BenchPrograms;
use crate::poll;
use crate::transfers::put;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The number of keys that transactions write in rotation. It exceeds the number of transactions that are open at any time, so
/// transactions do not conflict.
const KEYS: usize = 200;
const OPEN_MAX: usize = KEYS / 2;
const READER_PAUSE: Duration = Duration::from_millis(20);
pub(super) const START_LIMIT: Duration = Duration::from_secs(60);
pub(super) const START_POLL: Duration = Duration::from_millis(200);

#[derive(Args, Debug)]
pub struct TransactionBenchOptions {
    /// Transactions to begin per second; the table shows the rate that was reached
    #[arg(long, default_value = "200")]
    rate: NonZeroU32,
    /// Concurrent readers, spread over the members of one participant
    #[arg(long, default_value = "3")]
    readers: NonZeroU8,
    /// Members in each of the three clusters
    #[arg(long, default_value = "3")]
    members: NonZeroU8,
    /// Duration of the measurement for one table row
    #[arg(long, default_value = "10s", value_parser = quorate_duration::parse)]
    duration: Duration,
}

/// The latency of each call, or `None` for a call that failed or was aborted.
#[derive(Default)]
struct CallLatencies(Vec<Option<Duration>>);

impl CallLatencies {
    fn columns(&self, elapsed: Duration) -> String {
        let mut sorted: Vec<Duration> = self.0.iter().flatten().copied().collect();
        sorted.sort_unstable();
        let ms = |percent: usize| sorted.get(sorted.len() * percent / 100).map_or(0.0, |one| one.as_secs_f64() * 1e3);
        let rate = sorted.len() as f64 / elapsed.as_secs_f64();
        format!("{rate:>9.0}{:>9.1}{:>9.1}{:>8}", ms(50), ms(99), self.0.len() - sorted.len())
    }
}

pub fn run(options: &TransactionBenchOptions, programs: &BenchPrograms) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let start = |name| BenchCluster::with_admin(&programs.node(), &dir.path().join(name), options.members.get());
    let clusters: Vec<BenchCluster> = NAMES.into_iter().map(start).collect::<Result<_>>()?;
    block_in_place(|| Handle::current().block_on(measure(options, &clusters)))
}

pub(super) fn channel(url: &str) -> Result<Channel> {
    Ok(Endpoint::from_shared(url.to_owned())?.connect_lazy())
}

async fn measure(options: &TransactionBenchOptions, clusters: &[BenchCluster]) -> Result<()> {
    let urls = clusters.iter().map(|cluster| cluster.endpoints.join(","));
    introduce(clusters, NAMES.into_iter().zip(urls)).await?;
    let coordinator = TransactionsClient::new(channel(&clusters[0].endpoints[0])?);
    poll::until("the first transaction", START_LIMIT, START_POLL, async || {
        ensure!(execute(coordinator.clone(), Protocol::ThreePhase, 0).await.is_some(), "it did not commit");
        Ok(())
    })
    .await?;
    let members = clusters[1].endpoints.iter().map(|url| channel(url)).collect::<Result<Vec<_>>>()?;
    let heading = |rate| format!("{rate:>9}{:>9}{:>9}{:>8}", "p50 ms", "p99 ms", "failed");
    println!("{:<10}{:>8}{}{}", "protocol", "readers", heading("commit/s"), heading("read/s"));
    for (name, protocol) in [("2PC", Protocol::TwoPhase), ("3PC", Protocol::ThreePhase)] {
        for readers in [0, usize::from(options.readers.get())] {
            let began = Instant::now();
            let until = began + options.duration;
            let reading = members.iter().cycle().take(readers).map(|member| tokio::spawn(read(member.clone(), until)));
            let (commits, reads) =
                tokio::join!(write(&coordinator, protocol, options.rate, until), try_join_all(reading));
            let (reads, elapsed) = (CallLatencies(reads?.concat()), began.elapsed());
            println!("{name:<10}{readers:>8}{}{}", commits?.columns(elapsed), reads.columns(elapsed));
        }
    }
    println!("Target: at 200 commits per second, no failed read and a read p99 below 1000 ms.");
    Ok(())
}

/// Configures each cluster with the names and URLs of the participants.
pub(super) async fn introduce(
    clusters: &[BenchCluster],
    participants: impl IntoIterator<Item = (&str, String)>,
) -> Result<()> {
    let settings = participants.into_iter().map(|(name, urls)| (format!("participant/{name}"), urls));
    let request = ConfigureRequest { settings: settings.collect() };
    for cluster in clusters {
        let mut admin = AdminClient::new(channel(&cluster.members[0].admin_url)?);
        let configure = async || Ok(admin.configure(request.clone()).await.map(drop)?);
        poll::until("the participants to be configured", START_LIMIT, START_POLL, configure).await?;
    }
    Ok(())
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

async fn write(
    coordinator: &TransactionsClient<Channel>,
    protocol: Protocol,
    rate: NonZeroU32,
    until: Instant,
) -> Result<CallLatencies> {
    let (mut ticks, mut open, mut latencies) =
        (interval(Duration::from_secs(1) / rate.get()), JoinSet::new(), Vec::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while Instant::now() < until {
        ticks.tick().await;
        if open.len() >= OPEN_MAX {
            latencies.extend(open.join_next().await.transpose()?);
        }
        open.spawn(execute(coordinator.clone(), protocol, latencies.len() + open.len()));
    }
    latencies.extend(open.join_all().await);
    Ok(CallLatencies(latencies))
}

async fn read(member: Channel, until: Instant) -> Vec<Option<Duration>> {
    let (mut kv, mut latencies) = (KvClient::new(member), Vec::new());
    let request = RangeRequest { key: "busy/".into(), range_end: "busy0".into(), ..Default::default() };
    while Instant::now() < until {
        let began = Instant::now();
        latencies.push(kv.range(request.clone()).await.ok().map(|_| began.elapsed()));
        sleep(READER_PAUSE).await;
    }
    latencies
}
