//! The incarnation of the data. Each restore or recovery begins a new one.
//!
//! Session tokens, fences and transaction IDs name their incarnation, so those of an abandoned history are recognized.
//!
//! A restore cannot know how far the lost cluster advanced, or how often the same backup was restored before. Only the
//! wall clock orders these histories, so the new incarnation and revision are both the time in microseconds. No cluster
//! sustains a revision per microsecond, so the clock stays ahead of every revision issued since an earlier restore.

/// The incarnation of a cluster that was never restored.
pub const FIRST_INCARNATION: u64 = 1;

/// 2026-01-01 in Unix microseconds. Counting from here keeps revisions exact as JSON numbers for 285 years.
const EPOCH_US: u64 = 1_767_225_600_000_000;
/// Separates restores that read the same time from a coarse clock.
const JITTER_US: u64 = 1_000;
/// The least distance from the old history if the clock is not ahead of it.
const FALLBACK_DISTANCE: u64 = 1_000_000_000;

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
