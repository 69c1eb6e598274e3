//! The participant's side of a transaction: its replicated state and its key locks.
//!
//! The functions that change state run while a log entry is applied. The caller provides the tables, so that they are
//! replicated and checkpointed with the rest of the state.

use bytes::Bytes;

use crate::abort::{AbortKind, AbortReason};
use crate::consensus::Acceptor;
use crate::deadlock::TransactionAge;
use crate::id::{ClusterHistory, TransactionId};

/// Maximum number of tombstones of finished transactions that are stored per coordinator. Once tombstones are evicted,
/// only the highest of their transaction numbers is kept.
pub const TOMBSTONES_MAX: u64 = 512;

/// Maximum number of transactions that wait for locks. Transactions above the limit are rejected.
pub const WAITING_MAX: usize = 256;

/// A participant's state in one transaction. A transaction without a record also counts as `ACTIVE`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum ParticipantState {
    /// The participant is waiting for locks and has not voted.
    Active = 4,
    /// The participant has voted yes and must apply the coordinator's decision whenever it arrives.
    Prepared = 1,
    Committed = 2,
    Aborted = 3,
}

impl ParticipantState {
    pub fn name(self) -> &'static str {
        match self {
            ParticipantState::Active => "ACTIVE",
            ParticipantState::Prepared => "PREPARED",
            ParticipantState::Committed => "COMMITTED",
            ParticipantState::Aborted => "ABORTED",
        }
    }
}

/// A participant's record of one transaction. Once the transaction finishes, the record becomes a tombstone without
/// keys or operations.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Participation {
    pub state: ParticipantState,
    /// The cluster ID and incarnation under which this participant voted.
    pub history: ClusterHistory,
    /// The transaction's start time, by the coordinator's clock.
    pub began_ms: u64,
    /// The keys that the transaction has locked or is waiting for.
    pub keys: Vec<Bytes>,
    /// The encoded operations, which are invisible to reads until the commit.
    pub operations: Bytes,
    /// When the record was created, by the clock of the member that received the prepare.
    pub since_ms: u64,
    /// The revision at which this participant committed the transaction.
    pub revision: i64,
    /// The Paxos state of a prepared three-phase transaction.
    pub acceptor: Option<Acceptor>,
}

/// Per-coordinator state: the number of tombstones, and the highest transaction number whose tombstone was evicted.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct CoordinatorNote {
    pub forgotten: u64,
    pub tombstones: u64,
}

/// Read access to key locks and waiting transactions.
pub trait LockTables {
    fn participation(&self, id: TransactionId) -> Option<Participation>;
    /// The transactions that are waiting for locks.
    fn waiting(&self) -> impl Iterator<Item = (TransactionId, Participation)>;
    fn lock_holder(&self, key: &[u8]) -> Option<TransactionId>;
}

/// Storage for the participant's state.
pub trait ParticipantTables: LockTables {
    fn set_participation(&mut self, id: TransactionId, participation: Option<Participation>);
    /// Returns the coordinator's tombstone with the lowest transaction number.
    fn oldest_tombstone(&self, coordinator: ClusterHistory) -> Option<TransactionId>;
    fn coordinator(&self, coordinator: ClusterHistory) -> CoordinatorNote;
    fn set_coordinator(&mut self, coordinator: ClusterHistory, note: CoordinatorNote);
    fn set_lock(&mut self, key: &[u8], holder: Option<TransactionId>);
}

/// Identifies the transaction that a coordinator's message is about, and the cluster incarnation to which the message
/// is addressed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Addressed {
    pub id: TransactionId,
    pub to: ClusterHistory,
    /// This cluster's ID and current incarnation.
    pub own: ClusterHistory,
}

impl Addressed {
    fn is_for_another_history(&self) -> bool {
        self.to != self.own
    }
}

/// Why a participant votes no. The state is unchanged in that case.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, thiserror::Error)]
pub enum NoVote {
    #[error("Cannot acquire lock for key: {}: transaction {} comes first", String::from_utf8_lossy(.key), .holder.id)]
    Locked { key: Bytes, holder: TransactionAge },
    /// The transaction is waiting for a lock, so the participant has not voted yet. A repeated prepare gets the lock
    /// once the transactions ahead of this one have released it.
    #[error("Cannot acquire lock for key: {}: transaction {} comes first", String::from_utf8_lossy(.key), .holder.id)]
    Waiting { key: Bytes, holder: TransactionAge },
    #[error("this cluster has history {own}, not {to}: it was restored or recovered after the first request")]
    OtherHistory { to: ClusterHistory, own: ClusterHistory },
    #[error("this cluster has already ended the transaction")]
    Ended,
    /// The caller's `check` function rejected the operations, for example because of a failed comparison, a key with a
    /// lease, or a size limit.
    #[error("{0}")]
    Refused(AbortReason),
}

impl From<NoVote> for AbortReason {
    fn from(vote: NoVote) -> AbortReason {
        let message = vote.to_string();
        match vote {
            NoVote::Locked { key, .. } | NoVote::Waiting { key, .. } => {
                AbortReason::new(AbortKind::Conflict, message).with_key(&key)
            }
            NoVote::OtherHistory { .. } | NoVote::Ended => AbortReason::new(AbortKind::Unavailable, message),
            NoVote::Refused(why) => why,
        }
    }
}

/// Why a decision cannot be applied. An administrator must resolve it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, thiserror::Error)]
pub enum Unresolvable {
    #[error(
        "transaction {id} was prepared in history {to} of this cluster, which now has history {own}: compare the clusters and apply missing writes manually"
    )]
    OtherHistory { id: TransactionId, to: ClusterHistory, own: ClusterHistory },
    #[error(
        "transaction {id} ended so long ago that this cluster no longer has its decision: ask the transaction's coordinator"
    )]
    Forgotten { id: TransactionId },
    #[error("transaction {id} is {} here, and the coordinator says the opposite: compare the clusters by hand", .state.map_or("unknown", ParticipantState::name))]
    Contradiction { id: TransactionId, state: Option<ParticipantState> },
}

/// Builds the error for a transaction in which this cluster participated before the cluster was restored or recovered.
pub(crate) fn unresolvable(message: Addressed, to: ClusterHistory) -> Unresolvable {
    Unresolvable::OtherHistory { id: message.id, to, own: message.own }
}

/// The keys to lock and the operations to store for a prepare.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteIntent<'a> {
    pub keys: &'a [Bytes],
    pub operations: Bytes,
    pub now_ms: u64,
    pub began_ms: u64,
    /// Whether to wait for locks that other transactions hold.
    pub waits: bool,
    /// All participants of a three-phase transaction. Empty for two-phase commit.
    pub acceptors: Vec<ClusterHistory>,
}

/// Locks the keys and votes yes. Calling this again for a prepared transaction returns the same vote.
///
/// # Errors
/// Returns [`NoVote`] if the participant does not vote yes. Once the locks are available, `check` determines whether
/// the operations can be applied.
pub fn prepare<T: ParticipantTables>(
    tables: &mut T,
    message: Addressed,
    intent: WriteIntent<'_>,
    check: impl FnOnce(&T) -> Result<(), AbortReason>,
) -> Result<(), NoVote> {
    let Addressed { id, to, own } = message;
    if message.is_for_another_history() {
        return Err(NoVote::OtherHistory { to, own });
    }
    let has_ended = match tables.participation(id).map(|known| known.state) {
        Some(ParticipantState::Prepared) => return Ok(()),
        Some(ParticipantState::Committed | ParticipantState::Aborted) => true,
        Some(ParticipantState::Active) => false,
        None => id.number <= tables.coordinator(id.coordinator).forgotten,
    };
    if has_ended {
        return Err(NoVote::Ended);
    }
    let age = TransactionAge { began_ms: intent.began_ms, id };
    if let Some((key, holder)) = find_blocker(tables, age, intent.keys) {
        return Err(wait_or_refuse(tables, message, &intent, key, holder));
    }
    if let Err(why) = check(tables) {
        stop_waiting(tables, id);
        return Err(NoVote::Refused(why));
    }
    intent.keys.iter().for_each(|key| tables.set_lock(key, Some(id)));
    let WriteIntent { keys, operations, now_ms, began_ms, waits: _, acceptors } = intent;
    let prepared = Participation {
        state: ParticipantState::Prepared,
        history: own,
        began_ms,
        keys: keys.to_vec(),
        operations,
        since_ms: now_ms,
        revision: 0,
        acceptor: (!acceptors.is_empty()).then(|| Acceptor { acceptors, ..Acceptor::default() }),
    };
    tables.set_participation(id, Some(prepared));
    Ok(())
}

/// Returns the response for a waiting transaction that is still blocked. Such a retry changes nothing, so it needs no
/// log entry.
pub fn still_waits<T: LockTables>(tables: &T, id: TransactionId) -> Option<NoVote> {
    let waiting = tables.participation(id).filter(|known| known.state == ParticipantState::Active)?;
    let age = TransactionAge { began_ms: waiting.began_ms, id };
    let (key, holder) = find_blocker(tables, age, &waiting.keys)?;
    Some(NoVote::Waiting { key, holder })
}

/// Finds a transaction that holds one of the keys, or an older transaction that waits for one of them. Younger
/// transactions never overtake older transactions.
fn find_blocker<T: LockTables>(tables: &T, age: TransactionAge, keys: &[Bytes]) -> Option<(Bytes, TransactionAge)> {
    let held = keys.iter().find_map(|key| Some((key.clone(), tables.lock_holder(key)?)));
    if let Some((key, id)) = held {
        let began_ms = tables.participation(id).map_or(0, |holder| holder.began_ms);
        return Some((key, TransactionAge { began_ms, id }));
    }
    tables.waiting().find_map(|(id, waiting)| {
        let other = TransactionAge { began_ms: waiting.began_ms, id };
        let key = waiting.keys.iter().find(|key| keys.contains(key)).filter(|_| other < age)?;
        Some((key.clone(), other))
    })
}

fn wait_or_refuse<T: ParticipantTables>(
    tables: &mut T,
    message: Addressed,
    intent: &WriteIntent<'_>,
    key: Bytes,
    holder: TransactionAge,
) -> NoVote {
    let is_waiting = tables.participation(message.id).is_some();
    if !intent.waits || (!is_waiting && tables.waiting().count() >= WAITING_MAX) {
        stop_waiting(tables, message.id);
        return NoVote::Locked { key, holder };
    }
    if !is_waiting {
        let waiting = Participation {
            state: ParticipantState::Active,
            history: message.own,
            began_ms: intent.began_ms,
            keys: intent.keys.to_vec(),
            operations: Bytes::new(),
            since_ms: intent.now_ms,
            revision: 0,
            acceptor: None,
        };
        tables.set_participation(message.id, Some(waiting));
    }
    NoVote::Waiting { key, holder }
}

fn stop_waiting<T: ParticipantTables>(tables: &mut T, id: TransactionId) {
    if tables.participation(id).is_some_and(|known| known.state == ParticipantState::Active) {
        tables.set_participation(id, None);
    }
}

/// Commits a prepared transaction by calling `carry_out`, which returns the revision. A repeated commit returns the
/// same revision, or 0 once the tombstone is evicted.
///
/// # Errors
/// Returns [`Unresolvable`] without changing any state.
pub fn commit<T: ParticipantTables>(
    tables: &mut T,
    message: Addressed,
    carry_out: impl FnOnce(&mut T, &Participation) -> i64,
) -> Result<i64, Unresolvable> {
    let Addressed { id, to, .. } = message;
    let known = tables.participation(id);
    // A restored cluster can honor a vote from before the restore only if the backup contained the prepared operations
    // or their commit.
    let has_share = known.as_ref().is_some_and(|known| {
        matches!(known.state, ParticipantState::Prepared | ParticipantState::Committed) && known.history == to
    });
    if message.is_for_another_history() && !has_share {
        return Err(unresolvable(message, to));
    }
    let Some(known) = known else {
        let is_forgotten = id.number <= tables.coordinator(id.coordinator).forgotten;
        return if is_forgotten { Ok(0) } else { Err(Unresolvable::Contradiction { id, state: None }) };
    };
    match known.state {
        ParticipantState::Committed => Ok(known.revision),
        ParticipantState::Aborted | ParticipantState::Active => {
            Err(Unresolvable::Contradiction { id, state: Some(known.state) })
        }
        ParticipantState::Prepared if known.history != to => Err(unresolvable(message, known.history)),
        ParticipantState::Prepared => {
            known.keys.iter().for_each(|key| tables.set_lock(key, None));
            let revision = carry_out(tables, &known);
            add_tombstone(tables, id, Participation { state: ParticipantState::Committed, revision, ..known });
            Ok(revision)
        }
    }
}

/// Aborts the transaction and releases its locks. A tombstone remains, so that the transaction can never be prepared
/// later.
///
/// # Errors
/// Returns [`Unresolvable`] without changing any state.
pub fn abort<T: ParticipantTables>(tables: &mut T, message: Addressed) -> Result<(), Unresolvable> {
    let Addressed { id, to, own } = message;
    let known = tables.participation(id);
    match known.as_ref().map(|known| known.state) {
        Some(state @ ParticipantState::Committed) => Err(Unresolvable::Contradiction { id, state: Some(state) }),
        Some(ParticipantState::Aborted) => Ok(()),
        None if id.number <= tables.coordinator(id.coordinator).forgotten => Ok(()),
        Some(ParticipantState::Prepared | ParticipantState::Active) | None => {
            let known = known.unwrap_or_else(|| Participation {
                state: ParticipantState::Active,
                history: own,
                began_ms: 0,
                keys: Vec::new(),
                operations: Bytes::new(),
                since_ms: 0,
                revision: 0,
                acceptor: None,
            });
            if known.state == ParticipantState::Prepared {
                if known.history != to {
                    return Err(unresolvable(message, known.history));
                }
                known.keys.iter().for_each(|key| tables.set_lock(key, None));
            }
            add_tombstone(tables, id, Participation { state: ParticipantState::Aborted, ..known });
            Ok(())
        }
    }
}

/// Stores a tombstone, and evicts the oldest tombstone if there are too many for this coordinator.
fn add_tombstone<T: ParticipantTables>(tables: &mut T, id: TransactionId, ended: Participation) {
    let tombstone = Participation { keys: Vec::new(), operations: Bytes::new(), acceptor: None, ..ended };
    tables.set_participation(id, Some(tombstone));
    let mut note = tables.coordinator(id.coordinator);
    note.tombstones += 1;
    if note.tombstones > TOMBSTONES_MAX
        && let Some(oldest) = tables.oldest_tombstone(id.coordinator)
    {
        tables.set_participation(oldest, None);
        note = CoordinatorNote { forgotten: note.forgotten.max(oldest.number), tombstones: note.tombstones - 1 };
    }
    tables.set_coordinator(id.coordinator, note);
}
