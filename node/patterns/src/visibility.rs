//! Whether a read may return the values from before a prepared write.
//!
//! A transaction takes effect in all clusters when it is decided, which is before any of them applies the commit. A read may
//! therefore ignore a prepared write only if the transaction had not been committed when the read took its view. Commits are
//! permanent, so a report obtained after that instant is proof.

use std::collections::BTreeSet;

use crate::consensus::is_majority;
use crate::coordinator::Fate;
use crate::id::ClusterHistory;
use crate::participant::Participation;
use crate::resolution::{ShareStatus, TransactionEvidence};

/// A linearizable response from another cluster about a prepared transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriterReport {
    Coordinator(Fate),
    Acceptor(TransactionEvidence),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriterStatus {
    Unknown,
    /// The read may ignore the write.
    Uncommitted,
    /// The decision must be applied first, even an abort: a coordinator reports a commit that it has forgotten as an abort.
    Decided {
        commits: bool,
    },
}

/// What one read has learned about one prepared transaction since it took its view.
#[derive(Clone, Debug)]
pub struct WriterInquiry {
    /// Empty with two-phase commit.
    acceptors: Vec<ClusterHistory>,
    without_commit: BTreeSet<ClusterHistory>,
    status: WriterStatus,
}

impl WriterInquiry {
    /// `prepared` and `own` come from the read's view.
    pub fn new(prepared: &Participation, own: TransactionEvidence) -> WriterInquiry {
        let acceptors = prepared.acceptor.as_ref().map_or_else(Vec::new, |acceptor| acceptor.acceptors.clone());
        let mut inquiry = WriterInquiry { acceptors, without_commit: BTreeSet::new(), status: WriterStatus::Unknown };
        inquiry.record(WriterReport::Acceptor(own));
        inquiry
    }

    pub fn status(&self) -> WriterStatus {
        self.status
    }

    /// The acceptors whose report could still let the read pass.
    pub fn pending_acceptors(&self) -> impl Iterator<Item = ClusterHistory> {
        self.acceptors.iter().copied().filter(|acceptor| !self.without_commit.contains(acceptor))
    }

    /// The request for `report` must have been sent after the view was taken.
    pub fn record(&mut self, report: WriterReport) {
        if self.status != WriterStatus::Unknown {
            return;
        }
        self.status = match report {
            WriterReport::Coordinator(Fate::Commit) => WriterStatus::Decided { commits: true },
            WriterReport::Coordinator(Fate::Abort) => WriterStatus::Decided { commits: false },
            // With three-phase commit the acceptors decide before the coordinator knows.
            WriterReport::Coordinator(Fate::Undecided) if !self.acceptors.is_empty() => WriterStatus::Unknown,
            WriterReport::Coordinator(Fate::Undecided) => WriterStatus::Uncommitted,
            // A restore has lost the outcome, like any write after the backup. Waiting would not end without an administrator.
            WriterReport::Coordinator(Fate::Unknowable) => WriterStatus::Uncommitted,
            WriterReport::Acceptor(evidence) => self.count_acceptor(&evidence),
        };
    }

    /// A commit needs a majority of acceptors, and none of that majority accepts an abort later. Another majority without a
    /// commit therefore rules one out. A restored acceptor has lost its promises and does not count.
    fn count_acceptor(&mut self, evidence: &TransactionEvidence) -> WriterStatus {
        let has_no_commit = match evidence.share {
            ShareStatus::Absent | ShareStatus::Prepared => !matches!(evidence.accepted, Some((_, true))),
            ShareStatus::Ended => evidence.decision == Some(false),
            ShareStatus::Unreported => false,
        };
        if has_no_commit && evidence.decision != Some(true) && self.acceptors.contains(&evidence.history) {
            self.without_commit.insert(evidence.history);
        }
        if is_majority(self.without_commit.len(), self.acceptors.len()) {
            WriterStatus::Uncommitted
        } else {
            WriterStatus::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::consensus::{Acceptor, Ballot};
    use crate::participant::ParticipantState;

    fn history(cluster: u64) -> ClusterHistory {
        ClusterHistory { cluster, incarnation: 1 }
    }

    fn prepared_at(cluster: u64, accepted: Option<bool>) -> TransactionEvidence {
        let accepted = accepted.map(|commits| (Ballot::default(), commits));
        TransactionEvidence { history: history(cluster), share: ShareStatus::Prepared, accepted, ..Default::default() }
    }

    /// The status in cluster 1 after these reports.
    fn status(acceptors: u64, own: Option<bool>, reports: impl IntoIterator<Item = WriterReport>) -> WriterStatus {
        let acceptor = Acceptor { acceptors: (1..=acceptors).map(history).collect(), ..Acceptor::default() };
        let prepared = Participation {
            state: ParticipantState::Prepared,
            history: history(1),
            began_ms: 0,
            keys: Vec::new(),
            operations: Bytes::new(),
            since_ms: 0,
            revision: 0,
            acceptor: (acceptors > 0).then_some(acceptor),
        };
        let mut inquiry = WriterInquiry::new(&prepared, prepared_at(1, own));
        reports.into_iter().for_each(|report| inquiry.record(report));
        inquiry.status()
    }

    #[test]
    fn an_undecided_coordinator_suffices_only_with_two_phase_commit() {
        let of = |acceptors, fate| status(acceptors, None, [WriterReport::Coordinator(fate)]);
        assert_eq!(status(0, None, []), WriterStatus::Unknown);
        assert_eq!(of(0, Fate::Undecided), WriterStatus::Uncommitted);
        assert_eq!(of(3, Fate::Undecided), WriterStatus::Unknown);
        for acceptors in [0, 3] {
            assert_eq!(of(acceptors, Fate::Commit), WriterStatus::Decided { commits: true });
            assert_eq!(of(acceptors, Fate::Abort), WriterStatus::Decided { commits: false });
            assert_eq!(of(acceptors, Fate::Unknowable), WriterStatus::Uncommitted);
        }
    }

    #[test]
    fn a_read_passes_three_phase_commit_only_with_a_majority_that_has_no_commit() {
        let passes = |acceptors, own, others: &[TransactionEvidence]| {
            status(acceptors, own, others.iter().cloned().map(WriterReport::Acceptor)) == WriterStatus::Uncommitted
        };
        let second = |share, decision| TransactionEvidence { share, decision, ..prepared_at(2, None) };
        for counts in [
            prepared_at(2, None),
            prepared_at(2, Some(false)),
            second(ShareStatus::Absent, None),
            second(ShareStatus::Ended, Some(false)),
        ] {
            assert!(passes(3, None, std::slice::from_ref(&counts)), "{counts:?}");
            assert!(!passes(3, Some(true), std::slice::from_ref(&counts)), "{counts:?}");
            assert!(!passes(4, None, &[counts.clone(), counts.clone()]), "{counts:?}");
            assert!(passes(3, Some(true), &[counts, prepared_at(3, None)]));
        }
        for does_not_count in [
            prepared_at(2, Some(true)),
            prepared_at(4, None),
            second(ShareStatus::Unreported, None),
            second(ShareStatus::Ended, None),
            second(ShareStatus::Ended, Some(true)),
            second(ShareStatus::Prepared, Some(true)),
            TransactionEvidence { history: ClusterHistory { cluster: 2, incarnation: 2 }, ..prepared_at(2, None) },
        ] {
            assert!(!passes(3, None, std::slice::from_ref(&does_not_count)), "{does_not_count:?}");
        }
    }
}
