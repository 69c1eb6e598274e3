//! Recognizes the writes of etcd's client-side lock and election recipes.
//!
//! Writes for locks and elections wait only for a majority, whatever the synchronous replication policy is. Locks and
//! elections can therefore still fail over when a member is down. `etcdctl lock` and the Go client implement these
//! recipes with KV calls on keys named `<prefix>/<lease ID in hex>`.
//!
//! `Unlock`, `Proclaim` and `Resign` follow the replication policy if the key that they name is not
//! a lock key, that is, a key `PREFIX/LEASE-ID` that is attached to that lease.

use quorate_state::{Command, CompareResult, CompareTarget, DeleteRange, Txn, TxnOp};

/// Whether a write only enters, updates or leaves the wait queue of a lock or an election. `lease_of` returns the
/// lease of a key that exists.
pub fn is_lock_recipe(write: &Command, lease_of: impl Fn(&[u8]) -> Option<i64>) -> bool {
    match write {
        Command::DeleteRange(delete) => leaves_queue(delete, lease_of),
        Command::Txn(txn) => changes_own_entry(txn, lease_of),
        Command::Put(_)
        | Command::Compact { .. }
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
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseExpire { .. }
        | Command::LeaseRemainders(_)
        | Command::Guarded { .. }
        | Command::Auth(_)
        | Command::Replica(_)
        | Command::As { .. } => false,
    }
}

fn lease_in_name(key: &[u8]) -> Option<i64> {
    let digits = &key[key.iter().rposition(|byte| *byte == b'/')? + 1..];
    i64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok().filter(|lease| *lease != 0)
}

fn leaves_queue(delete: &DeleteRange, lease_of: impl Fn(&[u8]) -> Option<i64>) -> bool {
    let key = &delete.range.key;
    delete.range.is_one() && lease_in_name(key).is_some_and(|lease| lease_of(key) == Some(lease))
}

fn changes_own_entry(txn: &Txn, lease_of: impl Fn(&[u8]) -> Option<i64>) -> bool {
    let ([compare], [change, rest @ ..]) = (&txn.compares[..], &txn.success[..]) else { return false };
    let key = &compare.range.key;
    let is_entry = match change {
        TxnOp::Put(put) => put.key == key && lease_in_name(key) == Some(put.lease),
        TxnOp::DeleteRange(delete) => delete.range.key == key && leaves_queue(delete, lease_of),
        TxnOp::Range(_) | TxnOp::Txn(_) => false,
    };
    is_entry
        && compare.result == CompareResult::Equal
        && matches!(compare.target, CompareTarget::CreateRevision(_))
        && rest.iter().chain(&txn.failure).all(|op| matches!(op, TxnOp::Range(_)))
}
