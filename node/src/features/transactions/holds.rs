//! Tracks the reads that delay this member's votes on cross-cluster transactions ([`VoteHolds`]). When a read on this
//! member needs to delay votes, this module notifies the other members.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use quorate_commit::TransactionId;
use quorate_state::request::holds::{HoldUpdate, VoteHolds};
use quorate_state::{KeyRange, Txn};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::handle::Handle;
use crate::system::clock;
use crate::transport::{HoldLinks, Local};

#[derive(Debug)]
pub struct VoteHoldService {
    handle: Handle,
    table: watch::Sender<VoteHolds>,
    peers: HoldLinks,
    /// The ID for the next read. It starts at a random value, so that IDs differ between members and between restarts.
    next_read: AtomicU64,
}

/// A guard with which one read delays the votes on transactions that write to its keys. Dropping the guard ends the
/// delay, even if the read is cancelled.
pub(super) struct ReadHold<'a> {
    service: &'a VoteHoldService,
    read: u64,
    is_placed: AtomicBool,
}

fn now_ms() -> u64 {
    clock::now().0 / 1_000
}

impl VoteHoldService {
    pub(crate) fn new(handle: Handle, local: Arc<Local>) -> Result<VoteHoldService> {
        let table = watch::Sender::new(VoteHolds::default());
        local.handlers.holds.set(table.clone(), |table, update| {
            // The update is applied before the future is polled, so that updates keep their order.
            table.send_modify(|holds| holds.update(update, now_ms()));
            std::future::ready(())
        });
        Ok(VoteHoldService { handle, table, peers: HoldLinks::new(local), next_read: crate::random()?.into() })
    }

    /// Waits for the earlier reads that delay votes on a key that `share` writes. `share` contains this cluster's
    /// operations in the transaction.
    pub(crate) async fn await_earlier_reads(&self, id: TransactionId, share: &Txn) {
        let mut table = self.table.subscribe();
        let vote = table.borrow().enqueue(self.handle.overview().catalog(), id, share, now_ms());
        loop {
            let remaining_ms = table.borrow_and_update().remaining_ms(&vote, now_ms());
            if remaining_ms == 0 {
                return;
            }
            let _ = timeout(Duration::from_millis(remaining_ms), table.changed()).await;
        }
    }

    pub(super) fn for_read(&self) -> ReadHold<'_> {
        let read = self.next_read.fetch_add(1, Ordering::Relaxed);
        ReadHold { service: self, read, is_placed: AtomicBool::new(false) }
    }

    fn broadcast(&self, update: HoldUpdate) {
        let status = self.handle.status();
        for member in status.raft.committed_config.config.members.keys().filter(|id| **id != status.raft.id) {
            self.peers.send(*member, update.clone());
        }
        self.table.send_modify(|holds| holds.update(update, now_ms()));
    }
}

impl ReadHold<'_> {
    pub(super) fn renew(&self, ranges: Vec<KeyRange>) {
        self.is_placed.store(true, Ordering::Relaxed);
        self.service.broadcast(HoldUpdate { read: self.read, ranges });
    }
}

impl Drop for ReadHold<'_> {
    fn drop(&mut self) {
        if *self.is_placed.get_mut() {
            self.service.broadcast(HoldUpdate { read: self.read, ranges: Vec::new() });
        }
    }
}
