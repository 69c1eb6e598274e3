//! The table of transactions that this cluster coordinates.

use quorate_commit::TransactionRecord;

use super::{Usage, table_key};
use crate::model::codec::get_u64;
use crate::model::error::StateError;
use crate::model::layout::StoredField;
use crate::model::transaction::codec::{get_record, read};
use crate::model::transaction::made_ms;
use crate::storage::catalog::{Catalog, Table};

pub(crate) const USAGE: u8 = 0;

pub(crate) const OPEN: u8 = 1;

pub(crate) const OVER: u8 = 2;

/// The kind of entry that maps a client ID, which is a transaction's idempotency key, to the transaction's number.
const CLIENT_ID: u8 = 3;

/// The creation time of the newest client ID that has been evicted.
pub(crate) const FORGOTTEN: u8 = 4;

/// The earlier cluster identities that this cluster was restored from; see [`super::lineage`].
pub(crate) const LINEAGE: u8 = 5;

/// The lock fences of a transaction. They are stored until the transaction's votes have been counted.
pub(crate) const FENCE: u8 = 6;

/// The highest number among the transactions that were committed although one of their participants was abandoned.
pub(crate) const ABANDONED: u8 = 7;

/// The outcomes that this cluster knew before a restore, for transactions that are still open in the restored backup.
pub(crate) const REPLACED_OUTCOME: u8 = 8;

pub(crate) fn client_key(id: u128) -> Vec<u8> {
    [&[CLIENT_ID][..], &id.to_be_bytes()].concat()
}

fn number_of(key: &[u8]) -> u64 {
    key[1..].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

impl Catalog {
    /// The record of a transaction that this cluster coordinates, with the hash of the client's request.
    pub fn transaction(&self, number: u64) -> Option<(TransactionRecord, u64)> {
        let get = |kind| self.get(Table::Transactions, &table_key(kind, [number]));
        get(OPEN).or_else(|| get(OVER)).map(|value| read(value, get_record))
    }

    pub(crate) fn has_transaction(&self, number: u64) -> bool {
        [OPEN, OVER].into_iter().any(|kind| self.get(Table::Transactions, &table_key(kind, [number])).is_some())
    }

    /// Returns the finished transactions if `is_over` is true, and otherwise the open transactions. They are in
    /// ascending order, starting at `number`.
    pub fn transactions(&self, is_over: bool, number: u64) -> impl Iterator<Item = (u64, TransactionRecord)> {
        let kind = if is_over { OVER } else { OPEN };
        let entries = self.scan(Table::Transactions, &table_key(kind, [number]));
        entries
            .take_while(move |(key, _)| key[0] == kind)
            .map(|(key, value)| (number_of(key), read(value, get_record).0))
    }

    /// The numbers of the open transactions, starting at `number`.
    pub fn open_transactions(&self, number: u64) -> impl Iterator<Item = u64> {
        let entries = self.scan(Table::Transactions, &table_key(OPEN, [number]));
        entries.take_while(|(key, _)| key[0] == OPEN).map(|(key, _)| number_of(key))
    }

    /// The number of open transactions.
    pub fn open_transaction_count(&self) -> u64 {
        self.coordinated(OPEN).count
    }

    /// Returns the transaction that was started with this client ID, or `None` if the ID is new.
    ///
    /// # Errors
    /// Fails if the ID was used for a different request, or is too old for its outcome to be known.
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

    /// The highest number among the transactions that were committed although one of their participants was abandoned.
    /// The abandoned participant may return and ask for the outcome. For a transaction up to this number, a missing
    /// record therefore does not prove that it was aborted.
    pub(crate) fn highest_abandoned(&self) -> u64 {
        let value = self.get(Table::Transactions, &[ABANDONED]);
        value.map_or(0, |value| read(value, |input| get_u64(input, "transaction")))
    }

    /// The creation time of the newest client ID whose record has been evicted.
    pub(super) fn newest_forgotten_ms(&self) -> u64 {
        let kept = self.client_ids().filter(|(_, number)| !self.has_transaction(*number));
        kept.map(|(id, _)| made_ms(id)).fold(self.forgotten_ms(), u64::max)
    }

    /// Client IDs with their transaction numbers, oldest first.
    pub(crate) fn client_ids(&self) -> impl Iterator<Item = (u128, u64)> {
        let entries = self.scan(Table::Transactions, &[CLIENT_ID]).take_while(|(key, _)| key[0] == CLIENT_ID);
        entries.map(|(key, value)| {
            let id = key[1..].iter().fold(0, |id, byte| id << 8 | u128::from(*byte));
            (id, read(value, |input| get_u64(input, "transaction")))
        })
    }

    pub(crate) fn forgotten_ms(&self) -> u64 {
        let value = self.get(Table::Transactions, &[FORGOTTEN]);
        value.map_or(0, |value| read(value, |input| get_u64(input, "time")))
    }

    pub(crate) fn coordinated(&self, kind: u8) -> Usage {
        let value = self.get(Table::Transactions, &table_key(USAGE, [u64::from(kind)]));
        value.map_or(Usage::default(), |value| read(value, Usage::get))
    }
}
