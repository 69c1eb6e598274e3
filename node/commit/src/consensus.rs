//! Decides a three-phase transaction with single-decree Paxos, using the participants as acceptors.
//!
//! Once all participants have voted yes, the coordinator proposes *commit* with the lowest [`Ballot`]. If the
//! coordinator fails, any participant can take over with a higher ballot. That participant first collects promises from
//! a majority. It adopts the value that was accepted with the highest ballot, or *abort* if no value was accepted. It
//! then asks a majority to accept the adopted value. Any two majorities intersect, so all ballots reach the same
//! decision. Source: Lamport, "The part-time parliament"; Gray and Lamport, "Consensus on transaction commit".

use std::collections::{BTreeMap, BTreeSet};

use crate::id::ClusterHistory;
use crate::participant::{
    Addressed, ParticipantState, ParticipantTables, Participation, Unresolvable, abort, unresolvable,
};

/// The minimum number of participants for three-phase commit. With fewer, losing one participant leaves no majority.
pub const ACCEPTORS_MIN: usize = 3;

/// A Paxos ballot, ordered by round and then by proposer. The coordinator uses the lowest ballot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Ballot {
    pub round: u64,
    pub proposer: u64,
}

/// The Paxos acceptor state of a prepared participant.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Acceptor {
    /// All participants, this one included.
    pub acceptors: Vec<ClusterHistory>,
    /// Requests with a lower ballot are rejected.
    pub promised: Ballot,
    /// The last accepted ballot and value. True means commit.
    pub accepted: Option<(Ballot, bool)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AcceptorAnswer {
    Promised {
        accepted: Option<(Ballot, bool)>,
    },
    Accepted,
    /// The acceptor has promised this higher ballot.
    Outbid(Ballot),
    /// The acceptor already knows the decision. True means commit.
    Decided(bool),
}

/// Starts to take over the decision from the coordinator, and returns a ballot that this cluster has never used. This
/// cluster must have prepared the transaction with three-phase commit, under its current ID and incarnation. Returns
/// `None` if it has not, or if the ballot's round number would overflow.
pub fn take_over<T: ParticipantTables>(tables: &mut T, message: Addressed) -> Option<Ballot> {
    let known = tables.participation(message.id).filter(|known| known.state == ParticipantState::Prepared)?;
    // Do not take over if this cluster was restored after it prepared the transaction. It may already have used the
    // next ballot for another value, in log entries that the restore discarded.
    let acceptor = known.acceptor.as_ref().filter(|_| known.history == message.own)?;
    let ballot = Ballot { round: acceptor.promised.round.checked_add(1)?, proposer: message.own.cluster };
    let acceptor = Acceptor { promised: ballot, ..acceptor.clone() };
    tables.set_participation(message.id, Some(Participation { acceptor: Some(acceptor), ..known }));
    Some(ballot)
}

/// Paxos phase 1: promises to reject lower ballots. A participant that has not voted yes aborts the transaction
/// instead.
///
/// # Errors
/// Returns [`Unresolvable`] without changing any state.
pub fn promise<T: ParticipantTables>(
    tables: &mut T,
    message: Addressed,
    ballot: Ballot,
) -> Result<AcceptorAnswer, Unresolvable> {
    answer(tables, message, ballot, |acceptor| {
        acceptor.promised = ballot;
        AcceptorAnswer::Promised { accepted: acceptor.accepted }
    })
}

/// Paxos phase 2: accepts the decision to commit or abort.
///
/// # Errors
/// Returns [`Unresolvable`] without changing any state.
pub fn accept<T: ParticipantTables>(
    tables: &mut T,
    message: Addressed,
    ballot: Ballot,
    commits: bool,
) -> Result<AcceptorAnswer, Unresolvable> {
    answer(tables, message, ballot, |acceptor| {
        (acceptor.promised, acceptor.accepted) = (ballot, Some((ballot, commits)));
        AcceptorAnswer::Accepted
    })
}

fn answer<T: ParticipantTables>(
    tables: &mut T,
    message: Addressed,
    ballot: Ballot,
    take: impl FnOnce(&mut Acceptor) -> AcceptorAnswer,
) -> Result<AcceptorAnswer, Unresolvable> {
    let noted = tables.participation(message.id);
    let Some(known) = noted.filter(|known| known.state != ParticipantState::Active) else {
        if message.id.number <= tables.coordinator(message.id.coordinator).forgotten {
            return Err(Unresolvable::Forgotten { id: message.id });
        }
        if message.to != message.own {
            return Err(unresolvable(message, message.to));
        }
        abort(tables, message)?;
        return Ok(AcceptorAnswer::Decided(false));
    };
    match known.state {
        ParticipantState::Committed => Ok(AcceptorAnswer::Decided(true)),
        ParticipantState::Aborted | ParticipantState::Active => Ok(AcceptorAnswer::Decided(false)),
        // Do not act as an acceptor after a restore, because the restore may have discarded Paxos promises that this
        // cluster had made.
        ParticipantState::Prepared if known.history != message.to || message.to != message.own => {
            Err(unresolvable(message, known.history))
        }
        ParticipantState::Prepared => {
            let mut acceptor = known.acceptor.clone().unwrap_or_default();
            if ballot < acceptor.promised {
                return Ok(AcceptorAnswer::Outbid(acceptor.promised));
            }
            let answer = take(&mut acceptor);
            tables.set_participation(message.id, Some(Participation { acceptor: Some(acceptor), ..known }));
            Ok(answer)
        }
    }
}

/// The state of a participant that is taking over from the coordinator as the Paxos proposer. This state need not be
/// durable, because any later takeover uses a higher ballot.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Takeover {
    pub ballot: Ballot,
    acceptors: usize,
    promises: BTreeMap<usize, Option<(Ballot, bool)>>,
    accepts: BTreeSet<usize>,
    /// The value that is proposed with this ballot. It never changes once it is set.
    value: Option<bool>,
    decided: Option<bool>,
    is_outbid: bool,
}

/// The proposer's next action. Each variant that sends requests lists the participants that have not responded yet, by
/// their index in the list of acceptors.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TakeoverMove {
    AskForPromises(Vec<usize>),
    AskToAccept {
        commits: bool,
        whom: Vec<usize>,
    },
    /// Send the decision to all participants.
    Announce {
        commits: bool,
    },
    /// Another proposer has a higher ballot. Wait, and take over again if that proposer reaches no decision.
    GiveWay,
}

impl Takeover {
    pub fn new(ballot: Ballot, acceptors: usize) -> Takeover {
        let (promises, accepts) = (BTreeMap::new(), BTreeSet::new());
        Takeover { ballot, acceptors, promises, accepts, value: None, decided: None, is_outbid: false }
    }

    pub fn hear(&mut self, at: usize, answer: AcceptorAnswer) {
        match answer {
            AcceptorAnswer::Promised { accepted } if self.value.is_none() => {
                self.promises.insert(at, accepted);
                if is_majority(self.promises.len(), self.acceptors) {
                    let highest = self.promises.values().flatten().max();
                    self.value = Some(highest.is_some_and(|(_, commits)| *commits));
                }
            }
            // Ignore a late promise, because the value to propose has already been selected.
            AcceptorAnswer::Promised { .. } => {}
            AcceptorAnswer::Accepted => {
                self.accepts.insert(at);
                if is_majority(self.accepts.len(), self.acceptors) {
                    self.decided = self.value;
                }
            }
            AcceptorAnswer::Outbid(_) => self.is_outbid = true,
            AcceptorAnswer::Decided(commits) => self.decided = Some(commits),
        }
    }

    pub fn next(&self) -> TakeoverMove {
        let silent = |have: &dyn Fn(&usize) -> bool| (0..self.acceptors).filter(|at| !have(at)).collect();
        match (self.decided, self.value) {
            (Some(commits), _) => TakeoverMove::Announce { commits },
            (None, _) if self.is_outbid => TakeoverMove::GiveWay,
            (None, Some(commits)) => {
                TakeoverMove::AskToAccept { commits, whom: silent(&|at| self.accepts.contains(at)) }
            }
            (None, None) => TakeoverMove::AskForPromises(silent(&|at| self.promises.contains_key(at))),
        }
    }
}

pub(crate) fn is_majority(count: usize, of: usize) -> bool {
    2 * count > of
}
