//! Checks of operations on keys that need no state.

use bytes::Bytes;

use super::{DeleteRange, FROM_KEY, KeyRange, Put, Range, Txn, TxnOp};
use crate::model::error::StateError;

/// Limits on the contents of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum number of compares, and of operations per branch. A nested transaction may use only the part of the
    /// limit that its parent leaves unused.
    pub txn_ops_max: usize,
    /// Whether a transaction may put keys that it has just deleted. See [`Txn::replacing_puts`].
    pub may_replace_keys: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { txn_ops_max: 128, may_replace_keys: false }
    }
}

impl Limits {
    /// The limits used when applying entries. They exceed every configurable limit, so that members with different
    /// configurations still apply the same commands.
    pub const APPLY: Limits = Limits { txn_ops_max: 65_536, may_replace_keys: false };
}

impl Put {
    pub fn validate(&self) -> Result<(), StateError> {
        if self.key.is_empty() {
            return Err(StateError::EmptyKey);
        }
        if self.ignore_value && !self.value.is_empty() {
            return Err(StateError::ValueProvided);
        }
        if self.ignore_lease && self.lease != 0 {
            return Err(StateError::LeaseProvided);
        }
        Ok(())
    }
}

impl DeleteRange {
    pub fn validate(&self) -> Result<(), StateError> {
        if self.range.key.is_empty() { Err(StateError::EmptyKey) } else { Ok(()) }
    }
}

impl Range {
    pub fn validate(&self) -> Result<(), StateError> {
        if self.range.key.is_empty() { Err(StateError::EmptyKey) } else { Ok(()) }
    }
}

impl Txn {
    pub fn validate(&self, limits: Limits) -> Result<(), StateError> {
        self.validate_shape(limits.txn_ops_max)?;
        Changes::of(&self.success, limits)?;
        Changes::of(&self.failure, limits)?;
        Ok(())
    }

    /// If `ops` begins with a delete that has no upper bound, returns the plain puts that directly follow the delete.
    ///
    /// etcd allows these puts to overlap the delete, and clients use this pattern to replace all keys at once. No
    /// operation can observe the state between the delete and the puts. A replaced key therefore needs no tombstone,
    /// and still has only one version per revision.
    pub fn replacing_puts(ops: &[TxnOp]) -> impl Iterator<Item = &Put> {
        let following = match ops {
            [TxnOp::DeleteRange(delete), rest @ ..] if delete.range.range_end == FROM_KEY => rest,
            _ => &[],
        };
        following.iter().map_while(|op| match op {
            TxnOp::Put(put) if !put.ignore_value && !put.ignore_lease => Some(put),
            _ => None,
        })
    }

    fn validate_shape(&self, ops_max: usize) -> Result<(), StateError> {
        let ops = self.compares.len().max(self.success.len()).max(self.failure.len());
        if ops > ops_max {
            return Err(StateError::TooManyOps);
        }
        if self.compares.iter().any(|compare| compare.range.key.is_empty()) {
            return Err(StateError::EmptyKey);
        }
        for op in self.success.iter().chain(&self.failure) {
            match op {
                TxnOp::Range(range) => range.validate()?,
                TxnOp::Put(put) => put.validate()?,
                TxnOp::DeleteRange(delete) => delete.validate()?,
                TxnOp::Txn(txn) => txn.validate_shape(ops_max - ops)?,
            }
        }
        Ok(())
    }
}

/// The keys that a list of operations may put or delete.
///
/// Two operations in one list must not put the same key, and must not put and delete the same key, in any order or at
/// any depth. The two branches of a nested transaction are mutually exclusive, so they may overlap. Unlike etcd, this
/// check also rejects a nested put that is followed by a nested delete of the same key, because each key may have only
/// one version per main revision.
#[derive(Default)]
struct Changes<'a> {
    /// For each put: its key, the position of its operation in the list, and its group number. The group number is the
    /// same position, except that a put which replaces a just-deleted key has the position of that delete.
    puts: Vec<(&'a Bytes, usize, usize)>,
    /// For each delete: its range and its group number, which is the position of its operation in the list. A delete
    /// may overlap only the puts that have the same group number.
    deletes: Vec<(&'a KeyRange, usize)>,
}

impl<'a> Changes<'a> {
    fn of(ops: &'a [TxnOp], limits: Limits) -> Result<Changes<'a>, StateError> {
        let mut all = Changes::default();
        let mut replacement = 0..0;
        for (at, op) in ops.iter().enumerate() {
            match op {
                TxnOp::Range(_) => {}
                TxnOp::Put(put) => {
                    all.puts.push((&put.key, at, if replacement.contains(&at) { replacement.start } else { at }));
                }
                TxnOp::DeleteRange(delete) => {
                    all.deletes.push((&delete.range, at));
                    if limits.may_replace_keys {
                        replacement = at..at + 1 + Txn::replacing_puts(&ops[at..]).count();
                    }
                }
                TxnOp::Txn(txn) => {
                    for branch in [&txn.success, &txn.failure] {
                        let nested = Changes::of(branch, limits)?;
                        all.puts.extend(nested.puts.iter().map(|(key, ..)| (*key, at, at)));
                        all.deletes.extend(nested.deletes.iter().map(|(range, _)| (*range, at)));
                    }
                }
            }
        }
        all.puts.sort();
        if all.has_conflict() { Err(StateError::DuplicateKey) } else { Ok(all) }
    }

    /// Whether two operations change the same key. The puts must be sorted. The check is O(n log n), because nesting
    /// allows tens of thousands of operations and every member runs it.
    fn has_conflict(&self) -> bool {
        if self.puts.windows(2).any(|pair| pair[0].0 == pair[1].0 && pair[0].1 != pair[1].1) {
            return true;
        }
        if self.deletes.is_empty() {
            return false;
        }
        let group_starts: Vec<usize> =
            (1..self.puts.len()).filter(|at| self.puts[*at].2 != self.puts[at - 1].2).collect();
        self.deletes.iter().any(|(range, group)| {
            // Check two puts: the first put in the deleted range, and the next put whose group differs from that of the
            // first. If either is in the range and does not belong to the delete's group, there is a conflict.
            let first = self.puts.partition_point(|(key, ..)| **key < range.key);
            let next = group_starts.get(group_starts.partition_point(|start| *start <= first));
            let mut candidates = std::iter::once(&first).chain(next).filter_map(|at| self.puts.get(*at));
            candidates.any(|(key, _, other)| other != group && range.contains(key))
        })
    }
}
