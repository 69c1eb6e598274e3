//! Plain types shared by the core, the log, the transport and the simulator.
//!
//! The decoders in [`crate::wire`] bound the size of values that come from peers or disks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

/// A term number, as in the Raft thesis. The term is 0 before the first election.
pub type Term = u64;
/// The index of a log entry. The first entry has index 1, and 0 denotes the position before it.
pub type Index = u64;

/// An entry's term and index. Two logs that contain the same position are identical up to that position.
///
/// Positions are ordered by term and then by index, which is how elections compare logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogPosition {
    pub term: Term,
    pub index: Index,
}

impl LogPosition {
    /// The position before the first entry of any log.
    pub const ZERO: LogPosition = LogPosition { term: 0, index: 0 };
}

impl fmt::Debug for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}
/// Formats the position as `index@term`, the form that the test scripts use.
impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// A member's ID, which is never reused. On the wire, 0 means no member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}
impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// A monotonic time in microseconds. The origin is local to the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Time(pub u64);

impl Time {
    /// The instant `micros` later, saturating.
    pub fn after(self, micros: u64) -> Time {
        Time(self.0.saturating_add(micros))
    }
    /// Returns the microseconds since `earlier`, or 0 if `earlier` is in the future.
    pub fn since(self, earlier: Time) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Identifies a request in the effect that resolves it. Unique within a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(pub u64);

/// The sequence number of a log write. It starts at 1 in each process and strictly increases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct WriteSeq(pub u64);

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Payload {
    /// An empty entry, which the leader appends at the start of its term and before a change of the voters.
    Noop,
    /// A state machine command, which is opaque to the core.
    Data(Bytes),
    /// A configuration, active as soon as it is appended.
    Config(Membership),
}

/// One log entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Entry {
    pub term: Term,
    pub index: Index,
    pub payload: Payload,
}

impl Entry {
    pub fn position(&self) -> LogPosition {
        LogPosition { term: self.term, index: self.index }
    }

    /// Returns the number of bytes that the entry counts toward size limits: its payload plus a fixed overhead.
    pub fn size_bytes(&self) -> usize {
        match &self.payload {
            Payload::Noop => ENTRY_OVERHEAD_BYTES,
            Payload::Data(data) => Entry::data_size_bytes(data),
            Payload::Config(config) => ENTRY_OVERHEAD_BYTES + config.size_bytes(),
        }
    }

    /// The [`Entry::size_bytes`] of an entry with this command.
    pub fn data_size_bytes(data: &Bytes) -> usize {
        ENTRY_OVERHEAD_BYTES + data.len()
    }
}

/// The size of an entry's term, index, kind and length, rounded up.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// A member's name and addresses. The core stores them in the configuration and does not use them.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct MemberInfo {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
}

/// A configuration: the voters, the learners and their addresses.
///
/// # Invariants
/// - `voters` is not empty, except in the empty configuration of a joining member.
/// - A learner is in neither `voters` nor `voters_outgoing`.
/// - `members` has exactly the voters and learners.
/// - `removed` has every ID that ever left, and none of them is a member.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Membership {
    pub voters: BTreeSet<MemberId>,
    /// The old voters of a joint configuration. Empty if the configuration is not joint.
    pub voters_outgoing: BTreeSet<MemberId>,
    pub learners: BTreeSet<MemberId>,
    pub members: BTreeMap<MemberId, MemberInfo>,
    pub removed: BTreeSet<MemberId>,
}

impl Membership {
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }
    pub fn is_voter(&self, id: MemberId) -> bool {
        self.voters.contains(&id) || self.voters_outgoing.contains(&id)
    }
    pub fn contains(&self, id: MemberId) -> bool {
        self.members.contains_key(&id)
    }
    pub fn size_bytes(&self) -> usize {
        let info = |i: &MemberInfo| {
            i.name.len() + i.peer_urls.iter().chain(&i.client_urls).map(|u| u.len() + 4).sum::<usize>() + 16
        };
        self.members.values().map(info).sum::<usize>()
            + 8 * (self.voters.len() + self.voters_outgoing.len() + self.learners.len() + self.removed.len())
    }
}

/// Identifies a configuration for compare-and-set. The index alone would be ambiguous, because a truncation can put
/// another entry at the same index. The bootstrap configuration has term 0 and index 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct ConfigId {
    pub incarnation: u64,
    pub term: Term,
    pub index: Index,
}

impl ConfigId {
    pub fn position(self) -> LogPosition {
        LogPosition { term: self.term, index: self.index }
    }
}

/// The term and vote, which must be durable before a vote or acknowledgement is sent.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct HardState {
    pub term: Term,
    pub vote: Option<MemberId>,
}

/// A snapshot's position, and the configuration that is active there.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SnapshotMeta {
    pub index: Index,
    pub term: Term,
    pub config: Membership,
    /// Position of `config` (at or before `index`).
    pub config_at: ConfigId,
}

impl SnapshotMeta {
    pub fn position(&self) -> LogPosition {
        LogPosition { term: self.term, index: self.index }
    }
}

/// One record of the durable log. Records take effect strictly in the order in which they are written.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Record {
    HardState(HardState),
    /// Contiguous entries that follow the log's last entry.
    Append(Vec<Entry>),
    /// Drops every entry whose index is above the given index.
    TruncateTo(Index),
    /// A checkpoint covers this position, so the entries up to the position can be dropped. If the log does not contain
    /// the position, all entries are dropped and the log continues after the position.
    SnapshotMark(SnapshotMeta),
}

/// The contents of the log at startup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recovered {
    pub hard: HardState,
    /// The contents of the last [`Record::SnapshotMark`]. If there is none, this has index 0 and the initial
    /// configuration.
    pub snapshot: SnapshotMeta,
    /// The entries after `snapshot`, contiguous from `snapshot.index + 1`.
    pub entries: Vec<Entry>,
    /// The incarnation of the data directory.
    pub incarnation: u64,
}

impl Recovered {
    /// The configuration that is active at the end of the log.
    pub fn newest_config(&self) -> &Membership {
        let logged = self.entries.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Config(config) => Some(config),
            Payload::Noop | Payload::Data(_) => None,
        });
        logged.unwrap_or(&self.snapshot.config)
    }
}
