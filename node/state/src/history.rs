//! The incarnation of the data. Each restore or recovery begins a new one.
//!
//! Session tokens, fences and transaction IDs name their incarnation, so those of an abandoned history are recognized.
//!
//! A restore cannot know how far the lost cluster advanced, or how often the same backup was restored before. Only the
//! wall clock orders these histories, so the new incarnation and revision are both the time in microseconds. No cluster
//! sustains a revision per microsecond, so the clock stays ahead of every revision issued since an earlier restore.

use bytes::Bytes;

use crate::catalog::{Catalog, Table};
use crate::lease::Lease;
use crate::machine::State;
use crate::store::Store;

/// The incarnation of a cluster that was never restored.
pub const FIRST_INCARNATION: u64 = 1;

/// 2026-01-01 in Unix microseconds. Counting from here keeps revisions exact as JSON numbers for 285 years.
const EPOCH_US: u64 = 1_767_225_600_000_000;
/// Separates restores that read the same time from a coarse clock.
const JITTER_US: u64 = 1_000;
/// The least distance from the old history if the clock is not ahead of it.
const FALLBACK_DISTANCE: u64 = 1_000_000_000;

pub(crate) const INCARNATION: &[u8] = b"incarnation";
pub(crate) const DATASET_ID: &[u8] = b"dataset_id";
pub(crate) const RESTORED_INDEX: &[u8] = b"index";
pub(crate) const RESTORED_REVISION: &[u8] = b"revision";
pub(crate) const RESTORED_UPLOAD: &[u8] = b"upload";

/// The time and the random number from which a restore derives its incarnation and revision.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RestoreStamp {
    pub unix_us: u64,
    pub nonce: u64,
}

impl RestoreStamp {
    /// A number above `known`, and above those that earlier restores derived from it.
    pub(crate) fn above(self, known: u64) -> u64 {
        let clock = self.unix_us.saturating_sub(EPOCH_US);
        if clock > known {
            return clock + self.nonce % JITTER_US;
        }
        let spread = if clock == 0 { self.nonce % (1 << 40) } else { clock };
        known.saturating_add(FALLBACK_DISTANCE).saturating_add(spread)
    }
}

impl Catalog {
    pub fn incarnation(&self) -> u64 {
        self.history_number(INCARNATION).unwrap_or(FIRST_INCARNATION)
    }

    /// A random number that identifies the data across restores, drawn at the first backup. Cluster IDs cannot do that:
    /// they derive from flags, so an empty replacement of a lost cluster has the same one.
    pub fn dataset_id(&self) -> Option<u64> {
        self.history_number(DATASET_ID)
    }

    /// Whether the lease was granted in an earlier incarnation. Such a lease runs out but cannot be renewed, because its
    /// owner may rely on a lock or a write that the restore lost.
    pub fn is_inherited(&self, lease: Lease) -> bool {
        self.history_number(RESTORED_INDEX).is_some_and(|index| lease.granted_at <= index)
    }

    /// Whether a revision belongs to an earlier incarnation. A lock key created then grants nothing any more: the lock
    /// may have changed hands after the backup.
    pub fn predates_restore(&self, revision: i64) -> bool {
        self.history_number(RESTORED_REVISION).is_some_and(|restored| revision <= restored.cast_signed())
    }

    /// Whether the latest restore installed this upload.
    pub fn has_installed(&self, upload: i64) -> bool {
        self.history_number(RESTORED_UPLOAD) == Some(upload.cast_unsigned())
    }

    fn history_number(&self, key: &[u8]) -> Option<u64> {
        self.get(Table::History, key)?.first_chunk().copied().map(u64::from_le_bytes)
    }
}

impl<S: Store> State<S> {
    pub(crate) fn set_history_number(&mut self, key: &[u8], number: u64) {
        self.set_entry(Table::History, key, Some(Bytes::copy_from_slice(&number.to_le_bytes())));
    }
}
