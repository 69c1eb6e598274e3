//! The JSON result that `quorate-backup` leaves in a container's termination message.

use serde::Deserialize;

use super::BackupProblem;

/// The result of `create`, `cut` or `fetch`.
#[derive(Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(default)]
pub struct BackupOutput {
    pub backup: Option<BackupOutputEntry>,
    /// One for each cluster of a cut.
    pub backups: Vec<BackupOutputEntry>,
    pub warnings: Vec<String>,
    /// This field and the following ones describe a fetched state.
    pub history: Option<String>,
    pub revision: i64,
    pub keys: u64,
    pub empty: bool,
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
    /// Interprets a terminated container. `reason` is the kubelet's, such as `OOMKilled`.
    ///
    /// # Errors
    /// The command failed, was killed, or left no result.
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
