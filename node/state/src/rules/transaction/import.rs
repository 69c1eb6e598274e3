//! Prepares the transaction tables for a restore, and replaces them with the tables of a backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_commit::{ClusterHistory, CoordinatorNote, ParticipantState, ParticipantTables, TransactionId};

use crate::model::layout::StoredField;
use crate::model::transaction::codec::{put_record, write};
use crate::storage::catalog::transaction::coordinator::{LINEAGE, OPEN, REPLACED_OUTCOME};
use crate::storage::catalog::transaction::export::{ExportedTransactions, get_whole};
use crate::storage::catalog::transaction::participant::id_key;
use crate::storage::catalog::{Catalog, Table};
use crate::storage::state::State;
use crate::storage::store::Store;

impl<S: Store> State<S> {
    /// Removes unfinished transactions as if they had not begun. It removes the prepared transactions, this cluster's
    /// coordinator records for them, and the records of all undecided transactions. If `keeps_committed` is true, a
    /// transaction stays if this cluster has already decided to commit it. Returns the IDs of the prepared transactions
    /// that were removed.
    ///
    /// This change is never applied through the log. It is made on a copy of the state that is about to become a
    /// backup.
    pub(crate) fn discard_unapplied(&mut self, keeps_committed: bool) -> Vec<TransactionId> {
        let (catalog, mut discarded) = (self.catalog.clone(), Vec::new());
        for (id, share) in catalog.in_doubt(TransactionId::default()) {
            let record = catalog.transaction(id.number).filter(|_| share.history == id.coordinator);
            if keeps_committed && record.as_ref().is_some_and(|(record, _)| record.decision() == Some(true)) {
                continue;
            }
            share.keys.iter().for_each(|key| self.set_lock(key, None));
            self.set_participation(id, None);
            if record.is_some() {
                self.keep(OPEN, id.number, None);
            }
            discarded.push(id);
        }
        for (number, _) in catalog.transactions(false, 0).filter(|(_, record)| record.is_voting()) {
            self.keep(OPEN, number, None);
        }
        discarded
    }

    /// Preserves the outcomes that this cluster knows for transactions that are still open in the backup. A cluster
    /// that is overwritten with its own backup may be the only place where those outcomes are recorded.
    fn keep_replaced_outcomes(&mut self, exported: &ExportedTransactions, replaced: &Catalog) {
        let records = exported.open_records().map(|(id, record)| (id, record.began_ms));
        for (id, began_ms) in records.chain(exported.prepared().map(|(id, share)| (*id, share.began_ms))) {
            // Match the transaction record by its number and start time, because the cluster identity of the replaced
            // state is not known here.
            let record = replaced.transaction(id.number).filter(|(record, _)| record.began_ms == began_ms);
            let decision = match replaced.participation(id).map(|share| share.state) {
                Some(ParticipantState::Committed) => Some(true),
                Some(ParticipantState::Aborted) => Some(false),
                _ => record.and_then(|(record, _)| record.decision()),
            };
            let value = decision.map(|commits| Bytes::from(vec![u8::from(commits)]));
            self.set_entry(Table::Transactions, &id_key(REPLACED_OUTCOME, id), value);
        }
    }

    /// Replaces all transaction state with the contents of `exported`. Nothing changes if `exported` is invalid, as
    /// determined by [`describe_transactions`].
    pub(crate) fn import_transactions(&mut self, exported: &Bytes) {
        let Ok(exported) = get_whole(exported.clone(), ExportedTransactions::get) else { return };
        let replaced = self.catalog.clone();
        for table in [Table::Transactions, Table::Prepared, Table::TransactionLocks] {
            replaced.scan(table, b"").for_each(|(key, _)| self.set_entry(table, key, None));
        }
        if exported.lineage.is_empty() {
            return;
        }
        self.set_entry(Table::Transactions, &[LINEAGE], Some(exported.lineage.to_bytes()));
        self.expire_client_ids(exported.forgotten_ms);
        self.keep_replaced_outcomes(&exported, &replaced);
        for (number, (record, request_hash)) in exported.records {
            self.insert_record(number, &record, write(|out| put_record(out, &record, request_hash)));
        }
        let mut tombstones = BTreeMap::<ClusterHistory, u64>::new();
        for (id, share) in exported.shares {
            *tombstones.entry(id.coordinator).or_default() += u64::from(share.state != ParticipantState::Prepared);
            share.keys.iter().for_each(|key| self.set_lock(key, Some(id)));
            self.set_participation(id, Some(share));
        }
        for (coordinator, forgotten) in exported.coordinators {
            let tombstones = tombstones.get(&coordinator).copied().unwrap_or_default();
            self.import_coordinator(coordinator, CoordinatorNote { forgotten, tombstones });
        }
    }
}
