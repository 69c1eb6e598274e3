//! Shares the apply thread between tenants. Entries are applied one at a time, so a write with much work delays all
//! later writes.
//!
//! Three rules delay a tenant's large writes before they are proposed, and none refuses one:
//!
//! - The tenant's writes in progress on one member have a total [`WriteWeight`] of at most [`WEIGHT_IN_PROGRESS_MAX`].
//! - Writes that scan the store get a tenth of the apply thread's time. Every member applies every entry and measures
//!   it in its own [`ApplyTimeLedger`], so this share holds for the whole cluster without any messages.
//! - While another tenant sends small writes, bulk writes count toward the same share. Their time is estimated from
//!   their size, because they also occupy the service threads, the network and the log.
//!
//! Writes that scan are range compares, range reads and deletes, revocations of leases with many
//! keys, and fences on long queues. One delay is at most 2 s. A write of up to 16 small keys is
//! never delayed, and neither is the expiry of a lease.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::model::command::Command;
use crate::model::guard::Fence;
use crate::model::kv::{KeyRange, Put, Txn, TxnOp};
use crate::model::transaction::TransactionCommand;
use crate::rules::read::APPLIED_READ_KEYS_MAX;
use crate::storage::store::Store;
use crate::view::View;

/// About a millisecond of the apply thread's time. A heavier write runs alone.
pub const WEIGHT_IN_PROGRESS_MAX: u32 = 32_768;
/// The weight of changing or looking up one key. Passing one key in a scan has the weight 1.
const KEY_WEIGHT: usize = 32;
const BYTES_PER_WEIGHT: usize = 128;
/// A write up to this weight is never delayed.
const LIGHT_MAX: usize = 16 * KEY_WEIGHT;
/// One microsecond of scanning is paid off after this many.
const TIME_SHARE_DIVISOR: u64 = 10;
/// A tenant may owe this much time without waiting.
const DEBT_FREE_US: u64 = 10_000;
/// The limit on a tenant's debt, so that a delay stays well below the usual deadlines of clients.
const DEBT_MAX_US: u64 = 2_000_000;
/// The estimated time of a write on all threads of a member, by its keys and bytes.
const KEY_US: u64 = 4;
const BYTES_PER_US: u64 = 256;
/// A write with a longer estimate is a bulk write. That is about 32 keys or 32 KiB.
const SMALL_US_MAX: u64 = 128;
/// A small write protects its tenant from the bulk writes of others for this long.
const PROTECTED_US: u64 = 1_000_000;

/// The estimated time of a write that contains many keys or bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BulkCost {
    time_us: u64,
}

impl BulkCost {
    /// The part of [`WEIGHT_IN_PROGRESS_MAX`] that the write takes while it is paced. Writes that wait for the same
    /// debt are proposed together, so this bounds their burst.
    pub fn in_progress(self) -> u32 {
        let weight = self.time_us * u64::from(WEIGHT_IN_PROGRESS_MAX) / 1_000;
        u32::try_from(weight).unwrap_or(u32::MAX).min(WEIGHT_IN_PROGRESS_MAX)
    }
}

fn put_us(put: &Put) -> u64 {
    KEY_US + (put.key.len() + put.value.len()) as u64 / BYTES_PER_US
}

/// Counts both branches, because both are decoded and replicated.
fn txn_us(txn: &Txn) -> u64 {
    let ops = txn.success.iter().chain(&txn.failure).map(|op| match op {
        TxnOp::Put(put) => put_us(put),
        TxnOp::Txn(nested) => txn_us(nested),
        TxnOp::Range(_) | TxnOp::DeleteRange(_) => KEY_US,
    });
    txn.compares.len() as u64 * KEY_US + ops.sum::<u64>()
}

/// An estimate of the work of applying a write.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WriteWeight {
    /// The work on the keys and values that the request contains.
    named: usize,
    /// The work on the keys and values that the write finds in the store.
    found: usize,
}

impl WriteWeight {
    /// The part of [`WEIGHT_IN_PROGRESS_MAX`] that the write takes, or `None` if the write is too light to be delayed.
    pub fn in_progress(self) -> Option<u32> {
        let total = self.named + self.found;
        (total > LIGHT_MAX).then(|| u32::try_from(total).unwrap_or(u32::MAX).min(WEIGHT_IN_PROGRESS_MAX))
    }

    /// Whether the write must wait for [`ApplyTimeLedger::delay_us`].
    pub fn is_paced(self) -> bool {
        self.found > LIGHT_MAX
    }

    fn add_put(&mut self, view: &View, put: &Put) {
        self.named += KEY_WEIGHT + (put.key.len() + put.value.len()) / BYTES_PER_WEIGHT;
        let kept = put.ignore_value.then(|| view.state().living(&put.key)).flatten();
        self.found += kept.map_or(0, |kv| kv.value().len() / BYTES_PER_WEIGHT);
    }

    fn add_range(&mut self, view: &View, range: &KeyRange, weight_per_key: usize) {
        self.named += KEY_WEIGHT;
        if !range.is_one() && self.found < WEIGHT_IN_PROGRESS_MAX as usize {
            self.found += view.state().store.count(range, view.revision()) * weight_per_key;
        }
    }

    /// Adds both branches, because the compares have not been evaluated yet.
    fn add_txn(&mut self, view: &View, txn: &Txn, read_keys_left: &mut usize) {
        txn.compares.iter().for_each(|compare| self.add_range(view, &compare.range, 1));
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                TxnOp::Put(put) => self.add_put(view, put),
                TxnOp::DeleteRange(delete) => self.add_range(view, &delete.range, KEY_WEIGHT),
                TxnOp::Txn(nested) => self.add_txn(view, nested, read_keys_left),
                TxnOp::Range(range) => {
                    let keys =
                        if *read_keys_left > 0 { view.state().visited_keys(range).min(*read_keys_left) } else { 0 };
                    *read_keys_left -= keys;
                    (self.named, self.found) = (self.named + KEY_WEIGHT, self.found + keys);
                }
            }
        }
    }
}

impl View {
    pub fn write_weight(&self, command: &Command) -> WriteWeight {
        let mut weight = WriteWeight::default();
        match command {
            Command::As { command, .. } => return self.write_weight(command),
            Command::Guarded { guard, write } => {
                weight = self.write_weight(write);
                guard.fences.iter().filter_map(Fence::line).for_each(|queue| weight.add_range(self, &queue, 1));
            }
            Command::Put(put) => weight.add_put(self, put),
            Command::DeleteRange(delete) => weight.add_range(self, &delete.range, KEY_WEIGHT),
            Command::Txn(txn)
            | Command::Transaction(
                TransactionCommand::Prepare { share: txn, .. } | TransactionCommand::PrepareWithList { share: txn, .. },
            ) => {
                weight.add_txn(self, txn, &mut { APPLIED_READ_KEYS_MAX });
            }
            Command::Transaction(TransactionCommand::BeginFenced { fences, .. }) => {
                fences.iter().filter_map(Fence::line).for_each(|queue| weight.add_range(self, &queue, 1));
            }
            Command::LeaseRevoke { id } => {
                let keys = self.leased_keys().of(*id).take(WEIGHT_IN_PROGRESS_MAX as usize / KEY_WEIGHT);
                weight.found = keys.count() * KEY_WEIGHT;
            }
            _ => {}
        }
        weight
    }
}

impl Command {
    /// Returns `None` unless the command is a bulk write.
    pub fn bulk_cost(&self) -> Option<BulkCost> {
        let time_us = match self {
            Command::As { command, .. } => return command.bulk_cost(),
            Command::Guarded { write, .. } => return write.bulk_cost(),
            Command::Put(put) => put_us(put),
            Command::Txn(txn)
            | Command::Transaction(
                TransactionCommand::Prepare { share: txn, .. } | TransactionCommand::PrepareWithList { share: txn, .. },
            ) => txn_us(txn),
            _ => 0,
        };
        (time_us > SMALL_US_MAX).then_some(BulkCost { time_us })
    }

    /// Whether the work of the command depends on what it finds in the store. The time to apply such a command is
    /// charged to its user.
    pub fn searches_store(&self) -> bool {
        fn keeps_values(txn: &Txn) -> bool {
            txn.success.iter().chain(&txn.failure).any(|op| match op {
                TxnOp::Put(put) => put.ignore_value,
                TxnOp::Txn(nested) => keeps_values(nested),
                TxnOp::Range(_) | TxnOp::DeleteRange(_) => false,
            })
        }
        match self {
            Command::As { command, .. } => command.searches_store(),
            Command::Guarded { guard, write } => !guard.fences.is_empty() || write.searches_store(),
            Command::DeleteRange(delete) => !delete.range.is_one(),
            Command::Txn(txn) => txn.scans() || keeps_values(txn),
            Command::LeaseRevoke { .. }
            | Command::DecideWrite(_)
            | Command::Transaction(TransactionCommand::BeginFenced { .. }) => true,
            _ => false,
        }
    }
}

/// For each tenant that owes time, when its debt is paid off.
#[derive(Default, Debug)]
pub struct ApplyTimeLedger {
    paid_at_us: BTreeMap<Bytes, u64>,
    /// The last two tenants with a small write, latest first, and until when each is protected. Two are enough to find
    /// one that differs from any given tenant.
    protected: [(Vec<u8>, u64); 2],
}

impl ApplyTimeLedger {
    /// Records a write of `tenant` that is being applied, with its [`Command::bulk_cost`].
    pub fn note_write(&mut self, now_us: u64, tenant: &[u8], bulk: Option<BulkCost>) {
        match bulk {
            Some(bulk) if self.paces_bulk(now_us, tenant) => self.charge(now_us, tenant, bulk.time_us),
            Some(_) => {}
            None => {
                if self.protected[0].0 != tenant {
                    self.protected.swap(0, 1);
                    tenant.clone_into(&mut self.protected[0].0);
                }
                self.protected[0].1 = now_us + PROTECTED_US;
            }
        }
    }

    /// Whether the bulk writes of `tenant` must wait for [`ApplyTimeLedger::delay_us`].
    pub fn paces_bulk(&self, now_us: u64, tenant: &[u8]) -> bool {
        self.protected.iter().any(|(other, until_us)| now_us < *until_us && other.as_slice() != tenant)
    }

    /// Records that the apply thread has just spent `spent_us` on a command of `tenant`.
    pub fn charge(&mut self, now_us: u64, tenant: &[u8], spent_us: u64) {
        let after =
            |paid_at_us: u64| (paid_at_us.max(now_us) + spent_us * TIME_SHARE_DIVISOR).min(now_us + DEBT_MAX_US);
        if let Some(paid_at_us) = self.paid_at_us.get_mut(tenant) {
            *paid_at_us = after(*paid_at_us);
        } else {
            self.paid_at_us.retain(|_, paid_at_us| *paid_at_us > now_us);
            self.paid_at_us.insert(Bytes::copy_from_slice(tenant), after(now_us));
        }
    }

    /// How long the tenant's next paced write must wait.
    pub fn delay_us(&self, now_us: u64, tenant: &[u8]) -> u64 {
        self.paid_at_us.get(tenant).map_or(0, |paid_at_us| paid_at_us.saturating_sub(now_us + DEBT_FREE_US))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_that_floods_three_members_gets_a_tenth_of_the_time_and_delays_no_other_tenant() {
        let (mut ledger, mut now_us, mut spent_us) = (ApplyTimeLedger::default(), 0, 0);
        let mut proposed_at_us = [0_u64; 3];
        while now_us < 60_000_000 {
            let next = proposed_at_us.iter_mut().min().expect("there are three members");
            (now_us, spent_us) = (now_us.max(*next) + 5_000, spent_us + 5_000);
            ledger.charge(now_us, b"noisy", 5_000);
            *next = now_us + ledger.delay_us(now_us, b"noisy");
            assert_eq!(ledger.delay_us(now_us, b"calm"), 0);
        }
        assert_eq!((spent_us * 100 + now_us / 2) / now_us, 10);
    }

    fn cost_of_puts(count: usize, value_bytes: usize) -> Option<BulkCost> {
        let put = Put { value: vec![0_u8; value_bytes].into(), ..Put::default() };
        Command::from(Txn { success: vec![TxnOp::Put(put); count], ..Txn::default() }).bulk_cost()
    }

    #[test]
    fn bulk_writes_of_every_shape_are_paced_only_while_another_tenant_sends_small_writes() {
        assert_eq!([cost_of_puts(16, 256), cost_of_puts(1, 10 << 10)], [None, None]);
        for bulk in [cost_of_puts(128, 0), cost_of_puts(16, 60 << 10), cost_of_puts(1, 1 << 20)] {
            let is_delayed = |ledger: &mut ApplyTimeLedger, now_us: u64| {
                for cost in [None, None, bulk, bulk, bulk] {
                    ledger.note_write(now_us, b"noisy", cost);
                }
                ledger.delay_us(now_us, b"noisy") > 0
            };
            let mut ledger = ApplyTimeLedger::default();
            ledger.note_write(0, b"other", bulk);
            assert!(!is_delayed(&mut ledger, 0));
            ledger.note_write(0, b"calm", None);
            assert!(is_delayed(&mut ledger, 0));
            assert_eq!(ledger.delay_us(0, b"calm"), 0);
            assert!(!is_delayed(&mut ledger, PROTECTED_US));
        }
    }

    #[test]
    fn a_short_scan_causes_no_delay_and_a_stall_causes_a_bounded_one() {
        let mut ledger = ApplyTimeLedger::default();
        ledger.charge(7, b"short", 900);
        ledger.charge(7, b"stalled", 60_000_000);
        assert_eq!(
            [&b"short"[..], b"stalled"].map(|tenant| ledger.delay_us(7, tenant)),
            [0, DEBT_MAX_US - DEBT_FREE_US]
        );
    }
}
