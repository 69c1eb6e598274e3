//! The role of a cluster: a primary, a demoted (fenced) primary, or a replica of a source cluster.
//!
//! The state has two parts. The *data* is what a replica copies: keys, leases, sessions, users and so on. The rest is
//! local to the cluster, and is called the *site* state: settings, alarms, the keys that verify auth tokens, and the
//! [`ClusterSite`] record itself. Only a primary lets clients change its data.
//!
//! A replica of a Quorate cluster applies each entry of the source's log as the source did, with the source's index,
//! term and [`ApplyConditions`]. Both clusters then have the same data hash. A replica of etcd stores etcd's revisions
//! unchanged.
//!
//! The *data hash* is the state hash without the site's part. Members record it in the marks of the
//! log archive, and a replica compares it at every mark that its follower sends. A mismatch halts
//! the replica until it gets a new seed.
//!
//! A rule must not let the site's part affect the data. The exceptions are the cluster version and
//! the alarms, which decide whether a write succeeds, and the number of the register epoch, which
//! decides whether a demotion succeeds. A replica tracks those of its source as `ApplyConditions`.

mod token;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::auth::AuthImage;
use super::cluster_version::ClusterVersion;
use super::corruption::{AlarmOrigin, CorruptAlarm};
use super::layout::{StoredField, layout};
pub(crate) use super::replica_refusal::ReplicaRefusal;
use super::version::KeyValue;
pub use token::HandoverToken;

/// A replica counts as cut off from its source if the follower process, which copies the source's changes, has not
/// reported contact with the source for this long.
const CUT_OFF_AFTER_US: u64 = 5_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaSourceKind {
    Quorate,
    Etcd,
}

/// Identifies the source cluster and incarnation that a replica follows. For etcd, only the cluster ID is set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SourceIdentity {
    pub kind: ReplicaSourceKind,
    pub cluster_id: u64,
    pub incarnation: u64,
    pub dataset_id: u64,
}

/// The position of an entry in the source's log. For an etcd source, `index` counts the applied changes, and `term`
/// identifies the request that applied the last change.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SourcePosition {
    pub index: u64,
    pub term: u64,
}

/// The revision and data hash that the source cluster had at one position in its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DataCheck {
    pub revision: i64,
    /// The source's data hash, or 0 if the program that recorded the position did not know it.
    pub data_hash: u64,
}

/// The cluster-local state that affects the results of log entries. A replica records the source's values and applies
/// the source's entries with them, because its own values may differ.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ApplyConditions {
    pub cluster_version: ClusterVersion,
    pub no_space_alarms: BTreeSet<u64>,
    pub corrupt_alarms: Vec<CorruptAlarm>,
    /// The number of the current register epoch. A demotion succeeds only if it names this number.
    pub register_epoch: u64,
}

impl ApplyConditions {
    pub(crate) fn is_write_protected(&self) -> bool {
        self.corrupt_alarms.iter().any(|alarm| alarm.origin == AlarmOrigin::Administrator)
    }
}

/// Why a replica has stopped following. The discriminants are the numbers of `ReplicaStatus.Halt` in the Replica
/// service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaHalt {
    /// The next change that the replica needs is no longer available on the source.
    Gap = 1,
    /// The replica's data differs from the source's. Only installing a new copy of the source clears this state.
    Diverged = 2,
    /// The source was restored, replaced or made a replica.
    SourceChanged = 3,
    /// The source has a higher cluster version.
    SourceNewer = 4,
}

/// The source's status as last reported by the follower process, which copies the source's changes. Times are Unix
/// microseconds, or 0 if unknown.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SourceProgress {
    pub source_revision: i64,
    /// The replica has every write that the source acknowledged before this time.
    pub complete_us: u64,
    pub contact_us: u64,
    pub delay_ms: u64,
}

/// The state of the upload of a seed, which is the replica's initial copy of its source.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SeedUpload {
    /// The ID of the upload whose parts are stored, or 0 if there is no upload.
    pub id: u64,
    pub bytes: u64,
    /// The ID of the upload that was installed last. It is kept so that a retried installation can be recognized.
    pub installed: u64,
}

/// What a replica records about its source.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FollowedSource {
    /// The source's identity, or `None` until the follower process has reported which cluster is the source.
    pub source: Option<SourceIdentity>,
    pub name: Bytes,
    /// The last applied position in the source's log, or `None` until the initial copy is installed.
    pub position: Option<SourcePosition>,
    pub conditions: ApplyConditions,
    /// The handover token of the source, if the source was in the demoted state at the log position `position`.
    pub fence: Option<HandoverToken>,
    pub progress: SourceProgress,
    pub halt: Option<ReplicaHalt>,
    /// If the replica has halted, the explanation for `halt`. Otherwise, the latest error of the follower process.
    pub problem: Bytes,
    pub upload: SeedUpload,
    /// Whether an administrator allowed a copy of the source to replace this cluster's existing data. If so, the
    /// cluster cannot become a primary again until that copy is installed.
    pub discards_data: bool,
    /// The etcd auth revision at which the stored users and roles were copied.
    pub auth_revision: u64,
    /// The ID of the latest cutover from etcd, or 0 if no cutover has begun. Only that cutover may promote this
    /// replica.
    pub cutover: u64,
}

impl FollowedSource {
    pub fn follows_etcd(&self) -> bool {
        self.source.is_some_and(|source| source.kind == ReplicaSourceKind::Etcd)
    }

    pub fn has_diverged(&self) -> bool {
        self.halt == Some(ReplicaHalt::Diverged)
    }

    /// Returns the replication lag: the time since the last moment at which the replica is known to have had all of the
    /// source's writes. Returns `None` if the follower process has not reported such a moment.
    pub fn lag_us(&self, now_us: u64) -> Option<u64> {
        (self.progress.complete_us > 0).then(|| now_us.saturating_sub(self.progress.complete_us))
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[allow(clippy::large_enum_variant, reason = "a state has one value of this type")]
pub enum ClusterRole {
    #[default]
    Primary,
    /// A demoted primary. Its data does not change until it becomes the primary again or starts to follow its
    /// successor.
    Fenced {
        token: HandoverToken,
    },
    Replica {
        followed: FollowedSource,
    },
}

/// Describes a promotion that used a handover token. A cluster whose data still matches that token can become a replica
/// of the promoted cluster without copying all data again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RejoinTicket {
    pub token: HandoverToken,
    /// The position of the promotion in the log of the promoted cluster.
    pub position: SourcePosition,
    pub conditions: ApplyConditions,
    /// The data hash after the promotion.
    pub data_hash: u64,
}

impl RejoinTicket {
    pub fn encode(&self) -> Bytes {
        self.to_bytes()
    }

    /// Returns `None` unless `bytes` are exactly the result of [`RejoinTicket::encode`].
    pub fn decode(mut bytes: Bytes) -> Option<RejoinTicket> {
        RejoinTicket::get(&mut bytes).ok().filter(|_| bytes.is_empty())
    }
}

/// This cluster's role, and its record of earlier roles. A cluster that has always been a primary stores no such
/// record.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ClusterSite {
    pub role: ClusterRole,
    /// A random number that identifies this cluster when a demotion names it as the successor. It is 0 if the cluster
    /// has never been a replica.
    pub replica_id: u64,
    /// The ID of the cluster that this cluster follows or last followed.
    pub peer_cluster_id: u64,
    /// How often a new copy of the source has replaced this cluster's revision history instead of extending it.
    /// Existing watchers must restart whenever this number increases.
    pub replaced_histories: u64,
    /// Describes the last promotion with a handover token. It is kept until the cluster becomes a replica again.
    pub ticket: Option<RejoinTicket>,
    /// The cluster's revision at its last promotion without a handover token, so that a retry can be recognized.
    pub promoted_at: Option<i64>,
    /// The index of the log entry that last made this cluster the primary, or 0 if the cluster has always been a
    /// primary.
    pub primary_since: u64,
}

impl ClusterSite {
    pub fn is_primary(&self) -> bool {
        matches!(self.role, ClusterRole::Primary)
    }

    /// Returns the record of the followed source, or `None` if the cluster is not a replica.
    pub fn followed(&self) -> Option<&FollowedSource> {
        if let ClusterRole::Replica { followed } = &self.role { Some(followed) } else { None }
    }

    /// Returns the handover token if the data is frozen by a demotion, either of this cluster or of its source.
    pub fn fence(&self) -> Option<HandoverToken> {
        match &self.role {
            ClusterRole::Primary => None,
            ClusterRole::Fenced { token } => Some(*token),
            ClusterRole::Replica { followed } => followed.fence,
        }
    }

    /// # Errors
    /// Fails if the cluster is not the primary. Such a cluster must reject writes, lease renewals and reads that
    /// require current data.
    pub fn require_primary(&self) -> Result<(), ReplicaRefusal> {
        match &self.role {
            ClusterRole::Primary => Ok(()),
            ClusterRole::Fenced { .. } => Err(ReplicaRefusal::IsFenced),
            ClusterRole::Replica { .. } => self.require_data().and(Err(ReplicaRefusal::IsReplica)),
        }
    }

    /// # Errors
    /// Fails if the cluster is a replica that has not yet installed a copy of its source. Such a replica must reject
    /// all reads, including reads that accept stale data.
    pub fn require_data(&self) -> Result<(), ReplicaRefusal> {
        let awaits_seed = self.followed().is_some_and(|followed| followed.position.is_none());
        if awaits_seed { Err(ReplicaRefusal::AwaitsSeed) } else { Ok(()) }
    }

    /// # Errors
    /// Fails if new writes no longer reach this cluster. The error lets a watcher that must not miss writes switch to
    /// another cluster.
    pub fn require_updates(&self, now_us: u64) -> Result<(), ReplicaRefusal> {
        let Some(followed) = self.followed() else { return self.require_primary() };
        let has_contact = now_us.saturating_sub(followed.progress.contact_us) < CUT_OFF_AFTER_US;
        if has_contact && followed.halt.is_none() { Ok(()) } else { Err(ReplicaRefusal::IsCutOff) }
    }

    /// Whether the cluster frees compacted versions when it applies its own log entries. A demoted cluster and a
    /// replica of a Quorate cluster must not do so, because their data has to stay identical to another cluster's data.
    pub fn frees_compacted_versions(&self) -> bool {
        self.is_primary() || self.followed().is_some_and(FollowedSource::follows_etcd)
    }
}

/// The contents of an etcd snapshot.
#[derive(Clone, Default, Debug)]
pub struct EtcdHistory {
    /// All stored versions, in any order. A tombstone has version 0.
    pub versions: Vec<KeyValue>,
    pub revision: i64,
    /// The compact revision, which is 0 or negative if the history was never compacted.
    pub compact_revision: i64,
    /// TTLs in seconds, by lease ID.
    pub leases: BTreeMap<i64, i64>,
    pub auth: AuthImage,
    pub auth_revision: u64,
}

layout!(struct ClusterVersion { major, minor });
layout!(enum ReplicaSourceKind { 0 => Quorate, 1 => Etcd });
layout!(enum ReplicaHalt { 1 => Gap, 2 => Diverged, 3 => SourceChanged, 4 => SourceNewer });
layout!(enum ClusterRole { 0 => Primary, 1 => Fenced { token }, 2 => Replica { followed } });
layout!(struct SourceIdentity { kind, cluster_id, incarnation, dataset_id });
layout!(struct SourcePosition { index, term });
layout!(struct DataCheck { revision, data_hash });
layout!(struct ApplyConditions { cluster_version, no_space_alarms, corrupt_alarms, register_epoch });
layout!(struct SourceProgress { source_revision, complete_us, contact_us, delay_ms });
layout!(struct SeedUpload { id, bytes, installed });
layout!(struct RejoinTicket { token, position, conditions, data_hash });
layout!(struct ClusterSite { role, replica_id, peer_cluster_id, replaced_histories, ticket, promoted_at, primary_since });
layout!(struct FollowedSource {
    source, name, position, conditions, fence, progress, halt, problem, upload, discards_data, auth_revision, cutover
});
