//! The tables of the transactions that this cluster has prepared and of the keys that they lock.

use bytes::Bytes;
use quorate_commit::{ClusterHistory, CoordinatorNote, LockTables, NamedParticipant, Participation, TransactionId};

use super::{Usage, table_key};
use crate::model::kv::{FROM_KEY, KeyRange};
use crate::model::layout::StoredField;
use crate::model::transaction::codec::{get_note, read};
use crate::storage::catalog::{Catalog, Table};

pub(crate) const USAGE: u8 = 0;

pub(crate) const IN_DOUBT: u8 = 1;

pub(crate) const TOMBSTONE: u8 = 2;

pub(crate) const COORDINATOR: u8 = 3;

pub(crate) const WAITING: u8 = 4;

pub(crate) const SILENT: u8 = 5;

/// The participants of a prepared transaction. Backups omit these entries, so that earlier releases can restore them.
pub(crate) const PARTICIPANT_LIST: u8 = 6;

pub(crate) fn id_key(kind: u8, id: TransactionId) -> Vec<u8> {
    table_key(kind, [id.coordinator.cluster, id.coordinator.incarnation, id.number])
}

fn number_at(key: &[u8], at: usize) -> u64 {
    key[at..at + 8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

pub(crate) fn coordinator_of(key: &[u8]) -> ClusterHistory {
    ClusterHistory { cluster: number_at(key, 1), incarnation: number_at(key, 9) }
}

pub(crate) fn id_of(key: &[u8]) -> TransactionId {
    TransactionId { coordinator: coordinator_of(key), number: number_at(key, 17) }
}

/// Builds the key under which this participant stores its state about a coordinator. `kind` is [`COORDINATOR`], or
/// [`SILENT`] for a coordinator whose tombstones have been evicted.
pub(crate) fn coordinator_key(kind: u8, coordinator: ClusterHistory) -> Vec<u8> {
    table_key(kind, [coordinator.cluster, coordinator.incarnation])
}

impl Catalog {
    /// The prepared transactions whose outcome is unknown here, starting at `id`.
    pub fn in_doubt(&self, id: TransactionId) -> impl Iterator<Item = (TransactionId, Participation)> {
        self.participations(IN_DOUBT, id)
    }

    pub fn in_doubt_count(&self) -> u64 {
        self.usage(IN_DOUBT).count
    }

    /// The transactions that are waiting for locks here, starting at `id`.
    pub fn waiting_for_locks(&self, id: TransactionId) -> impl Iterator<Item = (TransactionId, Participation)> {
        self.participations(WAITING, id)
    }

    fn participations(&self, kind: u8, from: TransactionId) -> impl Iterator<Item = (TransactionId, Participation)> {
        let entries = self.scan(Table::Prepared, &id_key(kind, from)).take_while(move |(key, _)| key[0] == kind);
        entries.map(|(key, value)| (id_of(key), read(value, Participation::get)))
    }

    /// Returns what this cluster has recorded about a transaction as its participant. Returns `None` if no record was
    /// written or the record was evicted.
    pub fn participation(&self, id: TransactionId) -> Option<Participation> {
        let get = |kind| self.get(Table::Prepared, &id_key(kind, id));
        get(IN_DOUBT).or_else(|| get(TOMBSTONE)).or_else(|| get(WAITING)).map(|value| read(value, Participation::get))
    }

    /// The transaction that has locked a key of the range.
    pub(crate) fn locked_by(&self, range: &KeyRange) -> Option<TransactionId> {
        let holder = |value: &Bytes| read(value, TransactionId::get);
        if self.is_empty() || range.is_empty() {
            return None;
        }
        if range.is_one() {
            return self.get(Table::TransactionLocks, &range.key).map(holder);
        }
        let (key, value) = self.scan(Table::TransactionLocks, &range.key).next()?;
        (range.range_end == FROM_KEY || key < &range.range_end[..]).then(|| holder(value))
    }

    /// The participant record of a transaction that is prepared here and has no known outcome.
    pub fn prepared(&self, id: TransactionId) -> Option<Participation> {
        self.get(Table::Prepared, &id_key(IN_DOUBT, id)).map(|value| read(value, Participation::get))
    }

    /// The participants of a transaction that is prepared here. Empty if they are not known.
    pub fn participants(&self, id: TransactionId) -> Vec<NamedParticipant> {
        let stored = self.get(Table::Prepared, &id_key(PARTICIPANT_LIST, id));
        stored.map(|value| read(value, Vec::get)).unwrap_or_default()
    }

    pub(super) fn tombstones(&self) -> impl Iterator<Item = (TransactionId, Participation)> {
        self.participations(TOMBSTONE, TransactionId::default())
    }

    pub(super) fn coordinator_notes(&self) -> impl Iterator<Item = (ClusterHistory, CoordinatorNote)> {
        let of_kind = |kind: u8| self.scan(Table::Prepared, &[kind]).take_while(move |(key, _)| key[0] == kind);
        of_kind(COORDINATOR).chain(of_kind(SILENT)).map(|(key, value)| (coordinator_of(key), read(value, get_note).0))
    }

    pub(crate) fn coordinator_note(&self, coordinator: ClusterHistory) -> Option<CoordinatorNote> {
        let get = |kind| self.get(Table::Prepared, &coordinator_key(kind, coordinator));
        get(COORDINATOR).or_else(|| get(SILENT)).map(|value| read(value, get_note).0)
    }

    pub(crate) fn usage(&self, kind: u8) -> Usage {
        let value = self.get(Table::Prepared, &table_key(USAGE, [u64::from(kind)]));
        value.map_or(Usage::default(), |value| read(value, Usage::get))
    }
}

impl LockTables for Catalog {
    fn participation(&self, id: TransactionId) -> Option<Participation> {
        Catalog::participation(self, id)
    }

    fn waiting(&self) -> impl Iterator<Item = (TransactionId, Participation)> {
        self.waiting_for_locks(TransactionId::default())
    }

    fn lock_holder(&self, key: &[u8]) -> Option<TransactionId> {
        self.get(Table::TransactionLocks, key).map(|value| read(value, TransactionId::get))
    }
}
