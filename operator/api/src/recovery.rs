//! The `ConsistentRecovery` resource, and the backup reference that it shares with `spec.bootstrap.restore`.
#![allow(clippy::duplicated_attributes, reason = "several printer columns have the same type")]

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The initial data of a new cluster.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterBootstrap {
    /// Backup to install before the first client is served. It is ignored if the cluster already has data, including retained volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<BackupLocation>,
}

/// A Quorate backup, an etcd snapshot, or the data directory of a stopped member.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("required" = ["claimName"]))]
pub struct BackupLocation {
    /// PersistentVolumeClaim in this namespace that holds the backup. It is mounted read-only. Omit it in local mode.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1, max = 253))]
    pub claim_name: String,
    /// Path of the backup within the volume; in local mode, relative to the manifest. A directory of backups selects the newest one.
    /// Defaults to the root of the volume.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 1024))]
    pub path: String,
}

/// A one-time request to rebuild a cluster that has lost its quorum.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[kube(
    group = "quorate.dev",
    version = "v1alpha1",
    kind = "ConsistentRecovery",
    plural = "consistentrecoveries",
    shortname = "qcr",
    namespaced,
    doc = "A one-time request to rebuild a cluster that has lost its quorum.",
    status = "RecoveryStatus",
    derive = "PartialEq",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterName"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Source", type_ = "string", json_path = ".status.source.claimName"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new("self.clusterName == oldSelf.clusterName")
        .message("spec.clusterName cannot change; create another ConsistentRecovery")
)]
#[serde(rename_all = "camelCase")]
pub struct ConsistentRecoverySpec {
    /// Name of the ConsistentCluster in this namespace.
    #[schemars(length(min = 1, max = 40))]
    pub cluster_name: String,
    /// Backup to recover from. By default, the most complete surviving volume is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupLocation>,
    /// Members that you confirm are permanently down, for example because their node was destroyed. The operator neither waits for their
    /// pods to stop nor reads their volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 15), inner(length(min = 1, max = 63)))]
    pub lost_members: Vec<String>,
    /// Set this to status.planHash to accept status.possibleLoss and rebuild the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub approve: Option<String>,
}

/// Progress of a recovery.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryStatus {
    /// The generation of the spec that this status describes.
    pub observed_generation: i64,
    /// Inspecting, Blocked, AwaitingApproval, Restoring, Completed or Failed. Completed and Failed are final.
    pub phase: RecoveryPhase,
    /// What the operator is doing or waiting for.
    pub message: String,
    /// The volumes and the backup that were inspected, the most complete first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<InspectedCopy>,
    /// The copy from which the cluster is rebuilt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<BackupLocation>,
    /// Which acknowledged writes may be missing after the recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub possible_loss: Option<String>,
    /// Identifies this source and this loss. See spec.approve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_hash: Option<String>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RecoveryPhase {
    #[default]
    Inspecting,
    Blocked,
    AwaitingApproval,
    Restoring,
    Completed,
    Failed,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct InspectedCopy {
    /// Name of the PersistentVolumeClaim.
    pub claim_name: String,
    /// Whether a cluster can be rebuilt from this copy.
    pub usable: bool,
    /// The number of keys, the revision and the last log entry, or why the copy is unusable.
    pub summary: String,
}

impl ConsistentRecovery {
    /// Whether the operator will never act on this request again.
    pub fn is_finished(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| matches!(status.phase, RecoveryPhase::Completed | RecoveryPhase::Failed))
    }
}
