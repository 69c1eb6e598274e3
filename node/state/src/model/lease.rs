//! Leases: groups of keys that are deleted when the lease is not renewed in time.
//!
//! The state machine tracks leases and their keys but has no clock. The leader detects expiry with its own clock and
//! proposes [`crate::Command::LeaseExpire`].

use super::hash;

/// Longest time to live in seconds, as in etcd.
pub const TTL_MAX: i64 = 9_000_000_000;
/// Maximum number of leases. Every checkpoint contains all of them.
pub const LEASES_MAX: usize = 1_000_000;
/// The estimated number of bytes that a lease adds to the state. The estimate is the same on every member.
pub const LEASE_BYTES: u64 = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// Time to live in seconds.
    pub ttl: i64,
    /// Index of the entry that granted the lease. Distinguishes it from an earlier lease with the same ID.
    pub granted_at: u64,
}

impl Lease {
    pub(crate) fn hash(self, id: i64) -> u64 {
        const KIND: u64 = 0x1ea5e;
        hash::of_numbers(&[KIND, id.cast_unsigned(), self.ttl.cast_unsigned(), self.granted_at])
    }
}
