//! Finds a view that can answer a read while cross-cluster transactions write to its keys.
//!
//! A view is *valid* if none of the prepared transactions that write to the read's keys had committed when the view was
//! current. Each round first takes a view and then queries the status of those transactions. If none of them has
//! committed, the read is answered from that same view. A later view is not used, because it could show a write that
//! depends on one of those transactions. If any of them has committed, another round follows.
//!
//! Validation alone is linearizable, but on busy keys every round can fail. From the second round on, the read
//! therefore [delays the votes on new transactions](super::holds). This cannot cause a deadlock, because a read waits
//! only for transactions on which this cluster has already voted.
//!
//! A read first waits up to 50 ms for the transaction to end, and then asks the other clusters. The
//! result depends on the state of the transaction:
//!
//! - Aborted; undecided (2PC); or still lacks the vote of a participant (3PC): Returns the
//!   snapshot.
//! - Committed, or has all its votes (3PC): Waits until the outcome is applied, and starts again
//!   with a new snapshot.
//! - Of unknown outcome, because those clusters are unreachable: Fails with
//!   `key is locked by transaction` after the request timeout.
//! - Of unknown outcome, because a restore lost the decision: Returns the snapshot, unless this
//!   cluster can still decide with the other participants (3PC).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_commit::visibility::{WriterInquiry, WriterReport, WriterStatus};
use quorate_commit::{ClusterHistory, ParticipantState, TransactionId};

use super::query::ReadQuery;
use crate::live::StateReader;
use crate::model::auth::Caller;
use crate::model::error::AuthError;
use crate::model::kv::KeyRange;
use crate::view::{Overview, View};

/// A read waits this long before it first queries a transaction's status, and before it proposes a transaction's
/// decision itself. Most transactions finish within this time.
const GRACE_MS: u64 = 50;
const RETRY_MS: u64 = 500;
/// The bounds for the interval at which a read polls the local state. Within these bounds, the interval is an eighth of
/// the time since the current validation round began.
const POLL_MS: (u64, u64) = (1, 50);

/// The result of checking the first view of a read.
#[derive(Debug)]
pub enum ReadStart {
    Answer(Arc<View>),
    Deny(AuthError),
    /// Start again with a linearizable view.
    Escalate,
    Validate(Box<ReadValidation>),
}

/// Identifies the request that a [`WriterReport`] answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriterTicket {
    pub id: TransactionId,
    round: u32,
}

/// An action that a read needs. Any action may fail or be lost, and the read then repeats the actions that it still
/// needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadEffect {
    /// Ask the coordinator for the outcome of a prepared transaction. `participant` is the identity that this cluster
    /// had when it prepared the transaction.
    AskCoordinator {
        ticket: WriterTicket,
        participant: ClusterHistory,
    },
    AskAcceptor {
        ticket: WriterTicket,
        acceptor: ClusterHistory,
    },
    /// Propose the decision in this cluster.
    ApplyDecision {
        id: TransactionId,
        participant: ClusterHistory,
        commits: bool,
    },
    /// Place or renew this read's vote hold on every member. Release the hold when the read ends.
    HoldVotes(Vec<KeyRange>),
}

#[derive(Debug)]
pub enum ReadProgress {
    Answer(Arc<View>),
    Deny(AuthError),
    /// Poll again after the next report, or after this time.
    Wait {
        pause_ms: u64,
    },
}

#[derive(Debug)]
struct AwaitedWriter {
    participant: ClusterHistory,
    inquiry: WriterInquiry,
    /// When the next requests for the transaction's status are sent.
    due_ms: u64,
}

/// The validation state of one read whose keys have prepared writes. All times are from one monotonic clock.
#[derive(Debug)]
pub struct ReadValidation {
    /// The view that is being validated. It becomes `None` once any of the prepared transactions that write to the
    /// read's keys may have committed.
    view: Option<Arc<View>>,
    writers: BTreeMap<TransactionId, AwaitedWriter>,
    round: u32,
    round_began_ms: u64,
}

impl ReadValidation {
    /// Starts validating a read. `writers` is the result of [`ReadQuery::writers`] for `view`.
    pub fn new(view: Arc<View>, writers: BTreeSet<TransactionId>, now_ms: u64) -> ReadValidation {
        let writers = awaited_writers(&view, writers, now_ms + GRACE_MS);
        ReadValidation { view: Some(view), writers, round: 1, round_began_ms: now_ms }
    }

    /// A transaction that the read is waiting for.
    pub fn blocker(&self) -> Option<TransactionId> {
        self.writers.keys().next().copied()
    }

    pub fn record(&mut self, ticket: WriterTicket, report: WriterReport, now_ms: u64) {
        // Ignore reports from earlier rounds, which were requested before the current view was taken.
        let Some(writer) = self.writers.get_mut(&ticket.id).filter(|_| ticket.round == self.round) else { return };
        let before = writer.inquiry.status();
        writer.inquiry.record(report);
        if writer.inquiry.status() != before {
            writer.due_ms = now_ms + GRACE_MS;
        }
    }

    /// Advances the validation. `query` and `caller` must be the same in every call.
    pub fn poll(
        &mut self,
        query: ReadQuery<'_>,
        caller: &Caller,
        state: &StateReader,
        now_ms: u64,
        out: &mut Vec<ReadEffect>,
    ) -> ReadProgress {
        let latest = state.overview();
        if let Err(denied) = query.authorize(&latest, caller) {
            return ReadProgress::Deny(denied);
        }
        self.forget_settled(&latest);
        if self.writers.is_empty() {
            if let Some(valid) = self.view.take() {
                return ReadProgress::Answer(valid);
            }
            if let Some(end) = self.next_round(query, caller, state.view(), now_ms, out) {
                return end;
            }
        }
        self.send_requests(now_ms, out);
        let age_ms = now_ms.saturating_sub(self.round_began_ms);
        ReadProgress::Wait { pause_ms: (age_ms / 8).clamp(POLL_MS.0, POLL_MS.1) }
    }

    /// Stops tracking the prepared transactions that have finished or are known to be uncommitted. Even after a round
    /// has failed, the next round begins only when no tracked transaction remains. A read that is blocked by an
    /// unreachable coordinator therefore delays no votes.
    fn forget_settled(&mut self, latest: &Overview) {
        let catalog = latest.catalog();
        let mut is_valid = self.view.as_ref().is_some_and(|view| view.catalog().incarnation() == catalog.incarnation());
        self.writers.retain(|id, writer| {
            if writer.inquiry.status() == WriterStatus::Uncommitted {
                return false;
            }
            let state = catalog.participation(*id).map(|share| share.state);
            is_valid &= matches!(state, Some(ParticipantState::Prepared | ParticipantState::Aborted));
            state == Some(ParticipantState::Prepared)
        });
        if !is_valid {
            self.view = None;
        }
    }

    /// Starts the next validation round with a new view. Returns `None` if that view has to be validated, and otherwise
    /// the result of the read.
    fn next_round(
        &mut self,
        query: ReadQuery<'_>,
        caller: &Caller,
        view: Arc<View>,
        now_ms: u64,
        out: &mut Vec<ReadEffect>,
    ) -> Option<ReadProgress> {
        if let Err(denied) = query.authorize(&view, caller) {
            return Some(ReadProgress::Deny(denied));
        }
        let (ranges, writers) = (query.ranges(), query.writers(view.catalog()));
        // A read of a single key needs no further validation. The key's transaction lock was released during this read,
        // so the value in this view was current at some point during the read.
        let is_one_key = matches!(&ranges[..], [range] if range.is_one());
        if is_one_key || writers.is_empty() {
            return Some(ReadProgress::Answer(view));
        }
        out.push(ReadEffect::HoldVotes(ranges));
        self.writers = awaited_writers(&view, writers, now_ms);
        (self.view, self.round, self.round_began_ms) = (Some(view), self.round + 1, now_ms);
        None
    }

    fn send_requests(&mut self, now_ms: u64, out: &mut Vec<ReadEffect>) {
        for (id, writer) in self.writers.iter_mut().filter(|(_, writer)| writer.due_ms <= now_ms) {
            writer.due_ms = now_ms + RETRY_MS;
            let (ticket, participant) = (WriterTicket { id: *id, round: self.round }, writer.participant);
            if let WriterStatus::Decided { commits } = writer.inquiry.status() {
                out.push(ReadEffect::ApplyDecision { id: *id, participant, commits });
                continue;
            }
            out.push(ReadEffect::AskCoordinator { ticket, participant });
            let others = writer.inquiry.pending_acceptors().iter().copied();
            out.extend(others.map(|acceptor| ReadEffect::AskAcceptor { ticket, acceptor }));
        }
    }
}

fn awaited_writers(view: &View, ids: BTreeSet<TransactionId>, due_ms: u64) -> BTreeMap<TransactionId, AwaitedWriter> {
    let catalog = view.catalog();
    let awaited = |id| {
        let prepared = catalog.prepared(id)?;
        let inquiry = WriterInquiry::new(&prepared, catalog.incarnation());
        Some((id, AwaitedWriter { participant: prepared.history, inquiry, due_ms }))
    };
    ids.into_iter().filter_map(awaited).collect()
}
