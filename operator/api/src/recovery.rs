//! The `ConsistentRecovery` resource, and the backup reference that it shares with `spec.bootstrap.restore`.
#![allow(clippy::duplicated_attributes, reason = "several printer columns have the same type")]

use kube_derive::{CustomResource, KubeSchema};
use quorate_units::counted;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::repository::BackupRepository;
use crate::{Condition, Resources, ScratchVolume};

/// The initial data of a new cluster.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterBootstrap {
    /// Backup to install before the first client is served. It is ignored if the cluster already has data, including
    /// retained volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<BackupLocation>,
}

/// A backup repository, or a volume with a Quorate backup, an etcd snapshot or the data directory of a stopped member.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.claimName) != has(self.repository)").message("set exactly one of claimName and repository")
)]
pub struct BackupLocation {
    /// PersistentVolumeClaim in this namespace that holds a backup file. It is mounted read-only. Omit it in local
    /// mode.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1, max = 253))]
    pub claim_name: String,
    /// With claimName, the path of the backup within the volume, which defaults to the volume's root. In local mode,
    /// the path is relative to the manifest. If the path is a directory of backups, the newest backup is used. With
    /// repository, the path is the cluster's folder, which defaults to NAMESPACE/NAME.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 1024))]
    pub path: String,
    /// The repository of a ConsistentBackup or ConsistentScheduledBackup. By default, its latest restorable state is
    /// used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<Box<BackupRepository>>,
    /// Restores this backup from the repository, as status.backupName of a ConsistentBackup names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), pattern(r"^[-._a-zA-Z0-9]+$"))]
    pub backup_name: Option<String>,
    /// Restores the state at this revision from the repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 9_007_199_254_740_991_i64))]
    pub to_revision: Option<i64>,
    /// Restores the state at this time from the repository, such as "2026-03-01T14:05:00Z".
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub to_time: Option<String>,
    /// Selects one backup history in the cluster's folder. This field is needed if unrelated clusters have used the
    /// folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub history: Option<String>,
    /// What a new cluster does if the repository is readable and has no backup of it. Defaults to Fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_no_backup: Option<NoBackupPolicy>,
    /// If the source is a data directory with a damaged log, restores the writes before the damage. By default, such a
    /// source is refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_data_loss: bool,
    /// Resources of the pods that read this backup. Defaults to those of a member, with ephemeral storage for the
    /// download.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Box<Resources>>,
    /// Downloads the backup to a temporary volume instead of the node's disk. Only with repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch_volume: Option<Box<ScratchVolume>>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoBackupPolicy {
    Fail,
    StartEmpty,
}

impl BackupLocation {
    pub fn on_claim(claim_name: String, path: String) -> BackupLocation {
        BackupLocation { claim_name, path, ..BackupLocation::default() }
    }

    /// Returns the name of the PersistentVolumeClaim or the URL of the repository, for use in messages.
    pub fn name(&self) -> &str {
        self.repository.as_ref().map_or(&self.claim_name, |repository| repository.location())
    }

    /// Returns the path within the claim or repository, without leading or trailing slashes. For a repository, an empty
    /// path defaults to `namespace/cluster`.
    pub fn folder(&self, namespace: &str, cluster: &str) -> String {
        match self.path.trim_matches('/') {
            _ if self.path.is_empty() && self.repository.is_some() => format!("{namespace}/{cluster}"),
            "." => String::new(),
            path => path.to_owned(),
        }
    }

    /// The claim or the URL, followed by the [folder](Self::folder).
    pub fn address(&self, namespace: &str, cluster: &str) -> String {
        match (self.name(), self.folder(namespace, cluster)) {
            // Local mode has no claims.
            ("", _) => self.path.clone(),
            (name, folder) if folder.is_empty() => name.to_owned(),
            (name, folder) => format!("{name}/{folder}"),
        }
    }
}

/// The data that a restore or a recovery installed.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct RestoredData {
    /// The repository folder, the claim and path, or the backup that a client uploaded.
    pub source: String,
    /// The backup in the repository. Not set if the log archive was replayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_name: Option<String>,
    /// The backup history in the repository from which the data was restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<String>,
    /// The last revision of the source that was restored. The restored cluster continues at a higher revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// The time at which the source had this revision. Not set if the source does not record the time. For example, a
    /// member's volume does not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// Number of keys that were restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<i64>,
    /// Which acknowledged writes may be missing, as the recovery's plan stated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub possible_loss: Option<String>,
}

/// Describes the source of the data, in a form that can follow the words "restored from".
impl std::fmt::Display for RestoredData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let facts = [
            self.backup_name.as_ref().map(|name| format!("backup {name}")),
            self.revision.map(|revision| format!("revision {revision}")),
            self.time.as_ref().map(|time| format!("as of {time}")),
            self.keys.map(|keys| counted(keys, "key")),
        ];
        let facts: Vec<String> = facts.into_iter().flatten().collect();
        if facts.is_empty() { f.write_str(&self.source) } else { write!(f, "{} ({})", self.source, facts.join(", ")) }
    }
}

/// The latest restore or recovery of a cluster.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStatus {
    #[serde(flatten)]
    pub data: RestoredData,
    /// When the data was installed.
    pub completion_time: String,
    /// The value of status.incarnation that this restore began.
    pub incarnation: i64,
}

/// A one-time request to rebuild a cluster that has lost its quorum, or to return it to an earlier state.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[kube(
    group = "quorate.dev",
    version = "v1alpha1",
    kind = "ConsistentRecovery",
    plural = "consistentrecoveries",
    shortname = "qcr",
    category = "quorate",
    namespaced,
    doc = "A one-time request to rebuild a cluster that has lost its quorum, or to return it to an earlier state.",
    status = "RecoveryStatus",
    derive = "PartialEq",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterName"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Source", type_ = "string", json_path = ".status.copies[0].claimName"),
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
    /// Backup to recover from if spec.backup is not set and no volume survives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_backup: Option<BackupLocation>,
    /// Allows recovery from a backup of another cluster. Set this to the ID that status.message reports for that
    /// cluster. It is not needed if spec.backup names a backup history or the folder of the other cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 16), pattern(r"^[0-9a-f]+$"))]
    pub from_cluster: Option<String>,
    /// If a volume's log is damaged, uses the entries before the damage and reports the loss in status.possibleLoss. By
    /// default, such a volume is unusable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_data_loss: bool,
    /// Restores spec.backup over the data of a cluster that still has a quorum. The cluster serves clients until the
    /// plan is approved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace_data: bool,
    /// Members that you confirm are permanently down, for example because their node was destroyed. The operator
    /// neither waits for their pods to stop nor reads their volumes.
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
    /// The volume or backup from which the cluster is rebuilt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<BackupLocation>,
    /// Which acknowledged writes may be missing after the recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub possible_loss: Option<String>,
    /// A hash that identifies the recovery plan, including its source and its possible loss. See spec.approve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_hash: Option<String>,
    /// Ready is True when the recovery has completed. Stalled is True while it is blocked, and after it has failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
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
    /// Name of the PersistentVolumeClaim, or URL of the repository.
    pub claim_name: String,
    /// Whether a cluster can be rebuilt from this copy.
    pub usable: bool,
    /// The number of keys, the revision and the last log entry, or why the copy is unusable.
    pub summary: String,
}

impl ConsistentRecovery {
    /// Whether the operator has reported that this recovery is blocked with its current spec. A newer
    /// ConsistentRecovery replaces a blocked one.
    pub fn is_blocked(&self) -> bool {
        let generation = self.metadata.generation.unwrap_or_default();
        self.status
            .as_ref()
            .is_some_and(|status| status.phase == RecoveryPhase::Blocked && status.observed_generation == generation)
    }

    /// Whether the operator will never act on this request again.
    pub fn is_finished(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| matches!(status.phase, RecoveryPhase::Completed | RecoveryPhase::Failed))
    }
}
