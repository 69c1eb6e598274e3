//! Describes what a command may write, as far as that is known before its compares are evaluated.

use std::sync::Arc;

use crate::model::command::Command;
use crate::model::kv::{KeyRange, Put, Txn, TxnOp};
use crate::model::quota::Quota;
use crate::model::transaction::TransactionCommand;
use crate::storage::catalog::Catalog;

/// The number of puts in a write, and the total length of their keys and values.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct PutCost {
    pub puts: u64,
    pub bytes: u64,
}

/// The operations of a client's write, without the caller, lock fence and request ID.
#[derive(Clone, Copy, Debug)]
pub(super) enum WriteShape<'a> {
    Put(&'a Put),
    Delete(&'a KeyRange),
    /// A transaction, or this cluster's operations in a cross-cluster transaction.
    Txn(&'a Txn),
    Grant,
    Revoke,
    /// The start of a cross-cluster transaction whose operations have this size.
    Begin(u64),
}

impl<'a> WriteShape<'a> {
    /// Returns `None` for a command that no quota applies to, such as a compaction or a later step of a cross-cluster
    /// transaction that has already been admitted.
    pub fn of(command: &'a Command, catalog: &Catalog) -> Option<WriteShape<'a>> {
        Some(match command.without_caller() {
            Command::Guarded { write, .. } => return WriteShape::of(write, catalog),
            Command::Put(put) => WriteShape::Put(put),
            Command::DeleteRange(delete) => WriteShape::Delete(&delete.range),
            Command::Txn(txn) => WriteShape::Txn(txn),
            Command::LeaseGrant { .. } => WriteShape::Grant,
            Command::LeaseRevoke { .. } => WriteShape::Revoke,
            Command::Transaction(
                TransactionCommand::Prepare { message, share, .. }
                | TransactionCommand::PrepareWithList { message, share, .. },
            ) if catalog.participation(message.id).is_none() => WriteShape::Txn(share),
            Command::Transaction(begin @ (TransactionCommand::Begin(_) | TransactionCommand::BeginFenced { .. })) => {
                WriteShape::Begin(begin.growth(&|_| 0))
            }
            Command::Compact { .. }
            | Command::BumpRevision { .. }
            | Command::Restore(_)
            | Command::ClusterVersion(_)
            | Command::Alarm { .. }
            | Command::CorruptAlarm { .. }
            | Command::KeepWrite(_)
            | Command::DecideWrite(_)
            | Command::Configure(_)
            | Command::SetQuotas(_)
            | Command::Transaction(_)
            | Command::RegisterEpoch { .. }
            | Command::ConsistencyCheck { .. }
            | Command::LeaseExpire { .. }
            | Command::LeaseRemainders(_)
            | Command::Auth(_)
            | Command::Replica(_)
            | Command::As { .. } => return None,
        })
    }

    /// The cost of the puts to keys that `counts` selects. For a transaction, the more expensive branch is used.
    pub fn cost(self, counts: &dyn Fn(&[u8]) -> bool) -> PutCost {
        let of_branch = |ops: &[TxnOp]| {
            let costs = ops.iter().filter_map(WriteShape::of_op).map(|shape| shape.cost(counts));
            costs.fold(PutCost::default(), |sum, op| PutCost { puts: sum.puts + op.puts, bytes: sum.bytes + op.bytes })
        };
        match self {
            WriteShape::Put(put) if counts(&put.key) => {
                PutCost { puts: 1, bytes: (put.key.len() + put.value.len()) as u64 }
            }
            WriteShape::Txn(txn) => {
                let (success, failure) = (of_branch(&txn.success), of_branch(&txn.failure));
                PutCost { puts: success.puts.max(failure.puts), bytes: success.bytes.max(failure.bytes) }
            }
            _ => PutCost::default(),
        }
    }

    /// Returns the quotas whose prefixes cover a key that the write may put. For a range that the write may delete,
    /// only the first key of the range is considered.
    pub fn prefix_quotas(self, catalog: &Catalog) -> Vec<&Arc<Quota>> {
        let mut quotas = Vec::new();
        if catalog.quotas().has_prefixes() {
            self.visit_keys(&mut |key| quotas.extend(catalog.quotas().of_key(key)));
            quotas.sort_unstable_by_key(|quota| quota.name);
            quotas.dedup_by_key(|quota| quota.name);
        }
        quotas
    }

    fn of_op(op: &TxnOp) -> Option<WriteShape<'_>> {
        match op {
            TxnOp::Put(put) => Some(WriteShape::Put(put)),
            TxnOp::DeleteRange(delete) => Some(WriteShape::Delete(&delete.range)),
            TxnOp::Txn(nested) => Some(WriteShape::Txn(nested)),
            TxnOp::Range(_) => None,
        }
    }

    fn visit_keys(self, visit: &mut dyn FnMut(&'a [u8])) {
        match self {
            WriteShape::Put(put) => visit(&put.key),
            WriteShape::Delete(range) => visit(&range.key),
            WriteShape::Txn(txn) => {
                let ops = txn.success.iter().chain(&txn.failure);
                ops.filter_map(WriteShape::of_op).for_each(|shape| shape.visit_keys(visit));
            }
            WriteShape::Grant | WriteShape::Revoke | WriteShape::Begin(_) => {}
        }
    }
}
