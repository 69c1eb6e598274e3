//! The decision of a three-phase transaction: one consensus value, with the participants as acceptors.
//!
//! The coordinator proposes *commit* under the lowest [`Ballot`] once everybody has voted yes. When it is gone, any participant takes
//! over under a higher ballot: it collects promises from a majority, adopts the value that was accepted under the highest ballot
//! among them, or abort if there is none, and has it accepted by a majority. As two majorities share a participant, no two
//! ballots decide differently. Source: Lamport, "The part-time parliament"; Gray and Lamport, "Consensus on transaction commit".

use std::collections::{BTreeMap, BTreeSet};

use crate::id::ClusterHistory;
use crate::participant::{
    Addressed, ParticipantState, ParticipantTables, Participation, Unresolvable, abort, unresolvable,
};

/// Fewer participants have no majority that survives the loss of one.
pub const ACCEPTORS_MIN: usize = 3;

/// Ordered by round. Each proposer has ballots of its own; the lowest of all is the coordinator's.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Ballot {
    pub round: u64,
    pub proposer: u64,
}

/// What a prepared participant has promised to those who would decide.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Acceptor {
    /// All participants, this one included.
    pub acceptors: Vec<ClusterHistory>,
    /// It takes nothing under a lower ballot.
    pub promised: Ballot,
    /// The value it has accepted last: whether to commit.
    pub accepted: Option<(Ballot, bool)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AcceptorAnswer {
    Promised {
        accepted: Option<(Ballot, bool)>,
    },
    Accepted,
    /// It has promised this higher ballot.
    Outbid(Ballot),
    /// It knows the decision: whether to commit.
    Decided(bool),
}

/// Begins to take over: gives a ballot that this cluster has never used. None: there is nothing to take over, or no higher ballot.
pub fn take_over<T: ParticipantTables>(tables: &mut T, message: Addressed) -> Option<Ballot> {
    let known = tables.participation(message.id).filter(|known| known.state == ParticipantState::Prepared)?;
    // After a restore the next ballot may be one that the lost history already used for another value.
    let acceptor = known.acceptor.as_ref().filter(|_| known.history == message.own)?;
    let ballot = Ballot { round: acceptor.promised.round.checked_add(1)?, proposer: message.own.cluster };
    let acceptor = Acceptor { promised: ballot, ..acceptor.clone() };
    tables.set_participation(message.id, Some(Participation { acceptor: Some(acceptor), ..known }));
    Some(ballot)
}

/// Asks for the promise to take nothing under a lower ballot. Who has not voted yes never will: the decision is to abort.
///
/// # Errors
/// [`Unresolvable`]; nothing has changed.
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

/// Asks to accept a value: whether to commit.
///
/// # Errors
/// [`Unresolvable`]; nothing has changed.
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
        // What another history has promised may be forgotten here.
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

/// What one who takes over has heard. It may be lost at any moment; the next one takes a higher ballot.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Takeover {
    pub ballot: Ballot,
    acceptors: usize,
    promises: BTreeMap<usize, Option<(Ballot, bool)>>,
    accepts: BTreeSet<usize>,
    /// Proposed under this ballot: one value, chosen once.
    value: Option<bool>,
    decided: Option<bool>,
    is_outbid: bool,
}

/// What one who takes over does next, each with the places of those who have not answered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TakeoverMove {
    AskForPromises(Vec<usize>),
    AskToAccept {
        commits: bool,
        whom: Vec<usize>,
    },
    /// Everybody is to be told.
    Tell {
        commits: bool,
    },
    /// Somebody has a higher ballot: wait, and take over again if nothing comes of it.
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
            // Too late to make a difference.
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
            (Some(commits), _) => TakeoverMove::Tell { commits },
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
