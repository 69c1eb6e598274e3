//! The table of transactions that this cluster coordinates.
//!
//! Those that are over stay for a while, so that a client can ask again and a person can look. The oldest go with later ones that
//! begin. What is remembered for good is how young a client's id may be and yet be forgotten: such an id, and any older one, is
//! refused.

use bytes::Bytes;
use quorate_patterns::{CoordinatorStep, TransactionRecord, TransactionState};

use super::codec::{get_fence, get_record, get_usage, put_fence, put_record, put_usage, read, write};
use super::{BeginTransaction, Usage, table_key};
use crate::catalog::{Catalog, Table};
use crate::cluster_version::Feature;
use crate::codec::{get_u64, put_u64};
use crate::error::StateError;
use crate::guard::Fence;
use crate::machine::State;
use crate::store::Store;

/// A client that asks again within this time hears what became of its transaction, however many came after it.
const OVER_KEPT_MS: u64 = 10 * 60 * 1000;
/// So many that are over are kept for longer, for a person who looks back.
const OVER_KEPT: u64 = 4_096;
/// There is room for this much of them: some 50,000 that have read nothing.
const OVER_BYTES_MAX: u64 = 8 << 20;
/// Forgotten at most with each one that begins: a backlog shrinks, and no entry takes long.
const FORGOTTEN_AT_ONCE: usize = 4;
/// Forgotten at most for the room of one that ends. It may have read much, and the oldest little.
const FORGOTTEN_FOR_ROOM: usize = 1_000;

const USAGE: u8 = 0;
const OPEN: u8 = 1;
const OVER: u8 = 2;
/// The number of the transaction that a client's id stands for.
const CLIENT_ID: u8 = 3;
/// When the youngest client's id was made that is forgotten.
const FORGOTTEN: u8 = 4;
/// The histories that this cluster was restored from; see [`super::lineage`].
pub(super) const LINEAGE: u8 = 5;
/// The fence of a transaction, until its votes are counted.
const FENCE: u8 = 6;
/// The highest number of a transaction that was committed without one of its participants.
const ABANDONED: u8 = 7;
/// Outcomes that the state replaced by a restore knew of transactions that are open in the backup.
pub(super) const REPLACED_OUTCOME: u8 = 8;

fn client_key(id: u128) -> Vec<u8> {
    [&[CLIENT_ID][..], &id.to_be_bytes()].concat()
}

fn number_of(key: &[u8]) -> u64 {
    key[1..].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// When the client made the id, as the id itself says.
pub fn made_ms(client_id: u128) -> u64 {
    u64::try_from(client_id >> 80).expect("48 bits are left")
}

impl Catalog {
    /// The record of a transaction that this cluster coordinates, with the hash of the client's request.
    pub fn transaction(&self, number: u64) -> Option<(TransactionRecord, u64)> {
        let get = |kind| self.get(Table::Transactions, &table_key(kind, [number]));
        get(OPEN).or_else(|| get(OVER)).map(|value| read(value, get_record))
    }

    fn has_transaction(&self, number: u64) -> bool {
        [OPEN, OVER].into_iter().any(|kind| self.get(Table::Transactions, &table_key(kind, [number])).is_some())
    }

    /// The transactions that are not over, or those that are: ascending by number, from `number` on.
    pub fn transactions(&self, is_over: bool, number: u64) -> impl Iterator<Item = (u64, TransactionRecord)> {
        let kind = if is_over { OVER } else { OPEN };
        let entries = self.scan(Table::Transactions, &table_key(kind, [number]));
        entries
            .take_while(move |(key, _)| key[0] == kind)
            .map(|(key, value)| (number_of(key), read(value, get_record).0))
    }

    /// The numbers of those that are not over, from `number` on.
    pub fn open_transactions(&self, number: u64) -> impl Iterator<Item = u64> {
        let entries = self.scan(Table::Transactions, &table_key(OPEN, [number]));
        entries.take_while(|(key, _)| key[0] == OPEN).map(|(key, _)| number_of(key))
    }

    /// How many are not over.
    pub fn open_transaction_count(&self) -> u64 {
        self.coordinated(OPEN).count
    }

    /// The transaction that a client has begun under this id before. None: it may begin one.
    ///
    /// # Errors
    /// The id stands for another request, or it is so old that nobody knows what became of it.
    pub fn begun(&self, client_id: u128, request_hash: u64) -> Result<Option<u64>, StateError> {
        let Some(known) = self.get(Table::Transactions, &client_key(client_id)) else {
            let is_forgotten = made_ms(client_id) <= self.forgotten_ms();
            return if is_forgotten { Err(StateError::ClientIdForgotten) } else { Ok(None) };
        };
        let number = read(known, |input| get_u64(input, "transaction"));
        match self.transaction(number) {
            Some((_, hash)) if hash == request_hash => Ok(Some(number)),
            Some(_) => Err(StateError::ClientIdUsed),
            None => Err(StateError::ClientIdForgotten),
        }
    }

    /// Up to this number, a missing record does not prove an abort: an abandoned participant may return.
    pub(super) fn highest_abandoned(&self) -> u64 {
        let value = self.get(Table::Transactions, &[ABANDONED]);
        value.map_or(0, |value| read(value, |input| get_u64(input, "transaction")))
    }

    /// When the newest client ID was made whose record is forgotten.
    pub(super) fn newest_forgotten_ms(&self) -> u64 {
        let kept = self.client_ids().filter(|(_, number)| !self.has_transaction(*number));
        kept.map(|(id, _)| made_ms(id)).fold(self.forgotten_ms(), u64::max)
    }

    /// Client IDs with their transaction numbers, oldest first.
    fn client_ids(&self) -> impl Iterator<Item = (u128, u64)> {
        let entries = self.scan(Table::Transactions, &[CLIENT_ID]).take_while(|(key, _)| key[0] == CLIENT_ID);
        entries.map(|(key, value)| {
            let id = key[1..].iter().fold(0, |id, byte| id << 8 | u128::from(*byte));
            (id, read(value, |input| get_u64(input, "transaction")))
        })
    }

    fn forgotten_ms(&self) -> u64 {
        let value = self.get(Table::Transactions, &[FORGOTTEN]);
        value.map_or(0, |value| read(value, |input| get_u64(input, "time")))
    }

    fn coordinated(&self, kind: u8) -> Usage {
        let value = self.get(Table::Transactions, &table_key(USAGE, [u64::from(kind)]));
        value.map_or(Usage::default(), |value| read(value, get_usage))
    }
}

impl<S: Store> State<S> {
    pub(super) fn begin(&mut self, begin: &BeginTransaction, fence: Option<&Fence>) -> Result<u64, StateError> {
        self.require(Feature::Transactions)?;
        if let Some(id) = begin.client_id
            && let Some(number) = self.catalog.begun(id, begin.request_hash)?
        {
            return Ok(number);
        }
        fence.map_or(Ok(()), |fence| self.check_fence(fence))?;
        let record = TransactionRecord {
            state: TransactionState::Initiated,
            protocol: begin.protocol,
            term: self.applied_term,
            began_ms: begin.now_ms,
            lock_wait_ms: begin.lock_wait_ms,
            client_id: begin.client_id,
            participants: begin.participants.clone(),
            why: String::new(),
        };
        let value = write(|out| put_record(out, &record, begin.request_hash));
        if !self.catalog.coordinated(OPEN).has_room_for(value.len()) {
            return Err(StateError::TooManyTransactions);
        }
        self.forget_old(begin.now_ms);
        let number = self.catalog.transaction_number_at(self.applied_index);
        self.insert_record(number, &record, value);
        if let Some(fence) = fence {
            self.set_entry(Table::Transactions, &table_key(FENCE, [number]), Some(write(|out| put_fence(out, fence))));
        }
        Ok(number)
    }

    /// `value` is the encoding of `record`.
    pub(super) fn insert_record(&mut self, number: u64, record: &TransactionRecord, value: Bytes) {
        self.keep(if record.state.is_over() { OVER } else { OPEN }, number, Some(value));
        if let Some(id) = record.client_id {
            self.set_entry(Table::Transactions, &client_key(id), Some(write(|out| put_u64(out, number))));
        }
    }

    /// Turns the last vote into an abort if the fence no longer holds. Every key is locked at this point, so the next
    /// holder of the lock cannot read or write ahead of a transaction that passes.
    fn fenced(&self, number: u64, step: &CoordinatorStep) -> CoordinatorStep {
        if matches!(step, CoordinatorStep::Decide { .. })
            && let Some(fence) = self.catalog.get(Table::Transactions, &table_key(FENCE, [number]))
            && let Err(lost) = self.check_fence(&read(fence, get_fence))
        {
            return CoordinatorStep::Abort { why: lost.to_string() };
        }
        step.clone()
    }

    /// Updates what depends on a record after its votes were counted.
    fn after_voting(&mut self, number: u64, record: &mut TransactionRecord) {
        self.set_entry(Table::Transactions, &table_key(FENCE, [number]), None);
        if record.decision() == Some(false) {
            // An unreachable participant must not tie up capacity with shares that will never be applied.
            record.participants.iter_mut().for_each(|one| one.operations = Bytes::new());
        } else if record.participants.iter().any(|one| one.is_abandoned) {
            let highest = self.catalog.highest_abandoned().max(number);
            self.set_entry(Table::Transactions, &[ABANDONED], Some(write(|out| put_u64(out, highest))));
        }
    }

    pub(super) fn step(&mut self, number: u64, step: &CoordinatorStep) -> Option<TransactionState> {
        let (mut record, request_hash) = self.catalog.transaction(number)?;
        let is_allowed = matches!(step, CoordinatorStep::Impose { .. }) || !self.catalog.is_orphaned(number, &record);
        if is_allowed && record.take(self.fenced(number, step)).is_ok() {
            if !record.is_voting() && self.require(Feature::CombinedGuarantees).is_ok() {
                self.after_voting(number, &mut record);
            }
            let value = write(|out| put_record(out, &record, request_hash));
            if record.state.is_over() {
                self.keep(OPEN, number, None);
                self.keep(OVER, number, Some(value));
                self.make_room(record.began_ms);
            } else {
                self.keep(OPEN, number, Some(value));
            }
        }
        Some(record.state)
    }

    fn keep(&mut self, kind: u8, number: u64, value: Option<Bytes>) {
        let key = table_key(kind, [number]);
        let mut usage = self.catalog.coordinated(kind);
        if let Some(before) = self.catalog.get(Table::Transactions, &key) {
            usage.remove(before);
        }
        value.iter().for_each(|value| usage.add(value));
        self.set_entry(Table::Transactions, &key, value);
        let usage = write(|out| put_usage(out, usage));
        self.set_entry(Table::Transactions, &table_key(USAGE, [u64::from(kind)]), Some(usage));
    }

    /// Forgets what is past its time.
    fn forget_old(&mut self, now_ms: u64) {
        self.forget_client_ids(now_ms);
        for _ in 0..FORGOTTEN_AT_ONCE {
            let is_enough = self.catalog.coordinated(OVER).count < OVER_KEPT;
            let Some((number, record)) = self.catalog.transactions(true, 0).next().filter(|_| !is_enough) else {
                return;
            };
            if now_ms < record.began_ms.saturating_add(OVER_KEPT_MS) {
                return;
            }
            self.forget(number, &record, now_ms);
        }
    }

    /// Forgets what there is no room for.
    fn make_room(&mut self, now_ms: u64) {
        for _ in 0..FORGOTTEN_FOR_ROOM {
            let usage = self.catalog.coordinated(OVER);
            if usage.bytes <= OVER_BYTES_MAX || usage.count <= 1 {
                return;
            }
            let Some((number, record)) = self.catalog.transactions(true, 0).next() else { return };
            self.forget(number, &record, now_ms);
        }
    }

    fn forget(&mut self, number: u64, record: &TransactionRecord, now_ms: u64) {
        self.keep(OVER, number, None);
        if let Some(id) = record.client_id {
            self.forget_client_id(id, now_ms);
        }
    }

    /// All ids that are no younger are refused from now on. So one that a fast clock made is kept until its time has come: it must not shut
    /// out clients whose clocks are right.
    fn forget_client_id(&mut self, id: u128, now_ms: u64) {
        if made_ms(id) <= now_ms {
            self.set_entry(Table::Transactions, &client_key(id), None);
            self.expire_client_ids(made_ms(id));
        }
    }

    /// Refuses every unknown client ID made up to `until_ms`. A restore calls this with its own time, because transactions that
    /// ran after the backup have no record here and must not run twice in other clusters.
    pub(crate) fn expire_client_ids(&mut self, until_ms: u64) {
        let forgotten = self.catalog.forgotten_ms().max(until_ms);
        self.set_entry(Table::Transactions, &[FORGOTTEN], Some(write(|out| put_u64(out, forgotten))));
    }

    /// Those that were kept beyond their transactions. They are in the order of their times.
    fn forget_client_ids(&mut self, now_ms: u64) {
        let oldest = self.catalog.client_ids().take(FORGOTTEN_AT_ONCE);
        let left: Vec<u128> =
            oldest.filter(|(_, number)| !self.catalog.has_transaction(*number)).map(|(id, _)| id).collect();
        left.into_iter().for_each(|id| self.forget_client_id(id, now_ms));
    }
}
