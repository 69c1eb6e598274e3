//! Executes the writes of an undo, and keeps the record of key states (the ledger) in sync with the cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_client::{Client, Keys, Outcome, Reason};
use quorate_process::note;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseTimeToLiveRequest, RangeRequest};
use quorate_units::counted_as;

use crate::access::CallerAccess;
use crate::batch;
use crate::changes::{LiveChanges, Scan};
use crate::ledger::{PlannedKey, UndoChoices, UndoLedger};
use crate::members::WriteDetail;
use crate::pace::{UndoPace, WriteRate};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How often a running undo reads the rate limits again, so that it follows a change of a quota.
const RATES_INTERVAL: Duration = Duration::from_secs(5);
const KEYS_PER_PAGE: i64 = 1_000;
const LEASES_CHECKED_AT_ONCE: usize = 32;

/// The rate limit that a refusal reports in its trailers.
fn refusing_rate(error: &quorate_client::Error) -> Option<WriteRate> {
    let trailer = |name: &str| error.status().metadata().get(name)?.to_str().ok();
    WriteRate::new(
        trailer("quorate-quota")?,
        trailer("quorate-resource")?,
        trailer("quorate-limit")?.parse().ok()?,
        None,
    )
}

#[derive(Debug)]
pub struct UndoRun {
    pub live: LiveChanges,
    pub ledger: UndoLedger,
    pub choices: UndoChoices,
    /// The ledger includes all changes up to this revision.
    pub position: i64,
    pub access: CallerAccess,
    pub pace: UndoPace,
    /// The number of transactions that wrote at least one key.
    pub transactions: usize,
    /// Whether an undo transaction has been applied but its writes are not yet reflected in the ledger.
    pub has_uncounted_writes: bool,
}

impl UndoRun {
    pub fn plan(&self) -> Vec<PlannedKey> {
        self.ledger.plan(&self.choices)
    }

    /// Brings the ledger to the cluster's current revision.
    pub async fn catch_up(&mut self) -> Result<()> {
        self.live.refresh().await?;
        let (last, ledger) = (self.live.head.revision, &mut self.ledger);
        let mut scan = Scan::new(self.position + 1, true, WriteDetail::None, |changes| ledger.apply(&changes));
        self.live.read(&mut scan, last).await?;
        if scan.gaps.is_empty() {
            self.position = last;
            return Ok(());
        }
        self.read_keys().await
    }

    /// Updates the ledger by reading the current keys. This is used if part of their change history is unavailable.
    pub async fn read_keys(&mut self) -> Result<()> {
        self.live.refresh().await?;
        let (position, mut existing) = (self.live.head.revision, BTreeMap::new());
        for range in self.live.keys.ranges().to_vec() {
            let keys = Keys { key: range.key, range_end: range.range_end };
            // Read at an explicit revision, because such a read does not wait for prepared transactions.
            let mut request = RangeRequest { revision: self.live.head.revision, limit: KEYS_PER_PAGE, ..keys.into() };
            loop {
                let page = match self.live.client.range(request.clone()).await {
                    Err(error) if error.reason() == Reason::Compacted => {
                        self.live.refresh().await?;
                        request.revision = self.live.head.revision;
                        continue;
                    }
                    page => page?,
                };
                let next = page.kvs.last().filter(|_| page.more).map(|kv| [&kv.key[..], b"\0"].concat());
                existing.extend(
                    page.kvs.into_iter().filter(|kv| self.ledger.contains(&kv.key)).map(|kv| (kv.key.clone(), kv)),
                );
                let Some(next) = next else { break };
                request.key = next.into();
            }
        }
        self.ledger.observe(&existing, position);
        self.position = position;
        Ok(())
    }

    /// Checks which of the keys' leases have ended. Returns whether it found any newly ended lease.
    pub async fn check_leases(&mut self) -> Result<bool> {
        let client = &self.live.client;
        let check = |id| async move {
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let lease =
                client.call_read(|via| async move { LeaseClient::new(via).lease_time_to_live(request).await }).await?;
            anyhow::Ok((lease.ttl < 0).then_some(id))
        };
        let unchecked = &self.ledger.needed_leases() - &self.choices.ended_leases;
        let ended: Vec<_> =
            stream::iter(unchecked).map(check).buffer_unordered(LEASES_CHECKED_AT_ONCE).try_collect().await?;
        let known = self.choices.ended_leases.len();
        self.choices.ended_leases.extend(ended.into_iter().flatten());
        Ok(self.choices.ended_leases.len() > known)
    }

    /// Reads the rate limits that apply to the undo.
    pub async fn read_rates(&mut self) -> Result<()> {
        self.pace.set_listed(self.access.write_rates().await?);
        Ok(())
    }

    /// Executes the planned writes through `writer`. If the cluster refuses individual keys, the other keys are still
    /// written, and the error is returned at the end.
    pub async fn execute(&mut self, writer: &Client) -> Result<()> {
        // Read the latest change history before every batch. A transaction's compare cannot detect that a missing key
        // was created and then deleted again.
        self.catch_up().await?;
        let mut queue = batch::write_queue(&self.plan());
        let (total, mut written, mut progress_due, mut rates_due) = (queue.len(), 0, Instant::now(), Instant::now());
        let (mut refused, mut first_refusal, mut shrinks_first) = (BTreeSet::<Bytes>::new(), None, false);
        while !queue.is_empty() {
            if Instant::now() >= rates_due {
                self.read_rates().await?;
                rates_due = Instant::now() + RATES_INTERVAL;
            }
            let mut writes = self.pace.take(&mut queue);
            writes.retain(|write| self.ledger.is_current(write));
            if writes.is_empty() {
                continue;
            }
            let (result, mut resume_at) = self.send(writer, &writes).await?;
            written += writes.iter().filter(|write| self.ledger.written_at(&write.key).is_some()).count();
            let mut status = String::new();
            match result {
                Ok(()) => {}
                Err(error) if error.reason() == Reason::RateLimited => {
                    resume_at += self.pace.refused(&writes, refusing_rate(&error));
                    writes.into_iter().rev().for_each(|write| queue.push_front(write));
                    status = format!("; waiting for a rate limit: {}", error.message());
                }
                Err(error) => {
                    if error.reason() == Reason::QuotaExceeded && !shrinks_first && !queue.is_empty() {
                        shrinks_first = true;
                    } else {
                        let unwritable = self.recover(&error, &writes, &queue).await?.ok_or_else(|| error.clone())?;
                        first_refusal = first_refusal.or((!unwritable.is_empty()).then_some(error));
                        refused.extend(unwritable);
                    }
                    queue = batch::write_queue(&self.plan());
                    queue.retain(|write| !refused.contains(&write.key));
                    if shrinks_first {
                        batch::shrink_first(&mut queue);
                    }
                    continue;
                }
            }
            if !queue.is_empty() && Instant::now() >= progress_due {
                progress_due = Instant::now() + PROGRESS_INTERVAL;
                note(&format!("{written} of {} written{status}", counted_as(total, "key is", "keys are")));
            }
            if !queue.is_empty() && Instant::now() < resume_at {
                tokio::time::sleep_until(resume_at.into()).await;
                self.catch_up().await?;
            }
        }
        first_refusal.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Sends one transaction, and reads the change history to find out which of its writes took effect. Returns the
    /// result of the transaction, and the earliest time for the next one.
    async fn send(&mut self, writer: &Client, writes: &[PlannedKey]) -> Result<(quorate_client::Result<()>, Instant)> {
        writes.iter().for_each(|write| self.ledger.expect(write));
        let sent_at = Instant::now();
        let result = match writer.txn(batch::transaction(writes)).await {
            Ok(written) => {
                if let Some(skipped) = written.degraded.filter(|_| self.transactions == 0) {
                    note(&format!("warning: replication is degraded; the undo does not wait for {skipped}"));
                }
                Ok(())
            }
            // Treat a lost response as success. The transaction was executed, even if the error does not report its
            // nested writes as applied.
            Err(error) if error.reason() == Reason::ResponseLost => Ok(()),
            Err(error) => Err(error),
        };
        let pause = if result.is_ok() { self.pace.admitted(writes, sent_at.elapsed()) } else { Duration::ZERO };
        let resume_at = Instant::now() + pause;
        self.has_uncounted_writes = result.as_ref().err().is_none_or(|error| error.outcome() == Outcome::Applied);
        if let Err(unreadable) = self.catch_up().await {
            return Err(result.err().map_or(unreadable, anyhow::Error::from));
        }
        self.has_uncounted_writes = false;
        self.transactions += usize::from(writes.iter().any(|write| self.ledger.written_at(&write.key).is_some()));
        Ok((result, resume_at))
    }

    /// Handles a rejected transaction. Returns the keys to skip, or `None` if the undo cannot continue.
    async fn recover(
        &mut self,
        error: &quorate_client::Error,
        writes: &[PlannedKey],
        queue: &VecDeque<PlannedKey>,
    ) -> Result<Option<Vec<Bytes>>> {
        let bytes: usize = writes.iter().map(batch::encoded_bytes).sum();
        Ok(match error.reason() {
            Reason::LeaseNotFound => self.check_leases().await?.then(Vec::new),
            // Skip the keys that a prepared transaction has locked. The client has already waited for that transaction
            // until the client's timeout.
            Reason::KeyLocked => {
                let locked: BTreeSet<_> = self.live.head.locked_keys.iter().collect();
                let keys = writes.iter().chain(queue).map(|write| &write.key).filter(|key| locked.contains(key));
                Some(keys.cloned().collect::<Vec<_>>()).filter(|keys| !keys.is_empty())
            }
            // Retry with smaller batches, because the members' limits on request size and operation count are not known
            // in advance.
            Reason::InvalidArgument if writes.len() > 1 => {
                self.pace.limit.bytes = bytes / 2;
                Some(Vec::new())
            }
            Reason::InvalidArgument => {
                let too_large = writes.iter().chain(queue).filter(|write| batch::encoded_bytes(write) >= bytes);
                Some(too_large.map(|write| write.key.clone()).collect())
            }
            _ => None,
        })
    }
}
