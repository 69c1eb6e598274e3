//! Messages between members. [`crate::codec`] encodes them and is re-exported here.

pub use crate::codec::{
    APPEND_ENTRIES_MAX, CONFIG_MEMBERS_MAX, CONFIG_REMOVED_MAX, ENTRY_DATA_BYTES_MAX, MEMBER_NAME_BYTES_MAX,
    MEMBER_URLS_MAX, URL_BYTES_MAX, WireError, decode, decode_config, decode_config_id, decode_entry,
    decode_hard_state, decode_snapshot_meta, encode, encode_config, encode_config_id, encode_entry, encode_hard_state,
    encode_snapshot_meta, entry_encoded_len,
};

use crate::types::{Entry, Index, LogPosition, Term};

/// A Raft message. The connection identifies the sender, the cluster and the incarnation.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Msg {
    /// Asks whether the receiver would vote for the sender in `term`, which is one above the sender's current term.
    PreVote {
        term: Term,
        /// The last position in the sender's log.
        last: LogPosition,
    },
    /// The response to `PreVote`. `term` is the requested term if the pre-vote is granted, and otherwise the voter's
    /// current term.
    PreVoteReply {
        term: Term,
        granted: bool,
    },
    /// Requests a vote. `forced` marks an election that `TimeoutNow` started. The voter then ignores recent contact
    /// with the leader.
    Vote {
        term: Term,
        last: LogPosition,
        forced: bool,
    },
    VoteReply {
        term: Term,
        granted: bool,
    },
    /// Replicates entries. `prev` is the log position that precedes `entries`, and `commit` is the leader's commit
    /// index. The receiver caps `commit` at the index of the last entry in this message, or at `prev` if there are no
    /// entries.
    Append {
        term: Term,
        prev: LogPosition,
        entries: Vec<Entry>,
        commit: Index,
    },
    /// The sender's log matches the leader's log up to `matched`, and those entries are durable.
    AppendReply {
        term: Term,
        matched: Index,
    },
    /// The sender's log does not contain the append's `prev`. `hint` is the last position in the sender's log whose
    /// index and term are both at most those of `prev`. The hint lets the leader skip whole terms. `prev_index` is 0 in
    /// the response to an append or a snapshot of an earlier term.
    AppendReject {
        term: Term,
        prev_index: Index,
        hint: LogPosition,
    },
    /// A heartbeat from the leader. `commit` is the commit index, capped at the receiver's match index. `round` numbers
    /// the heartbeat rounds of the term.
    Heartbeat {
        term: Term,
        commit: Index,
        round: u64,
    },
    /// - `round` is the heartbeat's round, or 0 if the heartbeat belongs to an earlier term.
    /// - `received` and `durable` are capped at the highest index that an append of this term has matched, or 0 if none
    ///   has.
    /// - `promise_us` is how long after the heartbeat the sender refuses votes. It is 0 if the sender acts on
    ///   disconnect hints.
    /// - `last_index` is the end of the sender's log, matched or not. It is used only to detect lost entries.
    HeartbeatReply {
        term: Term,
        round: u64,
        received: Index,
        durable: Index,
        promise_us: u64,
        last_index: Index,
    },
    /// Announces a new commit index when there are no entries to send. The index is capped at the receiver's match
    /// index. This message has no response.
    Commit {
        term: Term,
        commit: Index,
    },
    /// Asks the target of a leadership transfer to start an election immediately.
    TimeoutNow {
        term: Term,
    },
    /// Asks the leader for a read index. `ctx` identifies the request, and `lease` allows the leader to rely on its
    /// lease.
    ReadIndex {
        term: Term,
        ctx: u64,
        lease: bool,
    },
    /// The response to `ReadIndex`. `index` is `None` if the sender cannot provide a read index, and the read can then
    /// be retried.
    ReadIndexReply {
        term: Term,
        ctx: u64,
        index: Option<Index>,
    },
    /// The sender has installed a snapshot or did not need it, and its log reaches at least `index`.
    SnapshotReply {
        term: Term,
        index: Index,
    },
    /// The sender's committed configuration has removed the receiver.
    YouAreRemoved {
        term: Term,
        /// The log position of the configuration that removed the receiver.
        config: LogPosition,
    },
    /// The receiver has acknowledged entries up to `held`. If the receiver's log ends earlier, the receiver has lost
    /// data and stops before its next vote or acknowledgement.
    YourLogReverted {
        term: Term,
        held: Index,
    },
}

impl Msg {
    /// The sender's term, or the requested term in a `PreVote` and in a granted `PreVoteReply`.
    pub fn term(&self) -> Term {
        match *self {
            Msg::PreVote { term, .. }
            | Msg::PreVoteReply { term, .. }
            | Msg::Vote { term, .. }
            | Msg::VoteReply { term, .. }
            | Msg::Append { term, .. }
            | Msg::AppendReply { term, .. }
            | Msg::AppendReject { term, .. }
            | Msg::Heartbeat { term, .. }
            | Msg::HeartbeatReply { term, .. }
            | Msg::Commit { term, .. }
            | Msg::TimeoutNow { term }
            | Msg::ReadIndex { term, .. }
            | Msg::ReadIndexReply { term, .. }
            | Msg::SnapshotReply { term, .. }
            | Msg::YouAreRemoved { term, .. }
            | Msg::YourLogReverted { term, .. } => term,
        }
    }
}
