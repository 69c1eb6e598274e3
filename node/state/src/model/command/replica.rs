//! The commands that change a cluster's role, and the commands that apply a source's changes to a replica. See [`crate::replica`].
//!
//! Replica commands carry no caller, because a batch of them may change the credentials with which it was sent.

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
    /// Demotes a primary so that it stops accepting writes. This succeeds only if `register_epoch` is still the number of the epoch in
    /// which the proposer closed the registers. The other fields are copied into the [`HandoverToken`].
    Demote { nonce: u64, successor: u64, cluster_id: u64, register_epoch: u64 },
    /// Makes a demoted cluster the primary again. The caller has ensured that the successor will not use the handover token.
    Resume { token: HandoverToken },
    /// Turns a replica back into a primary, provided that it was empty and has not installed a copy of its source.
    Abandon,
    /// Promotes the successor that the handover token names to primary.
    Promote { token: HandoverToken },
    /// Records that the successor will never use the handover token.
    Decline { token: HandoverToken },
    /// Begins a cutover from etcd, which cancels all earlier cutovers.
    BeginCutover { cutover: u64 },
    /// Makes a replica of etcd the primary, if it is at `revision` and `cutover` is the latest.
    FinishCutover { cutover: u64, revision: i64 },
    /// Makes a replica the primary of a new incarnation, if it is at `revision`. `cluster_id` is the replica's own cluster ID.
    Failover { revision: i64, cluster_id: u64, stamp: RestoreStamp },
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FollowRequest {
    /// The source to follow. With `None`, the cluster only stops accepting writes, and a later request names the source.
    pub source: Option<SourceIdentity>,
    pub name: Bytes,
    /// The replica ID to assign if the cluster does not have one yet. It must not be 0.
    pub replica_id: u64,
    pub ticket: Option<RejoinTicket>,
    /// The revision at which the etcd source has the same data as this demoted cluster.
    pub etcd_revision: i64,
    /// Permits discarding the data if the cluster is at this revision.
    pub discard_revision: Option<i64>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FollowerReport {
    /// The source that the report is about. Unless the replica has this source and position, only `problem` is recorded.
    pub source: Option<SourceIdentity>,
    pub position: Option<SourcePosition>,
    pub check: Option<DataCheck>,
    /// The follower's progress. `source_revision` is 0 if the follower could not reach the source.
    pub progress: SourceProgress,
    pub halt: Option<ReplicaHalt>,
    pub problem: Bytes,
}

/// One atomic change from an etcd source. The fields are applied in the order of their declaration.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EtcdChange {
    /// TTLs in seconds, by lease ID.
    pub granted_leases: BTreeMap<i64, i64>,
    /// The revision that `events` make up. It is ignored if there are no events.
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
    /// Replica commands in the source's log are dropped, except for role changes of a primary or a demoted cluster. A replica never
    /// follows another replica, so the dropped commands were rejected by the source or did not affect its data.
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
    /// Returns the source's command if this command wraps a replicated entry, and otherwise this command itself.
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

    /// Whether the command changes only state that replicas do not copy, such as settings, so that a cluster accepts it in every role.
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
                // The dataset ID is replicated data. However, a demoted cluster and a replica of a Quorate cluster already have a
                // dataset ID, and this command never changes an existing ID.
                | Command::Restore(RestoreCommand::Identify { .. })
        )
    }
}

/// The tag of [`ReplicaCommand::Entry`] in the layout below.
const ENTRY: u8 = 4;

/// Encodes the command inside a [`ReplicaCommand::Entry`]. Decoding rejects a nested `Entry`, which bounds the recursion.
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
