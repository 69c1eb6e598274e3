//! Finds the prepared writes that a read would miss.
//!
//! A coordinator can report a commit before this cluster has applied it. Until then the stored value of a key with a
//! prepared write may be out of date. Keys that a transaction only reads or compares are not affected.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_patterns::TransactionId;

use crate::model::codec::TXN_DEPTH_MAX;
use crate::model::kv::codec::get_txn;
use crate::model::kv::{KeyRange, Range, Txn, TxnOp};
use crate::model::transaction::codec::{get_holder, read};
use crate::storage::catalog::{Catalog, Table};

/// Collects the prepared transactions that write to the keys of a request.
struct PreparedWriters<'a> {
    catalog: &'a Catalog,
    /// Each share is decoded once.
    written: BTreeMap<TransactionId, BTreeSet<Bytes>>,
    found: BTreeSet<TransactionId>,
}

impl PreparedWriters<'_> {
    fn keys(&mut self, range: &KeyRange) {
        let locks = self.catalog.scan(Table::TransactionLocks, &range.key);
        for (key, holder) in locks.take_while(|(key, _)| range.contains(key)) {
            let id = read(holder, get_holder);
            if self.written.entry(id).or_insert_with(|| self.catalog.prepared_writes(id)).contains(key) {
                self.found.insert(id);
            }
        }
    }

    fn range(&mut self, range: &Range) {
        // A commit cannot change a past revision.
        if range.revision <= 0 {
            self.keys(&range.range);
        }
    }

    fn txn(&mut self, txn: &Txn) {
        txn.compares.iter().for_each(|compare| self.keys(&compare.range));
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                TxnOp::Range(range) => self.range(range),
                TxnOp::Txn(nested) => self.txn(nested),
                TxnOp::Put(_) | TxnOp::DeleteRange(_) => {}
            }
        }
    }
}

impl Catalog {
    /// The keys that a prepared share puts or deletes. Empty if the share is not prepared.
    pub fn prepared_writes(&self, id: TransactionId) -> BTreeSet<Bytes> {
        let Some(prepared) = self.prepared(id) else { return BTreeSet::new() };
        let share = read(&prepared.operations, |input| get_txn(input, TXN_DEPTH_MAX));
        let written = share.success.into_iter().filter_map(|op| match op {
            TxnOp::Put(put) => Some(put.key),
            TxnOp::DeleteRange(delete) => Some(delete.range.key),
            TxnOp::Range(_) | TxnOp::Txn(_) => None,
        });
        written.collect()
    }

    /// The prepared transactions whose commit would change the result of `range`.
    pub fn writers_of_range(&self, range: &Range) -> BTreeSet<TransactionId> {
        self.writers(|writers| writers.range(range))
    }

    /// The prepared transactions that write a key which `txn` compares or reads, in either branch.
    pub fn writers_of_txn(&self, txn: &Txn) -> BTreeSet<TransactionId> {
        self.writers(|writers| writers.txn(txn))
    }

    fn writers(&self, visit: impl FnOnce(&mut PreparedWriters<'_>)) -> BTreeSet<TransactionId> {
        let mut writers = PreparedWriters { catalog: self, written: BTreeMap::new(), found: BTreeSet::new() };
        if self.has_entries(Table::TransactionLocks) {
            visit(&mut writers);
        }
        writers.found
    }
}
