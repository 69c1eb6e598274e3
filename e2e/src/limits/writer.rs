//! Writes keys of one size within the quota, and remembers what was acknowledged.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, StatusRequest, StatusResponse,
    TxnRequest,
};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::POLL;
use crate::poll;

/// The time within which a cluster must serve again after a restart, on a busy machine.
pub const OUTAGE_LIMIT: Duration = Duration::from_secs(90);
const COMPACTION_LIMIT: Duration = Duration::from_secs(20);
const CALL_LIMIT: Duration = Duration::from_secs(20);
/// What the quota counts for a version besides its value: the key and a fixed overhead.
const VERSION_BYTES: u64 = 9 + 256;
/// Space for leases, settings and the rounding of requests.
const MARGIN_BYTES: u64 = 64 << 10;
/// Tombstones of this nominal size take about a quarter of it in a checkpoint, which the smallest log segment covers.
const FITTING_TOMBSTONES_BYTES: i64 = 4 << 20;

/// A put was refused with NOSPACE.
#[derive(Debug)]
pub struct NoSpace;

impl std::fmt::Display for NoSpace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a put was refused for lack of space")
    }
}

impl std::error::Error for NoSpace {}

#[derive(Clone, Copy, Debug)]
pub struct LoadShape {
    pub value_bytes: u64,
    pub puts_per_request: u64,
    pub clients: usize,
}

pub struct QuotaWriter {
    shape: LoadShape,
    channels: RefCell<Vec<Channel>>,
    /// The member to which requests are sent, modulo their number.
    target: Cell<usize>,
    /// The number of requests that were sent again. Each may have been applied twice.
    repeats: Cell<u64>,
    /// The newest acknowledged stamp of each key, or 0 for none. A value begins with its stamp.
    stamps: RefCell<Vec<u64>>,
    last_stamp: Cell<u64>,
    cursor: Cell<u64>,
    /// The longest time that a put has taken since this was reset.
    pub slowest: Cell<Duration>,
}

fn key(number: u64) -> Bytes {
    format!("k{number:08}").into()
}

impl QuotaWriter {
    pub fn new(shape: LoadShape) -> QuotaWriter {
        let (channels, stamps) = Default::default();
        let (target, repeats, last_stamp, cursor, slowest) = Default::default();
        QuotaWriter { shape, channels, target, repeats, stamps, last_stamp, cursor, slowest }
    }

    pub fn connect<'a>(&self, urls: impl Iterator<Item = &'a String>) -> Result<()> {
        let connect = |url: &String| Ok(Endpoint::from_shared(url.clone())?.timeout(CALL_LIMIT).connect_lazy());
        self.channels.replace(urls.map(connect).collect::<Result<_>>()?);
        Ok(())
    }

    /// Repeats a call at one member after another, until it succeeds or is refused for lack of space.
    async fn call<T>(&self, call: impl AsyncFn(Channel) -> Result<T, Status>) -> Result<T> {
        let end = Instant::now() + OUTAGE_LIMIT;
        loop {
            let target = self.target.get();
            let channel = self.channels.borrow().iter().cycle().nth(target).cloned().expect("connected");
            match call(channel).await {
                Ok(response) => return Ok(response),
                Err(status) if status.message().contains("database space exceeded") => bail!(NoSpace),
                Err(status) => ensure!(Instant::now() < end, "the cluster does not serve: {}", status.message()),
            }
            self.target.set((target + 1) % self.channels.borrow().len());
            self.repeats.set(self.repeats.get() + 1);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The status of a member that has every acknowledged write.
    pub async fn status(&self) -> Result<StatusResponse> {
        self.call(async |channel| {
            KvClient::new(channel.clone())
                .range(RangeRequest { key: "none".into(), ..RangeRequest::default() })
                .await?;
            Ok(MaintenanceClient::new(channel).status(StatusRequest {}).await?.into_inner())
        })
        .await
    }

    pub async fn quota_bytes(&self) -> Result<u64> {
        Ok(self.status().await?.db_size_quota.cast_unsigned())
    }

    pub fn keys_in(&self, bytes: u64) -> u64 {
        bytes / (self.shape.value_bytes + VERSION_BYTES)
    }

    pub fn key_count(&self) -> u64 {
        self.stamps.borrow().len() as u64
    }

    async fn put(&self, numbers: &[u64]) -> Result<()> {
        let (stamp, started) = (self.last_stamp.get() + 1, Instant::now());
        self.last_stamp.set(stamp);
        let mut value = vec![b'v'; usize::try_from(self.shape.value_bytes)?];
        value[..8].copy_from_slice(&stamp.to_be_bytes());
        let value = Bytes::from(value);
        let put = |number: &u64| PutRequest { key: key(*number), value: value.clone(), ..PutRequest::default() };
        let success =
            numbers.iter().map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) }).collect();
        let txn = TxnRequest { success, ..TxnRequest::default() };
        self.call(async |channel| KvClient::new(channel).txn(txn.clone()).await).await?;
        self.slowest.set(self.slowest.get().max(started.elapsed()));
        let mut stamps = self.stamps.borrow_mut();
        for number in numbers {
            let at = usize::try_from(*number)?;
            let count = stamps.len().max(at + 1);
            stamps.resize(count, 0);
            stamps[at] = stamp;
        }
        Ok(())
    }

    /// Puts each of the keys once, whatever the quota.
    pub async fn put_all(&self, numbers: impl Iterator<Item = u64>) -> Result<()> {
        let numbers: Vec<u64> = numbers.collect();
        let requests = futures::stream::iter(numbers.chunks(usize::try_from(self.shape.puts_per_request)?));
        requests.map(|numbers| self.put(numbers)).buffer_unordered(self.shape.clients).try_collect().await
    }

    /// Returns how many more puts fit in the quota. Compacts first if fewer than `wanted` do.
    async fn capacity(&self, wanted: u64) -> Result<u64> {
        let capacity = |status: StatusResponse| {
            self.keys_in((status.db_size_quota - status.db_size).max(0).cast_unsigned().saturating_sub(MARGIN_BYTES))
        };
        if capacity(self.status().await?) < wanted {
            self.compact().await?;
        }
        Ok(capacity(self.status().await?))
    }

    /// Puts `count` keys in turn, out of the first `keys`. The history reaches the quota before each compaction.
    pub async fn churn(&self, keys: u64, mut count: u64) -> Result<()> {
        while count > 0 {
            // A compaction that a kill has interrupted finishes in the background.
            let puts = poll::until("a compaction to free space", COMPACTION_LIMIT, POLL, async || {
                Some(self.capacity(1).await?).filter(|puts| *puts > 0).context("the data is at the quota")
            });
            let puts = puts.await?.min(count).min(keys);
            let (first, repeats) = (self.cursor.replace(self.cursor.get() + puts), self.repeats.get());
            match self.put_all((first..first + puts).map(|number| number % keys)).await {
                // Puts that were applied twice may have reached the quota.
                Err(error)
                    if error.is::<NoSpace>() && self.repeats.get() > repeats && self.is_nearly_full().await? =>
                {
                    self.cursor.set(first);
                    self.compact().await?;
                    self.await_space(OUTAGE_LIMIT).await?;
                }
                Err(error) => return Err(error.context(self.usage().await)),
                Ok(()) => count -= puts,
            }
        }
        Ok(())
    }

    async fn usage(&self) -> String {
        let usage =
            |status: StatusResponse| format!("the data uses {} of {} bytes", status.db_size, status.db_size_quota);
        self.status().await.map_or_else(|error| error.to_string(), usage)
    }

    /// Whether the requests of all clients together could exceed the quota.
    pub async fn is_nearly_full(&self) -> Result<bool> {
        let status = self.status().await?;
        let LoadShape { value_bytes, puts_per_request, clients } = self.shape;
        let in_flight = (value_bytes + VERSION_BYTES) * puts_per_request * (clients as u64 + 1) + MARGIN_BYTES;
        Ok(status.db_size.cast_unsigned() + in_flight >= status.db_size_quota.cast_unsigned())
    }

    /// Overwrites one small key, with one put at a time, so that each takes a block of the log.
    pub async fn put_small(&self, count: u64) -> Result<()> {
        let put = PutRequest { key: "small".into(), value: "v".into(), ..PutRequest::default() };
        for _ in 0..count {
            self.call(async |channel| KvClient::new(channel).put(put.clone()).await).await?;
        }
        Ok(())
    }

    /// Waits until puts are accepted, and returns how long that took. One put is no proof, because a store that is full
    /// of tombstones accepts one.
    pub async fn await_space(&self, limit: Duration) -> Result<Duration> {
        let started = Instant::now();
        while let Err(error) = self.put_small(2).await {
            if !error.is::<NoSpace>() || started.elapsed() > limit {
                return Err(error.context(format!("writes do not resume within {limit:?}; {}", self.usage().await)));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(started.elapsed())
    }

    pub async fn compact(&self) -> Result<()> {
        let revision = self.status().await?.header.unwrap_or_default().revision;
        self.call(async |channel| {
            match KvClient::new(channel).compact(CompactionRequest { revision, physical: true }).await {
                Err(status) if status.code() != Code::OutOfRange => Err(status),
                _ => Ok(()),
            }
        })
        .await?;
        self.await_compactions().await
    }

    /// Waits until the leader and the members that have caught up have freed their space. A physical compaction waits
    /// only for the member that receives it, but puts are refused while any member is at the quota.
    pub async fn await_compactions(&self) -> Result<()> {
        let (compacted, channels) = (self.status().await?, self.channels.borrow().clone());
        for channel in channels {
            poll::until("every member to finish its compaction", COMPACTION_LIMIT, POLL / 10, async || {
                // A member that is down refuses nothing.
                let Ok(member) = MaintenanceClient::new(channel.clone()).status(StatusRequest {}).await else {
                    return Ok(());
                };
                let member = member.into_inner();
                let is_leader = member.header.as_ref().is_some_and(|header| header.member_id == member.leader);
                let is_behind = !is_leader && member.raft_applied_index < compacted.raft_applied_index;
                // A repeated put may have been applied since, so compare the sizes of equal revisions only.
                let revision = |status: &StatusResponse| status.header.as_ref().map(|header| header.revision);
                let is_ahead = revision(&member) > revision(&compacted);
                let is_small = member.db_size <= compacted.db_size + MARGIN_BYTES.cast_signed();
                ensure!(
                    is_behind || is_ahead || is_small,
                    "one uses {} bytes instead of {}",
                    member.db_size,
                    compacted.db_size
                );
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Deletes all but the first `kept` keys, and compacts.
    pub async fn delete_from(&self, kept: u64) -> Result<()> {
        let delete = DeleteRangeRequest { key: key(kept), range_end: "l".into(), prev_kv: false };
        self.call(async |channel| KvClient::new(channel).delete_range(delete.clone()).await).await?;
        self.stamps.borrow_mut().truncate(usize::try_from(kept)?);
        self.cursor.set(0);
        self.compact().await
    }

    /// After all keys were deleted, discards their tombstones as the manual describes, unless they are so few that
    /// their checkpoint fits in a member's reserve.
    pub async fn discard_tombstones(&self) -> Result<()> {
        if self.status().await?.db_size > FITTING_TOMBSTONES_BYTES {
            poll::until("a put after the deletion", COMPACTION_LIMIT, POLL, async || self.put_small(1).await).await?;
            self.compact().await?;
        }
        Ok(())
    }

    /// Checks that every key has its newest acknowledged value, or a later one.
    pub async fn verify(&self) -> Result<()> {
        let stamps = self.stamps.borrow().clone();
        let page = self.keys_in(2 << 20).max(1);
        for (first, stamps) in (0..).step_by(usize::try_from(page)?).zip(stamps.chunks(usize::try_from(page)?)) {
            let range = RangeRequest { key: key(first), range_end: key(first + page), ..RangeRequest::default() };
            let found =
                self.call(async |channel| KvClient::new(channel).range(range.clone()).await).await?.into_inner().kvs;
            for (number, stamp) in (first..).zip(stamps).filter(|(_, stamp)| **stamp > 0) {
                let value = found.binary_search_by_key(&&key(number), |kv| &kv.key).ok().map(|at| &found[at].value);
                let stored = value.and_then(|value| value.first_chunk().copied()).map(u64::from_be_bytes);
                ensure!(stored >= Some(*stamp), "key {number} has the stamp {stored:?}, but {stamp} was acknowledged");
            }
        }
        Ok(())
    }
}
