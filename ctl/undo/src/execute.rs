//! Executes the writes of an undo, and keeps the record of key states (the ledger) in sync with the cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_client::{Client, Outcome, Reason};
use quorate_process::note;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseTimeToLiveRequest, RangeRequest};

use crate::batch::{self, BatchLimit};
use crate::changes::{LiveChanges, Scan};
use crate::ledger::{PlannedKey, UndoChoices, UndoLedger};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const KEYS_PER_PAGE: i64 = 1_000;
const LEASES_CHECKED_AT_ONCE: usize = 32;

#[derive(Debug)]
pub struct UndoRun {
    pub live: LiveChanges,
    pub ledger: UndoLedger,
    pub choices: UndoChoices,
    /// The ledger includes all changes up to this revision.
    pub position: i64,
    pub limit: BatchLimit,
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
        let mut scan = Scan::new(self.position + 1, true, |changes| ledger.apply(&changes));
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
        // Read at an explicit revision, because such a read does not wait for prepared transactions.
        let mut request = RangeRequest { revision: position, limit: KEYS_PER_PAGE, ..self.live.keys.clone().into() };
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
            existing
                .extend(page.kvs.into_iter().filter(|kv| self.ledger.contains(&kv.key)).map(|kv| (kv.key.clone(), kv)));
            let Some(next) = next else { break };
            request.key = next.into();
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

    /// Executes the planned writes through `writer`. If the cluster refuses individual keys, the other keys are still written, and the
    /// error is returned at the end.
    pub async fn execute(&mut self, writer: &Client) -> Result<()> {
        // Read the latest change history before every batch. A transaction's compare cannot detect that a missing key was created and
        // then deleted again.
        self.catch_up().await?;
        let mut queue = batch::write_queue(&self.plan());
        let (total, mut written, mut progress_due) = (queue.len(), 0, Instant::now());
        let (mut refused, mut first_refusal) = (BTreeSet::<Bytes>::new(), None);
        while !queue.is_empty() {
            let mut writes = self.limit.take(&mut queue);
            writes.retain(|write| self.ledger.is_current(write));
            if writes.is_empty() {
                continue;
            }
            let result = self.send(writer, &writes).await?;
            written += writes.iter().filter(|write| self.ledger.written_at(&write.key).is_some()).count();
            if let Err(error) = result {
                let unwritable = self.recover(&error, &writes, &queue).await?.ok_or_else(|| error.clone())?;
                first_refusal = first_refusal.or((!unwritable.is_empty()).then_some(error));
                refused.extend(unwritable);
                queue = batch::write_queue(&self.plan());
                queue.retain(|write| !refused.contains(&write.key));
            } else if !queue.is_empty() && Instant::now() >= progress_due {
                progress_due = Instant::now() + PROGRESS_INTERVAL;
                note(&format!("{written} of {total} keys are written"));
            }
        }
        first_refusal.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Sends one transaction, and reads the change history to find out which of its writes took effect. The inner `Result` is the
    /// result of the transaction.
    async fn send(&mut self, writer: &Client, writes: &[PlannedKey]) -> Result<quorate_client::Result<()>> {
        writes.iter().for_each(|write| self.ledger.expect(write));
        let result = match writer.txn(batch::transaction(writes)).await {
            Ok(written) => {
                if let Some(skipped) = written.degraded.filter(|_| self.transactions == 0) {
                    note(&format!("warning: replication is degraded; the undo does not wait for {skipped}"));
                }
                Ok(())
            }
            // Treat a lost response as success. The transaction was executed, even if the error does not report its nested writes as
            // applied.
            Err(error) if error.reason() == Reason::ResponseLost => Ok(()),
            Err(error) => Err(error),
        };
        self.has_uncounted_writes = result.as_ref().err().is_none_or(|error| error.outcome() == Outcome::Applied);
        if let Err(unreadable) = self.catch_up().await {
            return Err(result.err().map_or(unreadable, anyhow::Error::from));
        }
        self.has_uncounted_writes = false;
        self.transactions += usize::from(writes.iter().any(|write| self.ledger.written_at(&write.key).is_some()));
        Ok(result)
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
            // Skip the keys that a prepared transaction has locked. The client has already waited for that transaction until the
            // client's timeout.
            Reason::KeyLocked => {
                let locked: BTreeSet<_> = self.live.head.locked_keys.iter().collect();
                let keys = writes.iter().chain(queue).map(|write| &write.key).filter(|key| locked.contains(key));
                Some(keys.cloned().collect::<Vec<_>>()).filter(|keys| !keys.is_empty())
            }
            // Retry with smaller batches, because the members' limits on request size and operation count are not known in advance.
            Reason::InvalidArgument if writes.len() > 1 => {
                self.limit.bytes = bytes / 2;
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
