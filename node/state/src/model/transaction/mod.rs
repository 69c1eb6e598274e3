//! The commands with which a cluster coordinates transactions across clusters and takes part in them.
//!
//! The protocol rules are in [`quorate_commit`]. A participant's operations in a transaction are called its *share*.
//! While the transaction is prepared, they are stored only in the catalog, so readers and watchers cannot see them.
//! Committing them creates one revision.

pub(crate) mod codec;

use bytes::Bytes;
use quorate_commit::{
    AcceptorAnswer, Addressed, Ballot, ClusterHistory, CoordinatorStep, Enlisted, NamedParticipant, NoVote, Protocol,
    TransactionState, Unresolvable,
};

use super::error::StateError;
use super::guard::Fence;
use super::history::FIRST_INCARNATION;
use super::kv::validate::Limits;
use super::kv::{KeyRange, Txn, TxnOp};
use super::layout::StoredField;
use super::version::KeyValue;

/// The maximum number of open transactions that this cluster coordinates. The same limit applies separately to prepared
/// transactions.
pub const TRANSACTIONS_MAX: u64 = 4_096;
/// The limit on the total size of the operations in open transactions. It applies separately to the transactions that
/// this cluster coordinates and to the transactions that it has prepared.
pub const TRANSACTION_BYTES_MAX: u64 = 32 << 20;
/// The maximum number of participants in one transaction.
pub const PARTICIPANTS_MAX: usize = 64;

/// A step of a transaction across clusters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransactionCommand {
    /// Begins a transaction. Its number is derived from the index of this entry.
    Begin(BeginTransaction),
    /// Begins a transaction that commits only if all locks in `fences` are still held when all participants have voted.
    BeginFenced {
        begin: BeginTransaction,
        /// Not empty.
        fences: Vec<Fence>,
        incarnation: u64,
    },
    /// Advances the record of a transaction in a cluster that has been restored. Such a cluster cannot use
    /// [`TransactionCommand::Step`], which is valid only before the first restore.
    StepAfterRestore {
        incarnation: u64,
        number: u64,
        step: CoordinatorStep,
    },
    /// Advances the record of a transaction that this cluster coordinates.
    Step {
        number: u64,
        step: CoordinatorStep,
    },
    /// Asks this cluster to prepare its part of the transaction and to vote. `share` lists the compares, reads and
    /// writes of that part.
    Prepare {
        message: Addressed,
        now_ms: u64,
        /// When the transaction began, by its coordinator's clock.
        began_ms: u64,
        /// Whether to wait for locks that other transactions hold.
        waits: bool,
        share: Txn,
        /// All participants of a three-phase transaction. Empty for two-phase commit.
        acceptors: Vec<ClusterHistory>,
    },
    /// Like [`TransactionCommand::Prepare`], and stores the list of all participants for as long as the transaction is
    /// prepared.
    PrepareWithList {
        message: Addressed,
        now_ms: u64,
        began_ms: u64,
        waits: bool,
        share: Txn,
        acceptors: Vec<ClusterHistory>,
        participants: Vec<NamedParticipant>,
    },
    Commit(Addressed),
    Abort(Addressed),
    /// Starts an attempt by the participants to decide a three-phase transaction without its coordinator, which is
    /// unreachable.
    TakeOver(Addressed),
    /// Paxos phase 1: asks this cluster to reject lower ballots.
    Promise {
        message: Addressed,
        ballot: Ballot,
    },
    /// Paxos phase 2: asks this cluster to accept a decision.
    Accept {
        message: Addressed,
        ballot: Ballot,
        commits: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BeginTransaction {
    /// The idempotency key. Its upper 48 bits are its creation time in milliseconds. An unknown key is rejected if it
    /// is older than the newest key that has been evicted, so no transaction is executed twice.
    pub client_id: Option<u128>,
    /// A hash of the request. It detects the reuse of a client ID for a different request.
    pub request_hash: u64,
    pub now_ms: u64,
    pub lock_wait_ms: u64,
    pub protocol: Protocol,
    pub participants: Vec<Enlisted>,
}

/// The result of a [`TransactionCommand`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransactionAnswer {
    /// The transaction has begun with this number. A retry gets the original transaction's number.
    Begun {
        number: u64,
    },
    /// The current state of the transaction's record, or `None` if there is no record.
    Stepped(Option<TransactionState>),
    /// This cluster's vote. A vote to commit includes the keys that the cluster was asked to read.
    Voted(Result<Vec<KeyValue>, NoVote>),
    /// The result of applying the decision. After a commit, the value is the revision of the commit.
    Ended(Result<i64, Unresolvable>),
    /// The Paxos ballot with which this cluster tries to decide the transaction in place of its coordinator. `None` if
    /// there is no such transaction to decide.
    TakenOver(Option<Ballot>),
    Acceptor(Result<AcceptorAnswer, Unresolvable>),
}

impl TransactionCommand {
    /// Builds the command that advances transaction `number` in this incarnation.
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

    /// The incarnation in which the command was proposed, or `None` if the command is valid in any incarnation.
    pub(crate) fn proposed_in(&self) -> Option<u64> {
        match self {
            TransactionCommand::Begin(_) => None,
            TransactionCommand::Step { .. } => Some(FIRST_INCARNATION),
            TransactionCommand::BeginFenced { incarnation, .. }
            | TransactionCommand::StepAfterRestore { incarnation, .. } => Some(*incarnation),
            TransactionCommand::Prepare { message, .. }
            | TransactionCommand::PrepareWithList { message, .. }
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
            TransactionCommand::PrepareWithList { participants, .. } if participants.len() > PARTICIPANTS_MAX => {
                Err(StateError::TooManyOps)
            }
            TransactionCommand::Prepare { share, .. } | TransactionCommand::PrepareWithList { share, .. } => {
                share.validate(limits)
            }
            TransactionCommand::Step { .. }
            | TransactionCommand::StepAfterRestore { .. }
            | TransactionCommand::Commit(_)
            | TransactionCommand::Abort(_)
            | TransactionCommand::TakeOver(_)
            | TransactionCommand::Promise { .. }
            | TransactionCommand::Accept { .. } => Ok(()),
        }
    }

    /// Whether the command may be refused for lack of space. Only commands that start new work may be refused, because
    /// a prepared transaction must be able to finish.
    pub(crate) fn grows(&self) -> bool {
        match self {
            TransactionCommand::Begin(_)
            | TransactionCommand::BeginFenced { .. }
            | TransactionCommand::Prepare { .. }
            | TransactionCommand::PrepareWithList { .. } => true,
            TransactionCommand::Step { .. }
            | TransactionCommand::StepAfterRestore { .. }
            | TransactionCommand::Commit(_)
            | TransactionCommand::Abort(_)
            | TransactionCommand::TakeOver(_)
            | TransactionCommand::Promise { .. }
            | TransactionCommand::Accept { .. } => false,
        }
    }

    /// An upper bound on the bytes that the command adds to the state. A participant's operations count twice: they are
    /// stored when the transaction is prepared, and they create key versions when it commits.
    pub(crate) fn growth(&self, value_bytes: &dyn Fn(&[u8]) -> u64) -> u64 {
        match self {
            TransactionCommand::Begin(begin) | TransactionCommand::BeginFenced { begin, .. } => {
                begin.participants.iter().map(|one| one.operations.len() as u64).sum()
            }
            TransactionCommand::Prepare { share, .. } => 2 * share.growth(value_bytes),
            TransactionCommand::PrepareWithList { share, participants, .. } => {
                2 * share.growth(value_bytes) + participants.to_bytes().len() as u64
            }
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

/// The creation time that a client ID contains.
pub fn made_ms(client_id: u128) -> u64 {
    u64::try_from(client_id >> 80).expect("48 bits are left")
}

/// The keys that a participant's operations put or delete.
pub(crate) fn written_keys(share: &Txn) -> impl Iterator<Item = &Bytes> {
    share.success.iter().filter_map(|op| match op {
        TxnOp::Put(put) => Some(&put.key),
        TxnOp::DeleteRange(delete) => Some(&delete.range.key),
        TxnOp::Range(_) | TxnOp::Txn(_) => None,
    })
}

/// The keys that a participant locks for its operations.
///
/// # Errors
/// Fails if the operations are not supported in a cross-cluster transaction. The message suggests an alternative.
pub fn share_keys(share: &Txn) -> Result<Vec<Bytes>, String> {
    if !share.failure.is_empty() {
        return Err("failure: a transaction across clusters is aborted when a compare fails: leave it empty".to_owned());
    }
    let mut keys = Vec::with_capacity(share.compares.len() + share.success.len());
    let mut lock = |range: &KeyRange| {
        if range.is_one() {
            keys.push(range.key.clone());
            return Ok(());
        }
        let key = String::from_utf8_lossy(&range.key);
        Err(format!("range_end of {key:?}: only single keys can be locked: name each key"))
    };
    share.compares.iter().try_for_each(|compare| lock(&compare.range))?;
    for op in &share.success {
        match op {
            TxnOp::Range(range) if range.revision > 0 => {
                return Err("revision: must be 0, because a cross-cluster transaction always reads the latest values"
                    .to_owned());
            }
            TxnOp::Range(range) => lock(&range.range)?,
            TxnOp::Put(put) if put.lease != 0 => {
                return Err(
                    "lease: a cross-cluster transaction cannot put a leased key: put it without a lease".to_owned()
                );
            }
            TxnOp::Put(put) => lock(&KeyRange::one(put.key.clone()))?,
            TxnOp::DeleteRange(delete) => lock(&delete.range)?,
            TxnOp::Txn(_) => {
                return Err(
                    "a cross-cluster transaction cannot include a nested transaction: list its operations directly"
                        .to_owned(),
                );
            }
        }
    }
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}
