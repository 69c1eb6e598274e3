//! The conditions of backup resources, and the Events that are emitted when they change.

use quorate_api::backup::BackupCheck;
use quorate_api::{Condition, ConditionStatus};

use crate::model::backup::BackupProblem;

/// The words by which `quorate-backup` warns that a folder is shared.
const SHARED_FOLDER: &str = "holds another cluster's data";
/// The words that end the message of a verified backup, unless warnings follow.
pub(super) const VERIFIED: &str = "is stored and verified";

pub(super) struct ConditionWriter<'a> {
    pub previous: &'a [Condition],
    pub generation: Option<i64>,
    pub now_ms: u64,
}

impl ConditionWriter<'_> {
    /// Builds a condition. If `outcome` is `Ok`, the condition is True. If it is `Err`, the condition is False. In both
    /// cases, `outcome` supplies the reason and the message.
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
        Condition::following(self.previous, (kind, status), (&reason, message), self.generation, self.now_ms)
    }
}

/// Returns `ready`, followed by `Stalled` if the resource cannot become ready as it is.
pub(super) fn with_stalled(ready: Condition, has_failed: bool) -> Vec<Condition> {
    let stalled = (has_failed || ready.reason == "InvalidSpec").then(|| ready.as_stalled());
    std::iter::once(ready).chain(stalled).collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupEvent<'a> {
    pub reason: &'a str,
    pub message: &'a str,
    pub is_warning: bool,
}

/// Returns the warning that a condition carries although it is True.
pub fn condition_warning(condition: &Condition) -> Option<&str> {
    let Condition { reason, message, status, .. } = condition;
    if *status != ConditionStatus::True {
        return None;
    }
    if [BackupProblem::RESUMED_AFTER_GAP, BackupProblem::AMBIGUOUS_HISTORY].contains(&reason.as_str()) {
        return Some(message);
    }
    message.split_once(VERIFIED)?.1.strip_prefix("; ")
}

/// Returns one Event for each condition whose reason has changed, each new gap in the archive, and a shared folder.
/// Conditions that report the same problem share one Event.
pub fn backup_events<'a>(before: &[Condition], after: &'a [Condition]) -> Vec<BackupEvent<'a>> {
    let event = |condition: &'a Condition| {
        let Condition { kind, reason, message, status, .. } = condition;
        let is_gap = reason == BackupProblem::RESUMED_AFTER_GAP;
        let is_shared = message.contains(SHARED_FOLDER);
        let is_same = |old: &str| (!is_gap || old == message) && (!is_shared || old.contains(SHARED_FOLDER));
        let is_known = before.iter().any(|old| old.kind == *kind && old.reason == *reason && is_same(&old.message));
        let is_warning = is_gap
            || is_shared
            || reason == BackupProblem::AMBIGUOUS_HISTORY
            || (*status != ConditionStatus::True && reason != BackupCheck::EXPIRED);
        let is_due = !is_known && reason != BackupProblem::IN_PROGRESS;
        is_due.then_some(BackupEvent { reason: if is_shared { "SharedFolder" } else { reason }, message, is_warning })
    };
    let mut events: Vec<_> = after.iter().filter(|condition| condition.kind != "Stalled").filter_map(event).collect();
    events.dedup();
    events
}
