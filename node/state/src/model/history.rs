//! The incarnation of the data. Each restore or recovery begins a new incarnation.
//!
//! Session tokens, fences and transaction IDs include their incarnation, so members recognize the values that were issued before a
//! restore.
//!
//! A restore cannot know how far the original cluster advanced after the backup, or how often the same backup was restored before. Only
//! the wall clock orders these restores, so both the new incarnation and the new revision are derived from the time. The incarnation
//! counts microseconds. The revision advances by 100,000 per second, which stays ahead of a cluster's average write rate.

/// The incarnation of a cluster that was never restored.
pub const FIRST_INCARNATION: u64 = 1;

/// 2026-01-01 in Unix microseconds. Counting from this date keeps incarnations exactly representable as JSON numbers for 285 years.
const EPOCH_US: u64 = 1_767_225_600_000_000;
/// The range of the random jitter that distinguishes restores that read the same time from a coarse clock.
const JITTER_US: u64 = 1_000;
/// The minimum amount by which a restore increases the old incarnation or revision, if the value derived from the clock is not higher
/// than the old value.
const FALLBACK_DISTANCE: u64 = 1_000_000_000;

/// The number of clock microseconds per revision when a restore derives its revision from the time. Lua's JSON encoder rounds numbers
/// of 10^14 and above, and at this rate restored revisions stay below that limit until 2043.
const US_PER_REVISION: u64 = 10;
/// The revision that a restore derives at [`EPOCH_US`]. Below cluster version 0.4, restored revisions count microseconds from 0. This
/// offset keeps the newer, slower count ahead of those revisions until August 2027.
const REVISION_AT_EPOCH: u64 = 45_000_000_000_000;

/// The time and the random number from which a restore derives its incarnation and revision.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RestoreStamp {
    pub unix_us: u64,
    pub nonce: u64,
}

impl RestoreStamp {
    /// Returns a microsecond count that exceeds `known` and every count that an earlier restore derived from `known`.
    pub(crate) fn above(self, known: u64) -> u64 {
        let clock = self.unix_us.saturating_sub(EPOCH_US);
        if clock > known {
            return clock + self.nonce % JITTER_US;
        }
        let spread = if clock == 0 { self.nonce % (1 << 40) } else { clock };
        known.saturating_add(FALLBACK_DISTANCE).saturating_add(spread)
    }

    /// A revision above `known`, and above the revisions of earlier restores. `known` was issued in `incarnation`.
    pub(crate) fn revision_above(self, known: u64, incarnation: u64) -> u64 {
        let elapsed_us = self.unix_us.saturating_sub(EPOCH_US);
        let clock = REVISION_AT_EPOCH + elapsed_us / US_PER_REVISION;
        if elapsed_us > 0 && clock > known {
            return clock + self.nonce % JITTER_US / US_PER_REVISION;
        }
        // The old revision is ahead of the clock, so add the time since the previous restore, which the incarnation records.
        let spread = match elapsed_us.saturating_sub(incarnation) {
            0 => self.nonce % FALLBACK_DISTANCE,
            since_us => since_us / US_PER_REVISION,
        };
        known.saturating_add(FALLBACK_DISTANCE).saturating_add(spread)
    }
}
