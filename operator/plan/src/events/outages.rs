//! The faults that have one Event when they begin and another when they end, and the operations that excuse them.

use quorate_api::{ConditionStatus, ConsistentClusterStatus, EventReason};

use super::draft::{EventDraft, EventInput};
use crate::model::report::Operation;
use crate::model::step::{MemberStep, ObjectStep, Step};

/// The cause of all outages that members which are stopping or starting can explain.
pub(super) const UNAVAILABLE: &str = "Unavailable";

/// Each warning, the condition that ends it by becoming True, and the Event that reports the end.
pub(super) const ENDINGS: [(EventReason, &str, EventReason); 3] = [
    (EventReason::QuorumLost, "Available", EventReason::QuorumRestored),
    (EventReason::WritesRefused, "Writable", EventReason::WritesResumed),
    (EventReason::NotFollowing, "Following", EventReason::Following),
];

/// Returns the warning and the cause of each outage that the status shows.
pub(super) fn outages(status: &ConsistentClusterStatus) -> Vec<(EventDraft, &str)> {
    let is_starting = status
        .condition("Writable")
        .is_some_and(|c| ["Bootstrapping", "Starting", "Recovering", "ScaledToZero"].contains(&&*c.reason));
    let outage = |(warning, kind, _): (EventReason, &str, EventReason)| {
        // `Unknown` means that no member could be reached, which proves no outage.
        let condition = status.condition(kind).filter(|c| c.status == ConditionStatus::False && !is_starting)?;
        let cause = match (warning, condition.reason.as_str()) {
            (EventReason::QuorumLost, "QuorumLost") => "QuorumLost",
            (EventReason::QuorumLost, _) => lacks_quorum(status).then_some(UNAVAILABLE)?,
            (_, "Interrupted" | "Replica" | "Demoted" | "Primary" | "Copying") => return None,
            (_, "NoLeader" | "NoEndpoints" | "ProbeFailed" | "QuorumLost") => UNAVAILABLE,
            (_, "FollowerFailing" | "SourceUnavailable" | "Lagging") => UNAVAILABLE,
            (_, cause) => cause,
        };
        Some((EventDraft::new(warning, &condition.message), cause))
    };
    ENDINGS.into_iter().filter_map(outage).collect()
}

/// Whether the operator is interrupting the service on request.
pub(super) fn is_planned(pass: &EventInput<'_>) -> bool {
    match pass.done {
        Some(Step::Member(MemberStep::ChangeRole { .. })) => true,
        Some(Step::Object(ObjectStep::RestartMember { .. })) if pass.status.replicas <= 2 => true,
        _ => matches!(
            pass.plan.report.operation,
            Some(Operation::Bootstrap | Operation::ScaleToZero | Operation::Recover)
        ),
    }
}

/// Whether fewer members answered than an election needs.
fn lacks_quorum(status: &ConsistentClusterStatus) -> bool {
    let answered = status.members.iter().filter(|m| m.source == "Direct").count();
    let required = status.replicas / 2 + 1;
    status.replicas > 0 && i32::try_from(answered).is_ok_and(|answered| answered < required)
}
