//! The Raft consensus core, as a state machine from inputs to effects.
//!
//! A [`Node`] is one member of a Raft group. It has no clock, disk or socket. Its caller, the *shell*, passes
//! [`io::Input`]s and the current time to the node, and carries out the [`io::Effect`]s that the node returns. The same
//! deterministic code runs in production and in the simulator, which checks each step against the specification in
//! `e2e/spec`. [`io`] states the contract with the shell.
//!
//! The terminology follows Ongaro's thesis, "Consensus: Bridging Theory and Practice".
//!
//! # Persistent state
//!
//! The *log* is a sequence of entries. Each has an index, starting at 1, and the *term* of the leader that created it.
//! Together they are a [`types::LogPosition`], and two logs that contain the same position are identical up to it. An
//! entry is *committed* once the leader knows that it is durable on a majority of the voters. Every later leader then
//! has it, and the state machine applies it.
//!
//! A member also stores its current term and its vote in that term ([`types::HardState`]). A vote or an acknowledgement
//! is sent only after the state that it reports is durable, so each such message specifies the log write that must
//! complete first.
//!
//! # Elections
//!
//! 1. A follower that has not heard from a leader for a randomized election timeout asks the voters whether they would
//!    vote for it in the next term. This *pre-vote* changes no persistent state, so a partitioned member cannot depose
//!    a working leader.
//! 2. A voter refuses if it has recently heard from a leader, if it has just started (and may have forgotten that it
//!    had), or if the candidate's log is less up to date than its own.
//! 3. If a majority agrees, the candidate enters the next term, votes for itself, makes both durable, and requests
//!    votes. A voter grants one vote per term and makes it durable before it responds.
//! 4. With a majority of votes the candidate becomes the leader and appends a no-op. Once that is committed and
//!    applied, the leader is *ready*: it knows every entry that was committed before its term. Until then it accepts
//!    writes, delays reads and refuses membership changes.
//!
//! A leader steps down if it has not heard from a majority for the maximum election timeout. During a leadership
//! transfer ([`io::Input::Transfer`]), the leader queues new writes, waits until the target has the whole log, and then
//! asks the target to start an election.
//!
//! # Writes
//!
//! 1. The leader checks its budgets ([`Settings`]) before it assigns an index, so a refused write is certain not to
//!    take effect.
//! 2. It appends a batch of commands, and writes and replicates them in parallel. Appends to a peer are pipelined
//!    within a flow control window.
//! 3. A follower accepts entries if its log contains the position before them. Otherwise it rejects them with a hint of
//!    where the logs may agree. It truncates conflicting entries, which are never committed ones, and responds once the
//!    new entries are durable.
//! 4. The highest index that is durable on a majority is committed if its entry is of the leader's term, and earlier
//!    entries are committed with it. The leader's disk counts like any other. The shell receives
//!    [`io::Effect::Commit`], and the proposer [`io::RequestOutcome::Committed`]. Followers learn the commit index from
//!    the next message.
//!
//! If the leader steps down before the entry commits, the proposer receives [`io::RequestOutcome::Unknown`], because
//! the next leader may still commit the entry.
//!
//! # Reads
//!
//! A read must see every write that was acknowledged before it began. The leader records its commit index and sends a
//! round of heartbeats. Responses from a majority prove that no newer leader existed when the round was sent, so any
//! state that has applied the recorded index can serve the read ([`io::Effect::ReadAt`]). Concurrent reads share a
//! round. A follower asks the leader for this *read index* and serves the read from its own state.
//!
//! *Lease reads* need no round. In each heartbeat response a follower promises not to vote for some time. While the
//! promises of a majority last, allowing for clock drift, no other member can become the leader.
//!
//! # Membership changes
//!
//! 1. A configuration ([`types::Membership`]) is a log entry. It takes effect when it is appended and is rolled back if
//!    the entry is truncated. Only one change is in flight, and the caller can name the configuration that it expects
//!    ([`types::ConfigId`]).
//! 2. A new member joins as a *learner*, which receives committed entries and does not vote. It can be promoted once it
//!    has caught up.
//! 3. Adding or removing one voter is safe by itself, because the old and new majorities overlap. A swap goes through a
//!    *joint* configuration, which needs majorities of both the old and the new voters. The leader leaves it
//!    automatically.
//! 4. The leader changes the voters only after a majority of the new voters has acknowledged a fresh entry. The ID of a
//!    removed member is never accepted again.
//!
//! # Snapshots
//!
//! The core discards entries that a checkpoint of the state machine covers, but keeps the most recent of them for slow
//! followers. A member that needs older entries receives a snapshot ([`io::Effect::SendSnapshot`]). The core knows only
//! the snapshot's position and configuration ([`types::SnapshotMeta`]).
//!
//! # Further reading
//!
//! Each file in `node/` implements one of the topics above, and the scripts in `tests/scripts` show the protocol
//! message by message. Storage, connections, the state machine and replication policies are in other crates.

pub mod codec;
mod durable;
pub mod frame;
pub mod io;
mod log;
pub mod membership;
pub mod node;
mod progress;
pub mod quorum;
pub mod rng;
pub mod settings;
pub mod types;
pub mod wire;

pub use node::{Node, PeerStatus, RoleName, Status};
pub use settings::Settings;
