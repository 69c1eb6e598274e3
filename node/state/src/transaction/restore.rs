//! Transactions in a backup.
//!
//! A backup carries the coordinator's records, the prepared shares and the tombstones of ended shares. Locks, counters and
//! the index of client IDs are rebuilt from those. Shares that only wait for locks have promised nothing and are left out.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use quorate_patterns::{
    ClusterHistory, CoordinatorNote, ParticipantState, ParticipantTables, Participation, TransactionId,
    TransactionRecord,
};

use super::codec::{
    get_history, get_holder, get_participation, get_record, put_history, put_holder, put_participation, put_record,
    write,
};
use super::coordinate::{LINEAGE, REPLACED_OUTCOME};
use super::lineage::{PastHistory, get_lineage, issuer, put_lineage};
use super::participate::id_key;
use super::{PARTICIPANTS_MAX, share_keys};
use crate::catalog::{Catalog, Table};
use crate::codec::{DecodeError, TXN_DEPTH_MAX, get_bytes, get_txn, get_u8, get_u64, put_bytes, put_u64};
use crate::machine::State;
use crate::store::Store;
use crate::validate::Limits;

const FORMAT: u8 = 1;
/// Leaves room to add a log index.
const NUMBER_MAX: u64 = u64::MAX / 2;

#[derive(Default)]
struct ExportedTransactions {
    /// Ends with the history that was backed up.
    lineage: Vec<PastHistory>,
    /// Unknown client IDs made up to this time are refused.
    forgotten_ms: u64,
    /// By number, each with the hash of its request.
    records: BTreeMap<u64, (TransactionRecord, u64)>,
    shares: BTreeMap<TransactionId, Participation>,
    /// For each coordinator, the number up to which tombstones are forgotten.
    coordinators: BTreeMap<ClusterHistory, u64>,
}

fn ensure(holds: bool, field: &'static str) -> Result<(), DecodeError> {
    if holds { Ok(()) } else { Err(DecodeError::Invalid { field }) }
}

fn get_whole<T>(mut input: Bytes, get: impl Fn(&mut Bytes) -> Result<T, DecodeError>) -> Result<T, DecodeError> {
    let value = get(&mut input)?;
    if input.is_empty() { Ok(value) } else { Err(DecodeError::Trailing { left: input.len() }) }
}

fn put_map<K, V>(out: &mut BytesMut, map: &BTreeMap<K, V>, put: impl Fn(&mut BytesMut, &K, &V)) {
    put_u64(out, map.len() as u64);
    map.iter().for_each(|(key, value)| put_bytes(out, &write(|out| put(out, key, value))));
}

fn get_map<K: Ord, V>(
    input: &mut Bytes,
    field: &'static str,
    get: impl Fn(&mut Bytes) -> Result<(K, V), DecodeError>,
) -> Result<BTreeMap<K, V>, DecodeError> {
    let mut map = BTreeMap::new();
    for _ in 0..get_u64(input, field)? {
        let (key, value) = get_whole(get_bytes(input, field)?, &get)?;
        ensure(map.insert(key, value).is_none(), field)?;
    }
    Ok(map)
}

impl ExportedTransactions {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(FORMAT);
        put_lineage(out, &self.lineage);
        put_u64(out, self.forgotten_ms);
        put_map(out, &self.records, |out, number, (record, request_hash)| {
            put_u64(out, *number);
            put_record(out, record, *request_hash);
        });
        put_map(out, &self.shares, |out, id, share| {
            put_holder(out, id);
            put_participation(out, share);
        });
        put_map(out, &self.coordinators, |out, coordinator, forgotten| {
            put_history(out, coordinator);
            put_u64(out, *forgotten);
        });
    }

    fn get(input: &mut Bytes) -> Result<ExportedTransactions, DecodeError> {
        if input.is_empty() {
            return Ok(ExportedTransactions::default());
        }
        match get_u8(input, "format of transactions")? {
            FORMAT => {}
            got => return Err(DecodeError::Version { got }),
        }
        let exported = ExportedTransactions {
            lineage: get_lineage(input)?,
            forgotten_ms: get_u64(input, "time")?,
            records: get_map(input, "records", |input| Ok((get_u64(input, "transaction")?, get_record(input)?)))?,
            shares: get_map(input, "shares", |input| Ok((get_holder(input)?, get_participation(input)?)))?,
            coordinators: get_map(input, "coordinators", |input| {
                Ok((get_history(input)?, get_u64(input, "forgotten")?))
            })?,
        };
        exported.check_records()?;
        exported.check_shares()?;
        Ok(exported)
    }

    fn open_records(&self) -> impl Iterator<Item = (TransactionId, &TransactionRecord)> {
        self.records.iter().filter(|(_, (record, _))| !record.state.is_over()).map(|(&number, (record, _))| {
            (TransactionId { coordinator: issuer(&self.lineage, number).unwrap_or_default(), number }, record)
        })
    }

    fn prepared(&self) -> impl Iterator<Item = (&TransactionId, &Participation)> {
        self.shares.iter().filter(|(_, share)| share.state == ParticipantState::Prepared)
    }

    fn check_records(&self) -> Result<(), DecodeError> {
        let last = self.lineage.last().map_or(u64::MAX, |past| past.last_number);
        ensure(last <= NUMBER_MAX && self.lineage.is_sorted_by_key(|past| past.last_number), "histories")?;
        let mut client_ids = BTreeSet::new();
        for (number, (record, _)) in &self.records {
            ensure((1..=last).contains(number), "transaction number")?;
            ensure((1..=PARTICIPANTS_MAX).contains(&record.participants.len()), "participants")?;
            ensure(record.client_id.is_none_or(|id| client_ids.insert(id)), "client id")?;
        }
        Ok(())
    }

    fn check_shares(&self) -> Result<(), DecodeError> {
        let mut locked = BTreeSet::new();
        for (id, noted) in &self.shares {
            if noted.state == ParticipantState::Prepared {
                let share = get_whole(noted.operations.clone(), |input| get_txn(input, TXN_DEPTH_MAX))?;
                ensure(share_keys(&share).is_ok_and(|keys| keys == noted.keys), "keys of a prepared share")?;
                ensure(share.validate(Limits::APPLY).is_ok(), "prepared share")?;
                ensure(noted.keys.iter().all(|key| locked.insert(key)), "locked keys")?;
            } else {
                let is_tombstone = noted.state != ParticipantState::Active && noted.keys.is_empty();
                ensure(is_tombstone && self.coordinators.contains_key(&id.coordinator), "ended share")?;
            }
        }
        Ok(())
    }
}

impl Catalog {
    /// Everything that a backup must carry about transactions. Empty if this cluster has never taken part in one.
    pub fn export_transactions(&self, own: ClusterHistory) -> Bytes {
        let numbers = self.open_transactions(0).chain(self.transactions(true, 0).map(|(number, _)| number));
        let mut exported = ExportedTransactions {
            lineage: self.lineage(),
            forgotten_ms: self.newest_forgotten_ms(),
            records: numbers.filter_map(|number| Some((number, self.transaction(number)?))).collect(),
            shares: self.in_doubt(TransactionId::default()).chain(self.tombstones()).collect(),
            coordinators: self.coordinator_notes().map(|(coordinator, note)| (coordinator, note.forgotten)).collect(),
        };
        if exported.records.is_empty() && exported.shares.is_empty() && exported.coordinators.is_empty() {
            return Bytes::new();
        }
        let last_number = exported.records.keys().copied().fold(self.last_restored_number(), u64::max);
        exported.lineage.push(PastHistory { history: own, last_number });
        write(|out| exported.put(out))
    }
}

/// Validates the result of [`Catalog::export_transactions`] and returns one line for each open transaction: its ID, its
/// state, and the keys that it has locked in this cluster.
///
/// # Errors
/// The bytes are damaged, inconsistent or in a newer format.
pub fn describe_transactions(exported: &Bytes) -> Result<Vec<String>, DecodeError> {
    let exported = get_whole(exported.clone(), ExportedTransactions::get)?;
    let mut open = BTreeMap::<TransactionId, Vec<String>>::new();
    for (id, record) in exported.open_records() {
        let names: Vec<_> = record.participants.iter().map(|one| one.name.escape_debug().to_string()).collect();
        open.entry(id).or_default().push(format!("{} as coordinator of {}", record.state.name(), names.join(", ")));
    }
    for (id, share) in exported.prepared() {
        let keys: Vec<_> = share.keys.iter().map(|key| key.escape_ascii().to_string()).collect();
        open.entry(*id).or_default().push(format!("PREPARED and in doubt, keys locked: {}", keys.join(" ")));
    }
    Ok(open.into_iter().map(|(id, roles)| format!("{id} {}", roles.join("; "))).collect())
}

impl<S: Store> State<S> {
    /// A cluster that is overwritten with its own backup may be the only one that knows how the open transactions ended.
    fn keep_replaced_outcomes(&mut self, exported: &ExportedTransactions, replaced: &Catalog) {
        let records = exported.open_records().map(|(id, record)| (id, record.began_ms));
        for (id, began_ms) in records.chain(exported.prepared().map(|(id, share)| (*id, share.began_ms))) {
            // The replaced history's ID is not known here, so a record is matched by its number and start time.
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

    /// Replaces all transaction state. Bytes that [`describe_transactions`] rejects change nothing.
    pub(crate) fn import_transactions(&mut self, exported: &Bytes) {
        let Ok(exported) = get_whole(exported.clone(), ExportedTransactions::get) else { return };
        let replaced = self.catalog.clone();
        for table in [Table::Transactions, Table::Prepared, Table::TransactionLocks] {
            replaced.scan(table, b"").for_each(|(key, _)| self.set_entry(table, key, None));
        }
        if exported.lineage.is_empty() {
            return;
        }
        self.set_entry(Table::Transactions, &[LINEAGE], Some(write(|out| put_lineage(out, &exported.lineage))));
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
