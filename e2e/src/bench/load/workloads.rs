//! Control-plane workloads: large lists, sorted scans and many watchers. The result of each workload is a single duration, and lower is
//! better.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::chaos::members::channel;

const TIMEOUT: Duration = Duration::from_secs(900);
const PREFIX: &str = "/registry/pods/";
const WATCHERS: usize = 1_000;
const WATCH_STREAMS: usize = 10;
const PUTS_PER_TXN: usize = 100;

#[derive(ValueEnum, Clone, Copy, Debug)]
enum ControlPlaneWorkload {
    /// Write the keys that the other workloads read
    Fill,
    /// Median latency of sequential puts while 4 clients query the newest key
    SortedScan,
    /// Highest latency of sequential puts during 3 concurrent unpaged lists
    UnpagedList,
    /// List in pages of 500 at an older revision
    PagedList,
    /// Deliver 100 events to each of 1,000 watchers
    FanOut,
    /// 1,000 prefix watchers catch up on 20,000 revisions
    CatchUp,
    /// 5,000 puts by 16 clients
    Puts,
    /// The same puts with 10,000 idle prefix watchers
    IdleWatchers,
    /// 10,000 compare-and-swaps by 64 clients
    CompareAndSwap,
    /// Median latency of sequential puts while all keys are deleted and compacted
    DeleteAll,
}

#[derive(Args, Clone, Debug)]
pub struct ControlPlaneArgs {
    /// Run this workload against the leader and print its result in milliseconds
    #[arg(long, value_enum, conflicts_with = "operation")]
    workload: Option<ControlPlaneWorkload>,
    /// Number of keys that the workload writes or expects
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Size of the workload's values
    #[arg(long, default_value_t = 1_024)]
    value_bytes: usize,
}

impl ControlPlaneArgs {
    /// Runs the selected workload and returns its time, or `None` if no workload was selected.
    pub async fn run(&self, url: &str) -> Result<Option<Duration>> {
        let Some(workload) = self.workload else { return Ok(None) };
        let kv = KvClient::new(channel(url, TIMEOUT).await?).max_decoding_message_size(usize::MAX);
        let bench = ControlPlaneBench { url, kv, keys: self.keys, value: vec![b'v'; self.value_bytes].into() };
        let running = async {
            match workload {
                ControlPlaneWorkload::Fill => timed(bench.fill()).await,
                ControlPlaneWorkload::SortedScan => {
                    bench.put_latency(50, try_join_all((0..4).map(|_| bench.sorted_scans()))).await
                }
                ControlPlaneWorkload::UnpagedList => {
                    bench.put_latency(100, try_join_all((0..3).map(|_| bench.list(0, 0)))).await
                }
                ControlPlaneWorkload::PagedList => timed(bench.list(500, bench.put("/lone").await? - 1)).await,
                ControlPlaneWorkload::FanOut => bench.fan_out().await,
                ControlPlaneWorkload::CatchUp => bench.catch_up().await,
                ControlPlaneWorkload::Puts => bench.puts_with_watchers(0).await,
                ControlPlaneWorkload::IdleWatchers => bench.puts_with_watchers(10_000).await,
                ControlPlaneWorkload::CompareAndSwap => timed(try_join_all((0..64).map(|n| bench.swaps(n)))).await,
                ControlPlaneWorkload::DeleteAll => bench.put_latency(50, bench.delete_all()).await,
            }
        };
        tokio::time::timeout(TIMEOUT, running).await?.map(Some)
    }
}

async fn timed<T>(work: impl Future<Output = Result<T>>) -> Result<Duration> {
    let started = Instant::now();
    work.await?;
    Ok(started.elapsed())
}

/// Returns the start key and range end for a prefix that ends with a slash.
fn bounds(prefix: &str) -> (Bytes, Bytes) {
    (prefix.to_owned().into(), format!("{}0", prefix.trim_end_matches('/')).into())
}

fn revision(header: Option<pb::ResponseHeader>) -> Result<i64> {
    Ok(header.context("the response has no header")?.revision)
}

/// Reads the watch streams until each stream has delivered an equal part of `total` items. `count` returns the number of items in one
/// response.
async fn receive(
    streams: &mut [Streaming<pb::WatchResponse>],
    total: usize,
    count: fn(&pb::WatchResponse) -> usize,
) -> Result<()> {
    let reading = streams.iter_mut().map(|stream| async move {
        let mut received = 0;
        while received < total / WATCH_STREAMS {
            let response = stream.message().await?.context("the watch stream ended")?;
            ensure!(!response.canceled, "a watcher was cancelled: {}", response.cancel_reason);
            received += count(&response);
        }
        Ok(())
    });
    try_join_all(reading).await.map(drop)
}

struct ControlPlaneBench<'a> {
    url: &'a str,
    kv: KvClient<Channel>,
    keys: usize,
    value: Bytes,
}

impl ControlPlaneBench<'_> {
    fn put_request(&self, key: &str) -> pb::PutRequest {
        pb::PutRequest { key: key.to_owned().into(), value: self.value.clone(), ..Default::default() }
    }

    fn put_op(&self, key: &str) -> pb::RequestOp {
        pb::RequestOp { request: Some(Op::RequestPut(self.put_request(key))) }
    }

    async fn put(&self, key: &str) -> Result<i64> {
        revision(self.kv.clone().put(self.put_request(key)).await?.into_inner().header)
    }

    async fn put_all(&self, clients: usize, keys: impl Iterator<Item = String>) -> Result<()> {
        stream::iter(keys.map(Ok))
            .try_for_each_concurrent(clients, |key| async move { self.put(&key).await.map(drop) })
            .await
    }

    async fn fill(&self) -> Result<()> {
        let write = |first: usize| async move {
            let puts = (first..self.keys.min(first + PUTS_PER_TXN)).map(|n| self.put_op(&format!("{PREFIX}{n:08}")));
            self.kv.clone().txn(pb::TxnRequest { success: puts.collect(), ..Default::default() }).await?;
            Ok(())
        };
        stream::iter((0..self.keys).step_by(PUTS_PER_TXN).map(Ok)).try_for_each_concurrent(4, write).await
    }

    /// Sends sequential puts while `load` runs, and returns the given percentile of their latency. The puts use a separate task and
    /// connection.
    async fn put_latency<T>(&self, percentile: usize, load: impl Future<Output = Result<T>>) -> Result<Duration> {
        let (mut kv, request) = (KvClient::new(channel(self.url, TIMEOUT).await?), self.put_request("/lone"));
        let (running, stop) = tokio::sync::oneshot::channel::<()>();
        let putting = tokio::spawn(async move {
            let mut latencies = Vec::new();
            while latencies.is_empty() || !running.is_closed() {
                latencies.push(timed(async { Ok(kv.put(request.clone()).await?) }).await?);
            }
            anyhow::Ok(latencies)
        });
        load.await?;
        drop(stop);
        let mut latencies = putting.await??;
        latencies.sort_unstable();
        Ok(latencies[(latencies.len() - 1) * percentile / 100])
    }

    async fn sorted_scans(&self) -> Result<()> {
        let ((key, range_end), started) = (bounds(PREFIX), Instant::now());
        let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Mod.into());
        let request = pb::RangeRequest { key, range_end, limit: 1, sort_order, sort_target, ..Default::default() };
        while started.elapsed() < Duration::from_secs(2) {
            ensure!(self.kv.clone().range(request.clone()).await?.get_ref().kvs.len() == 1, "the scan found no key");
        }
        Ok(())
    }

    async fn list(&self, limit: i64, revision: i64) -> Result<()> {
        let ((key, range_end), mut remaining) = (bounds(PREFIX), self.keys);
        let mut request = pb::RangeRequest { key, range_end, limit, revision, ..Default::default() };
        while remaining > 0 {
            let page = self.kv.clone().range(request.clone()).await?.into_inner();
            ensure!(usize::try_from(page.count)? == remaining, "the count is {}, expected {remaining}", page.count);
            request.key = [&page.kvs.last().context("the page is empty")?.key[..], b"\0"].concat().into();
            remaining -= page.kvs.len();
        }
        Ok(())
    }

    async fn watch(
        &self,
        watchers: usize,
        start_revision: i64,
        prefix: fn(usize) -> String,
    ) -> Result<Vec<Streaming<pb::WatchResponse>>> {
        let open = |first| async move {
            let requests = (first..watchers).step_by(WATCH_STREAMS).map(move |n| {
                let (key, range_end) = bounds(&prefix(n));
                let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
                pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
            });
            let mut client = WatchClient::new(channel(self.url, TIMEOUT).await?);
            Ok(client.watch(stream::iter(requests).chain(stream::pending())).await?.into_inner())
        };
        try_join_all((0..WATCH_STREAMS.min(watchers)).map(open)).await
    }

    async fn fan_out(&self) -> Result<Duration> {
        let mut streams = self.watch(WATCHERS, 0, |_| "/fan/".to_owned()).await?;
        receive(&mut streams, WATCHERS, |response| response.created.into()).await?;
        let receiving = receive(&mut streams, 100 * WATCHERS, |response| response.events.len());
        timed(futures::future::try_join(self.put_all(1, (0..100).map(|n| format!("/fan/{n}"))), receiving)).await
    }

    async fn catch_up(&self) -> Result<Duration> {
        let start = self.put("/lone").await?;
        self.put_all(128, (0..20_000).map(|n| format!("/history/{}/{n}", n % WATCHERS))).await?;
        timed(async {
            let mut streams = self.watch(WATCHERS, start, |n| format!("/history/{n}/")).await?;
            receive(&mut streams, 20_000, |response| response.events.len()).await
        })
        .await
    }

    async fn puts_with_watchers(&self, watchers: usize) -> Result<Duration> {
        let mut streams = self.watch(watchers, 0, |n| format!("/tenants/{n}/")).await?;
        receive(&mut streams, watchers, |response| response.created.into()).await?;
        timed(self.put_all(16, (0..5_000).map(|n| format!("/tenants/busy/{n}")))).await
    }

    async fn swaps(&self, client: usize) -> Result<()> {
        let key = format!("/swap/{client}");
        let mut modified = self.put(&key).await?;
        for _ in (client..10_000).step_by(64) {
            let compare = pb::Compare {
                key: key.clone().into(),
                target: pb::compare::CompareTarget::Mod.into(),
                target_union: Some(pb::compare::TargetUnion::ModRevision(modified)),
                ..Default::default()
            };
            let txn = pb::TxnRequest { compare: vec![compare], success: vec![self.put_op(&key)], failure: Vec::new() };
            let response = self.kv.clone().txn(txn).await?.into_inner();
            ensure!(response.succeeded, "an uncontended swap of {key} failed");
            modified = revision(response.header)?;
        }
        Ok(())
    }

    async fn delete_all(&self) -> Result<()> {
        let (key, range_end) = bounds(PREFIX);
        let deleted =
            self.kv.clone().delete_range(pb::DeleteRangeRequest { key, range_end, prev_kv: false }).await?.into_inner();
        ensure!(usize::try_from(deleted.deleted)? == self.keys, "deleted {} keys", deleted.deleted);
        self.kv.clone().compact(pb::CompactionRequest { revision: revision(deleted.header)?, physical: true }).await?;
        Ok(())
    }
}
