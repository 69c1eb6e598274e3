//! Failures of backups, and the JSON result that `quorate-backup` leaves in a container's termination message.

use quorate_api::backup::PointInTimeWindow;
use quorate_api::{Condition, ConditionStatus};
use serde::Deserialize;

/// The reason and message of a false condition.
#[derive(Deserialize, Debug, Clone, PartialEq, Eq)]
pub struct BackupProblem {
    pub reason: String,
    pub message: String,
}

#[cfg_attr(not(feature = "backups"), allow(dead_code, reason = "only the backup planner uses these"))]
impl BackupProblem {
    /// The condition reason for work that is proceeding normally and has not finished.
    pub const IN_PROGRESS: &str = "InProgress";

    /// The condition reason while the cluster is scaled to zero.
    pub const CLUSTER_STOPPED: &str = "ClusterStopped";

    /// The reason of a true Archiving condition after part of the archive was lost.
    pub const RESUMED_AFTER_GAP: &str = "ResumedAfterGap";

    pub fn new(reason: &str, message: impl Into<String>) -> BackupProblem {
        BackupProblem { reason: reason.to_owned(), message: message.into() }
    }

    pub(crate) fn in_progress(message: impl Into<String>) -> BackupProblem {
        BackupProblem::new(Self::IN_PROGRESS, message)
    }

    /// Returns the problem that a False condition reports, or `None` if the condition only reports work in progress.
    pub(crate) fn of(condition: &Condition) -> Option<BackupProblem> {
        (condition.status == ConditionStatus::False && condition.reason != Self::IN_PROGRESS)
            .then(|| BackupProblem::new(&condition.reason, &condition.message))
    }
}

impl std::fmt::Display for BackupProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.reason, self.message)
    }
}

/// The state in which a scan of the repository found a backup, ordered from best to worst.
#[derive(Deserialize, Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScannedState {
    Intact,
    /// The backup's objects are listed, but cannot be read now.
    Unreadable,
    Missing,
    Damaged,
}

/// The result of the `quorate-backup` command `create`, `cut`, `scan` or `fetch`.
#[derive(Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(default)]
pub struct BackupOutput {
    pub backup: Option<BackupOutputEntry>,
    /// The stored backups. If several clusters were backed up together, there is one entry for each cluster.
    pub backups: Vec<BackupOutputEntry>,
    pub warnings: Vec<String>,
    /// The state of each backup that was scanned.
    pub states: Vec<ScannedState>,
    pub window: Option<PointInTimeWindow>,
    /// The backup history from which the `fetch` command read. This field and the following fields describe the fetched data.
    pub history: Option<String>,
    pub revision: i64,
    pub time: Option<String>,
    pub keys: u64,
    pub empty: bool,
    #[serde(rename = "clusterVersion")]
    pub cluster_version: Option<String>,
}

#[derive(Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupOutputEntry {
    pub cluster: Option<String>,
    pub name: Option<String>,
    pub history: String,
    pub revision: i64,
    pub keys: i64,
    pub size_bytes: i64,
    pub verified_at: Option<String>,
}

impl BackupOutput {
    /// Returns the result of a terminated container. `reason` is the termination reason that the kubelet reports, such as `OOMKilled`.
    ///
    /// # Errors
    /// Fails if the command failed, was killed, or left no result.
    pub fn of_exit(code: i32, reason: &str, message: &str) -> Result<BackupOutput, BackupProblem> {
        if let Ok(problem) = serde_json::from_str(message) {
            return Err(problem);
        }
        let failed = |why: &str| BackupProblem::new("Failed", format!("exit code {code}: {why}"));
        match code {
            0 => serde_json::from_str(message).map_err(|error| failed(&format!("invalid result: {error}"))),
            _ if reason == "OOMKilled" => {
                Err(BackupProblem::new("OutOfMemory", "the pod ran out of memory; raise spec.resources.limits.memory"))
            }
            129.. => Err(BackupProblem::new("Interrupted", format!("the process was killed by signal {}", code - 128))),
            _ => Err(failed(message.trim())),
        }
    }
}
