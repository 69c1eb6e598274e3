//! Transactions in a backup.
//!
//! A backup contains the records of the transactions that this cluster coordinates. It also contains the transactions
//! that this cluster has prepared as a participant, and the tombstones of finished transactions. Locks, counters and
//! the index of client IDs are rebuilt from this data. Transactions that are waiting for locks are omitted, because
//! this cluster has not voted on them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use quorate_commit::{ClusterHistory, ParticipantState, Participation, TransactionId, TransactionRecord};

use super::lineage::{PastHistory, issuer};
use crate::model::codec::{DecodeError, get_bytes, get_u8, get_u64, put_bytes, put_u64};
use crate::model::kv::Txn;
use crate::model::kv::validate::Limits;
use crate::model::layout::{StoredField, bounded};
use crate::model::transaction::codec::{get_record, put_record, write};
use crate::model::transaction::{PARTICIPANTS_MAX, share_keys};
use crate::storage::catalog::Catalog;

const FORMAT: u8 = 1;
/// The highest valid transaction number. It is low enough that adding a log index cannot overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

#[derive(Default)]
pub(crate) struct ExportedTransactions {
    /// The cluster IDs and incarnations that the cluster has had, ending with those at the time of the backup.
    pub lineage: Vec<PastHistory>,
    /// Unknown client IDs that were created up to this time are rejected.
    pub forgotten_ms: u64,
    /// The coordinator's records by transaction number, each with the hash of its request.
    pub records: BTreeMap<u64, (TransactionRecord, u64)>,
    pub shares: BTreeMap<TransactionId, Participation>,
    /// For each coordinator, the transaction number up to which this participant has evicted the tombstones of finished
    /// transactions.
    pub coordinators: BTreeMap<ClusterHistory, u64>,
}

fn ensure(holds: bool, field: &'static str) -> Result<(), DecodeError> {
    if holds { Ok(()) } else { Err(DecodeError::Invalid { field }) }
}

pub(crate) fn get_whole<T>(
    mut input: Bytes,
    get: impl Fn(&mut Bytes) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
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
        self.lineage.put(out);
        put_u64(out, self.forgotten_ms);
        put_map(out, &self.records, |out, number, (record, request_hash)| {
            put_u64(out, *number);
            put_record(out, record, *request_hash);
        });
        put_map(out, &self.shares, |out, id, share| {
            id.put(out);
            share.put(out);
        });
        put_map(out, &self.coordinators, |out, coordinator, forgotten| {
            coordinator.put(out);
            put_u64(out, *forgotten);
        });
    }

    pub(crate) fn get(input: &mut Bytes) -> Result<ExportedTransactions, DecodeError> {
        if input.is_empty() {
            return Ok(ExportedTransactions::default());
        }
        match get_u8(input, "format of transactions")? {
            FORMAT => {}
            got => return Err(DecodeError::Version { got }),
        }
        let exported = ExportedTransactions {
            lineage: bounded::get(input, "histories")?,
            forgotten_ms: get_u64(input, "time")?,
            records: get_map(input, "records", |input| Ok((get_u64(input, "transaction")?, get_record(input)?)))?,
            shares: get_map(input, "shares", |input| Ok((TransactionId::get(input)?, Participation::get(input)?)))?,
            coordinators: get_map(input, "coordinators", |input| {
                Ok((ClusterHistory::get(input)?, get_u64(input, "forgotten")?))
            })?,
        };
        exported.check_records()?;
        exported.check_shares()?;
        Ok(exported)
    }

    pub(crate) fn open_records(&self) -> impl Iterator<Item = (TransactionId, &TransactionRecord)> {
        self.records.iter().filter(|(_, (record, _))| !record.state.is_over()).map(|(&number, (record, _))| {
            (TransactionId { coordinator: issuer(&self.lineage, number).unwrap_or_default(), number }, record)
        })
    }

    pub(crate) fn prepared(&self) -> impl Iterator<Item = (&TransactionId, &Participation)> {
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
                let share = get_whole(noted.operations.clone(), Txn::get)?;
                ensure(share_keys(&share).is_ok_and(|keys| keys == noted.keys), "keys of a prepared transaction")?;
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
    /// Encodes the transaction state for a backup. The result is empty if this cluster has never taken part in a
    /// transaction.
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
        // Omit the causes of aborts. Members of release 0.3 cannot decode them, and must also be able to restore the
        // backup.
        exported.records.values_mut().for_each(|(record, _)| record.cause = None);
        let last_number = exported.records.keys().copied().fold(self.last_restored_number(), u64::max);
        // On a replica cluster, export the transactions under the ID of the source cluster. The source created the
        // records, so participants know the transactions under that ID.
        let source = self.site().followed().and_then(|followed| followed.position.and(followed.source));
        let cluster = source.map_or(own.cluster, |source| source.cluster_id);
        exported.lineage.push(PastHistory { history: ClusterHistory { cluster, ..own }, last_number });
        write(|out| exported.put(out))
    }
}

/// Validates the result of [`Catalog::export_transactions`] and returns one line for each open transaction: its ID, its
/// state, and the keys that it has locked in this cluster.
///
/// # Errors
/// Fails if the bytes are damaged, inconsistent or in a newer format.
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

/// The transactions that are prepared in the result of [`Catalog::export_transactions`]. Empty if the bytes are
/// invalid.
pub fn prepared_transactions(exported: &Bytes) -> Vec<TransactionId> {
    let exported = get_whole(exported.clone(), ExportedTransactions::get).unwrap_or_default();
    exported.prepared().map(|(id, _)| *id).collect()
}
