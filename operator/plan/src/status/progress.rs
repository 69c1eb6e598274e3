//! Reports what the operator is doing, and whether it has made progress within `spec.progressDeadline`.
//!
//! The start times of the current step and of a repair are carried from one status to the next, so they survive a
//! restart of the operator.

use quorate_api::{AwaitedVoterStatus, ConditionReason as Reason, OperationStatus, names, units};

use super::{ConditionText, StatusFacts, no, yes};
use crate::model::intent::Intent;
use crate::model::report::{Blocked, Decision, Operation, Waiting};

pub(super) fn operation(facts: &StatusFacts<'_>) -> Option<OperationStatus> {
    let plan = facts.input.plan;
    let step = match &plan.next {
        Decision::Act(step) => Some(step.name().to_string()),
        Decision::Wait(_) => plan.upcoming.first().map(|p| p.step.to_string()),
        Decision::Steady | Decision::Blocked(_) => None,
    };
    let kind = plan.report.operation?.as_str().to_owned();
    if plan.next == Decision::Steady {
        return None;
    }
    let member = plan.report.member.clone();
    let before = facts.input.previous.and_then(|p| p.operation.as_ref());
    let same = before.filter(|b| (&b.kind, &b.step, &b.member) == (&kind, &step, &member));
    let since = same.and_then(|b| b.since.clone()).unwrap_or_else(|| units::rfc3339(facts.input.now_ms));
    Some(OperationStatus { kind, step, member, since: Some(since) })
}

/// Tracks how long a scale-out or repair has waited for a new voter. The timer is reset only when the set of voters
/// changes. Adding a new learner does not reset the timer, because a new learner is only another attempt to gain the
/// same voter.
pub(super) fn awaited_voter(facts: &StatusFacts<'_>) -> Option<AwaitedVoterStatus> {
    let plan = facts.input.plan;
    let Intent::Run(cluster) = facts.input.intent else { return None };
    let is_held = cluster.paused || matches!(plan.next, Decision::Blocked(Blocked::ApprovalNeeded { .. }));
    if is_held || cluster.replicas == 0 || matches!(plan.report.operation, Some(Operation::Recover)) {
        return None;
    }
    let before = facts.input.previous.and_then(|status| status.awaited_voter.clone());
    let (Some(leader), Some(needs_voter)) = (facts.leader, plan.report.needs_voter) else { return before };
    let mut voters: Vec<String> = leader.voters().map(|voter| voter.id.to_string()).collect();
    voters.sort_unstable();
    let voters_hash = format!("{:016x}", names::seed(&voters.join(",")));
    let unchanged = before.filter(|before| before.voters_hash == voters_hash);
    needs_voter.then(|| {
        unchanged.unwrap_or_else(|| AwaitedVoterStatus { since: units::rfc3339(facts.input.now_ms), voters_hash })
    })
}

pub(super) fn progressing(facts: &StatusFacts<'_>) -> ConditionText {
    let plan = facts.input.plan;
    let moving = match plan.report.operation {
        Some(Operation::Bootstrap) => Reason::Bootstrapping,
        Some(Operation::ScaleOut | Operation::ScaleIn) => Reason::Scaling,
        Some(Operation::Upgrade) => Reason::Upgrading,
        Some(Operation::ReplaceMember) => Reason::Replacing,
        Some(Operation::ScaleToZero) => Reason::ScalingToZero,
        Some(Operation::Delete) => Reason::Deleting,
        Some(Operation::Recover) => Reason::Recovering,
        Some(Operation::ChangeRole) => Reason::ChangingRole,
        Some(Operation::ExpandVolume) | None => Reason::Reconciling,
    };
    match &plan.next {
        Decision::Steady => no(Reason::Idle, "there is nothing to do"),
        Decision::Act(step) => yes(moving, step.name().announcement()),
        Decision::Wait(waiting) => yes(moving, waiting.to_string()),
        Decision::Blocked(blocked) => no(blocked.condition_reason(), blocked.to_string()),
    }
}

/// Describes the step or repair that has taken longer than `spec.progressDeadline`.
fn overdue(facts: &StatusFacts<'_>) -> Option<String> {
    let Intent::Run(cluster) = facts.input.intent else { return None };
    let minutes_since = |since: &str| {
        let age_ms = facts.input.now_ms.saturating_sub(units::unix_ms(since)?);
        (age_ms > cluster.progress_deadline_ms).then_some(age_ms / 60_000)
    };
    let voter = awaited_voter(facts).and_then(|awaited| minutes_since(&awaited.since));
    let voter = voter.map(|minutes| format!("the cluster has needed a new voter for {minutes} min"));
    voter.or_else(|| Some(format!("the current step has taken {} min", minutes_since(&operation(facts)?.since?)?)))
}

pub(super) fn stalled(facts: &StatusFacts<'_>) -> ConditionText {
    match (&facts.input.plan.next, overdue(facts)) {
        // The user caused these waits by pausing the cluster, fencing a member or requiring approval, so the cluster
        // does not count as stalled.
        (
            Decision::Blocked(
                blocked @ (Blocked::Paused { .. } | Blocked::MemberFenced { .. } | Blocked::ApprovalNeeded { .. }),
            ),
            _,
        ) => no(blocked.condition_reason(), blocked.to_string()),
        (Decision::Blocked(blocked), _) => yes(blocked.condition_reason(), blocked.to_string()),
        _ if let Some(held) = &facts.input.plan.report.held => yes(held.condition_reason(), held.to_string()),
        (Decision::Act(_) | Decision::Wait(_), Some(overdue)) => {
            let cause = facts.failure().unwrap_or_else(|| progressing(facts).2);
            yes(Reason::DeadlineExceeded, format!("{overdue}, longer than spec.progressDeadline; {cause}"))
        }
        (Decision::Wait(Waiting::NoLeader { .. }), _)
            if facts.outside_fault().is_none()
                && let Some(rejected) = facts.rejected_pod() =>
        {
            let remedy = if facts.rejected_record().is_some_and(|record| record.was_out_of_memory()) {
                "raise spec.resources.limits.memory"
            } else {
                "correct or revert the setting that causes this"
            };
            yes(Reason::PodRejected, format!("{rejected}; {remedy}"))
        }
        (Decision::Wait(waiting @ Waiting::StepRefused { .. }), _) => yes(Reason::StepRefused, waiting.to_string()),
        (Decision::Steady | Decision::Act(_) | Decision::Wait(_), _) => {
            no(Reason::NotStalled, "no step is blocked or overdue")
        }
    }
}
