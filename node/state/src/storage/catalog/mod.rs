//! What a cluster notes for itself beside the keys of its users: its settings, and the state of requests that need more than one
//! entry of the log.
//!
//! The catalog is replicated, hashed and written to checkpoints like everything else. It has no revisions, no history and no
//! watchers, so that a store nobody wrote to stays at revision 1. Each table belongs to one module, which alone knows the bytes in it
//! and keeps them few: every checkpoint holds the whole catalog.

pub(crate) mod auth;
pub(crate) mod history;
pub(crate) mod key_intervals;
pub(crate) mod pending_write;
pub(crate) mod records;
pub(crate) mod transaction;

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use imbl::OrdMap;

use auth::AuthStore;

/// Bytes that an entry costs besides its key and value: an estimate, but the same on every member.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

/// Which module an entry belongs to. The number is its first byte, in checkpoints too: it never changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Table {
    /// Defaults for all requests, and what the operator tells about members.
    Settings = 1,
    /// Writes that wait until enough members have them.
    PendingWrites = 2,
    /// Sessions of clients, and what became of their last requests.
    Sessions = 3,
    /// Transactions that this cluster coordinates.
    Transactions = 4,
    /// What this cluster has promised as a participant of transactions.
    Prepared = 5,
    /// Keys that are locked by transactions.
    TransactionLocks = 6,
    /// The keys that the auditor writes and reads.
    Audit = 7,
    /// Who holds the registers.
    Registers = 8,
    /// What was left of leases that nobody renewed.
    LeaseRemainders = 9,
    /// The incarnation that the latest restore began.
    History = 10,
    /// Parts of a backup that is being uploaded.
    RestoreParts = 11,
    /// The active CORRUPT alarms.
    CorruptAlarms = 20,
    /// Users, roles and the public keys of tokens.
    Auth = 40,
}

/// All entries at one applied index. A clone is O(1).
#[derive(Clone, Default)]
pub struct Catalog {
    entries: OrdMap<Bytes, Bytes>,
    /// Derived from the entries of [`Table::Auth`], because every request consults them.
    auth: Arc<AuthStore>,
}

/// Omits the values, which include secrets.
impl fmt::Debug for Catalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.entries.keys()).finish()
    }
}

/// An entry with its table.
fn key_of(table: Table, key: &[u8]) -> Bytes {
    let mut whole = BytesMut::with_capacity(1 + key.len());
    whole.put_u8(table as u8);
    whole.put_slice(key);
    whole.freeze()
}

impl Catalog {
    pub fn auth(&self) -> &AuthStore {
        &self.auth
    }

    fn update_auth(&mut self, key: &Bytes, value: Option<&Bytes>) {
        if key.first() == Some(&(Table::Auth as u8)) {
            Arc::make_mut(&mut self.auth).update(&key.slice(1..), self.entries.get(key), value);
        }
    }

    pub fn get(&self, table: Table, key: &[u8]) -> Option<&Bytes> {
        // Every write looks up several short keys, so they are not allocated.
        let mut buffer = [table as u8; 64];
        let Some(whole) = buffer.get_mut(..=key.len()) else { return self.entries.get(&key_of(table, key)) };
        whole[1..].copy_from_slice(key);
        self.entries.get(&*whole)
    }

    /// The entries of a table from `key` on, ascending.
    pub fn scan<'a>(&'a self, table: Table, key: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a Bytes)> + use<'a> {
        let from = Bound::Included(key_of(table, key));
        let entries = self.entries.range((from, Bound::Unbounded));
        entries.take_while(move |(key, _)| key[0] == table as u8).map(|(key, value)| (&key[1..], value))
    }

    /// Does not allocate a key, so it is cheap enough for every read.
    pub(crate) fn has_entries(&self, table: Table) -> bool {
        self.entries.get_next(&[table as u8][..]).is_some_and(|(key, _)| key[0] == table as u8)
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Gives what the entry was before. `None` takes it out.
    pub(crate) fn set(&mut self, table: Table, key: &[u8], value: Option<Bytes>) -> (Bytes, Option<Bytes>) {
        let key = key_of(table, key);
        self.update_auth(&key, value.as_ref());
        let before = match value {
            Some(value) => self.entries.insert(key.clone(), value),
            None => self.entries.remove(&key),
        };
        (key, before)
    }

    /// The entry behind `key`, tables included; the first one for `None`.
    pub(crate) fn next_after(&self, key: Option<&Bytes>) -> Option<(&Bytes, &Bytes)> {
        let from = key.map_or(Bound::Unbounded, |key| Bound::Excluded(key.clone()));
        self.entries.range((from, Bound::Unbounded)).next()
    }

    /// Takes an entry from a checkpoint, and gives the one that had its key.
    pub(crate) fn restore(&mut self, key: Bytes, value: Bytes) -> Option<Bytes> {
        self.update_auth(&key, Some(&value));
        self.entries.insert(key, value)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.entries.iter()
    }
}

pub(crate) fn entry_bytes(key: &Bytes, value: &Bytes) -> u64 {
    key.len() as u64 + value.len() as u64 + ENTRY_OVERHEAD_BYTES
}
