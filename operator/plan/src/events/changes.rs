//! The Events that follow from a difference between the stored status and the new one.

use quorate_api::{Condition, ConditionStatus, ConsistentClusterStatus, EventReason, printable};

use super::draft::{EventDraft, EventInput};
use crate::model::intent::HeldEdit;
use crate::model::report::{Blocked, Decision, Operation, Waiting};

pub(super) fn changes(before: &ConsistentClusterStatus, pass: &EventInput<'_>) -> Vec<EventDraft> {
    let mut notes: Vec<EventDraft> = restore_note(before, pass.status).into_iter().collect();
    notes.extend(leader_note(before, pass.status));
    notes.extend(violation_note(before, pass.status));
    notes.extend(transactions_notes(before, pass));
    if pass.plan.report.operation != Some(Operation::Delete) {
        notes.extend(health_notes(before, pass.status));
    }
    let rotated = pass.observed.tls.iter().flat_map(|tls| &tls.rotated);
    notes.extend(rotated.map(|(reason, text)| EventDraft::new(*reason, text.clone())));
    notes.extend(blocked_note(before, pass));
    notes.extend(failure_note(before, pass));
    notes
}

fn restore_note(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> Option<EventDraft> {
    let restore = now.last_restore.as_ref().filter(|_| before.incarnation != now.incarnation)?;
    let loss = restore.data.possible_loss.as_ref().map(|loss| format!("; {loss}")).unwrap_or_default();
    Some(EventDraft::new(EventReason::Restored, format!("the cluster was restored from {}{loss}", restore.data)))
}

fn leader_note(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> Option<EventDraft> {
    let new = now.leader.as_ref()?;
    let old = before.leader.as_ref();
    if old.is_some_and(|old| old.id == new.id && old.term == new.term) {
        return None;
    }
    let count = |s: &ConsistentClusterStatus| s.failover.as_ref().map_or(0, |f| f.count);
    let took = now.failover.as_ref().and_then(|f| f.last_duration_ms).filter(|_| count(now) > count(before));
    let took = took.map_or(String::new(), |ms| format!("; the cluster had no leader for {ms} ms"));
    let from = old.filter(|old| old.id != new.id).map_or(String::new(), |old| format!(" after {}", old.name));
    Some(EventDraft::new(EventReason::LeaderChanged, format!("{} leads term {}{from}{took}", new.name, new.term)))
}

/// Warns when `DataConsistent` becomes False.
fn violation_note(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> Option<EventDraft> {
    let is_violated = |status: &ConsistentClusterStatus| {
        status.condition("DataConsistent").is_some_and(|condition| condition.status == ConditionStatus::False)
    };
    let message = now.condition("DataConsistent")?.message.clone();
    (is_violated(now) && !is_violated(before)).then(|| EventDraft::new(EventReason::ConsistencyViolated, message))
}

/// Returns an Event when transactions become in doubt, when participants become unready, or when a cluster that is
/// stopping begins to wait for its transactions.
fn transactions_notes(before: &ConsistentClusterStatus, pass: &EventInput<'_>) -> Vec<EventDraft> {
    let on_transition = |kind: &str, bad: ConditionStatus, reason: EventReason| {
        let is_bad = |status: &ConsistentClusterStatus| status.condition(kind).filter(|c| c.status == bad).cloned();
        is_bad(pass.status)
            .filter(|_| is_bad(before).is_none())
            .map(|condition| EventDraft::new(reason, condition.message))
    };
    let doubt = on_transition("TransactionsInDoubt", ConditionStatus::True, EventReason::TransactionsInDoubt);
    let participants = on_transition("ParticipantsReady", ConditionStatus::False, EventReason::ParticipantsNotReady);
    let waited_for = before.plan.first().and_then(|step| step.waits.as_deref());
    let waits = match &pass.plan.next {
        Decision::Wait(waiting @ Waiting::TransactionsOpen { .. }) if waited_for != Some(waiting.reason()) => {
            Some(EventDraft::new(EventReason::TransactionsOpen, waiting.to_string()))
        }
        Decision::Wait(_) | Decision::Steady | Decision::Act(_) | Decision::Blocked(_) => None,
    };
    doubt.into_iter().chain(participants).chain(waits).collect()
}

/// Warns when a storage fault begins, when a member becomes slow or is kept down by its node or DNS, when the
/// progress deadline passes, and when an object keeps differing from the spec.
fn health_notes(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> impl Iterator<Item = EventDraft> {
    let with_new_reason = |kind: &str| {
        now.condition(kind).filter(|now| before.condition(kind).is_none_or(|before| before.reason != now.reason))
    };
    let storage = with_new_reason("StorageHealthy").filter(|c| c.status == ConditionStatus::False);
    let stalled = with_new_reason("Stalled").filter(|c| c.reason == "DeadlineExceeded");
    let storage = storage.map(|c| EventDraft::new(EventReason::StorageUnhealthy, c.message.clone()));
    let slow = with_new_reason("Degraded").filter(|c| c.reason == "MemberSlow");
    let slow = slow.map(|c| EventDraft::new(EventReason::MemberSlow, c.message.clone()));
    let down =
        with_new_reason("Degraded").filter(|c| ["NodeNotReady", "NodeCordoned", "DNSFailure"].contains(&&*c.reason));
    let down = down.map(|c| EventDraft::new(EventReason::MemberDown, c.message.clone()));
    let stalled = stalled.map(|c| EventDraft::new(EventReason::Stalled, c.message.clone()));
    let drifted = with_new_reason("Drifted").map(|c| EventDraft::new(EventReason::Drifted, c.message.clone()));
    [storage, slow, down, stalled, drifted].into_iter().flatten()
}

fn blocked_note(before: &ConsistentClusterStatus, pass: &EventInput<'_>) -> Option<EventDraft> {
    if let Some(drift) = pass.status.condition("MembershipStable").filter(|c| c.reason == "ConfigDrift")
        && before.condition("MembershipStable").is_none_or(|c| c.reason != "ConfigDrift")
    {
        return Some(EventDraft::new(EventReason::ForeignMember, &drift.message));
    }
    let blocked =
        if let Decision::Blocked(blocked) = &pass.plan.next { blocked } else { pass.plan.report.held.as_ref()? };
    let text = printable(&blocked.to_string());
    // Sizes and counts in a message change while its cause stays the same.
    let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    let is_known = |c: &Condition| {
        let has_figures = matches!(
            blocked,
            Blocked::EditHeld(_)
                | Blocked::MemberWorse { .. }
                | Blocked::CanaryFailed { .. }
                | Blocked::NodeUnsuitable { .. }
        );
        let is_same_edit = has_figures && c.observed_generation == pass.status.observed_generation;
        c.message == text || (is_same_edit && words(&c.message) == words(&text))
    };
    if ["Ready", "Stalled"].into_iter().filter_map(|kind| before.condition(kind)).any(is_known) {
        return None;
    }
    let reason = match blocked {
        Blocked::InvalidSpec { .. } | Blocked::EditHeld(HeldEdit::Invalid(_)) => EventReason::InvalidSpec,
        Blocked::EditHeld(HeldEdit::Unsafe(_) | HeldEdit::LosesData(_)) | Blocked::MemberOutgrown { .. } => {
            EventReason::UnsafeEdit
        }
        Blocked::CanaryFailed { .. } | Blocked::MemberWorse { .. } | Blocked::NodeUnsuitable { .. } => {
            EventReason::UpgradePaused
        }
        Blocked::ApprovalNeeded { .. } => EventReason::ApprovalNeeded,
        Blocked::AdoptionAmbiguous { .. } | Blocked::AdoptionNeedsImage { .. } | Blocked::AdoptionNeedsHold { .. } => {
            EventReason::AdoptionAmbiguous
        }
        Blocked::RecoveryBlocked { .. } => EventReason::RecoveryBlocked,
        Blocked::RecoveryUnapproved { .. } => EventReason::RecoveryUnapproved,
        Blocked::RestoreFailed { .. } => EventReason::RestoreFailed,
        // `outages` reports this.
        Blocked::QuorumLost { .. } => return None,
        Blocked::Paused { .. } | Blocked::MemberFenced { .. } => EventReason::StepPostponed,
        Blocked::BootstrapRefused { .. }
        | Blocked::AmbiguousMember { .. }
        | Blocked::ForeignLearner { .. }
        | Blocked::RoleConflict { .. }
        | Blocked::UnsupportedVersion { .. }
        | Blocked::RequestRefused { .. } => EventReason::StepBlocked,
    };
    Some(EventDraft::new(reason, text))
}

fn failure_note(before: &ConsistentClusterStatus, pass: &EventInput<'_>) -> Option<EventDraft> {
    let failure = pass.failure.as_ref()?;
    let known = before.condition("Ready").is_some_and(|c| c.reason == "ReconcileFailed");
    (!known).then(|| EventDraft::new(EventReason::ReconcileFailed, failure))
}
