//! Finds the prepared cross-cluster transactions that write to the keys of a read. The read would miss these writes if
//! they are already committed.
//!
//! A coordinator can report a commit to its client before this cluster has applied the commit. Until this cluster
//! applies it, the stored value of a key that the transaction writes may be out of date. Keys that a transaction only
//! reads or compares are not affected.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_commit::TransactionId;

use crate::model::kv::{KeyRange, Range, Txn, TxnOp};
use crate::model::layout::StoredField;
use crate::model::transaction::codec::read;
use crate::model::transaction::written_keys;
use crate::storage::catalog::{Catalog, Table};

/// Collects the prepared transactions that write to the keys of a request.
struct PreparedWriters<'a> {
    catalog: &'a Catalog,
    /// The keys that each transaction writes, cached so that its operations are decoded only once.
    written: BTreeMap<TransactionId, BTreeSet<Bytes>>,
    found: BTreeSet<TransactionId>,
}

impl PreparedWriters<'_> {
    fn keys(&mut self, range: &KeyRange) {
        let locks = self.catalog.scan(Table::TransactionLocks, &range.key);
        for (key, holder) in locks.take_while(|(key, _)| range.contains(key)) {
            let id = read(holder, TransactionId::get);
            if self.written.entry(id).or_insert_with(|| self.catalog.prepared_writes(id)).contains(key) {
                self.found.insert(id);
            }
        }
    }
}

impl Catalog {
    fn prepared_share(&self, id: TransactionId) -> Option<Txn> {
        Some(read(&self.prepared(id)?.operations, Txn::get))
    }

    /// The keys that a prepared transaction puts or deletes. Empty if the transaction is not prepared.
    pub fn prepared_writes(&self, id: TransactionId) -> BTreeSet<Bytes> {
        self.prepared_share(id).iter().flat_map(written_keys).cloned().collect()
    }

    /// The prepared transaction that deletes `key`.
    pub(crate) fn prepared_deleter(&self, key: &[u8]) -> Option<TransactionId> {
        let id = read(self.get(Table::TransactionLocks, key)?, TransactionId::get);
        let deletes = |op: &TxnOp| matches!(op, TxnOp::DeleteRange(delete) if delete.range.key == key);
        self.prepared_share(id)?.success.iter().any(deletes).then_some(id)
    }

    /// The prepared transactions whose commit would change the result of `range`.
    pub fn writers_of_range(&self, range: &Range) -> BTreeSet<TransactionId> {
        self.writers(|writers| range.current_keys().into_iter().for_each(|keys| writers.keys(keys)))
    }

    /// The prepared transactions that write a key which `txn` compares or reads, in either branch.
    pub fn writers_of_txn(&self, txn: &Txn) -> BTreeSet<TransactionId> {
        self.writers(|writers| txn.visit_current_keys(&mut |keys| writers.keys(keys)))
    }

    fn writers(&self, visit: impl FnOnce(&mut PreparedWriters<'_>)) -> BTreeSet<TransactionId> {
        let mut writers = PreparedWriters { catalog: self, written: BTreeMap::new(), found: BTreeSet::new() };
        if self.has_entries(Table::TransactionLocks) {
            visit(&mut writers);
        }
        writers.found
    }
}
