//! Sizes the PodDisruptionBudget for the voters that exist, rather than for `spec.replicas`.
//!
//! The budget's `minAvailable` is raised just before a learner is promoted and lowered after a voter is removed, so a
//! scale-out that cannot proceed does not block node drains.

use quorate_api::PodDisruptionBudget;

use super::growth::is_about_to_promote;
use crate::model::report::Decision;
use crate::model::step::ObjectStep;
use crate::pass::{Next, Pass};
use crate::view::budget_floor;

pub(crate) fn budget(pass: &mut Pass<'_>) -> Next {
    let current = pass.view.observed.objects.budget_min_available;
    let wanted = match pass.cluster.budget {
        PodDisruptionBudget::Disabled => None,
        PodDisruptionBudget::Enabled => min_available(pass, current),
    };
    let step = ObjectStep::SetBudget { min_available: wanted }.into();
    (wanted != current && !pass.is_put_off(&step)).then_some(Decision::Act(step))
}

fn min_available(pass: &Pass<'_>, current: Option<u32>) -> Option<u32> {
    if let Some(leader) = pass.view.leader {
        let floor = Some(budget_floor(leader.voters().count() + usize::from(is_about_to_promote(pass, leader))));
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
