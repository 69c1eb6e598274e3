//! The consensus core: inputs in, effects out.
//!
//! One [`Node`] is one member of one Raft group. It never reads a clock, a disk or a socket: the shell feeds it
//! [`io::Input`]s with the current time and carries out the [`io::Effect`]s it returns. The same code runs in
//! production, in the simulator and under exhaustive search, so everything it does follows from its arguments. [`io`]
//! states the contract with the shell.
//!
//! The rest of this page tells how an election, a commit, a read and a membership change go. Terms are those of
//! Ongaro's thesis, "Consensus: Bridging Theory and Practice".
//!
//! # What every member keeps
//!
//! The *log* is a sequence of entries. Each has an index, which counts from 1, and the *term* in which a leader created
//! it; both together are a [`types::LogPosition`]. Two logs that hold the same position are equal up to it. An entry is
//! *committed* once the leader knows that a majority of the voters hold it durably (the exact rule is below). It is then
//! part of every later leader's log, and the replicated machine applies it. A member also keeps the highest term it has seen and whom it
//! voted for in that term ([`types::HardState`]). Whatever it promises to others (a vote, an acknowledgement) leaves only
//! once it is on disk: such a message names the write it waits for.
//!
//! # An election
//!
//! 1. A follower that hears no leader for an election timeout, drawn at random, asks the voters whether they would vote
//!    for it in the next term. This *pre-vote* changes nothing at anybody, so a member that was merely cut off cannot
//!    depose a leader that others hear.
//! 2. A voter says no while it hears a leader, for a while after its own start (it may have forgotten that it heard one),
//!    and when the candidate's log is less up to date than its own: lower last term, or equal last term and shorter.
//! 3. With a majority of yes the candidate enters the next term, votes for itself, makes both durable, and asks for real
//!    votes. Each voter gives one vote per term and makes it durable before it answers.
//! 4. With a majority of votes the candidate leads. It appends an empty entry of its own term. Once that is committed and
//!    applied, the leader is *ready*: it then knows every entry that was committed before it. Until then it takes writes
//!    but lets reads and membership changes wait or refuses them.
//!
//! A leader that hears no majority for the longest election timeout steps down by itself. One that hands over
//! ([`io::Input::Transfer`]) holds new writes back, waits until the target has its whole log, and tells it to start an
//! election at once.
//!
//! # A write
//!
//! 1. The leader checks its budgets ([`Settings`]) and refuses before it assigns an index, so "refused" is certain.
//! 2. It appends the commands of one batch, writes them to its own log and sends them to the others at the same time.
//!    Appends to one member follow each other without waiting for answers, as far as its window allows.
//! 3. A follower accepts entries if its log holds the position before them. Otherwise it rejects them and hints where the
//!    logs may agree, and the leader continues from there. Entries that contradict the leader's are truncated; committed
//!    ones never do. The answer leaves once the entries are durable.
//! 4. The leader's own disk counts like a follower's. The highest index that a majority holds durably is committed if its
//!    entry is of the leader's own term; older entries are committed along with it. The shell gets
//!    [`io::Effect::Commit`] to apply, and the caller [`io::Outcome::Committed`]. Followers learn the commit index with
//!    the next message.
//!
//! If leadership ends first, the caller gets [`io::Outcome::Unknown`]: the next leader may still commit the entry.
//!
//! # A read
//!
//! A read must see every write that was acknowledged before it began. The leader notes its commit index and sends a round
//! of heartbeats. When a majority has answered that round, no newer leader existed when it was sent, and the read may be
//! answered from any state that has applied the noted index ([`io::Effect::ReadAt`]). All reads that wait share a round. A
//! follower asks the leader for an index and answers from its own state.
//!
//! With *lease reads* no round is needed: followers promise with each heartbeat answer for how long they refuse to vote,
//! and while a majority of these promises lasts, by the slowest clock allowed, nobody else can lead.
//!
//! # A membership change
//!
//! 1. A configuration ([`types::Membership`]) is an entry of the log. It counts from the moment it is appended and is
//!    rolled back if that entry is truncated. One change is under way at a time, and the caller names the configuration it
//!    wants to change ([`types::ConfigId`]).
//! 2. A new member joins as a *learner*: it receives the log and does not vote. It is promoted once it has caught up.
//! 3. A change of one voter is safe by itself, since majorities before and after it overlap. A swap of two goes through a
//!    *joint* configuration, in which both the old and the new voters must agree; the leader leaves it by itself.
//! 4. The leader refuses a change after which no majority would be alive and up to date. A removed id is remembered and
//!    never becomes a member again.
//!
//! # Snapshots
//!
//! The core drops entries that a checkpoint of the machine holds, but keeps some for slow followers. A member that needs
//! older ones gets a snapshot from the leader ([`io::Effect::SendSnapshot`]); the core knows only its position and
//! configuration ([`types::SnapshotMeta`]).
//!
//! # Where to read on
//!
//! `node/election.rs`, `node/leader.rs`, `node/follower.rs`, `node/reads.rs`, `node/change.rs` and `node/transfer.rs` hold
//! one of these stories each; `tests/scripts` shows them message by message. What is not here: the bytes on disk,
//! connections, the replicated machine and acknowledgement policies.

pub mod codec;
mod durable;
pub mod frame;
pub mod io;
mod log;
pub mod membership;
pub mod node;
mod progress;
pub mod quorum;
mod rng;
pub mod settings;
pub mod types;
pub mod wire;

pub use node::{Node, PeerStatus, RoleName, Status};
pub use settings::Settings;
