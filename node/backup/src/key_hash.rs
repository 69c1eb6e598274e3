//! A hash of the current keys that stays the same across a backup and restore. The state machine's own hash cannot be
//! used for this comparison, because it also covers older key versions.

use std::fmt;

use quorate_state::{KeyValue, View};
use ring::digest::{Context, SHA256};

use crate::file::{BackupError, LiveKeys};

/// An order-independent hash of all keys with their values, leases, revisions and versions. Backup manifests store it,
/// so the algorithm must not change.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeyHash(u128);

impl KeyHash {
    /// If a `Snapshot` request has this header, the response returns the member's key hash in the same header.
    pub const HEADER: &str = "snapshot-key-hash";

    /// Hashes the current keys of `view`. After each key, calls `hashed` with the combined size of the key and its
    /// value.
    pub fn of(view: &View, mut hashed: impl FnMut(usize)) -> KeyHash {
        let keys = view.image(0).keys;
        keys.iter().fold(KeyHash::default(), |hash, kv| {
            hashed(kv.key().len() + kv.value().len());
            hash.with(kv)
        })
    }

    pub(crate) fn with(self, kv: &KeyValue) -> KeyHash {
        let mut digest = Context::new(&SHA256);
        // Hash the value with a CRC, which costs a running member far less CPU than SHA-256.
        let (length, crc) = (kv.value().len() as i64, i64::from(crc32c::crc32c(kv.value())));
        let numbers = [kv.create_revision(), kv.mod_revision(), kv.version(), kv.lease(), length, crc];
        digest.update(numbers.map(i64::to_le_bytes).as_flattened());
        digest.update(kv.key());
        let first = digest.finish().as_ref().first_chunk().copied().expect("a digest has 32 bytes");
        KeyHash(self.0.wrapping_add(u128::from_le_bytes(first)))
    }
}

impl fmt::Display for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl LiveKeys<'_> {
    /// # Errors
    /// Fails if the file is damaged or cannot be read.
    pub fn key_hash(&self) -> Result<KeyHash, BackupError> {
        self.keys().try_fold(KeyHash::default(), |hash, kv| Ok(hash.with(&kv?)))
    }
}
