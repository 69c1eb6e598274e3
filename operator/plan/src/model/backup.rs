//! Failures of backups, and the JSON result that `quorate-backup` leaves in a container's termination message.

use quorate_api::backup::PointInTimeWindow;
use quorate_api::{Condition, ConditionStatus};
use serde::Deserialize;

use super::pod_fault::ExitCause;

/// The flags of `quorate-backup` that the operator sets from a field of every resource that uses a repository.
const REPOSITORY_FIELDS: [(&str, &str); 9] = [
    ("--repository", "repository"),
    ("--storage-endpoint", "repository.endpoint"),
    ("--storage-region", "repository.region"),
    ("--storage-addressing", "repository.pathStyle"),
    ("--storage-cacert", "repository.caSecretRef"),
    ("--storage-timeout", "repository.timeout"),
    ("--encryption-key-file", "repository.encryptionSecretRef"),
    ("--workload-identity", "repository.workloadIdentity"),
    ("--scratch-dir", "scratchVolume"),
];
/// The flags that select what to restore, with their fields in a `BackupLocation`.
const SELECTION_FIELDS: [(&str, &str); 5] = [
    ("--prefix", "path"),
    ("--history", "history"),
    ("--backup", "backupName"),
    ("--to-revision", "toRevision"),
    ("--to-time", "toTime"),
];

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

    /// The condition reason while the cluster cannot be backed up.
    pub const CLUSTER_UNAVAILABLE: &str = "ClusterUnavailable";

    /// The condition reason while the cluster is scaled to zero.
    pub const CLUSTER_STOPPED: &str = "ClusterStopped";

    /// The reason of a true Archiving condition after part of the archive was lost.
    pub const RESUMED_AFTER_GAP: &str = "ResumedAfterGap";
    pub const AMBIGUOUS_HISTORY: &str = "AmbiguousHistory";

    pub fn new(reason: &str, message: impl Into<String>) -> BackupProblem {
        BackupProblem { reason: reason.to_owned(), message: message.into() }
    }

    /// Replaces the flags in a message of `quorate-backup` with the fields of a backup resource.
    #[must_use]
    pub fn with_backup_fields(self) -> BackupProblem {
        self.with_fields("spec", &REPOSITORY_FIELDS)
    }

    /// Replaces the flags in a message of `quorate-backup fetch` with the fields of the location at `parent`.
    pub(crate) fn with_location_fields(self, parent: &str) -> BackupProblem {
        self.with_fields(parent, &REPOSITORY_FIELDS).with_fields(parent, &SELECTION_FIELDS)
    }

    /// Commands in backticks keep their flags.
    fn with_fields(self, parent: &str, fields: &[(&str, &str)]) -> BackupProblem {
        let mut is_command = false;
        let words = self.message.split(' ').map(|word| {
            let (name, punctuation) = word.split_at(word.trim_end_matches([',', ';', ':', '.', ')']).len());
            let found = fields.iter().find(|(flag, _)| *flag == name && !is_command);
            is_command ^= word.matches('`').count() == 1;
            found.map_or_else(|| word.to_owned(), |(_, field)| format!("{parent}.{field}{punctuation}"))
        });
        BackupProblem { message: words.collect::<Vec<_>>().join(" "), ..self }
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
    /// The backup history from which the `fetch` command read. This field and the following fields describe the fetched
    /// data.
    pub history: Option<String>,
    pub revision: i64,
    pub time: Option<String>,
    pub keys: u64,
    #[serde(rename = "dataBytes")]
    pub data_bytes: u64,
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
    /// Returns the result of a terminated container.
    ///
    /// # Errors
    /// Fails if the command failed, was killed, or left no result.
    pub fn of_exit(code: i32, cause: ExitCause, message: &str) -> Result<BackupOutput, BackupProblem> {
        if let Ok(problem) = serde_json::from_str(message) {
            return Err(problem);
        }
        let failed = |why: &str| BackupProblem::new("Failed", format!("exit code {code}: {why}"));
        match code {
            0 => serde_json::from_str(message).map_err(|error| failed(&format!("invalid result: {error}"))),
            _ if cause == ExitCause::OutOfMemory => {
                Err(BackupProblem::new("OutOfMemory", "the pod ran out of memory; raise spec.resources.limits.memory"))
            }
            129.. => Err(BackupProblem::new("Interrupted", format!("the process was killed by signal {}", code - 128))),
            _ => Err(failed(message.trim())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_become_fields_except_in_commands_and_names() {
        let kept = "\"a--prefix\" --backups: see `quoratectl backup list --prefix a`";
        let problem = BackupProblem::new("Failed", format!("{kept}, check --storage-cacert, or set --history"));
        assert_eq!(
            problem.clone().with_location_fields("spec.backup").message,
            format!("{kept}, check spec.backup.repository.caSecretRef, or set spec.backup.history")
        );
        assert!(problem.with_backup_fields().message.contains("check spec.repository.caSecretRef,"));
    }
}
