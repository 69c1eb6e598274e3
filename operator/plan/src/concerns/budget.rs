//! Sizes the PodDisruptionBudget for the voters that exist, rather than for `spec.replicas`.
//!
//! The budget's `minAvailable` is raised just before a learner is promoted and lowered after a voter is removed, so a
//! scale-out that cannot proceed does not block node drains. While a voter's claim is deleted, the budget allows no
//! eviction, because it cannot tell the pods whose eviction destroys data from the others.

use quorate_api::PodDisruptionBudget;

use super::growth::is_about_to_promote;
use crate::model::step::{ObjectStep, StepName};
use crate::pass::{Next, Pass, act};
use crate::view::budget_floor;

pub(crate) fn budget(pass: &mut Pass<'_>) -> Next {
    let current = pass.view.observed.objects.budget_min_available;
    let wanted = match pass.cluster.budget {
        PodDisruptionBudget::Disabled => None,
        PodDisruptionBudget::Enabled => min_available(pass, current),
    };
    act(ObjectStep::SetBudget { min_available: wanted }).filter(|_| wanted != current)
}

fn min_available(pass: &Pass<'_>, current: Option<u32>) -> Option<u32> {
    if let Some(leader) = pass.view.leader {
        let voters = leader.voters().count();
        let gains_voter =
            is_about_to_promote(pass, leader) && !pass.has_refused(|step| step.name() == StepName::Promote);
        // A voter that is marked for removal is no longer covered by the budget.
        let covers_deleted_claim =
            pass.view.voters_with_deleted_claims().iter().any(|voter| voter.retirement.is_none());
        let every_voter = u32::try_from(voters).ok().filter(|_| covers_deleted_claim);
        let floor = Some(budget_floor(voters + usize::from(gains_voter))).max(every_voter);
        // Do not lower the disruption budget's `minAvailable` during a membership change, because the uncommitted
        // change may be a promotion.
        return if leader.is_changing() { floor.max(current) } else { floor };
    }
    if pass.cluster.replicas == 0 {
        // When the cluster is scaled to zero, remove the disruption budget once no pods are left. Otherwise, the budget
        // would be reported as violated for as long as the cluster is stopped.
        let has_pods = pass.view.records.values().any(|record| record.pod.is_some());
        return current.filter(|_| has_pods || pass.cluster.paused);
    }
    // Without a leader, the set of voters is unknown. Keep an existing disruption budget unchanged. Size a new budget
    // as if every member with an ID or a volume were a voter.
    let members = pass.view.records.values().filter(|record| record.member_id.is_some()).count();
    current.or(Some(budget_floor(members.max(pass.view.observed.volumes.len()))))
}
