//! The coordinator: a record in the log of its cluster, and what its leader has to do next.
//!
//! The record is all there is to a transaction. A leader adds a memory of who has answered ([`Attempt`]), which may be lost at any
//! moment, and asks [`next`] what to do whenever the record, an answer or the time has changed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::consensus::{AcceptorAnswer, is_majority};
use crate::id::{ClusterHistory, TransactionId};

/// Each state is an entry of the coordinating cluster's log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum TransactionState {
    /// It has its id; no participant knows of it.
    Initiated = 1,
    /// Participants may have been asked to prepare.
    Preparing = 2,
    /// Every participant has voted yes. With two phases this entry is the decision to commit; with three it decides nothing.
    Prepared = 3,
    /// Participants are told to commit.
    Committing = 4,
    /// Every participant has committed.
    Committed = 5,
    /// It is decided that no participant commits.
    Aborting = 6,
    /// Every participant knows that.
    Aborted = 7,
    /// With three phases: participants are asked to accept the decision to commit.
    PreCommitting = 8,
    /// A majority of them has accepted it durably: that is the decision.
    PreCommitted = 9,
}

impl TransactionState {
    pub const ALL: [TransactionState; 9] = [
        TransactionState::Initiated,
        TransactionState::Preparing,
        TransactionState::Prepared,
        TransactionState::Committing,
        TransactionState::Committed,
        TransactionState::Aborting,
        TransactionState::Aborted,
        TransactionState::PreCommitting,
        TransactionState::PreCommitted,
    ];

    pub fn name(self) -> &'static str {
        match self {
            TransactionState::Initiated => "INITIATED",
            TransactionState::Preparing => "PREPARING",
            TransactionState::Prepared => "PREPARED",
            TransactionState::Committing => "COMMITTING",
            TransactionState::Committed => "COMMITTED",
            TransactionState::Aborting => "ABORTING",
            TransactionState::Aborted => "ABORTED",
            TransactionState::PreCommitting => "PRE_COMMITTING",
            TransactionState::PreCommitted => "PRE_COMMITTED",
        }
    }

    /// Whether nothing is left to do.
    pub fn is_over(self) -> bool {
        matches!(self, TransactionState::Committed | TransactionState::Aborted)
    }
}

/// How it is decided.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
#[repr(u8)]
pub enum Protocol {
    /// By the coordinator alone.
    #[default]
    TwoPhase = 2,
    /// By a majority of the participants, who can go on without the coordinator.
    ThreePhase = 3,
}

/// One participant, as the coordinator knows it.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Enlisted {
    /// As the coordinating cluster's settings call it.
    pub name: String,
    pub history: ClusterHistory,
    /// What it is to do; bytes that only the shells understand. Empty once the transaction is over.
    pub operations: Bytes,
    /// What it has read: known from its vote on.
    pub results: Bytes,
    /// At which it has committed, by its own count. 0 until then.
    pub revision: i64,
    /// An administrator declared it destroyed, so the coordinator no longer waits for it.
    pub is_abandoned: bool,
}

/// The record of a transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct TransactionRecord {
    pub state: TransactionState,
    pub protocol: Protocol,
    /// The term in whose log it began: a leader of another term has not heard its votes.
    pub term: u64,
    /// By the clock of the member that was called.
    pub began_ms: u64,
    /// How long it may wait for locks that others hold.
    pub lock_wait_ms: u64,
    /// Given by the client, so that it can ask again.
    pub client_id: Option<u128>,
    pub participants: Vec<Enlisted>,
    /// Of an abort.
    pub why: String,
}

/// A step of the record, by compare-and-set on its state.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum CoordinatorStep {
    /// Participants will be asked.
    Prepare,
    /// All voted yes, and have read this. With two phases this is the decision to commit.
    Decide { results: Vec<Bytes> },
    /// With three phases: participants will be asked to accept the decision to commit.
    PreCommit,
    /// They have decided: a majority has accepted to commit, or they have aborted without the coordinator.
    Learn { commits: bool },
    /// Participants are being told.
    Commit,
    /// All participants have done what was decided, at these revisions.
    Finish { revisions: Vec<i64> },
    /// Only from before the decision.
    Abort { why: String },
    /// Records a decision that the protocol can no longer reach. See [`crate::resolution`].
    Impose { commits: bool, why: String },
    /// Stops waiting for the named participants to apply the decision.
    Abandon { names: Vec<String> },
}

impl TransactionRecord {
    /// Whether it will be committed everywhere, or nowhere. None: it is not decided, as far as the record says.
    pub fn decision(&self) -> Option<bool> {
        match self.state {
            TransactionState::Initiated | TransactionState::Preparing | TransactionState::PreCommitting => None,
            TransactionState::Prepared => (self.protocol == Protocol::TwoPhase).then_some(true),
            TransactionState::PreCommitted | TransactionState::Committing | TransactionState::Committed => Some(true),
            TransactionState::Aborting | TransactionState::Aborted => Some(false),
        }
    }

    /// Whether the record is still waiting for votes.
    pub fn is_voting(&self) -> bool {
        matches!(self.state, TransactionState::Initiated | TransactionState::Preparing)
    }

    /// # Errors
    /// The state it is in, if the step does not lead on from there; nothing has changed then.
    pub fn take(&mut self, step: CoordinatorStep) -> Result<(), TransactionState> {
        use TransactionState::{
            Aborted, Aborting, Committed, Committing, Initiated, PreCommitted, PreCommitting, Prepared, Preparing,
        };
        let is_three_phase = self.protocol == Protocol::ThreePhase;
        let fits = match &step {
            CoordinatorStep::Prepare => self.state == Initiated,
            CoordinatorStep::Decide { results } => self.state == Preparing && results.len() == self.participants.len(),
            CoordinatorStep::PreCommit => self.state == Prepared && is_three_phase,
            CoordinatorStep::Learn { .. } => self.state == PreCommitting,
            CoordinatorStep::Commit => self.state == if is_three_phase { PreCommitted } else { Prepared },
            CoordinatorStep::Finish { revisions } => {
                matches!(self.state, Committing | Aborting) && revisions.len() == self.participants.len()
            }
            CoordinatorStep::Impose { .. } => self.decision().is_none(),
            CoordinatorStep::Abandon { .. } => self.decision().is_some() && !self.state.is_over(),
            CoordinatorStep::Abort { .. } => matches!(self.state, Initiated | Preparing),
        };
        if !fits {
            return Err(self.state);
        }
        match step {
            CoordinatorStep::Prepare => self.state = Preparing,
            CoordinatorStep::Decide { results } => {
                self.state = Prepared;
                self.participants.iter_mut().zip(results).for_each(|(one, results)| one.results = results);
            }
            CoordinatorStep::PreCommit => self.state = PreCommitting,
            CoordinatorStep::Learn { commits: true } => self.state = PreCommitted,
            CoordinatorStep::Learn { commits: false } => {
                self.state = Aborting;
                "the participants have aborted it without the coordinator".clone_into(&mut self.why);
            }
            CoordinatorStep::Commit => self.state = Committing,
            CoordinatorStep::Finish { revisions } => {
                self.state = if self.state == Committing { Committed } else { Aborted };
                // The share of an abandoned participant is kept, so that it can be applied by hand.
                for (one, revision) in self.participants.iter_mut().zip(revisions).filter(|(one, _)| !one.is_abandoned)
                {
                    (one.revision, one.operations) = (revision, Bytes::new());
                }
            }
            CoordinatorStep::Abort { why } => (self.state, self.why) = (Aborting, why),
            CoordinatorStep::Impose { commits, why } => {
                (self.state, self.why) = (if commits { Committing } else { Aborting }, why);
            }
            CoordinatorStep::Abandon { names } => {
                self.participants.iter_mut().for_each(|one| one.is_abandoned |= names.contains(&one.name));
            }
        }
        Ok(())
    }
}

/// What a participant is asked to do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Question {
    Prepare,
    /// With three phases: to accept the decision to commit, under the coordinator's ballot.
    Accept,
    Commit,
    Abort,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Vote {
    /// With what it has read.
    Yes(Bytes),
    /// With the reason.
    No(String),
}

/// What one leader has heard about a transaction. It is lost with the leader.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Attempt {
    /// This leader drives the transaction since it began.
    pub is_from_start: bool,
    /// By the participant's place. The first vote counts.
    pub votes: BTreeMap<usize, Vote>,
    /// Why the coordinator itself refuses.
    pub refusal: Option<String>,
    /// Who has accepted the decision to commit.
    pub accepts: BTreeSet<usize>,
    /// What the participants have decided without the coordinator.
    pub learned: Option<bool>,
    /// Who has done what was decided, at which revision.
    pub done: BTreeMap<usize, i64>,
}

impl Attempt {
    pub fn hear_vote(&mut self, participant: usize, vote: Vote) {
        self.votes.entry(participant).or_insert(vote);
    }

    /// The coordinator itself cannot go on, for a reason like a participant's no.
    pub fn refuse(&mut self, why: String) {
        self.refusal = Some(why);
    }

    pub fn hear_acceptor(&mut self, participant: usize, answer: AcceptorAnswer) {
        match answer {
            AcceptorAnswer::Accepted => drop(self.accepts.insert(participant)),
            AcceptorAnswer::Decided(commits) => self.learned = Some(commits),
            // Somebody takes over. What comes of it is heard with one of the next answers.
            AcceptorAnswer::Outbid(_) | AcceptorAnswer::Promised { .. } => {}
        }
    }
}

/// What a leader should do now: propose a step, and see to it that participants answer these questions.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NextMoves {
    pub step: Option<CoordinatorStep>,
    pub questions: Vec<(usize, Question)>,
}

/// Decides from the record as the log has it; `is_late` once votes have been waited for long enough.
pub fn next(record: &TransactionRecord, attempt: &Attempt, is_late: bool) -> NextMoves {
    let step = |step| NextMoves { step: Some(step), questions: Vec::new() };
    match record.state {
        TransactionState::Initiated | TransactionState::Preparing if !attempt.is_from_start => {
            step(CoordinatorStep::Abort { why: "the coordinator's leader changed before the decision".to_owned() })
        }
        TransactionState::Initiated => step(CoordinatorStep::Prepare),
        TransactionState::Preparing => count_votes(record, attempt, is_late),
        TransactionState::Prepared if record.protocol == Protocol::ThreePhase => step(CoordinatorStep::PreCommit),
        TransactionState::PreCommitting => count_accepts(record, attempt),
        TransactionState::Prepared | TransactionState::PreCommitted => {
            NextMoves { step: Some(CoordinatorStep::Commit), questions: unanswered(record, attempt, Question::Commit) }
        }
        TransactionState::Committing => finish(record, attempt, Question::Commit),
        TransactionState::Aborting => finish(record, attempt, Question::Abort),
        TransactionState::Committed | TransactionState::Aborted => NextMoves::default(),
    }
}

fn count_votes(record: &TransactionRecord, attempt: &Attempt, is_late: bool) -> NextMoves {
    let step = |step| NextMoves { step: Some(step), questions: Vec::new() };
    let name = |at: usize| record.participants[at].name.as_str();
    let refused = attempt.votes.iter().find_map(|(at, vote)| match vote {
        Vote::No(why) => Some(format!("{}: {why}", name(*at))),
        Vote::Yes(_) => None,
    });
    if let Some(why) = attempt.refusal.clone().or(refused) {
        return step(CoordinatorStep::Abort { why });
    }
    let silent: Vec<usize> = (0..record.participants.len()).filter(|at| !attempt.votes.contains_key(at)).collect();
    if silent.is_empty() {
        let results = |at| match attempt.votes.get(&at) {
            Some(Vote::Yes(results)) => results.clone(),
            Some(Vote::No(_)) | None => Bytes::new(),
        };
        let results = (0..record.participants.len()).map(results).collect();
        return step(CoordinatorStep::Decide { results });
    }
    if is_late {
        let silent: Vec<&str> = silent.into_iter().map(name).collect();
        return step(CoordinatorStep::Abort { why: format!("no vote in time from {}", silent.join(", ")) });
    }
    NextMoves { step: None, questions: silent.into_iter().map(|at| (at, Question::Prepare)).collect() }
}

fn count_accepts(record: &TransactionRecord, attempt: &Attempt) -> NextMoves {
    let has_majority = is_majority(attempt.accepts.len(), record.participants.len());
    let decided = attempt.learned.or(has_majority.then_some(true));
    let open = (0..record.participants.len()).filter(|at| !attempt.accepts.contains(at));
    match decided {
        Some(commits) => NextMoves { step: Some(CoordinatorStep::Learn { commits }), questions: Vec::new() },
        None => NextMoves { step: None, questions: open.map(|at| (at, Question::Accept)).collect() },
    }
}

fn unanswered(record: &TransactionRecord, attempt: &Attempt, question: Question) -> Vec<(usize, Question)> {
    let is_awaited = |at: &usize| !attempt.done.contains_key(at) && !record.participants[*at].is_abandoned;
    (0..record.participants.len()).filter(is_awaited).map(|at| (at, question)).collect()
}

fn finish(record: &TransactionRecord, attempt: &Attempt, question: Question) -> NextMoves {
    let questions = unanswered(record, attempt, question);
    let revisions = (0..record.participants.len()).map(|at| attempt.done.get(&at).copied().unwrap_or_default());
    let step = questions.is_empty().then(|| CoordinatorStep::Finish { revisions: revisions.collect() });
    NextMoves { step, questions }
}

/// What the coordinating cluster says to a participant in doubt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Fate {
    Commit,
    Abort,
    /// It is not decided yet: ask again.
    Undecided,
    /// One of the two clusters has another history than the one that took part. A person decides.
    Unknowable,
}

/// Answers from the record, read linearizably. A transaction without a record was aborted, as a record stays until every
/// participant has answered the decision. `newest` is the highest number that this cluster can have given to one: ids beyond it are of a
/// cluster that was founded anew under the same name, and has forgotten everything.
pub fn fate_of(
    id: TransactionId,
    own: ClusterHistory,
    asker: ClusterHistory,
    newest: u64,
    record: Option<&TransactionRecord>,
) -> Fate {
    // A restored record proves a decision, but not its absence: the lost history may have continued after the backup.
    let is_decided = record.is_some_and(|record| record.decision().is_some());
    if id.coordinator != own && !is_decided {
        return Fate::Unknowable;
    }
    let Some(record) = record else {
        return if id.number > newest { Fate::Unknowable } else { Fate::Abort };
    };
    match record.decision() {
        None => Fate::Undecided,
        Some(false) => Fate::Abort,
        Some(true) if record.participants.iter().any(|one| one.history == asker) => Fate::Commit,
        Some(true) => Fate::Unknowable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(protocol: Protocol, state: TransactionState) -> TransactionRecord {
        let participants = ["a", "b"].map(|name| Enlisted { name: name.into(), ..Enlisted::default() }).to_vec();
        TransactionRecord {
            state,
            protocol,
            term: 1,
            began_ms: 0,
            lock_wait_ms: 0,
            client_id: None,
            participants,
            why: String::new(),
        }
    }

    #[test]
    fn nothing_leads_from_a_decision_to_the_other() {
        let steps = [
            CoordinatorStep::Prepare,
            CoordinatorStep::Decide { results: vec![Bytes::new(); 2] },
            CoordinatorStep::PreCommit,
            CoordinatorStep::Learn { commits: true },
            CoordinatorStep::Learn { commits: false },
            CoordinatorStep::Commit,
            CoordinatorStep::Finish { revisions: vec![0; 2] },
            CoordinatorStep::Abort { why: String::new() },
            CoordinatorStep::Impose { commits: true, why: String::new() },
            CoordinatorStep::Impose { commits: false, why: String::new() },
        ];
        for protocol in [Protocol::TwoPhase, Protocol::ThreePhase] {
            for (state, step) in
                TransactionState::ALL.iter().flat_map(|state| steps.iter().map(move |step| (*state, step)))
            {
                let before = record(protocol, state);
                let mut record = before.clone();
                match record.take(step.clone()) {
                    Ok(()) => {
                        assert_ne!(record.state, state);
                        assert!(before.decision().is_none() || before.decision() == record.decision(), "{step:?}");
                    }
                    Err(found) => assert_eq!((found, record), (state, before)),
                }
            }
        }
    }

    #[test]
    fn an_abort_names_who_refused_or_was_silent() {
        let record = record(Protocol::TwoPhase, TransactionState::Preparing);
        let mut attempt = Attempt { is_from_start: true, ..Attempt::default() };
        assert_eq!(next(&record, &attempt, false).questions, [(0, Question::Prepare), (1, Question::Prepare)]);
        attempt.hear_vote(0, Vote::Yes(Bytes::new()));
        let late = next(&record, &attempt, true).step;
        assert_eq!(late, Some(CoordinatorStep::Abort { why: "no vote in time from b".into() }));
        attempt.hear_vote(1, Vote::No("Cannot acquire lock for key: k".into()));
        attempt.hear_vote(1, Vote::Yes(Bytes::new()));
        let refused = next(&record, &attempt, false).step;
        assert_eq!(refused, Some(CoordinatorStep::Abort { why: "b: Cannot acquire lock for key: k".into() }));
    }
}
