//! The incarnation of the data. Each restore or recovery begins a new one.
//!
//! Session tokens, fences and transaction IDs name their incarnation, so those of an abandoned history are recognized.

use crate::catalog::{Catalog, Table};

/// The incarnation of a cluster that was never restored.
pub const FIRST_INCARNATION: u64 = 1;

pub(crate) const INCARNATION: &[u8] = b"incarnation";

impl Catalog {
    pub fn incarnation(&self) -> u64 {
        self.history_number(INCARNATION).unwrap_or(FIRST_INCARNATION)
    }

    fn history_number(&self, key: &[u8]) -> Option<u64> {
        self.get(Table::History, key)?.first_chunk().copied().map(u64::from_le_bytes)
    }
}
