//! Vote holds. A read that keeps failing [validation](super::validation) places a hold on its keys. The hold delays
//! this cluster's votes on new cross-cluster transactions that write to those keys.
//!
//! No transaction commits without this cluster's vote. While a hold exists, the transactions that are already prepared
//! on its keys eventually finish, and no new transactions take their place. A vote waits only for the holds that
//! existed when the vote was requested, so readers cannot starve it. Every member keeps its own table of holds in
//! memory, because a coordinator may ask any member to vote. If a hold is lost, the read needs another validation
//! round, but its result is not affected.

use std::collections::BTreeMap;

use quorate_commit::TransactionId;

use crate::model::kv::{KeyRange, Txn};
use crate::model::transaction::written_keys;
use crate::storage::catalog::Catalog;

/// A read's hold on votes expires this long after its last renewal, in case the read is blocked or the release message
/// is lost.
pub const HOLD_TTL_MS: u64 = 2_000;
/// The longest delay of one vote. It is well below the timeout after which a coordinator aborts.
pub const VOTE_DELAY_MAX_MS: u64 = 3_000;
/// The memory limit for the table of vote holds. A hold that would exceed the limit is ignored.
const TABLE_BYTES_MAX: usize = 4 << 20;
const RANGE_OVERHEAD_BYTES: usize = 256;

/// Places, renews or releases a read's hold, which delays transaction votes on the keys that it reads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HoldUpdate {
    /// The read's ID, which the member that serves the read chooses at random.
    pub read: u64,
    /// The key ranges on which transaction votes are delayed. An empty list ends the delay for this read.
    pub ranges: Vec<KeyRange>,
}

impl HoldUpdate {
    pub fn size_bytes(&self) -> usize {
        self.ranges.iter().map(|range| RANGE_OVERHEAD_BYTES + range.key.len() + range.range_end.len()).sum()
    }
}

/// The holds with which reads delay transaction votes on this member. All times are from one monotonic clock.
#[derive(Default, Debug)]
pub struct VoteHolds {
    /// The vote holds by read ID, each with its expiry time.
    by_read: BTreeMap<u64, (HoldUpdate, u64)>,
}

/// A transaction vote that is delayed, and the reads that it waits for. These are the reads that were delaying votes on
/// its keys when the vote was requested.
#[derive(Debug)]
pub struct DelayedVote {
    reads: Vec<u64>,
    deadline_ms: u64,
}

impl VoteHolds {
    pub fn update(&mut self, update: HoldUpdate, now_ms: u64) {
        self.by_read.retain(|read, (_, expires_ms)| *read != update.read && *expires_ms > now_ms);
        let used: usize = self.by_read.values().map(|(hold, _)| hold.size_bytes()).sum();
        if !update.ranges.is_empty() && used + update.size_bytes() <= TABLE_BYTES_MAX {
            self.by_read.insert(update.read, (update, now_ms + HOLD_TTL_MS));
        }
    }

    /// Registers a vote that may be delayed. Call this once, when a request to prepare the operations in `share`
    /// arrives. The vote is not delayed if the transaction is already prepared, because the reads are then waiting for
    /// that transaction's outcome.
    pub fn enqueue(&self, catalog: &Catalog, id: TransactionId, share: &Txn, now_ms: u64) -> DelayedVote {
        let covers_write =
            |hold: &HoldUpdate| written_keys(share).any(|key| hold.ranges.iter().any(|range| range.contains(key)));
        let holds = self.by_read.values().filter(|(hold, expires_ms)| *expires_ms > now_ms && covers_write(hold));
        let mut reads: Vec<u64> = holds.map(|(hold, _)| hold.read).collect();
        if !reads.is_empty() && catalog.prepared(id).is_some() {
            reads.clear();
        }
        DelayedVote { reads, deadline_ms: now_ms + VOTE_DELAY_MAX_MS }
    }

    /// How much longer the vote must wait unless the holds change. If the result is 0, the vote may be proposed.
    pub fn remaining_ms(&self, vote: &DelayedVote, now_ms: u64) -> u64 {
        let expiries = vote.reads.iter().filter_map(|read| Some(self.by_read.get(read)?.1));
        expiries.max().unwrap_or(0).min(vote.deadline_ms).saturating_sub(now_ms)
    }
}
