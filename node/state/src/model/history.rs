//! The incarnation number, which distinguishes the data before and after a restore. Each restore or recovery begins a
//! new incarnation.
//!
//! Session tokens, fences and transaction IDs include their incarnation, so members recognize the values that were
//! issued before a restore.
//!
//! A restore cannot know how far the original cluster advanced after the backup, or how often the same backup was
//! restored before. Only the wall clock orders such restores, so both the new incarnation and the new revision are
//! derived from the time. The incarnation is a count of microseconds. The derived revision increases by 100,000 per
//! second, which is faster than a cluster's average write rate.

/// The incarnation of a cluster that was never restored.
pub const FIRST_INCARNATION: u64 = 1;

/// 2026-01-01 in Unix microseconds. Counting from this date keeps incarnations exactly representable as JSON numbers
/// for 285 years.
const EPOCH_US: u64 = 1_767_225_600_000_000;
/// The range of the random offset that is added to the time. It distinguishes restores that read the same time from a
/// coarse clock.
const JITTER_US: u64 = 1_000;
/// If the value derived from the clock is not higher than the old incarnation or revision, a restore increases the old
/// value by at least this amount.
const FALLBACK_DISTANCE: u64 = 1_000_000_000;

/// The number of clock microseconds per revision when a restore derives its revision from the time. Lua's JSON encoder
/// rounds numbers of 10^14 and above, and at this rate restored revisions stay below that limit until 2043.
const US_PER_REVISION: u64 = 10;
/// The revision that a restore derives at the time [`EPOCH_US`]. Below cluster version 0.4, a restore derives the
/// revision by counting microseconds from 0. Later versions count more slowly, and this offset keeps their revisions
/// higher until August 2027.
const REVISION_AT_EPOCH: u64 = 45_000_000_000_000;

/// The time and the random number from which a restore derives its incarnation and revision.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RestoreStamp {
    pub unix_us: u64,
    pub nonce: u64,
}

impl RestoreStamp {
    /// Returns a new incarnation or revision as a count of microseconds. The result exceeds `known`, and every value
    /// that an earlier restore derived from `known`.
    pub(crate) fn above(self, known: u64) -> u64 {
        let clock = self.unix_us.saturating_sub(EPOCH_US);
        if clock > known {
            return clock + self.nonce % JITTER_US;
        }
        let spread = if clock == 0 { self.nonce % (1 << 40) } else { clock };
        known.saturating_add(FALLBACK_DISTANCE).saturating_add(spread)
    }

    /// Returns a revision that is higher than `known` and than the revisions that earlier restores chose. `known` is a
    /// revision from the incarnation `incarnation`.
    pub(crate) fn revision_above(self, known: u64, incarnation: u64) -> u64 {
        let elapsed_us = self.unix_us.saturating_sub(EPOCH_US);
        let clock = REVISION_AT_EPOCH + elapsed_us / US_PER_REVISION;
        if elapsed_us > 0 && clock > known {
            return clock + self.nonce % JITTER_US / US_PER_REVISION;
        }
        // The old revision is higher than the revision derived from the clock. Increase the old revision by an amount
        // that grows with the time since the previous restore. The incarnation number records the time of that restore.
        let spread = match elapsed_us.saturating_sub(incarnation) {
            0 => self.nonce % FALLBACK_DISTANCE,
            since_us => since_us / US_PER_REVISION,
        };
        known.saturating_add(FALLBACK_DISTANCE).saturating_add(spread)
    }
}
