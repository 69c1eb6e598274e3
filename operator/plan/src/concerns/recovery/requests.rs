//! Selects the ConsistentRecovery that the operator acts on, and reports the progress of each request.

use quorate_api::{Condition, ConditionStatus, ConsistentRecovery, DataOrigin, RecoveryPhase, RecoveryStatus};

use super::restore::restored_data;
use crate::model::inventory::NamespaceInventory;
use crate::model::member::Pod;
use crate::model::report::Decision;
use crate::pass::Pass;

/// Selects the oldest recovery request that is not blocked, or the newest request if all are blocked. Marks all other
/// requests as failed, so that they cannot take effect during a later outage.
pub(super) fn active_request<'a>(
    pass: &mut Pass<'_>,
    inventory: &'a NamespaceInventory,
) -> Option<&'a ConsistentRecovery> {
    let identity = &pass.cluster.identity;
    let mut valid = Vec::new();
    for request in inventory.requests.iter().filter(|request| request.metadata.uid != identity.recovery) {
        match refusal(pass, request) {
            Some(why) => fail(pass, request, why.to_owned()),
            None => valid.push(request),
        }
    }
    let position = valid.iter().position(|request| !request.is_blocked()).or(valid.len().checked_sub(1))?;
    let active = valid.remove(position);
    let name = active.metadata.name.as_deref().unwrap_or_default();
    for (index, request) in valid.into_iter().enumerate() {
        let message = if index < position {
            format!("this request was blocked, and ConsistentRecovery {name} has replaced it")
        } else {
            format!("ConsistentRecovery {name} of this cluster is in progress; use or delete that request")
        };
        fail(pass, request, message);
    }
    Some(active)
}

fn refusal(pass: &Pass<'_>, request: &ConsistentRecovery) -> Option<&'static str> {
    let is_serving = pass.view.leader.is_some() && pass.cluster.identity.origin != DataOrigin::Copies;
    if request.status.as_ref().is_some_and(|status| status.phase == RecoveryPhase::Restoring) {
        Some("the cluster was recovered again or re-created before this recovery completed")
    } else if request.status.is_none() && request.spec.approve.is_some() {
        Some(
            "spec.approve was set before a plan existed, as in a copy of an earlier request; create the request without it",
        )
    } else if is_serving && !request.spec.replace_data {
        Some(
            "the cluster has a quorum and needs no recovery. To bring back some keys, use `kubectl quorate undo`. To replace all data, \
             set spec.backup and spec.replaceData in a new request (`kubectl quorate recover --replace-data`)",
        )
    } else {
        None
    }
}

fn fail(pass: &mut Pass<'_>, request: &ConsistentRecovery, message: String) {
    set_status(pass, request, RecoveryStatus { phase: RecoveryPhase::Failed, message, ..RecoveryStatus::default() });
}

/// Updates the status of the recovery request that started the current incarnation. This runs after the planner has
/// chosen its decision, `next`.
pub(crate) fn report_committed(pass: &mut Pass<'_>, next: &Decision) {
    let mut requests = pass.view.observed.inventory.iter().flat_map(|inventory| &inventory.requests);
    let Some(request) = requests.find(|request| request.metadata.uid == pass.cluster.identity.recovery) else { return };
    let has_endpoint = pass.records().iter().any(|record| record.pod.as_ref().is_some_and(Pod::is_behind_service));
    let (phase, message) = if has_endpoint && pass.view.leader.is_some_and(|leader| leader.report.ready) {
        let restored = restored_data(pass.cluster, pass.view.observed).map(|data| format!("the data from {data}"));
        let served = restored.unwrap_or_else(|| "clients".to_owned());
        (RecoveryPhase::Completed, format!("the cluster serves {served}; it is Ready when all members have joined"))
    } else {
        // If a rejected step is waiting for a retry, report that step instead of the current decision, because the
        // recovery may depend on the rejected step.
        let postponed = pass.report.refused.first().cloned();
        (RecoveryPhase::Restoring, postponed.unwrap_or_else(|| describe(pass, next)))
    };
    set_status(pass, request, RecoveryStatus { phase, message, ..request.status.clone().unwrap_or_default() });
}

pub(super) fn describe(pass: &Pass<'_>, decision: &Decision) -> String {
    match decision {
        Decision::Act(step) => match pass.recent_failure(step) {
            Some(why) => format!("cannot {}: {why}. The operator keeps trying", step.name().action()),
            None => step.name().announcement(),
        },
        Decision::Wait(waiting) => waiting.to_string(),
        Decision::Blocked(blocked) => blocked.to_string(),
        Decision::Steady => "waiting for a member to become ready".to_owned(),
    }
}

pub(super) fn set_status(pass: &mut Pass<'_>, request: &ConsistentRecovery, status: RecoveryStatus) {
    let generation = request.metadata.generation;
    let conditions = request.status.as_ref().map(|stored| stored.conditions.clone()).unwrap_or_default();
    let mut status = RecoveryStatus { observed_generation: generation.unwrap_or_default(), conditions, ..status };
    status.message = quorate_api::printable(&status.message);
    if request.status.as_ref() != Some(&status) {
        let is_done =
            if status.phase == RecoveryPhase::Completed { ConditionStatus::True } else { ConditionStatus::False };
        let cause = (&*format!("{:?}", status.phase), status.message.clone());
        let ready = Condition::following(&status.conditions, ("Ready", is_done), cause, generation, pass.now_ms);
        let stalled =
            matches!(status.phase, RecoveryPhase::Blocked | RecoveryPhase::Failed).then(|| ready.as_stalled());
        status.conditions = std::iter::once(ready).chain(stalled).collect();
        pass.report.recoveries.insert(request.metadata.name.clone().unwrap_or_default(), status);
    }
}
