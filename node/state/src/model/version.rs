//! One version of one key.

use bytes::Bytes;

/// Memory overhead of a stored version beyond its key and value: the struct, its slots in the key tree and the change log, and
/// three allocation headers. It is an estimate, but identical on every member.
pub const VERSION_OVERHEAD_BYTES: u64 = 256;

/// One version of one key. A tombstone has version 0, no value and create revision 0.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    /// Main revision at which the key was last created.
    pub create_revision: i64,
    /// Main revision that made this version.
    pub mod_revision: i64,
    /// Position among the changes of `mod_revision`, starting at 0. It orders watch events and is not sent to clients.
    pub sub_revision: u32,
    /// Number of puts since the key was created, starting at 1. It is 0 for a tombstone.
    pub version: i64,
    pub lease: i64,
}

impl KeyValue {
    pub fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    /// The position of this version in the order of all changes.
    pub fn at(&self) -> ChangePosition {
        (self.mod_revision, self.sub_revision)
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.key.len() as u64 + self.value.len() as u64 + VERSION_OVERHEAD_BYTES
    }
}

/// Position of a change: main revision, sub-revision.
pub type ChangePosition = (i64, u32);
