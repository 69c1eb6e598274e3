//! The catalog tables for transactions across clusters: their key formats, their usage counters and the functions that
//! read them.

pub(crate) mod coordinator;
pub(crate) mod export;
pub(crate) mod lineage;
pub(crate) mod participant;
mod visibility;

use bytes::Bytes;

use crate::model::layout::layout;
use crate::model::transaction::{TRANSACTION_BYTES_MAX, TRANSACTIONS_MAX};

/// Builds a table key from a kind and big-endian numbers, so that keys sort numerically.
pub(crate) fn table_key<const N: usize>(kind: u8, numbers: [u64; N]) -> Vec<u8> {
    let mut key = vec![kind];
    numbers.iter().for_each(|number| key.extend(number.to_be_bytes()));
    key
}

/// The number and total size of the entries in a table. Both values are stored in the table itself, so that they are
/// available without a scan.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Usage {
    pub count: u64,
    pub bytes: u64,
}

impl Usage {
    pub(crate) fn add(&mut self, value: &Bytes) {
        self.count += 1;
        self.bytes += value.len() as u64;
    }

    pub(crate) fn remove(&mut self, value: &Bytes) {
        self.count -= 1;
        self.bytes -= value.len() as u64;
    }

    pub(crate) fn has_capacity_for(self, bytes: usize) -> bool {
        self.count < TRANSACTIONS_MAX && self.bytes + bytes as u64 <= TRANSACTION_BYTES_MAX
    }
}

layout!(struct Usage { count, bytes });
