//! The status fields that describe where the cluster's data came from.

use quorate_api::replica::ObservedRole;
use quorate_api::{ConsistentClusterStatus, RestoreStatus, RestoredData, names, units};

use super::{StatusFacts, number};
use crate::concerns::recovery::restore::restored_data;
use crate::model::intent::Intent;
use crate::model::member_report::MemberReport;

/// Builds `status.lastRestore` when the leader first reports a new incarnation, which a restore or a failover starts.
/// The value is kept until the next restore.
pub(super) fn last_restore(facts: &StatusFacts<'_>) -> Option<RestoreStatus> {
    let previous = facts.input.previous;
    let Some(report) = in_new_incarnation(facts) else { return previous?.last_restore.clone() };
    // A replica takes its incarnation from its source, so a new incarnation does not mean that the replica was
    // restored.
    if report.incarnation == names::FIRST_INCARNATION || facts.replica().is_some() {
        return None;
    }
    let recorded = report.last_restore.as_ref().filter(|recorded| recorded.incarnation == report.incarnation);
    let mut data = restored_by_operator(facts, report).or_else(|| failed_over(previous?)).or_else(|| {
        // If the previous status has no incarnation, the cluster was adopted. The restore may then have happened long
        // ago, so it is not reported.
        previous?.incarnation?;
        let name = recorded.map(|recorded| recorded.source.as_str()).filter(|name| !name.is_empty());
        let source = format!("{}, uploaded by a client", name.unwrap_or("a backup"));
        Some(RestoredData { source, ..RestoredData::default() })
    })?;
    if let Some(recorded) = recorded {
        data.revision = Some(recorded.revision);
        data.keys = Some(number(recorded.keys));
        data.time = data.time.or(recorded.source_ms.map(units::rfc3339));
    }
    let completion_time = units::rfc3339(recorded.map_or(facts.input.now_ms, |recorded| recorded.restored_ms));
    Some(RestoreStatus { data, completion_time, incarnation: number(report.incarnation) })
}

/// A backup cannot be restored into a replica, so a new incarnation on a former replica must come from a failover.
fn failed_over(previous: &ConsistentClusterStatus) -> Option<RestoredData> {
    let replica = previous.replica.as_ref().filter(|replica| replica.role == ObservedRole::Replica)?;
    let after = replica.complete_time.as_ref().map_or_else(String::new, |time| format!(" after {time}"));
    Some(RestoredData {
        source: format!("the replica of {}, by a failover", replica.source.as_deref().unwrap_or("another cluster")),
        revision: replica.revision,
        time: replica.complete_time.clone(),
        possible_loss: Some(format!("writes that the old primary acknowledged{after} may be lost")),
        ..RestoredData::default()
    })
}

/// Returns the leader's report if the previous status has a different incarnation than the report, or no incarnation.
fn in_new_incarnation<'a>(facts: &StatusFacts<'a>) -> Option<&'a MemberReport> {
    let known = facts.input.previous.and_then(|previous| previous.incarnation);
    facts.leader.map(|leader| leader.report).filter(|report| known != Some(number(report.incarnation)))
}

fn restored_by_operator(facts: &StatusFacts<'_>, report: &MemberReport) -> Option<RestoredData> {
    let Intent::Run(cluster) = facts.input.intent else { return None };
    // Without an object inventory (local mode), nothing records that a restore has finished. The restore then counts as
    // recent only until the first member is activated.
    let is_recent = facts.input.observed.inventory.is_some() || !report.activated;
    restored_data(cluster, facts.input.observed).filter(|_| is_recent && report.has_initial_data())
}

/// Returns the dataset ID that the leader reports, or else that of the previous status within the same incarnation.
pub(super) fn dataset_id(facts: &StatusFacts<'_>) -> Option<String> {
    let reported = facts.leader.map(|leader| leader.report.dataset_id).filter(|id| *id != 0);
    let previous = |status: &ConsistentClusterStatus| status.dataset_id.clone();
    let kept = || facts.input.previous.filter(|_| in_new_incarnation(facts).is_none()).and_then(previous);
    reported.map(|id| format!("{id:016x}")).or_else(kept)
}
