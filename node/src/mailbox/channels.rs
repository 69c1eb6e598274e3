//! What the threads of a member say to each other. Everybody may import this; it imports nobody who speaks.

use quorate_datadir::checkpoints::Staged;
use quorate_log::MissingEntries;
use quorate_member::{CallError, MemberInput, PeerMessage, ReadLevel};
use quorate_raft::io::Change;
use quorate_raft::types::{ConfigId, Entry, Index, MemberId, Term};
use quorate_raft::wire::Msg;
use quorate_state::Event;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// To the driver, from every other thread.
pub enum DriverInput {
    /// For the member as it is.
    Member(MemberInput),

    // From the services, with where the answer goes.
    Read {
        level: ReadLevel,
        sender: oneshot::Sender<Result<(), CallError>>,
    },
    Change {
        expect: Option<ConfigId>,
        change: Change,
        sender: oneshot::Sender<Result<ConfigId, CallError>>,
    },
    Transfer {
        to: MemberId,
        sender: oneshot::Sender<Result<(), CallError>>,
    },
    /// That clients may be served is noted durably.
    Activate {
        sender: oneshot::Sender<Result<(), CallError>>,
    },
    /// The entries of a range that are in memory here, for a member whose disk has lost them.
    Entries {
        range: MissingEntries,
        sender: oneshot::Sender<Vec<Entry>>,
    },

    /// What arrived together from another member, in order. `room` is given back to the connection when it has been handled.
    Peer {
        from: MemberId,
        inputs: Vec<PeerInput>,
        room: OwnedSemaphorePermit,
    },
    SnapshotReady {
        from: MemberId,
        term: Term,
        staged: Box<Staged>,
    },

    // The end of this process.
    WriteFailed {
        error: String,
    },
    /// A peer knows of a second data directory of this member: neither may speak any more.
    Halt {
        why: String,
    },
    /// The cluster has agreed on more than this program understands: it ends, and a newer one may go on.
    TooOld {
        why: String,
    },
}

/// What one frame of another member holds for the driver.
#[derive(Debug)]
pub enum PeerInput {
    Msgs(Vec<Msg>),
    Message(PeerMessage),
}

impl From<MemberInput> for DriverInput {
    fn from(input: MemberInput) -> DriverInput {
        DriverInput::Member(input)
    }
}

impl std::fmt::Debug for DriverInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DriverInput")
    }
}

/// Largest write of another member's client that waits for others to come.
const PATIENT_BYTES_MAX: usize = 64 << 10;

/// How soon the driver has to look at an input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Haste {
    AtOnce,
    /// So many writes, and nothing else: they may wait for their batch.
    Writes(usize),
    /// It may wait for the question under way.
    Read,
}

impl DriverInput {
    pub(crate) fn haste(&self) -> Haste {
        match self {
            DriverInput::Member(MemberInput::Write { .. }) => Haste::Writes(1),
            DriverInput::Read { level: ReadLevel::Latest(_), .. } => Haste::Read,
            DriverInput::Peer { inputs, .. } => {
                // Large ones take up the room of their connection until they are looked at.
                let may_wait = |input: &PeerInput| match input {
                    PeerInput::Message(PeerMessage::Forward { payload, .. }) => payload.len() <= PATIENT_BYTES_MAX,
                    _ => false,
                };
                if inputs.iter().all(may_wait) { Haste::Writes(inputs.len()) } else { Haste::AtOnce }
            }
            _ => Haste::AtOnce,
        }
    }

    /// Whether somebody outside the cluster waits for it. All else goes first.
    pub(crate) fn is_request(&self) -> bool {
        match self {
            DriverInput::Member(input) => {
                matches!(
                    input,
                    MemberInput::Write { .. }
                        | MemberInput::AwaitReplicas { .. }
                        | MemberInput::AwaitDecision { .. }
                        | MemberInput::GiveUp { .. }
                        | MemberInput::Stop
                        | MemberInput::ClientsGone
                )
            }
            DriverInput::Read { .. }
            | DriverInput::Change { .. }
            | DriverInput::Transfer { .. }
            | DriverInput::Activate { .. }
            | DriverInput::Entries { .. } => true,
            DriverInput::Peer { .. }
            | DriverInput::SnapshotReady { .. }
            | DriverInput::WriteFailed { .. }
            | DriverInput::Halt { .. }
            | DriverInput::TooOld { .. } => false,
        }
    }
}

/// To the apply thread.
pub(crate) enum ApplyInput {
    Entries(Vec<Entry>),
    ReadAt {
        index: Index,
        sender: oneshot::Sender<Result<(), CallError>>,
    },
    Install(Box<Staged>),
    /// The last checkpoint is durable, or could not be written.
    CheckpointDone,
}

/// Events of one main revision, in order.
#[derive(Clone, Debug)]
pub struct EventBatch {
    pub revision: i64,
    pub events: Vec<Event>,
    /// Of all values, new and old: what whoever holds the batch keeps in memory, however little of it is wanted.
    pub bytes: usize,
}

impl EventBatch {
    pub fn new(revision: i64, events: Vec<Event>) -> EventBatch {
        let bytes = events.iter().map(value_bytes).sum();
        EventBatch { revision, events, bytes }
    }
}

pub fn value_bytes(event: &Event) -> usize {
    event.kv.value.len() + event.replaced.as_ref().map_or(0, |replaced| replaced.value.len())
}
