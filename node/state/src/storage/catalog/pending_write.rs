//! The table of pending writes, keyed by the index of the log entry that stored the write.

use bytes::Bytes;

use super::{Catalog, Table};
use crate::model::codec::get_u64;
use crate::model::command::pending_write::PendingWrite;
use crate::model::layout::StoredField;

/// The key of the entry that holds the number and total size of all pending writes. It cannot collide with the other
/// keys, which are eight bytes long.
pub(crate) const TOTAL_KEY: &[u8] = b"";

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct PendingTotal {
    pub writes: u64,
    pub bytes: u64,
}

impl Catalog {
    /// The pending writes stored at log index `from` or later, in index order.
    pub fn pending_writes(&self, from: u64) -> impl Iterator<Item = (u64, PendingWrite)> {
        let entries = self.scan(Table::PendingWrites, &from.to_be_bytes());
        entries.filter_map(|(key, value)| Some((u64::from_be_bytes(key.try_into().ok()?), decode_pending(value)?)))
    }

    pub fn is_pending(&self, index: u64) -> bool {
        self.get(Table::PendingWrites, &index.to_be_bytes()).is_some()
    }

    pub(crate) fn pending_total(&self) -> PendingTotal {
        let mut total = self.get(Table::PendingWrites, TOTAL_KEY).cloned().unwrap_or_default();
        let number = |input: &mut Bytes| get_u64(input, "total").unwrap_or_default();
        PendingTotal { writes: number(&mut total), bytes: number(&mut total) }
    }
}

pub(crate) fn decode_pending(value: &Bytes) -> Option<PendingWrite> {
    PendingWrite::get(&mut value.clone()).ok()
}
