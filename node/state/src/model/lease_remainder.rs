//! The remaining time of leases, recorded so that the next leader continues their countdowns instead of restarting
//! them.
//!
//! A leader proposes one command to record a lease's remaining time, and another command to clear that time before it
//! acknowledges a renewal. These commands can reach the log out of order, so they are numbered. A command that records
//! a time is ignored if a command with a higher number has already cleared a time. Clearing is always safe. Both kinds
//! of commands are valid only in the term of the leader that issued them.

use super::layout::{bounded, layout};

/// The maximum number of leases in one command, which keeps the command to a few tens of kilobytes.
pub const REMAINDERS_MAX: usize = 1_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseRemainders {
    pub term: u64,
    /// A sequence number. It increases with each command of this kind that the leader issues in its term.
    pub number: u64,
    pub remainders: Vec<LeaseRemainder>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRemainder {
    pub id: i64,
    /// The log index at which the lease was granted, which identifies the lease because IDs can be reused.
    pub granted_at: u64,
    /// The remaining time in whole seconds, or in milliseconds if it was encoded by [`LeaseRemainder::tag_millis`].
    /// Zero means that the lease was renewed, and clears the recorded time.
    pub seconds: u64,
}

impl LeaseRemainder {
    const MILLIS_TAG: u64 = 1 << 63;

    /// Encodes a remaining time in milliseconds, as leaders do from cluster version 0.4. The state machine stores the
    /// value unchanged.
    pub fn tag_millis(millis: u64) -> u64 {
        LeaseRemainder::MILLIS_TAG | millis
    }

    /// Converts a stored remaining time, in either unit, to microseconds.
    pub fn to_micros(stored: u64) -> u64 {
        let unit_us = if stored & LeaseRemainder::MILLIS_TAG == 0 { 1_000_000 } else { 1_000 };
        (stored & !LeaseRemainder::MILLIS_TAG).saturating_mul(unit_us)
    }
}

layout!(struct LeaseRemainders { term, number, remainders as bounded });
layout!(struct LeaseRemainder { id, granted_at, seconds });
