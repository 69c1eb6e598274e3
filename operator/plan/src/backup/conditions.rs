//! The conditions of backup resources, and the Events that are emitted when they change.

use quorate_api::backup::BackupCheck;
use quorate_api::{Condition, ConditionStatus, units};

use crate::model::backup::BackupProblem;

pub(super) struct ConditionWriter<'a> {
    pub previous: &'a [Condition],
    pub generation: Option<i64>,
    pub now_ms: u64,
}

impl ConditionWriter<'_> {
    /// Builds a condition. If `outcome` is `Ok`, the condition is True. If it is `Err`, the condition is False. In both cases,
    /// `outcome` supplies the reason and the message.
    pub fn write(&self, kind: &str, outcome: Result<(&str, String), BackupProblem>) -> Condition {
        let (status, reason, message) = match outcome {
            Ok((reason, message)) => (ConditionStatus::True, reason.to_owned(), message),
            Err(problem) => (ConditionStatus::False, problem.reason, problem.message),
        };
        self.condition(kind, status, reason, message)
    }

    pub fn unknown(&self, kind: &str, problem: BackupProblem) -> Condition {
        self.condition(kind, ConditionStatus::Unknown, problem.reason, problem.message)
    }

    fn condition(&self, kind: &str, status: ConditionStatus, reason: String, message: String) -> Condition {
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

#[derive(Debug, Clone, Copy)]
pub struct BackupEvent<'a> {
    pub condition: &'a Condition,
    pub is_warning: bool,
}

/// Returns one Event for each condition whose reason has changed, and for each new gap in the archive.
pub fn backup_events<'a>(before: &[Condition], after: &'a [Condition]) -> Vec<BackupEvent<'a>> {
    let event = |condition: &'a Condition| {
        let Condition { kind, reason, message, status, .. } = condition;
        let is_gap = reason == BackupProblem::RESUMED_AFTER_GAP;
        let is_known =
            before.iter().any(|old| old.kind == *kind && old.reason == *reason && (!is_gap || old.message == *message));
        let is_warning = is_gap || (*status != ConditionStatus::True && reason != BackupCheck::EXPIRED);
        (!is_known && reason != BackupProblem::IN_PROGRESS).then_some(BackupEvent { condition, is_warning })
    };
    after.iter().filter_map(event).collect()
}
