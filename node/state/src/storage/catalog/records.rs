//! Functions that read the catalog's small tables: the probe write, CORRUPT alarms, remaining lease times, settings and
//! the register epoch.
//!
//! This module treats the register epoch as opaque bytes. The crate `quorate-register` decodes them.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{Catalog, Table};
use crate::model::corruption::{AlarmOrigin, CorruptAlarm};
use crate::model::layout::StoredField;

pub(crate) const EPOCH_KEY: &[u8] = b"epoch";

/// Length of the log index that precedes the encoded epoch.
pub(crate) const EPOCH_INDEX_BYTES: usize = 8;

/// The latest test write of the consistency check.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CheckMark {
    /// The index of the log entry that contained the probe write.
    pub index: u64,
    /// The number of the round in which the probe was written.
    pub round: u64,
}

impl CheckMark {
    pub(crate) fn to_entry(self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(16);
        bytes.put_u64_le(self.index);
        bytes.put_u64_le(self.round);
        bytes.freeze()
    }
}

impl Catalog {
    /// Returns the latest probe write, or `None` before the first consistency check.
    pub fn check_mark(&self) -> Option<CheckMark> {
        let (index, round) = self.get(Table::ConsistencyCheck, b"")?.split_at_checked(8)?;
        let number = |bytes: &[u8]| Some(u64::from_le_bytes(bytes.try_into().ok()?));
        Some(CheckMark { index: number(index)?, round: number(round)? })
    }

    /// The active CORRUPT alarms. This does not allocate if there are none.
    pub fn corrupt_alarms(&self) -> impl Iterator<Item = CorruptAlarm> {
        let entries = self.has_entries(Table::CorruptAlarms).then(|| self.scan(Table::CorruptAlarms, b""));
        entries.into_iter().flatten().filter_map(|(key, _)| CorruptAlarm::get(&mut Bytes::copy_from_slice(key)).ok())
    }

    pub fn is_write_protected(&self) -> bool {
        self.corrupt_alarms().any(|alarm| alarm.origin == AlarmOrigin::Administrator)
    }

    pub fn is_quarantined(&self, member: u64) -> bool {
        self.corrupt_alarms().any(|alarm| alarm == CorruptAlarm { member, origin: AlarmOrigin::ConsistencyCheck })
    }

    /// Returns the last recorded remaining TTL of a lease, in the stored form that `LeaseRemainder::to_micros` decodes.
    /// `None` means that the lease has its full TTL.
    pub fn lease_remainder(&self, id: i64) -> Option<u64> {
        number_of(self.get(Table::LeaseRemainders, &id.to_be_bytes()))
    }

    /// Returns `None` if the setting is unset.
    pub fn setting(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.get(Table::Settings, name.as_bytes())?).ok()
    }

    /// Returns the settings whose names begin with `prefix`, in ascending order of name. Unset settings are omitted.
    pub fn settings(&self, prefix: &str) -> impl Iterator<Item = (&str, &str)> {
        let texts = |(name, value)| Some((std::str::from_utf8(name).ok()?, std::str::from_utf8(value).ok()?));
        self.scan(Table::Settings, prefix.as_bytes())
            .take_while(move |(name, _)| name.starts_with(prefix.as_bytes()))
            .filter_map(move |(name, value)| texts((name, &value[..])))
    }

    /// Returns the number and the encoded contents of the current register epoch. The number is the index of the log
    /// entry that started the epoch. Returns `None` before the first epoch.
    pub fn register_epoch(&self) -> Option<(u64, &[u8])> {
        let (index, epoch) = self.get(Table::Registers, EPOCH_KEY)?.split_at_checked(EPOCH_INDEX_BYTES)?;
        Some((u64::from_le_bytes(index.try_into().ok()?), epoch))
    }
}

fn number_of(entry: Option<&Bytes>) -> Option<u64> {
    entry.and_then(|bytes| (&bytes[..]).try_get_u64_le().ok())
}

/// Returns the term and sequence number of the latest command that cleared the recorded remaining TTL of a lease. Both
/// values are stored under the empty key.
pub(crate) fn newest_taken_back(catalog: &Catalog) -> (u64, u64) {
    let Some((term, number)) = catalog.get(Table::LeaseRemainders, b"").and_then(|bytes| bytes.split_at_checked(8))
    else {
        return (0, 0);
    };
    let read = |mut bytes: &[u8]| bytes.try_get_u64_le().unwrap_or_default();
    (read(term), read(number))
}
