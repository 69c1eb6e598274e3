//! Writes the conditions of backup resources.

use quorate_api::{Condition, ConditionStatus, units};

use crate::model::backup::BackupProblem;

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
