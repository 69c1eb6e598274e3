//! The results of consistency checks, and the state hashes that the apply thread records for them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use quorate_raft::types::{Index, Time};

use crate::system::clock;

/// How long the latest violation is reported in the status.
const REPORTED_FOR_US: u64 = 600_000_000;

/// The number of state hashes that are kept, one for each recent probe write of the consistency check. A few are
/// enough, because the check reads only the hash of its latest probe write.
const HASHES_KEPT: usize = 8;

/// A violation that a consistency check can detect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ViolationKind {
    Linearizability,
    ReadYourWrites,
    Divergence,
}

impl ViolationKind {
    pub const ALL: [ViolationKind; 3] =
        [ViolationKind::Linearizability, ViolationKind::ReadYourWrites, ViolationKind::Divergence];

    /// The metric label value.
    pub fn name(self) -> &'static str {
        match self {
            ViolationKind::Linearizability => "linearizability",
            ViolationKind::ReadYourWrites => "read-your-writes",
            ViolationKind::Divergence => "divergence",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CheckViolation {
    pub kind: ViolationKind,
    pub text: String,
}

/// The results of this member's consistency checks since it started.
#[derive(Debug, Default)]
pub struct CheckResults {
    pub checks: AtomicU64,
    last_check: Mutex<Option<Time>>,
    violations: [AtomicU64; ViolationKind::ALL.len()],
    last: Mutex<Option<(Time, String)>>,
    /// The state hash right after each recent probe write, by log index.
    hashes: Mutex<Vec<(Index, u64)>>,
}

impl CheckResults {
    pub fn violations(&self, kind: ViolationKind) -> u64 {
        self.violations[kind as usize].load(Ordering::Relaxed)
    }

    /// The text of the latest violation, or an empty string if there was none recently.
    pub(crate) fn last(&self, now: Time) -> String {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.as_ref()
            .filter(|(at, _)| now.since(*at) < REPORTED_FOR_US)
            .map(|(_, text)| text.clone())
            .unwrap_or_default()
    }

    /// Time since the last check, or [`u64::MAX`] if there was none.
    pub(crate) fn age_ms(&self, now: Time) -> u64 {
        let last = self.last_check.lock().unwrap_or_else(PoisonError::into_inner);
        last.map_or(u64::MAX, |at| now.since(at) / 1_000)
    }

    pub(crate) fn note_check(&self, now: Time) {
        self.checks.fetch_add(1, Ordering::Relaxed);
        *self.last_check.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
    }

    pub(crate) fn note(&self, violation: &CheckViolation) {
        tracing::error!(kind = violation.kind.name(), "the auditor found a violation: {}", violation.text);
        self.violations[violation.kind as usize].fetch_add(1, Ordering::Relaxed);
        let latest = Some((clock::now(), violation.text.clone()));
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = latest;
    }

    pub(crate) fn note_hash(&self, index: Index, hash: u64) {
        let mut hashes = self.hashes.lock().unwrap_or_else(PoisonError::into_inner);
        if hashes.len() == HASHES_KEPT {
            hashes.remove(0);
        }
        hashes.push((index, hash));
    }

    pub(crate) fn hash_at(&self, index: Index) -> Option<u64> {
        let hashes = self.hashes.lock().unwrap_or_else(PoisonError::into_inner);
        hashes.iter().find(|(at, _)| *at == index).map(|(_, hash)| *hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_state_hashes_are_kept() {
        let check_results = CheckResults::default();
        (1..=20).for_each(|index| check_results.note_hash(index, index * 10));
        assert_eq!((check_results.hash_at(20), check_results.hash_at(1)), (Some(200), None));
    }
}
