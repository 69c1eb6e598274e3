//! The conditions about what Kubernetes does with the cluster's objects. Each is present only while it is True.

use quorate_api::ConditionReason as Reason;
use quorate_api::units::counted_as;

use super::{ConditionText, StatusFacts, yes};
use crate::model::member::{MemberRecord, Pod};
use crate::model::report::Decision;
use crate::model::step::{ObjectStep, Step};
use crate::view::ClusterView;

/// The most differences that the message describes.
const NAMED_MAX: usize = 4;

pub(super) fn drifted(facts: &StatusFacts<'_>) -> Option<ConditionText> {
    let drift = &facts.input.observed.drift;
    let is_being_restored = facts.failure().is_none()
        && matches!(
            facts.input.plan.next,
            Decision::Act(Step::Object(
                ObjectStep::RestoreObject(_) | ObjectStep::ApplyObjects { .. } | ObjectStep::Recovery(_)
            ))
        );
    let pending = drift.mislabeled.iter().chain(&drift.restorable).filter(|_| !is_being_restored);
    let mut all: Vec<String> = pending
        .map(|drifted| format!("{} differs from the spec in {}", drifted.object, drifted.fields.join(", ")))
        .collect();
    let reason = if all.is_empty() { Reason::NotRestorable } else { Reason::NotRestored };
    all.extend(drift.lasting.iter().cloned());
    let others = all.split_off(NAMED_MAX.min(all.len())).len();
    all.extend((others > 0).then(|| format!("and {others} more")));
    (!all.is_empty()).then(|| yes(reason, all.join("; ")))
}

/// Repeats the calculation of Kubernetes, which counts ready pods, whereas `status.quorum` counts caught-up voters.
pub(super) fn drain_blocked(facts: &StatusFacts<'_>) -> Option<ConditionText> {
    let objects = &facts.input.observed.objects;
    if !objects.enforces_limits || facts.view.records.values().all(|record| record.pod.is_none()) {
        return None;
    }
    if objects.other_budgets.len() + usize::from(objects.budget_min_available.is_some()) > 1 {
        let message = format!(
            "Kubernetes evicts no pod that has two PodDisruptionBudgets; exclude the members from {}",
            Vec::from_iter(objects.other_budgets.keys().cloned()).join(", ")
        );
        return Some(yes(Reason::SeveralBudgets, message));
    }
    if let Some((name, 0)) = objects.other_budgets.first_key_value() {
        return Some(yes(Reason::NoSparePod, format!("the PodDisruptionBudget {name} allows no disruption")));
    }
    let needed = objects.budget_min_available? as usize;
    let counted = facts.view.records.values().filter(|record| record.retirement.is_none());
    let (ready, unready): (Vec<&MemberRecord>, Vec<_>) =
        counted.partition(|record| record.pod.as_ref().is_some_and(Pod::is_behind_service));
    if ready.len() > needed {
        return None;
    }
    let (reason, cause) = match unready.first() {
        _ if let Some(voter) = facts.view.voters_with_deleted_claims().first() => (
            Reason::ClaimDeleted,
            format!("evicting {} would destroy its data, because its claim was deleted", voter.name),
        ),
        Some(record) => (Reason::PodNotReady, format!("{}: {}", record.name, why_unready(facts, record))),
        None if ready.len() < facts.view.records.len() => (Reason::NoSparePod, "a member is being removed".to_owned()),
        None if ready.len() >= 3 => (Reason::NoSparePod, "the budget is sized for another voter".to_owned()),
        None => (Reason::NoSparePod, "a cluster needs three members to spare one".to_owned()),
    };
    let ready = counted_as(ready.len(), "pod is", "pods are");
    Some(yes(reason, format!("evictions are refused, because {ready} ready and the budget keeps {needed}; {cause}")))
}

fn why_unready(facts: &StatusFacts<'_>, record: &MemberRecord) -> String {
    match facts.view.report(record) {
        _ if ClusterView::is_ending(record) => "its pod is terminating".to_owned(),
        None => ClusterView::why_down(record),
        Some(report) if !report.ready => format!("it is not ready: {}", report.not_ready_reason),
        Some(report) if report.slow.is_some() => {
            "it is slow, which makes a pod unready if an operator before 0.7 has created it".to_owned()
        }
        Some(_) => "it serves, but its pod is not ready; check its other containers and readiness gates".to_owned(),
    }
}
