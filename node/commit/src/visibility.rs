//! Decides whether a read may ignore a prepared write and return the earlier values.
//!
//! A transaction takes effect in all clusters when its coordinator has counted the votes and checked the transaction's
//! fence (the lock that its client must hold). This happens before any cluster applies the commit. A read may therefore
//! ignore a prepared write in only two cases: the transaction aborts, or it had not taken effect when the read obtained
//! its view of the state. To prove this, the read must ask another cluster about the transaction after it has obtained
//! its view.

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
    /// The transaction is decided, and the decision must be applied before the read. Even an abort must be applied
    /// first. A reported abort does not prove that the write can be ignored, because a coordinator also reports an
    /// abort for a committed transaction whose record it has deleted.
    Decided {
        commits: bool,
    },
}

/// What one read has learned about one prepared transaction since the read obtained its view of the state.
#[derive(Clone, Debug)]
pub struct WriterInquiry {
    is_three_phase: bool,
    is_restored: bool,
    /// With three-phase commit, the other participants that may not have voted yet.
    unconfirmed: Vec<ClusterHistory>,
    status: WriterStatus,
}

impl WriterInquiry {
    /// Starts an inquiry about a prepared transaction. `incarnation` is the cluster's incarnation in the state that the
    /// read uses.
    pub fn new(prepared: &Participation, incarnation: u64) -> WriterInquiry {
        let acceptors = prepared.acceptor.iter().flat_map(|acceptor| &acceptor.acceptors);
        WriterInquiry {
            is_three_phase: prepared.acceptor.is_some(),
            is_restored: prepared.history.incarnation != incarnation,
            unconfirmed: acceptors.copied().filter(|acceptor| *acceptor != prepared.history).collect(),
            status: WriterStatus::Unknown,
        }
    }

    pub fn status(&self) -> WriterStatus {
        self.status
    }

    /// The participants that may not have voted yet. A report from one of them could still allow the read to ignore the
    /// prepared write.
    pub fn pending_acceptors(&self) -> &[ClusterHistory] {
        &self.unconfirmed
    }

    /// Records a report about the transaction. The report must have been requested after the read took its view.
    pub fn record(&mut self, report: WriterReport) {
        if self.status != WriterStatus::Unknown {
            return;
        }
        self.status = match report {
            WriterReport::Coordinator(Fate::Commit) => WriterStatus::Decided { commits: true },
            WriterReport::Coordinator(Fate::Abort) => WriterStatus::Decided { commits: false },
            // With three-phase commit, "undecided" does not prove that the transaction has not taken effect. The
            // coordinator also reports it after the votes were counted.
            WriterReport::Coordinator(Fate::Undecided) if self.is_three_phase => WriterStatus::Unknown,
            WriterReport::Coordinator(Fate::Undecided) => WriterStatus::Uncommitted,
            // The coordinator has lost its record, but this cluster can still take over and decide the transaction.
            WriterReport::Coordinator(Fate::Unknowable) if self.is_three_phase && !self.is_restored => {
                WriterStatus::Unknown
            }
            // The outcome was lost in a restore, like any write made after the backup. The read does not wait for the
            // outcome, because only an administrator can resolve the transaction.
            WriterReport::Coordinator(Fate::Unknowable) => WriterStatus::Uncommitted,
            WriterReport::Acceptor(evidence) => self.record_acceptor(&evidence),
        };
    }

    /// Records another participant's report. The read may ignore the prepared write only if a vote is missing or the
    /// transaction has aborted. Once all votes are cast, the read must wait even if no participant has accepted the
    /// commit yet. The coordinator may already have checked the client's lock, and the next holder of that lock must
    /// see the write. This wait cannot deadlock, because the transaction needs no further vote to finish.
    fn record_acceptor(&mut self, evidence: &TransactionEvidence) -> WriterStatus {
        // Ignore a restored participant, because it may have lost its vote. Such a participant reports a different
        // cluster ID or incarnation.
        if !self.unconfirmed.contains(&evidence.history) {
            return WriterStatus::Unknown;
        }
        match (evidence.share, evidence.decision) {
            (ShareStatus::Absent, None) | (ShareStatus::Ended, Some(false)) => return WriterStatus::Uncommitted,
            (ShareStatus::Prepared, _) => self.unconfirmed.retain(|acceptor| *acceptor != evidence.history),
            _ => {}
        }
        WriterStatus::Unknown
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::consensus::Acceptor;
    use crate::participant::ParticipantState;

    fn history(cluster: u64) -> ClusterHistory {
        ClusterHistory { cluster, incarnation: 1 }
    }

    /// Starts an inquiry for a read in cluster 1, which prepared the transaction in its first incarnation.
    fn inquiry(acceptors: u64, incarnation: u64) -> WriterInquiry {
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
        WriterInquiry::new(&prepared, incarnation)
    }

    fn report(history: ClusterHistory, share: ShareStatus, decision: Option<bool>) -> WriterReport {
        WriterReport::Acceptor(TransactionEvidence { history, share, decision, ..TransactionEvidence::default() })
    }

    #[test]
    fn an_undecided_coordinator_lets_a_read_proceed_only_if_participants_cannot_decide_alone() {
        use WriterStatus::{Decided, Uncommitted, Unknown};
        for (acceptors, incarnation, undecided, unknowable) in
            [(0, 1, Uncommitted, Uncommitted), (3, 1, Unknown, Unknown), (3, 2, Unknown, Uncommitted)]
        {
            let statuses = [Fate::Undecided, Fate::Unknowable, Fate::Commit, Fate::Abort].map(|fate| {
                let mut inquiry = inquiry(acceptors, incarnation);
                inquiry.record(WriterReport::Coordinator(fate));
                inquiry.status()
            });
            assert_eq!(statuses, [undecided, unknowable, Decided { commits: true }, Decided { commits: false }]);
        }
    }

    #[test]
    fn a_read_ignores_a_three_phase_write_only_after_a_missing_vote_or_an_abort_is_reported() {
        let restored = ClusterHistory { incarnation: 2, ..history(3) };
        for (third, passes) in [
            (report(history(3), ShareStatus::Absent, None), true),
            (report(history(3), ShareStatus::Ended, Some(false)), true),
            (report(history(3), ShareStatus::Prepared, None), false),
            (report(history(3), ShareStatus::Ended, None), false),
            (report(history(3), ShareStatus::Ended, Some(true)), false),
            (report(history(3), ShareStatus::Absent, Some(true)), false),
            (report(history(3), ShareStatus::Unreported, None), false),
            (report(restored, ShareStatus::Absent, None), false),
            (report(history(4), ShareStatus::Absent, None), false),
        ] {
            let mut inquiry = inquiry(3, 1);
            inquiry.record(report(history(2), ShareStatus::Prepared, None));
            assert_eq!(inquiry.pending_acceptors(), [history(3)]);
            inquiry.record(third.clone());
            assert_eq!(inquiry.status() == WriterStatus::Uncommitted, passes, "{third:?}");
        }
    }
}
