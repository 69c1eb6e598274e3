//! Describes which keys a read observes.

use std::collections::BTreeSet;

use quorate_commit::TransactionId;

use crate::model::auth::{Caller, KeyAccess};
use crate::model::error::AuthError;
use crate::model::kv::{KeyRange, Range, Txn};
use crate::storage::catalog::Catalog;
use crate::view::View;

/// A request that is answered from a view.
#[derive(Clone, Copy, Debug)]
pub enum ReadQuery<'a> {
    Range(&'a Range),
    Txn(&'a Txn),
    /// A read of the whole state. A backup includes prepared transactions, so it does not wait for them.
    Backup,
}

impl ReadQuery<'_> {
    /// # Errors
    /// Fails if the caller lacks permission for this read in `view`.
    pub fn authorize<S>(self, view: &View<S>, caller: &Caller) -> Result<(), AuthError> {
        let rights = view.rights(caller)?;
        match self {
            ReadQuery::Range(range) => rights.range(KeyAccess::Read, &range.range),
            ReadQuery::Txn(txn) => rights.txn(txn),
            ReadQuery::Backup => rights.root(),
        }
    }

    /// The prepared transactions whose commit could change the result.
    pub fn writers(self, catalog: &Catalog) -> BTreeSet<TransactionId> {
        match self {
            ReadQuery::Range(range) => catalog.writers_of_range(range),
            ReadQuery::Txn(txn) => catalog.writers_of_txn(txn),
            ReadQuery::Backup => BTreeSet::new(),
        }
    }

    /// The keys whose current values the read depends on.
    pub(super) fn ranges(self) -> Vec<KeyRange> {
        let mut ranges = Vec::new();
        match self {
            ReadQuery::Range(range) => ranges.extend(range.current_keys().cloned()),
            ReadQuery::Txn(txn) => txn.visit_current_keys(&mut |range| ranges.push(range.clone())),
            ReadQuery::Backup => {}
        }
        ranges.dedup();
        ranges
    }
}
