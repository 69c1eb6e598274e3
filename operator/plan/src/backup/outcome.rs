//! Failures of backups, and the conditions that report them.

use quorate_api::{Condition, ConditionStatus, units};
use serde::Deserialize;

/// The reason and message of a false condition.
#[derive(Deserialize, Debug, Clone, PartialEq, Eq)]
pub struct BackupProblem {
    pub reason: String,
    pub message: String,
}

impl BackupProblem {
    /// The reason of work that has not finished and has met no obstacle.
    pub const IN_PROGRESS: &str = "InProgress";
    /// The reason while a cluster is scaled to zero.
    pub const CLUSTER_STOPPED: &str = "ClusterStopped";

    pub fn new(reason: &str, message: impl Into<String>) -> BackupProblem {
        BackupProblem { reason: reason.to_owned(), message: message.into() }
    }

    pub(super) fn in_progress(message: impl Into<String>) -> BackupProblem {
        BackupProblem::new(Self::IN_PROGRESS, message)
    }

    /// The problem that a false condition reports, unless it only reports progress.
    pub(super) fn of(condition: &Condition) -> Option<BackupProblem> {
        (condition.status == ConditionStatus::False && condition.reason != Self::IN_PROGRESS)
            .then(|| BackupProblem::new(&condition.reason, &condition.message))
    }
}

impl std::fmt::Display for BackupProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.reason, self.message)
    }
}

pub(super) struct ConditionWriter<'a> {
    pub previous: &'a [Condition],
    pub generation: Option<i64>,
    pub now_ms: u64,
}

impl ConditionWriter<'_> {
    /// `outcome` holds the reason and message of a true condition.
    pub fn write(&self, kind: &str, outcome: Result<(&str, String), BackupProblem>) -> Condition {
        let (status, reason, message) = match outcome {
            Ok((reason, message)) => (ConditionStatus::True, reason.to_owned(), message),
            Err(problem) => (ConditionStatus::False, problem.reason, problem.message),
        };
        let unchanged = self.previous.iter().find(|old| old.kind == kind && old.status == status);
        let last_transition_time =
            unchanged.map_or_else(|| units::rfc3339(self.now_ms), |old| old.last_transition_time.clone());
        Condition {
            kind: kind.to_owned(),
            status,
            observed_generation: self.generation,
            last_transition_time,
            reason,
            message,
        }
    }
}
