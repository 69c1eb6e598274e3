//! Transactions across clusters: what this cluster's log notes as their coordinator and as a participant.
//!
//! The rules are those of [`quorate_patterns`]; this module gives them tables, and keys to lock. What a participant has prepared is in
//! the catalog only, so no reader and no watcher sees it before it is committed. Then all of it is one revision.

mod codec;
mod coordinate;
mod lineage;
mod log_tail;
mod participate;
mod restore;
#[cfg(test)]
mod tests;
mod visibility;

use std::sync::Arc;

use bytes::Bytes;
use quorate_patterns::{
    AcceptorAnswer, Addressed, Ballot, ClusterHistory, CoordinatorStep, Enlisted, NoVote, Protocol, TransactionState,
    Unresolvable, WriteIntent, consensus,
};

use crate::cluster_version::Feature;
use crate::command::{Command, Txn};
use crate::error::StateError;
use crate::guard::Fence;
use crate::history::FIRST_INCARNATION;
use crate::machine::{Applied, Machine, State};
use crate::response::{Event, Response};
use crate::store::Store;
use crate::validate::Limits;
use crate::version::KeyValue;

pub(crate) use codec::{get_command, put_command};
pub use coordinate::made_ms;
pub use log_tail::unconfirmed_decisions;
pub use participate::share_keys;
pub use restore::describe_transactions;

/// Transactions under way that this cluster coordinates, and those that it has prepared, each.
pub const TRANSACTIONS_MAX: u64 = 4_096;
/// Bytes of their operations, for each of the two.
pub const TRANSACTION_BYTES_MAX: u64 = 32 << 20;
/// Participants of one transaction.
pub const PARTICIPANTS_MAX: usize = 64;

/// A step of a transaction across clusters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransactionCommand {
    /// The transaction gets its number, which follows from the index of this entry.
    Begin(BeginTransaction),
    /// Begins a transaction that commits only if `fence` still holds when all participants have voted.
    BeginFenced {
        begin: BeginTransaction,
        fence: Fence,
        incarnation: u64,
    },
    /// A step in a restored cluster. [`TransactionCommand::Step`] is valid in the first incarnation only.
    StepAfterRestore {
        incarnation: u64,
        number: u64,
        step: CoordinatorStep,
    },
    /// One step of a record that this cluster coordinates.
    Step {
        number: u64,
        step: CoordinatorStep,
    },
    /// This cluster is asked for its vote on `share`: what it is to compare, read and change.
    Prepare {
        message: Addressed,
        now_ms: u64,
        /// When the transaction began, by its coordinator's clock.
        began_ms: u64,
        /// Whether to wait for locks that others hold.
        waits: bool,
        share: Txn,
        /// With three phases: all participants.
        acceptors: Vec<ClusterHistory>,
    },
    Commit(Addressed),
    Abort(Addressed),
    /// This cluster will decide with the other participants, as the coordinator is silent.
    TakeOver(Addressed),
    /// Somebody takes over, and asks this cluster to take nothing under a lower ballot.
    Promise {
        message: Addressed,
        ballot: Ballot,
    },
    /// This cluster is asked to accept a decision.
    Accept {
        message: Addressed,
        ballot: Ballot,
        commits: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BeginTransaction {
    /// By which the client may ask again. Its upper 48 bits are the time when it was made, in milliseconds: what is older than
    /// the ids forgotten is refused, so none is executed twice.
    pub client_id: Option<u128>,
    /// Of what the client asked for: an id stands for one request.
    pub request_hash: u64,
    pub now_ms: u64,
    pub lock_wait_ms: u64,
    pub protocol: Protocol,
    pub participants: Vec<Enlisted>,
}

/// What becomes of a command about a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransactionAnswer {
    /// It has this number, since now or since the client asked first.
    Begun {
        number: u64,
    },
    /// The state that the record is in now. None: there is no record.
    Stepped(Option<TransactionState>),
    /// This cluster's vote, with the keys it was asked to read.
    Voted(Result<Vec<Arc<KeyValue>>, NoVote>),
    /// Done, at this revision if it was a commit.
    Ended(Result<i64, Unresolvable>),
    /// Under which ballot. None: there is nothing to take over.
    TakenOver(Option<Ballot>),
    Acceptor(Result<AcceptorAnswer, Unresolvable>),
}

impl TransactionCommand {
    /// A step of the record that has this number in this incarnation.
    pub fn step(incarnation: u64, number: u64, step: CoordinatorStep) -> TransactionCommand {
        if incarnation == FIRST_INCARNATION {
            TransactionCommand::Step { number, step }
        } else {
            TransactionCommand::StepAfterRestore { incarnation, number, step }
        }
    }

    pub fn decide(message: Addressed, commits: bool) -> TransactionCommand {
        if commits { TransactionCommand::Commit(message) } else { TransactionCommand::Abort(message) }
    }

    /// What every member must support before the command is proposed.
    pub fn feature(&self) -> Feature {
        match self {
            TransactionCommand::BeginFenced { .. }
            | TransactionCommand::StepAfterRestore { .. }
            | TransactionCommand::Step {
                step: CoordinatorStep::Impose { .. } | CoordinatorStep::Abandon { .. }, ..
            } => Feature::CombinedGuarantees,
            _ => Feature::Transactions,
        }
    }

    /// The incarnation in which the command was proposed. `None` if it is valid in any.
    fn proposed_in(&self) -> Option<u64> {
        match self {
            TransactionCommand::Begin(_) => None,
            TransactionCommand::Step { .. } => Some(FIRST_INCARNATION),
            TransactionCommand::BeginFenced { incarnation, .. }
            | TransactionCommand::StepAfterRestore { incarnation, .. } => Some(*incarnation),
            TransactionCommand::Prepare { message, .. }
            | TransactionCommand::Commit(message)
            | TransactionCommand::Abort(message)
            | TransactionCommand::TakeOver(message)
            | TransactionCommand::Promise { message, .. }
            | TransactionCommand::Accept { message, .. } => Some(message.own.incarnation),
        }
    }

    pub(crate) fn validate(&self, limits: Limits) -> Result<(), StateError> {
        match self {
            TransactionCommand::Begin(begin) | TransactionCommand::BeginFenced { begin, .. } => {
                let count = begin.participants.len();
                if count == 0 || count > PARTICIPANTS_MAX { Err(StateError::TooManyOps) } else { Ok(()) }
            }
            TransactionCommand::Prepare { share, .. } => share.validate(limits),
            TransactionCommand::Step { .. }
            | TransactionCommand::StepAfterRestore { .. }
            | TransactionCommand::Commit(_)
            | TransactionCommand::Abort(_)
            | TransactionCommand::TakeOver(_)
            | TransactionCommand::Promise { .. }
            | TransactionCommand::Accept { .. } => Ok(()),
        }
    }

    /// Only what has not been promised may be refused for want of room.
    pub(crate) fn grows(&self) -> bool {
        match self {
            TransactionCommand::Begin(_)
            | TransactionCommand::BeginFenced { .. }
            | TransactionCommand::Prepare { .. } => true,
            TransactionCommand::Step { .. }
            | TransactionCommand::StepAfterRestore { .. }
            | TransactionCommand::Commit(_)
            | TransactionCommand::Abort(_)
            | TransactionCommand::TakeOver(_)
            | TransactionCommand::Promise { .. }
            | TransactionCommand::Accept { .. } => false,
        }
    }

    /// A share counts twice: as an intent now, and as versions of keys once it is committed.
    pub(crate) fn growth(&self, value_bytes: &dyn Fn(&[u8]) -> u64) -> u64 {
        match self {
            TransactionCommand::Begin(begin) | TransactionCommand::BeginFenced { begin, .. } => {
                begin.participants.iter().map(|one| one.operations.len() as u64).sum()
            }
            TransactionCommand::Prepare { share, .. } => 2 * share.growth(value_bytes),
            TransactionCommand::Step { .. }
            | TransactionCommand::StepAfterRestore { .. }
            | TransactionCommand::Commit(_)
            | TransactionCommand::Abort(_)
            | TransactionCommand::TakeOver(_)
            | TransactionCommand::Promise { .. }
            | TransactionCommand::Accept { .. } => 0,
        }
    }
}

impl<S: Store> State<S> {
    pub(crate) fn transaction(&mut self, command: &TransactionCommand) -> (Result<Response, StateError>, Vec<Event>) {
        let mut events = Vec::new();
        let answered = match command {
            _ if command.proposed_in().is_some_and(|incarnation| incarnation < self.catalog.incarnation()) => {
                Err(StateError::RestoredMeanwhile)
            }
            TransactionCommand::Begin(begin) => {
                self.begin(begin, None).map(|number| TransactionAnswer::Begun { number })
            }
            TransactionCommand::BeginFenced { begin, fence, .. } => {
                self.begin(begin, Some(fence)).map(|number| TransactionAnswer::Begun { number })
            }
            TransactionCommand::Step { number, step } | TransactionCommand::StepAfterRestore { number, step, .. } => {
                Ok(TransactionAnswer::Stepped(self.step(*number, step)))
            }
            TransactionCommand::Prepare { message, now_ms, began_ms, waits, share, acceptors } => {
                let (now_ms, began_ms, waits) = (*now_ms, *began_ms, *waits);
                let intent = WriteIntent {
                    keys: &[],
                    operations: Bytes::new(),
                    now_ms,
                    began_ms,
                    waits,
                    acceptors: acceptors.clone(),
                };
                Ok(TransactionAnswer::Voted(self.prepare(*message, intent, share)))
            }
            TransactionCommand::Commit(message) => Ok(TransactionAnswer::Ended(self.commit(*message, &mut events))),
            TransactionCommand::Abort(message) => Ok(TransactionAnswer::Ended(self.abort(*message))),
            TransactionCommand::TakeOver(message) => {
                Ok(TransactionAnswer::TakenOver(consensus::take_over(self, *message)))
            }
            TransactionCommand::Promise { message, ballot } => Ok(TransactionAnswer::Acceptor(
                self.as_acceptor(*message, |state| consensus::promise(state, *message, *ballot)),
            )),
            TransactionCommand::Accept { message, ballot, commits } => Ok(TransactionAnswer::Acceptor(
                self.as_acceptor(*message, |state| consensus::accept(state, *message, *ballot, *commits)),
            )),
        };
        (answered.map(|answer| Response::Transaction { revision: self.revision, answer }), events)
    }
}

impl<S: Store> Machine<S> {
    /// The record that the entry just applied has begun or stepped: its number and its state.
    pub fn changed_transaction(&self, command: &Command, applied: &Applied) -> Option<(u64, TransactionState)> {
        let (Command::Transaction(command), Ok(Response::Transaction { answer, .. })) =
            (command.without_caller(), &applied.outcome)
        else {
            return None;
        };
        match (command, answer) {
            (_, TransactionAnswer::Begun { number })
                if *number == self.catalog().transaction_number_at(applied.index) =>
            {
                Some((*number, TransactionState::Initiated))
            }
            (
                TransactionCommand::Step { number, .. } | TransactionCommand::StepAfterRestore { number, .. },
                TransactionAnswer::Stepped(Some(state)),
            ) => Some((*number, *state)),
            _ => None,
        }
    }
}

/// A key of a table: its kind, then numbers that sort.
fn table_key<const N: usize>(kind: u8, numbers: [u64; N]) -> Vec<u8> {
    let mut key = vec![kind];
    numbers.iter().for_each(|number| key.extend(number.to_be_bytes()));
    key
}

/// How much of a table is in use. It stands in the table itself, so that nobody has to count.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Usage {
    count: u64,
    bytes: u64,
}

impl Usage {
    fn add(&mut self, value: &Bytes) {
        self.count += 1;
        self.bytes += value.len() as u64;
    }

    fn remove(&mut self, value: &Bytes) {
        self.count -= 1;
        self.bytes -= value.len() as u64;
    }

    fn has_room_for(self, bytes: usize) -> bool {
        self.count < TRANSACTIONS_MAX && self.bytes + bytes as u64 <= TRANSACTION_BYTES_MAX
    }
}
