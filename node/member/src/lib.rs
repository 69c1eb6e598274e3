//! One member besides consensus: what becomes of requests, who may let the state grow, what all members understand, how a
//! member ends.
//!
//! A [`Member`] stands between the consensus core (`quorate_raft::Node`, which it owns) and a shell that has threads, disks and
//! sockets. It is fed [`MemberInput`]s with the time and gives [`MemberEffect`]s, and nothing else: the node's driver and the simulator run the
//! same code. [`io`] states the contract.
//!
//! # The way of a write
//!
//! Any member takes a write, gives it a token, and answers it when the command is applied **on that member**. In between its
//! [`WriteState`] says where it is:
//!
//! ```text
//!            ┌───────────── refused: it is in no log ──────────────┐
//!            ▼                                                     │
//! Queued ─► Proposed{term} ─► Committed{term} ─► applied: answered │        this member leads
//!   │ ▲        └─ leadership lost ─► InDoubt{term} ─┐              │
//!   │ └── an entry of a later term is applied ──────┤              │
//!   ├────► Forwarded{term} ─────────────────────────┴──────────────┤        another member leads
//!   └────► WaitingForLeader ◄──────────────────────────────────────┘        nobody leads, or the leader is busy
//! ```
//!
//! A write must not be executed twice, and "not executed" must be true. Four rules see to that:
//!
//! 1. **A forward names the term it is meant for, and a leader takes it in that term only.** So what is sent in a term is in an
//!    entry of that term or in none, however late the message arrives.
//! 2. **A write in doubt is settled by an entry of a later term.** Terms never fall along the log. When an entry of term 8 is
//!    applied, every entry of term 7 that will ever be committed is applied before it, and has answered its write. What was sent
//!    in term 7 and still waits was not executed, and never will be: it is sent again. An entry of term 7 itself says nothing.
//! 3. **A refusal counts for the attempt it answers.** It carries the term of that attempt. By the time it arrives the write may
//!    have been sent again in a later term, and may be in the log of that one.
//! 4. **A snapshot closes what it may contain.** It replaces entries that this member never saw, so a write that was sent in the
//!    snapshot's last term or before has an unknown outcome, and its caller is told so.
//!
//! # What can go wrong, and why it does not
//!
//! - *Leadership is lost twice while a forward is under way.* It was meant for term 7; now term 9 leads. The first entry of term 8
//!   or 9 that is applied settles it. The old message is refused by every later leader (rule 1), and those refusals are ignored
//!   (rule 3).
//! - *A refusal overtakes other news.* It can overtake the commit of other entries, but not that of its own write: a leader refuses
//!   before it gives an index, or not at all.
//! - *A caller gives up between the forward and its refusal.* It is told that the outcome is unknown, the write is forgotten, and
//!   the refusal finds nothing. It is never sent again.
//! - *A leader restarts within its term.* It comes back as a follower of that term and leads again only in a later one. Forwards
//!   to its old process are lost or refused; a later term settles them. What it had appended may still commit, and is then applied
//!   and answered here before any entry of a later term.
//! - *A snapshot arrives between a forward and its commit.* The write was sent in a term at or above the snapshot's last one. If it is
//!   above, its entry lies behind the snapshot and will be applied here as ever; else rule 4 applies.
//!
//! # The other rooms
//!
//! - `reads`, [`Consistency`]: how fresh a read must be, and from which state it may be answered.
//! - [`SessionToken`] and its like: what clients carry from one call to another.
//! - `batches`: when writes that wait leave, so that many share one flush, one message and one wake-up.
//! - [`disk_space`] and `quota`: what may grow. Decided before a command gets an index, so a refusal is certain.
//! - [`cluster_version`]: what all members understand, so that a release can add to the log.
//! - [`Lessor`]: when leases expire.
//! - [`replication`]: writes that are acknowledged only once more than a majority holds them.
//! - [`monitoring`]: how far replicas are behind, for those who watch.
//! - `changes`, `stopping`: changes of the membership, transfers of leadership, and how a member ends.
//! - [`check_identity`]: which process may speak for a member.
//!
//! A rule that only a leader can keep belongs here as well: [`Member::is_serving_leader`] says that this
//! member leads and has applied its own term's first entry, the time is an argument, a command of its own holds in its term only
//! ([`Request::OwnCommand`]), and a question to the leader is one more [`PeerMessage`].

mod batches;
mod carried;
mod changes;
pub mod cluster_version;
mod consistency;
pub mod disk_space;
mod identity;
pub mod io;
mod lessor;
mod member;
pub mod monitoring;
mod proposal;
mod quota;
mod reads;
pub mod replication;
mod requests;
pub mod salvage;
mod stopping;

pub use batches::{BATCH_SIZE_BUCKETS, BatchLimits, BatchSizes};
pub use carried::{CarriedError, SessionToken, fence_text, parse_fence, parse_request_id};
pub use cluster_version::PeerVersions;
pub use consistency::{Consistency, ReadDefaults, ReadLevel, ReadWish};
pub use disk_space::{DiskSpaceReports, GrowthLimits, OwnSpace};
pub use identity::{IdentityError, check_identity};
pub use io::{CallError, ChangeAnswer, ForwardRefusal, MemberEffect, MemberInput, PeerMessage};
pub use lessor::{LeaseTime, Lessor, Renewal};
pub use member::{Member, MemberSettings, NextLook, OWN_TOKENS, Patience};
pub use proposal::{Proposal, decode_proposal, encode_proposal};
pub use quota::Quota;
pub use replication::{ReplicationDemand, ReplicationPolicy, ReplicationReport};
pub use requests::{Request, Write, WriteState};
