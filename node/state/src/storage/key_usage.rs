//! The number of keys and bytes in a set of keys.

use std::iter::Sum;
use std::ops::{Add, AddAssign, Sub, SubAssign};

use crate::model::version::KeyValue;

/// The number and size of a set of keys. Sizes are counted as for the storage quota: each version counts as its key,
/// its value and a fixed overhead.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeyUsage {
    /// The number of keys that exist.
    pub keys: u64,
    /// The size of the current versions of those keys.
    pub live_bytes: u64,
    /// The size of replaced versions and tombstones, which compaction frees.
    pub history_bytes: u64,
}

impl KeyUsage {
    /// Returns the key count and size that a key's newest version contributes.
    pub(crate) fn of_newest(version: &KeyValue) -> KeyUsage {
        if version.is_tombstone() {
            KeyUsage::of_history(version.size_bytes())
        } else {
            KeyUsage { keys: 1, live_bytes: version.size_bytes(), history_bytes: 0 }
        }
    }

    pub(crate) fn of_history(history_bytes: u64) -> KeyUsage {
        KeyUsage { history_bytes, ..KeyUsage::default() }
    }

    pub fn total_bytes(self) -> u64 {
        self.live_bytes + self.history_bytes
    }
}

impl Add for KeyUsage {
    type Output = KeyUsage;

    fn add(self, other: KeyUsage) -> KeyUsage {
        KeyUsage {
            keys: self.keys + other.keys,
            live_bytes: self.live_bytes + other.live_bytes,
            history_bytes: self.history_bytes + other.history_bytes,
        }
    }
}

impl Sub for KeyUsage {
    type Output = KeyUsage;

    fn sub(self, part: KeyUsage) -> KeyUsage {
        KeyUsage {
            keys: self.keys - part.keys,
            live_bytes: self.live_bytes - part.live_bytes,
            history_bytes: self.history_bytes - part.history_bytes,
        }
    }
}

impl AddAssign for KeyUsage {
    fn add_assign(&mut self, other: KeyUsage) {
        *self = *self + other;
    }
}

impl SubAssign for KeyUsage {
    fn sub_assign(&mut self, part: KeyUsage) {
        *self = *self - part;
    }
}

impl Sum for KeyUsage {
    fn sum<I: Iterator<Item = KeyUsage>>(parts: I) -> KeyUsage {
        parts.fold(KeyUsage::default(), Add::add)
    }
}
