//! The `ConsistentBackup` and `ConsistentScheduledBackup` resources.
#![allow(clippy::duplicated_attributes, reason = "several printer columns have the same type")]

use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::repository::BackupRepository;
use crate::rules;
use crate::{Condition, Metadata, Resources, ScratchVolume};

/// Label on the backups and the archiver pod of a schedule. Its value is the UID of the ConsistentScheduledBackup.
pub const LABEL_SCHEDULE_UID: &str = "quorate.dev/schedule-uid";
/// Annotation on the backups of a schedule. See [`VerifiedBackup::source_hash`].
pub const ANNOTATION_SOURCE_HASH: &str = "quorate.dev/source-hash";

/// A condition type of both backup resources. It is true if the backup is verified and still in the repository. For a
/// schedule, it refers to the latest backup.
pub const READY: &str = "Ready";
/// Condition of a schedule: the log is being archived. Absent if point-in-time restore is off.
pub const ARCHIVING: &str = "Archiving";

/// What to back up, and where to store it.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[kube(
    group = "quorate.dev",
    version = "v1alpha1",
    kind = "ConsistentBackup",
    shortname = "qcb",
    category = "quorate",
    namespaced,
    doc = "One verified backup. Deleting the resource does not delete the stored data.",
    status = "ConsistentBackupStatus",
    derive = "PartialEq",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterName"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[0].reason"),
    printcolumn(name = "Revision", type_ = "integer", json_path = ".status.clusters[0].revision"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(validation = Rule::new("self == oldSelf").message("spec cannot change; create another ConsistentBackup"))]
pub struct ConsistentBackupSpec {
    #[serde(flatten)]
    pub settings: BackupSettings,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct BackupSettings {
    /// Name of the ConsistentCluster in this namespace.
    #[schemars(length(min = 1, max = 40))]
    pub cluster_name: String,
    /// Other clusters in this namespace to back up together with this cluster. The backups are consistent with each
    /// other, so a transaction among these clusters is restored either completely or not at all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 7), inner(length(min = 1, max = 40)))]
    pub together_with: Vec<String>,
    pub repository: BackupRepository,
    /// Which backups are kept in the repository after a successful backup. By default, all backups are kept. The last
    /// verified backup is always kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<BackupRetention>,
    /// Time after which an unfinished backup fails. Defaults to 1h.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), transform = rules::duration)]
    pub deadline: Option<String>,
    /// Resources of the backup, archiver and scan pods. By default, a backup pod gets the same resources as a member,
    /// because verification loads all data. Without scratchVolume, it also gets ephemeral storage in proportion to the
    /// cluster's storage quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// Gives each backup pod a temporary volume for its copies of the data, instead of space on the node's disk. A
    /// backup needs three times the size of the data. The volume and the pod are deleted when the backup ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch_volume: Option<Box<ScratchVolume>>,
    /// Labels and annotations of the backup, archiver and scan pods, in addition to those in the cluster's
    /// spec.podTemplate.
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    pub pod_metadata: Metadata,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct BackupRetention {
    /// Keeps this many of the newest backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000))]
    pub keep: Option<i32>,
    /// Also keeps all backups younger than this, such as 30d.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), transform = rules::duration)]
    pub keep_for: Option<String>,
    /// How long to keep the backups and the log archive from before a restore. Each restore begins a new backup
    /// history, and the earlier histories are removed after this period. The period starts with the first verified
    /// backup of the current history that is taken with this field set. By default, earlier histories are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), transform = rules::duration)]
    pub keep_histories_for: Option<String>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ArchiveSettings {
    /// Length of the point-in-time window, such as 3d. Defaults to retention.keepFor, or to 7d if that is not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), transform = rules::duration)]
    pub keep_for: Option<String>,
    /// Longest time until a write is in the archive, from 1s to 1m. A longer time makes fewer storage requests.
    /// Defaults to 10s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), transform = rules::duration)]
    pub max_lag: Option<String>,
    /// Resources of the archiver's pod, instead of spec.resources.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
}

/// The progress and the result of the backup.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ConsistentBackupStatus {
    /// Pending, Running, Completed or Failed. Completed and Failed are final. The phase therefore does not show whether
    /// a completed backup still exists; the condition Ready does.
    pub phase: BackupPhase,
    /// Name of the backup in the repository, and of its Job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_name: Option<String>,
    /// When the backup completed or failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_time: Option<String>,
    /// What was stored of each cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clusters: Vec<BackedUpCluster>,
    /// What is missing from the backup, or needs attention after a restore.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The latest check of whether the completed backup is still in the repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_check: Option<BackupCheck>,
    /// Ready is true while the backup is verified and in the repository, and unknown if the repository cannot be
    /// checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
pub struct BackupCheck {
    /// When the check began.
    pub time: String,
    /// Intact, BackupMissing, BackupDamaged, BackupUnreadable, Expired, or the reason why the repository could not be
    /// checked.
    pub reason: String,
    /// Explains any reason other than Intact.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BackupPhase {
    #[default]
    Pending,
    Running,
    Completed,
    Failed,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct BackedUpCluster {
    /// Name of the ConsistentCluster.
    pub name: String,
    /// The backup history to which the backup belongs. Every restore of the cluster begins a new history.
    pub history: String,
    /// Revision of the backup.
    pub revision: i64,
    /// Number of keys.
    pub keys: i64,
    /// Size of the backup.
    pub size_bytes: i64,
}

/// What to back up, when, and where to store it.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[kube(
    group = "quorate.dev",
    version = "v1alpha1",
    kind = "ConsistentScheduledBackup",
    shortname = "qcsb",
    category = "quorate",
    namespaced,
    doc = "Periodic verified backups and a continuous archive of the log. Deleting the resource does not delete the stored data.",
    status = "ScheduledBackupStatus",
    derive = "PartialEq",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterName"),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason"),
    printcolumn(name = "Verified", type_ = "date", json_path = ".status.lastVerifiedBackup.time"),
    printcolumn(name = "Restorable-To", type_ = "string", json_path = ".status.window.toTime"),
    printcolumn(
        name = "Archiving",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Archiving\")].reason"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new(r"self.schedule.matches(r'^\s*(@[a-z]+|\S+(\s+\S+){4})\s*$')")
        .message("spec.schedule must have five fields (minute, hour, day of month, month, day of week), such as \"30 3 * * *\"")
)]
#[serde(rename_all = "camelCase")]
pub struct ConsistentScheduledBackupSpec {
    /// Five-field cron expression, or @hourly, @daily, @weekly, @monthly or @yearly. The first backup starts
    /// immediately.
    #[schemars(length(max = 256))]
    pub schedule: String,
    /// IANA time zone of the schedule, such as Europe/Paris. Defaults to UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub time_zone: Option<String>,
    /// If true, no further backups are started. A running backup finishes, and log archiving continues.
    #[serde(default)]
    pub suspend: bool,
    /// Archives the log for point-in-time restore. Defaults to true, unless togetherWith is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub point_in_time: Option<bool>,
    /// Settings of the log archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveSettings>,
    #[serde(flatten)]
    pub settings: BackupSettings,
}

/// The state of the schedule and of its repository.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ScheduledBackupStatus {
    /// The generation of the spec that this status describes.
    pub observed_generation: i64,
    /// When the latest backup was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_schedule_time: Option<String>,
    /// When the next backup or retry starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_schedule_time: Option<String>,
    /// The time at which the next verified backup becomes overdue. This is the first scheduled time after the last
    /// verified backup, plus spec.deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overdue_time: Option<String>,
    /// The newest verified backup that has not been lost. A backup is verified by restoring it into a temporary member
    /// and checking the hash of the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_verified_backup: Option<VerifiedBackup>,
    /// The schedule's newest backup, if that backup is damaged or no longer in the repository. The field is cleared
    /// when another backup is verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_backup: Option<VerifiedBackup>,
    /// The latest check of the repository. It refers to lostBackup if that field is set, and to lastVerifiedBackup
    /// otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_check: Option<BackupCheck>,
    /// The newest range in which any revision or time can be restored, as of the last scan of the repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<PointInTimeWindow>,
    /// Ready is true if the latest backup is verified and still in the repository. Archiving is true if the log is
    /// being archived.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct VerifiedBackup {
    /// Name of the backup in the repository.
    pub backup_name: String,
    /// When the backup was started. It contains every write that was acknowledged before then.
    pub time: String,
    /// What was stored of each cluster.
    pub clusters: Vec<BackedUpCluster>,
    /// A hash of the repository and of each cluster's backup history. If the repository or a history changes, a new
    /// backup starts immediately.
    pub source_hash: String,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct PointInTimeWindow {
    /// Earliest restorable revision.
    pub from_revision: i64,
    /// Earliest restorable time.
    pub from_time: String,
    /// Latest restorable revision.
    pub to_revision: i64,
    /// Latest restorable time.
    pub to_time: String,
}

impl BackupSettings {
    pub fn cluster_names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.cluster_name).chain(&self.together_with)
    }
}

impl BackupCheck {
    pub const INTACT: &str = "Intact";
    pub const MISSING: &str = "BackupMissing";
    pub const DAMAGED: &str = "BackupDamaged";
    /// The backup exists but cannot be read: it is in cold storage, its encryption key is not available, or the
    /// credentials do not permit access.
    pub const UNREADABLE: &str = "BackupUnreadable";
    /// The backup is missing because the retention policy removed it after a later backup.
    pub const EXPIRED: &str = "Expired";

    /// Whether the backup is known to be unrestorable, as opposed to intact or not checked.
    pub fn is_lost(&self) -> bool {
        [Self::MISSING, Self::DAMAGED, Self::EXPIRED].contains(&self.reason.as_str())
    }
}

impl ConsistentBackup {
    pub fn phase(&self) -> BackupPhase {
        self.status.as_ref().map(|status| status.phase).unwrap_or_default()
    }

    pub fn is_finished(&self) -> bool {
        matches!(self.phase(), BackupPhase::Completed | BackupPhase::Failed)
    }
}
