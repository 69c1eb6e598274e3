//! The workloads of the control-plane benchmark. The result of each is a time in milliseconds, and lower is better.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::bench::fill::StoreFill;
use crate::bench::rounds::percentiles_ms;
use crate::members::channel;

pub const TIMEOUT: Duration = Duration::from_secs(900);
const PREFIX: &str = StoreFill::POD_PREFIX;
const WATCHERS: usize = 1_000;
const WATCH_STREAMS: usize = 10;

/// The responses of a watch stream, and the sender that keeps it open. Dropping both cancels its watchers.
type OpenWatch = (Streaming<pb::WatchResponse>, mpsc::Sender<pb::WatchRequest>);

async fn timed<T>(work: impl Future<Output = Result<T>>) -> Result<f64> {
    let started = Instant::now();
    work.await?;
    Ok(started.elapsed().as_secs_f64() * 1e3)
}

/// Returns the start key and range end for a prefix that ends with a slash.
fn bounds(prefix: &str) -> (Bytes, Bytes) {
    (prefix.to_owned().into(), format!("{}0", prefix.trim_end_matches('/')).into())
}

fn revision(header: Option<pb::ResponseHeader>) -> Result<i64> {
    Ok(header.context("the response has no header")?.revision)
}

/// Reads the watch streams until each stream has delivered an equal part of `total` items. `count` returns the number
/// of items in one response.
async fn receive(streams: &mut [OpenWatch], total: usize, count: fn(&pb::WatchResponse) -> usize) -> Result<()> {
    let reading = streams.iter_mut().map(|(stream, _)| async move {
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

pub struct ControlPlaneClient {
    url: String,
    kv: KvClient<Channel>,
    keys: usize,
    value: Bytes,
}

impl ControlPlaneClient {
    /// Connects to a member of a store that `store` has filled.
    pub async fn connect(url: String, store: StoreFill) -> Result<ControlPlaneClient> {
        let kv = KvClient::new(channel(&url, TIMEOUT).await?).max_decoding_message_size(usize::MAX);
        Ok(ControlPlaneClient { url, kv, keys: store.keys, value: vec![b'v'; store.value_bytes].into() })
    }

    pub async fn sorted_scan(&self) -> Result<f64> {
        self.put_latency(50, try_join_all((0..4).map(|_| self.sorted_scans()))).await
    }

    pub async fn unpaged_list(&self) -> Result<f64> {
        self.put_latency(100, try_join_all((0..3).map(|_| self.list(0, 0)))).await
    }

    pub async fn paged_list(&self) -> Result<f64> {
        timed(self.list(500, self.put("/lone").await? - 1)).await
    }

    pub async fn compare_and_swap(&self) -> Result<f64> {
        timed(try_join_all((0..64).map(|client| self.swaps(client)))).await
    }

    pub async fn delete_all(&self) -> Result<f64> {
        self.put_latency(50, self.delete_and_compact()).await
    }

    fn put_request(&self, key: &str) -> pb::PutRequest {
        pb::PutRequest { key: key.to_owned().into(), value: self.value.clone(), ..Default::default() }
    }

    async fn put(&self, key: &str) -> Result<i64> {
        revision(self.kv.clone().put(self.put_request(key)).await?.into_inner().header)
    }

    async fn put_all(&self, clients: usize, keys: impl Iterator<Item = String>) -> Result<()> {
        stream::iter(keys.map(Ok))
            .try_for_each_concurrent(clients, |key| async move { self.put(&key).await.map(drop) })
            .await
    }

    /// Sends sequential puts while `load` runs, and returns the given percentile of their latency. The puts use a
    /// separate task and connection.
    async fn put_latency<T>(&self, percentile: usize, load: impl Future<Output = Result<T>>) -> Result<f64> {
        let (mut kv, request) = (KvClient::new(channel(&self.url, TIMEOUT).await?), self.put_request("/lone"));
        let (running, stop) = tokio::sync::oneshot::channel::<()>();
        let putting = tokio::spawn(async move {
            let mut latencies = Vec::new();
            while latencies.is_empty() || !running.is_closed() {
                let sent = Instant::now();
                kv.put(request.clone()).await?;
                latencies.push(sent.elapsed());
            }
            anyhow::Ok(latencies)
        });
        load.await?;
        drop(stop);
        Ok(percentiles_ms(putting.await??, [percentile])[0])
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

    async fn watch(&self, watchers: usize, start_revision: i64, prefix: fn(usize) -> String) -> Result<Vec<OpenWatch>> {
        let open = |first| async move {
            let requests = (first..watchers).step_by(WATCH_STREAMS).map(move |n| {
                let (key, range_end) = bounds(&prefix(n));
                let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
                pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
            });
            let mut client = WatchClient::new(channel(&self.url, TIMEOUT).await?);
            let (sender, later) = mpsc::channel(1);
            Ok((client.watch(stream::iter(requests).chain(ReceiverStream::new(later))).await?.into_inner(), sender))
        };
        try_join_all((0..WATCH_STREAMS.min(watchers)).map(open)).await
    }

    pub async fn catch_up(&self) -> Result<f64> {
        let start = self.put("/lone").await?;
        self.put_all(128, (0..20_000).map(|n| format!("/history/{}/{n}", n % WATCHERS))).await?;
        timed(async {
            let mut streams = self.watch(WATCHERS, start, |n| format!("/history/{n}/")).await?;
            receive(&mut streams, 20_000, |response| response.events.len()).await
        })
        .await
    }

    pub async fn puts_with_watchers(&self, watchers: usize) -> Result<f64> {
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
            let put = pb::RequestOp { request: Some(Op::RequestPut(self.put_request(&key))) };
            let txn = pb::TxnRequest { compare: vec![compare], success: vec![put], failure: Vec::new() };
            let response = self.kv.clone().txn(txn).await?.into_inner();
            ensure!(response.succeeded, "an uncontended swap of {key} failed");
            modified = revision(response.header)?;
        }
        Ok(())
    }

    async fn delete_and_compact(&self) -> Result<()> {
        let (key, range_end) = bounds(PREFIX);
        let deleted =
            self.kv.clone().delete_range(pb::DeleteRangeRequest { key, range_end, prev_kv: false }).await?.into_inner();
        ensure!(usize::try_from(deleted.deleted)? == self.keys, "deleted {} keys", deleted.deleted);
        self.kv.clone().compact(pb::CompactionRequest { revision: revision(deleted.header)?, physical: true }).await?;
        Ok(())
    }
}
