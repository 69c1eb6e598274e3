//! The commands that change a cluster's role, and those that feed a replica. See [`crate::replica`].
//!
//! They carry no caller, because a batch of them may change the very credentials with which it was sent.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::{Command, REPLICA_KIND};
use crate::model::auth::{AuthCommand, AuthImage};
use crate::model::codec::DecodeError;
use crate::model::history::RestoreStamp;
use crate::model::layout::{StoredField, layout};
use crate::model::replica::{
    DataCheck, HandoverToken, RejoinTicket, ReplicaHalt, SourceIdentity, SourcePosition, SourceProgress,
};
use crate::model::restore::RestoreCommand;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplicaCommand {
    /// Makes the cluster a replica.
    Follow { request: FollowRequest },
    /// Stores one part of a seed, which is a checkpoint of the source. Part 0 discards the parts of other uploads.
    Stage { source: SourceIdentity, upload: u64, number: u64, reseed: bool, part: Bytes },
    /// Replaces the data with the seed in parts `0..parts`.
    Install { source: SourceIdentity, upload: u64, parts: u64, reseed: bool },
    /// Applies the entry of the source's log that follows `after`, and then verifies `check`. See [`ReplicaCommand::entry`].
    Entry {
        source: SourceIdentity,
        after: SourcePosition,
        term: u64,
        check: Option<DataCheck>,
        command: Option<Box<Command>>,
    },
    /// Applies the change of an etcd source that follows `after`. `term` becomes the term of the position.
    Etcd { source: SourceIdentity, after: SourcePosition, term: u64, change: EtcdChange },
    /// Records what a follower knows about the source.
    Report { report: FollowerReport },
    /// Fences a primary, if `register_epoch` is still the number of the epoch in which the proposer closed the registers. The other
    /// fields become those of the [`HandoverToken`].
    Demote { nonce: u64, successor: u64, cluster_id: u64, register_epoch: u64 },
    /// Makes a fenced cluster the primary again. The caller has made sure that the successor will not use the token.
    Resume { token: HandoverToken },
    /// Makes a replica the primary again if it was empty and has no seed.
    Abandon,
    /// Makes the successor the primary.
    Promote { token: HandoverToken },
    /// Records that the successor will never use the token.
    Decline { token: HandoverToken },
    /// Begins a cutover from etcd, and so cancels all earlier ones.
    BeginCutover { cutover: u64 },
    /// Makes a replica of etcd the primary, if it is at `revision` and `cutover` is the latest.
    FinishCutover { cutover: u64, revision: i64 },
    /// Makes a replica the primary of a new incarnation, if it is at `revision`. `cluster_id` is this cluster's.
    Failover { revision: i64, cluster_id: u64, stamp: RestoreStamp },
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FollowRequest {
    /// `None` only stops writes. A later request names the source.
    pub source: Option<SourceIdentity>,
    pub name: Bytes,
    /// Becomes the cluster's replica ID unless it has one. It must not be 0.
    pub replica_id: u64,
    pub ticket: Option<RejoinTicket>,
    /// The revision at which an etcd source has the data of this fenced cluster.
    pub etcd_revision: i64,
    /// Permits discarding the data if the cluster is at this revision.
    pub discard_revision: Option<i64>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FollowerReport {
    /// Unless the replica has this source and position, only `problem` is recorded.
    pub source: Option<SourceIdentity>,
    pub position: Option<SourcePosition>,
    pub check: Option<DataCheck>,
    /// Its `source_revision` is 0 if the follower did not reach the source.
    pub progress: SourceProgress,
    pub halt: Option<ReplicaHalt>,
    pub problem: Bytes,
}

/// One atomic change of an etcd source. The fields take effect in their order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EtcdChange {
    /// TTLs in seconds, by lease ID.
    pub granted_leases: BTreeMap<i64, i64>,
    /// The revision that consists of `events`. It is ignored if there are none.
    pub revision: i64,
    pub events: Vec<EtcdEvent>,
    pub ended_leases: Vec<i64>,
    pub compact_revision: i64,
    pub users: Option<AuthImage>,
    pub auth_revision: u64,
}

/// A put, or a delete if `version` is 0.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EtcdEvent {
    pub key: Bytes,
    pub value: Bytes,
    pub create_revision: i64,
    pub version: i64,
    pub lease: i64,
}

impl ReplicaCommand {
    /// Wraps an entry of the source's log.
    ///
    /// Of the source's own replica commands, only those that change the role of a primary or a fenced cluster are kept. A replica never
    /// follows another replica, so the source has refused the others or they did not affect its data.
    pub fn entry(
        source: SourceIdentity,
        after: SourcePosition,
        term: u64,
        command: Option<Command>,
        check: Option<DataCheck>,
    ) -> ReplicaCommand {
        let is_kept = |command: &Command| match command {
            Command::Replica(command) => matches!(
                **command,
                ReplicaCommand::Follow { .. } | ReplicaCommand::Demote { .. } | ReplicaCommand::Resume { .. }
            ),
            _ => true,
        };
        ReplicaCommand::Entry { source, after, term, check, command: command.filter(is_kept).map(Box::new) }
    }

    /// Whether the command carries the users and roles of an etcd source.
    pub fn replaces_users(&self) -> bool {
        matches!(self, ReplicaCommand::Etcd { change, .. } if change.users.is_some())
    }

    /// Whether the command can add data to a replica.
    ///
    /// [`Command::grows`] is false for all replica commands. A replica must be able to exceed its quota slightly: otherwise it could not
    /// follow a source that has filled the same quota, and would never reach the compaction that frees the space.
    pub fn adds_data(&self) -> bool {
        match self {
            ReplicaCommand::Stage { .. } => true,
            ReplicaCommand::Entry { command, .. } => command.as_deref().is_some_and(Command::grows),
            ReplicaCommand::Etcd { change, .. } => change.events.iter().any(|event| event.version != 0),
            _ => false,
        }
    }
}

impl From<ReplicaCommand> for Command {
    fn from(command: ReplicaCommand) -> Command {
        Command::Replica(Box::new(command))
    }
}

impl Command {
    /// The source's command if this command replicates one, and otherwise this command.
    pub fn as_on_primary(&self) -> &Command {
        match self {
            Command::Replica(wrapper) => match &**wrapper {
                ReplicaCommand::Entry { command: Some(command), .. } => command,
                _ => self,
            },
            _ => self,
        }
    }

    /// Whether the command, if it succeeds, replaces the keys without reporting events.
    pub fn replaces_keys(&self) -> bool {
        match self.without_caller() {
            Command::Restore(command) => matches!(command, RestoreCommand::Install { .. }),
            Command::Replica(command) => {
                matches!(**command, ReplicaCommand::Install { .. } | ReplicaCommand::Failover { .. })
            }
            _ => false,
        }
    }

    /// Whether the command changes only the site's part of the state, so that a cluster accepts it in every role.
    pub(crate) fn is_site_local(&self) -> bool {
        matches!(
            self.without_caller(),
            Command::ClusterVersion(_)
                | Command::Alarm { .. }
                | Command::CorruptAlarm { .. }
                | Command::Configure(_)
                | Command::RegisterEpoch { .. }
                | Command::Audit { .. }
                | Command::Auth(AuthCommand::AddTokenKey { .. })
                // The dataset ID is data, but a fenced cluster and a replica of Quorate already have one, which this command keeps.
                | Command::Restore(RestoreCommand::Identify { .. })
        )
    }
}

/// The tag of [`ReplicaCommand::Entry`] in the layout below.
const ENTRY: u8 = 4;

/// The command inside a [`ReplicaCommand::Entry`]. Refusing another `Entry` there bounds the recursion.
impl StoredField for Box<Command> {
    fn put(&self, out: &mut BytesMut) {
        self.encode_body(out);
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        if input.starts_with(&[REPLICA_KIND, ENTRY]) {
            return Err(DecodeError::Tag { field: "replicated command", got: ENTRY });
        }
        Command::decode_body(input).map(Box::new)
    }
}

layout!(struct RestoreStamp { unix_us, nonce });
layout!(struct FollowRequest { source, name, replica_id, ticket, etcd_revision, discard_revision });
layout!(struct FollowerReport { source, position, check, progress, halt, problem });
layout!(struct EtcdChange { granted_leases, revision, events, ended_leases, compact_revision, users, auth_revision });
layout!(struct EtcdEvent { key, value, create_revision, version, lease });
layout!(enum ReplicaCommand {
    1 => Follow { request },
    2 => Stage { source, upload, number, reseed, part },
    3 => Install { source, upload, parts, reseed },
    4 => Entry { source, after, term, check, command },
    5 => Etcd { source, after, term, change },
    6 => Report { report },
    7 => Demote { nonce, successor, cluster_id, register_epoch },
    8 => Resume { token },
    9 => Abandon {},
    10 => Promote { token },
    11 => Decline { token },
    12 => BeginCutover { cutover },
    13 => FinishCutover { cutover, revision },
    14 => Failover { revision, cluster_id, stamp },
});
