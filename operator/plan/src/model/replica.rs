//! The data types for replica clusters: the validated `spec.replica`, the role that members report, the follower pods,
//! and the role changes.

use quorate_api::replica::{ObservedRole, RemoteCluster, ReplicaRole};
use quorate_api::repository::BackupRepository;
use quorate_api::{Resources, ScratchVolume, units};
use serde::{Deserialize, Serialize};

use super::member::Termination;

/// The validated `spec.replica`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaIntent {
    pub role: ReplicaRole,
    /// The source to follow. It can be `None` only if `role` is Primary.
    pub source: Option<SourceIntent>,
    pub delay_ms: u64,
    pub leave_registers: bool,
    pub resources: Option<Resources>,
    /// Set only for an etcd source.
    pub scratch_volume: Option<Box<ScratchVolume>>,
    /// The value of `names::ANNOTATION_FAILOVER`.
    pub failover: Option<String>,
    /// The value of `names::ANNOTATION_RESEED`.
    pub reseed: Option<String>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub enum SourceIntent {
    /// The name of a ConsistentCluster in the same namespace.
    Local(String),
    Quorate(RemoteCluster),
    Etcd(RemoteCluster),
    Repository {
        repository: Box<BackupRepository>,
        path: String,
        history: Option<String>,
    },
}

impl SourceIntent {
    /// Whether the source is a running Quorate cluster, which is the only kind of source that can exchange roles with
    /// its replica.
    pub(crate) fn can_switch_over(&self) -> bool {
        matches!(self, SourceIntent::Local(_) | SourceIntent::Quorate(_))
    }

    /// The name of the source, for messages and the status.
    pub(crate) fn label(&self) -> String {
        match self {
            SourceIntent::Local(name) => name.clone(),
            SourceIntent::Quorate(remote) | SourceIntent::Etcd(remote) => remote.endpoints.join(","),
            SourceIntent::Repository { repository, path, .. } => format!("{}/{path}", repository.location()),
        }
    }
}

/// The role of a cluster and the progress of a replica, as one member has applied them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaReport {
    pub role: ObservedRole,
    pub revision: i64,
    /// Whether the cluster is a primary that has not been used yet. Such a cluster can become a replica without
    /// discarding any data.
    pub is_empty: bool,
    /// Whether a replica has installed its first copy of the source.
    pub is_seeded: bool,
    /// Whether the cluster is a replica that has not copied its source yet and still has its own earlier data. Copying
    /// the source will replace that data.
    pub has_earlier_data: bool,
    /// The log index at which the cluster last became the primary, or 0.
    pub primary_since: u64,
    /// The name of the source, as the follower pod reported it.
    pub source_name: String,
    /// The newest revision seen at the source, or 0 until a follower pod has reached the source.
    pub source_revision: i64,
    /// The time since the replica last had every write of its source. It includes `delay_ms`.
    pub lag_ms: Option<u64>,
    pub delay_ms: u64,
    /// The time at which the replica last had every write of its source, in microseconds since the Unix epoch, or 0.
    /// `lag_ms` is measured from this time. It advances only while the source responds.
    pub complete_us: u64,
    /// The time at which a follower pod last reached the source, in microseconds since the Unix epoch, or 0.
    pub contact_us: u64,
    pub halt: Option<HaltCause>,
    /// The explanation of `halt`, or the follower pod's latest error. Empty while replication works.
    pub problem: String,
    /// The handover token of a switchover. On a demoted cluster, it is the token that the demotion created. On a
    /// replica, it is the token of its source's demotion, if that demotion names this replica as the successor.
    pub token: Option<String>,
}

impl ReplicaReport {
    /// Returns the part of the lag that the configured replication delay does not explain. The delay never explains the
    /// time since the last contact with the source. Otherwise, the loss of an idle source would go unnoticed for the
    /// whole delay.
    pub fn excess_lag_ms(&self) -> Option<u64> {
        let lag_ms = self.lag_ms?;
        Some(quorate_member::health::excess_lag_ms(lag_ms, self.delay_ms, self.complete_us, self.contact_us))
    }

    pub(crate) fn awaits_copy(&self) -> bool {
        self.role == ObservedRole::Replica && !self.is_seeded
    }

    /// Whether the cluster has data that it could serve as a primary.
    pub(crate) fn has_data(&self) -> bool {
        !self.awaits_copy() || self.has_earlier_data
    }

    /// Returns the time up to which the replica has every write of its source.
    pub(crate) fn complete_time(&self) -> Option<String> {
        (self.complete_us > 0).then(|| units::rfc3339(self.complete_us / 1_000))
    }
}

/// Why a replica has stopped applying the changes of its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HaltCause {
    Gap,
    Diverged,
    SourceChanged,
    SourceNewer,
}

/// The follower pods of a cluster, and what is needed to create one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedFollowers {
    pub pods: Vec<FollowerPod>,
    /// The admin endpoints of the source, if the source is a ConsistentCluster in this namespace that the operator has
    /// reconciled.
    pub local_source: Option<AdminEndpoints>,
}

/// How to reach the admin ports of a cluster in this namespace.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct AdminEndpoints {
    /// Names of members, sorted.
    pub members: Vec<String>,
    pub uses_tls: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowerPod {
    pub name: String,
    pub uid: String,
    /// [`FollowerTemplate::hash`] of the template from which the pod was created.
    pub hash: String,
    pub created_ms: u64,
    pub termination: Termination,
    /// The pod was evicted, or its node stopped responding.
    pub is_lost: bool,
    /// The follower's status, or the reason why the pod did not respond.
    pub report: Result<FollowerResponse, String>,
}

/// The response to `GET /status` of `quoratectl replica follow`.
#[derive(Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(default)]
pub struct FollowerResponse {
    pub phase: String,
    pub error: Option<FollowerError>,
    /// The role of the source. `None` if the source is unreachable, or is not a Quorate cluster.
    pub source: Option<SourceReport>,
}

#[derive(Deserialize, Debug, Clone, PartialEq, Eq)]
pub struct FollowerError {
    pub reason: String,
    pub message: String,
}

/// The role of the source cluster, as the follower pod last read it.
#[derive(Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SourceReport {
    pub role: SourceRole,
    pub cluster_id: u64,
    /// The source's replica ID. When this cluster is demoted, the demotion uses this ID to name the source as its
    /// successor.
    pub replica_id: u64,
    pub incarnation: u64,
    #[serde(default)]
    pub dataset_id: u64,
    /// The ID of the cluster that the source follows, or 0.
    pub source_cluster_id: u64,
    /// The ID of the cluster that the source followed before its promotion, or 0.
    pub predecessor_cluster_id: u64,
    pub lag_ms: Option<u64>,
    pub halted: bool,
}

#[derive(Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceRole {
    Primary,
    Replica,
    Fenced,
}

/// The inputs of a follower pod that do not come from the spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowerTemplate {
    pub name: String,
    /// Two hashes in the form `SETTINGS-ENDPOINTS`. The first covers the pod's settings. The second covers
    /// `discard_revision` and the members that the pod connects to.
    pub hash: String,
    pub image: String,
    pub own: AdminEndpoints,
    pub local_source: Option<AdminEndpoints>,
    /// Allows the follower pod to replace the data of a halted replica, provided that the replica is still at this
    /// revision.
    pub discard_revision: Option<i64>,
}

/// One call of the members' `Replica` service. The members check each precondition when they apply the change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoleChange {
    /// Makes the cluster a replica that waits for a copy of its source. The cluster must be empty, or still be at
    /// `discard_revision`.
    BecomeReplica { discard_revision: Option<i64> },
    /// Makes the primary stop accepting writes, and names the only replica that may take over. The change is rejected
    /// if the cluster's `primary_since` differs from the given value.
    Demote { successor: u64, leave_registers: bool, primary_since: u64 },
    /// Makes a replica the primary after its source has been demoted, which completes a switchover.
    Promote { token: String },
    /// Promotes a replica without a prior demotion of its primary, provided that the replica is still at this revision.
    Failover { revision: i64 },
    /// Makes a cluster writable again. This applies to a demoted cluster, in which case its successor is not consulted.
    /// It also applies to a replica that has not copied its source yet.
    Resume { token: Option<String> },
}
