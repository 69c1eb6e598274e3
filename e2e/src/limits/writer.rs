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
/// Values repeat only after this distance, which is more than a file system compresses at once.
const NOISE_BYTES: usize = 1 << 20;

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
    noise: Vec<u8>,
    channels: RefCell<Vec<Channel>>,
    /// The member to which requests are sent, modulo their number.
    target: Cell<usize>,
    /// The number of requests that were sent again. Each may have been applied twice.
    repeats: Cell<u64>,
    /// The newest acknowledged stamp of each key, or 0 for none. A value begins with its stamp.
    stamps: RefCell<Vec<u64>>,
    last_stamp: Cell<u64>,
    cursor: Cell<u64>,
    /// The longest time that [`QuotaWriter::time_writes`] has measured since this was reset.
    pub slowest: Cell<Duration>,
}

fn key(number: u64) -> Bytes {
    format!("k{number:08}").into()
}

impl QuotaWriter {
    pub fn new(shape: LoadShape) -> QuotaWriter {
        let (channels, stamps) = Default::default();
        let (target, repeats, last_stamp, cursor, slowest) = Default::default();
        let mut noise = vec![0; NOISE_BYTES + shape.value_bytes as usize];
        fastrand::Rng::with_seed(0).fill(&mut noise);
        QuotaWriter { shape, noise, channels, target, repeats, stamps, last_stamp, cursor, slowest }
    }

    pub fn connect<'a>(&self, urls: impl Iterator<Item = &'a String>) -> Result<()> {
        let connect = |url: &String| Ok(Endpoint::from_shared(url.clone())?.timeout(CALL_LIMIT).connect_lazy());
        self.channels.replace(urls.map(connect).collect::<Result<_>>()?);
        Ok(())
    }

    /// Repeats a call at one member after another, until it succeeds or is refused for lack of space.
    pub async fn call<T>(&self, call: impl AsyncFn(Channel) -> Result<T, Status>) -> Result<T> {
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
        let stamp = self.last_stamp.get() + 1;
        self.last_stamp.set(stamp);
        let put = |number: &u64| {
            let (bytes, at) =
                (self.shape.value_bytes as usize, (number * self.shape.value_bytes) as usize % NOISE_BYTES);
            let value = [&stamp.to_be_bytes(), &self.noise[at..at + bytes - 8]].concat();
            PutRequest { key: key(*number), value: value.into(), ..PutRequest::default() }
        };
        let success =
            numbers.iter().map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) }).collect();
        let txn = TxnRequest { success, ..TxnRequest::default() };
        self.call(async |channel| KvClient::new(channel).txn(txn.clone()).await).await?;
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

    /// Waits until puts are accepted, and returns how long that took.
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
    /// only for the member that receives it.
    async fn await_compactions(&self) -> Result<()> {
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

    /// Sends deletes that free next to nothing, until they are refused or would have filled `log_bytes`. Those of an
    /// absent key must always succeed.
    pub async fn flood(&self, log_bytes: u64) -> Result<()> {
        for number in 0..log_bytes / 4096 {
            let existing = self.key_count().checked_sub(1).filter(|last| *last > 100 && number % 4 > 0);
            let delete =
                DeleteRangeRequest { key: existing.map_or("absent".into(), key), ..DeleteRangeRequest::default() };
            match self.call(async |channel| KvClient::new(channel).delete_range(delete.clone()).await).await {
                Err(error) if error.is::<NoSpace>() && existing.is_some() => break,
                deleted => drop(deleted.context("a delete of an absent key")?),
            }
            self.stamps.borrow_mut().pop_if(|_| existing.is_some());
        }
        Ok(())
    }

    /// Keeps sending writes through every member, and fails when one takes longer than `limit` to succeed or fail.
    pub async fn time_writes(&self, limit: Duration) -> Result<()> {
        let time = async |(at, channel): (usize, Channel)| -> Result<()> {
            // A delete takes the same way as a put, but cannot push the other writes over the quota.
            let (mut client, delete) =
                (KvClient::new(channel), DeleteRangeRequest { key: "absent".into(), ..DeleteRangeRequest::default() });
            loop {
                let started = Instant::now();
                let outcome =
                    client.delete_range(delete.clone()).await.map(drop).map_err(|status| status.message().to_owned());
                self.slowest.set(self.slowest.get().max(started.elapsed()));
                ensure!(started.elapsed() <= limit, "a write through m{at} took {:?}: {outcome:?}", started.elapsed());
                tokio::time::sleep(POLL).await;
            }
        };
        let channels = self.channels.borrow().clone();
        futures::future::try_join_all(channels.into_iter().enumerate().map(time)).await.map(drop)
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
