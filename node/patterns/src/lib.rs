//! Atomic commit across clusters: one transaction changes keys in several clusters, or in none of them.
//!
//! One cluster *coordinates* the transaction, and each cluster whose keys it touches is a *participant*. A cluster is never lost
//! like a machine: what it has noted in its log survives its members. So the classic failure of two-phase commit, a coordinator
//! that dies with the decision, becomes a change of leader. This crate holds the rules as functions of what the log says; the node
//! carries messages and the replicated machine stores the notes.
//!
//! # Two-phase commit
//!
//! ```text
//! coordinator   INITIATED ─► PREPARING ─► PREPARED ─► COMMITTING ─► COMMITTED
//!                   └────────────┴─► ABORTING ─► ABORTED
//! participant   ACTIVE ─► PREPARED ─► COMMITTED
//!                  └──────────┴─────► ABORTED
//! ```
//!
//! 1. A client's call becomes a record in the log of the coordinating cluster. The index of that entry is the transaction's number,
//!    so no number is issued twice.
//! 2. The leader notes that it is about to ask, and asks every participant to *prepare*. A participant locks the keys, looks whether
//!    the compares hold, and stores what it would do. All of this is one entry of its log. Then it votes.
//! 3. When all have voted yes, the leader notes that. This entry **is** the decision. One no, or a vote that does not come in time,
//!    leads to an abort instead. Both are a compare-and-set on one record, so only one of them happens.
//! 4. Participants are told until each has answered. One that hears nothing asks the coordinator by itself.
//!
//! # Three-phase commit
//!
//! With two phases a participant in doubt depends on the coordinator: when that whole cluster is gone, its keys stay locked. The
//! textbook's third phase lets participants decide by themselves after a timeout: one that was told "pre-commit" commits, and any other
//! aborts. Under a partition both happen at once. Here the decision is one consensus value instead, with the participants as
//! acceptors ([`consensus`]):
//!
//! ```text
//! coordinator   … PREPARED ─► PRE_COMMITTING ─► PRE_COMMITTED ─► COMMITTING ─► COMMITTED
//! ```
//!
//! `PREPARED` decides nothing then. In `PRE_COMMITTING` the participants are asked to accept the commit, and a majority of durable
//! accepts is the decision. While the coordinator is silent, any participant may take over, and a majority of them goes on. That
//! takes at least three, and each must be able to reach the others: one that cannot votes no.
//! `tests/integration/textbook.rs` shows the split, and the same partition with this protocol.
//!
//! # Waiting for locks
//!
//! A transaction that finds a lock taken is refused at once, or waits if its client allows that: in order of age, for a limited time.
//! Since it may hold locks in other clusters meanwhile, two can wait for each other. [`deadlock`] chooses the victim.
//!
//! # What goes wrong without each rule
//!
//! - *The leader tells participants to commit, and dies before the decision is in the log.* The next leader finds `PREPARING` and
//!   aborts the others. Hence nothing that follows from a step leaves before its entry is committed.
//! - *A leader takes over in `PREPARING`.* It has not heard the votes. It may abort, as no participant can have been told to commit. From
//!   `PREPARED` on it can only go forward.
//! - *A participant that has voted yes aborts after a timeout.* The decision may be to commit, and others may have. It waits and
//!   asks, however long, and says how long it has been *in doubt*.
//! - *A message to prepare arrives after the abort.* The participant would lock keys for a transaction that has ended. So it
//!   keeps a *tombstone* of what it has ended. Tombstones of one coordinator are forgotten from the lowest number up, and what is
//!   not above the newest forgotten one is refused.
//! - *A participant is restored from a backup.* What it had promised may be gone, and its keys may have other values. So a vote
//!   counts for one [`ClusterHistory`], and a later one applies the decision only if the backup held the prepared share.
//! - *The coordinator is restored from a backup.* "I have no record" would then mean "aborted" for a transaction that others have
//!   committed. So that answer is given only by the history that issued the number. Otherwise a decision that some cluster
//!   recorded is completed, or an administrator decides ([`resolution`]).
//! - *A participant releases its locks when it votes.* Another client changes what its compares have seen, and the transaction commits on
//!   values that are gone. All locks are held to the end, those of keys that were only read too.
//! - *A transaction is aborted to free its locks just when it is decided.* Victims are chosen by the same compare-and-set as
//!   everything else, so the abort comes before the decision or not at all.
//!
//! `tests/integration/exhaustive.rs` searches every order of messages, takeovers and restores for these failures.

pub mod backoff;
pub mod consensus;
pub mod coordinator;
pub mod deadlock;
pub mod doubt;
pub mod drive;
mod id;
pub mod participant;
pub mod resolution;
pub mod visibility;

pub use consensus::{Acceptor, AcceptorAnswer, Ballot, Takeover, TakeoverMove};
pub use coordinator::{
    Attempt, CoordinatorStep, Enlisted, Fate, NextMoves, Protocol, Question, TransactionRecord, TransactionState, Vote,
};
pub use deadlock::{TransactionAge, Victim, WaitGraph};
pub use id::{BadTransactionId, ClusterHistory, TransactionId};
pub use participant::{
    Addressed, CoordinatorNote, LockTables, NoVote, ParticipantState, ParticipantTables, Participation, Unresolvable,
    WriteIntent,
};
