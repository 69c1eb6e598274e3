//! The objects that belong to the whole cluster: finalizer, Services, NetworkPolicy and disruption budget.

use quorate_api::PodDisruptionBudget;

use super::growth::leads_alone_and_leaves;
use super::repair::RESTART_MS_MAX;
use crate::model::member::MemberRecord;
use crate::model::observation::Presence;
use crate::model::report::Decision;
use crate::model::step::ObjectStep;
use crate::pass::{Next, Pass, act};
use crate::view::quorum;

pub(crate) fn shared_objects(pass: &mut Pass<'_>) -> Next {
    let objects = &pass.view.observed.objects;
    if objects.finalizer == Presence::Absent {
        return act(ObjectStep::AddFinalizer);
    }
    let (hash, policy) = (pass.cluster.objects_hash(), pass.cluster.policy_hash(&objects.home));
    let is_there =
        objects.applied_hash.as_ref() == Some(&hash) && objects.policy_hash == policy && objects.unserved.is_empty();
    // Nobody founds a cluster before it is known who may reach it.
    let is_founded = objects.bootstrapped.is_some();
    let step = ObjectStep::ApplyObjects { hash, policy, unserved: objects.unserved.clone() }.into();
    if is_there || (is_founded && pass.is_put_off(&step)) {
        return None;
    }
    act(step)
}

/// The floor of voters that evictions by others must leave: raised before growth, lowered after the shrink.
///
/// An integer, since `maxUnavailable: 1` of a size that changes has let drains take more; never below the quorum.
pub fn budget_floor(voters: usize) -> u32 {
    let floor = quorum(voters).max(voters.saturating_sub(1));
    u32::try_from(floor).expect("at most nine voters are wanted, and a configuration is smaller than 2^32")
}

pub(crate) fn budget(pass: &mut Pass<'_>) -> Next {
    let current = pass.view.observed.objects.budget_min_available;
    let beside = |leader| usize::from(leads_alone_and_leaves(pass, leader));
    let active = pass.view.leader.map(|leader| leader.voters().count() + beside(leader));
    let replicas = pass.cluster.replicas;
    // Whoever wakes without a budget may be more than are wanted now.
    let is_waking = active.is_none() && current.is_none() && replicas > 0;
    let waking = if is_waking { pass.view.records.values().filter(|r| r.member_id.is_some()).count() } else { 0 };
    let wanted = match pass.cluster.budget {
        PodDisruptionBudget::Disabled => None,
        PodDisruptionBudget::Enabled => {
            let voters = active.unwrap_or(waking).max(if is_growth_stuck(pass) { 0 } else { replicas });
            (voters > 0).then(|| budget_floor(voters))
        }
    };
    // Without a leader the active size is unknown: the budget may be raised, never lowered. Asleep there is nobody to evict, and a
    // budget would be broken for ever.
    let raises = wanted > current;
    let has_pods = pass.view.records.values().any(|record| record.pod.is_some());
    let is_asleep = replicas == 0 && !has_pods && !pass.cluster.paused;
    let known = active.is_some() || is_asleep || pass.cluster.budget == PodDisruptionBudget::Disabled;
    let step = ObjectStep::SetBudget { min_available: wanted }.into();
    (wanted != current && (raises || known) && !pass.is_put_off(&step)).then_some(Decision::act(step))
}

/// A new member cannot start. A budget for the larger size would block all drains; it is raised again before the member is promoted.
fn is_growth_stuck(pass: &Pass<'_>) -> bool {
    let Some(leader) = pass.view.leader.filter(|leader| !leader.is_changing()) else { return false };
    let voters = pass.voter_records(leader);
    let mut joining = pass.records().into_iter().filter(|r| r.retirement.is_none() && !voters.contains(r)).peekable();
    let is_stuck = |r: &MemberRecord| pass.view.is_idle(r) && pass.now_ms.saturating_sub(r.created_ms) > RESTART_MS_MAX;
    joining.peek().is_some() && joining.all(is_stuck)
}
