//! A hash of the current keys that stays the same across a backup and restore. The state machine's own hash cannot be
//! used for this comparison, because it also covers older key versions.

use std::fmt;

use quorate_state::{KeyValueFields, View};
use ring::digest::{Context, SHA256};

/// An order-independent hash of all keys with their values, leases, revisions and versions. Backup manifests store it,
/// so the algorithm must not change.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeyHash(u128);

impl KeyHash {
    /// If a `Snapshot` request has this header, the response returns the member's key hash in the same header. The name
    /// lacks the `quorate-` prefix, because older members reject unknown headers with that prefix.
    pub const HEADER: &str = "snapshot-key-hash";

    /// Hashes the current keys of `view`. After each key, calls `hashed` with the combined size of the key and its
    /// value.
    pub fn of(view: &View, mut hashed: impl FnMut(usize)) -> KeyHash {
        let keys = view.image(0).keys;
        keys.iter().fold(KeyHash::default(), |hash, kv| {
            hashed(kv.key().len() + kv.value().len());
            hash.with(kv.key(), &VersionSummary::of(kv.fields()))
        })
    }

    pub(crate) fn with(self, key: &[u8], summary: &VersionSummary) -> KeyHash {
        let mut digest = Context::new(&SHA256);
        digest.update(summary.metadata.map(i64::to_le_bytes).as_flattened());
        digest.update(summary.value_bytes().as_flattened());
        digest.update(key);
        let first = digest.finish().as_ref().first_chunk().copied().expect("a digest has 32 bytes");
        KeyHash(self.0.wrapping_add(u128::from_le_bytes(first)))
    }
}

impl fmt::Display for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// What the hashes of a backup need from a key version.
#[derive(Debug)]
pub(crate) struct VersionSummary {
    /// The create revision, the mod revision, the version and the lease.
    metadata: [i64; 4],
    length: u32,
    /// A CRC of the value costs far less CPU than its SHA-256.
    crc: u32,
}

impl VersionSummary {
    pub(crate) fn of(fields: KeyValueFields<'_>) -> VersionSummary {
        VersionSummary {
            metadata: [fields.create_revision, fields.mod_revision, fields.version, fields.lease],
            length: u32::try_from(fields.value.len()).expect("a value is smaller than 4 GiB"),
            crc: crc32c::crc32c(fields.value),
        }
    }

    /// The bytes that are hashed in place of the value.
    pub(crate) fn value_bytes(&self) -> [[u8; 8]; 2] {
        [self.length, self.crc].map(|number| u64::from(number).to_le_bytes())
    }
}
