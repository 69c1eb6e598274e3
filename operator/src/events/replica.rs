//! The Events for role changes, and for a replica that starts or stops following its source.

use quorate_api::{Condition, ConditionReason, ConditionStatus, ConditionType, ConsistentClusterStatus, EventReason};
use quorate_plan::replica::RoleChange;

use super::EventDraft;

pub(super) fn role_changed(change: &RoleChange) -> EventDraft {
    let (reason, text) = match change {
        RoleChange::BecomeReplica { discard_revision: None } => {
            (EventReason::BecameReplica, "the cluster refuses writes, and waits for a copy of its source".to_owned())
        }
        RoleChange::BecomeReplica { discard_revision: Some(revision) } => (
            EventReason::BecameReplica,
            format!("the cluster's data at revision {revision} is replaced with a copy of its source"),
        ),
        RoleChange::Demote { .. } => {
            (EventReason::Demoted, "the cluster stopped accepting writes, so that its replica can take over".to_owned())
        }
        RoleChange::Promote { .. } => {
            (EventReason::Promoted, "the cluster is the primary, and has every write of the old primary".to_owned())
        }
        RoleChange::Failover { revision } => (
            EventReason::FailedOver,
            format!("the cluster is the primary; any writes of the old primary after revision {revision} are lost"),
        ),
        RoleChange::Resume { token: Some(_) } => (
            EventReason::FailedOver,
            "the cluster accepts writes again; the replica that was to take over must not be promoted".to_owned(),
        ),
        RoleChange::Resume { token: None } => (
            EventReason::FailedOver,
            "the cluster is an empty primary, because it had no copy of the source cluster's data".to_owned(),
        ),
    };
    EventDraft::new(reason, text)
}

pub(super) fn following_changed(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> Option<EventDraft> {
    let kind = ConditionType::Following.as_str();
    let Condition { status, reason, message, .. } = now.condition(kind)?;
    if before.condition(kind).is_some_and(|before| before.reason == *reason) {
        return None;
    }
    let is_expected =
        [ConditionReason::Primary, ConditionReason::Demoted, ConditionReason::Copying].iter().any(|r| reason == r);
    match status {
        ConditionStatus::True => Some(EventDraft::new(EventReason::Following, message)),
        ConditionStatus::False if !is_expected => Some(EventDraft::new(EventReason::NotFollowing, message)),
        ConditionStatus::False | ConditionStatus::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_replica_emits_following_events_only_when_a_fault_begins_or_ends() {
        let status = |(status, reason): (&str, &str)| -> ConsistentClusterStatus {
            let condition = json!({"type": "Following", "status": status, "reason": reason, "message": "", "lastTransitionTime": ""});
            from_value(json!({"conditions": [condition]})).unwrap()
        };
        let (following, diverged) = (("True", "Following"), ("False", "Diverged"));
        for (before, now, expected) in [
            (("False", "Copying"), following, Some(EventReason::Following)),
            (following, diverged, Some(EventReason::NotFollowing)),
            (diverged, diverged, None),
            (following, ("False", "Primary"), None),
            (("False", "Primary"), ("False", "Superseded"), Some(EventReason::NotFollowing)),
        ] {
            assert_eq!(following_changed(&status(before), &status(now)).map(|event| event.reason), expected, "{now:?}");
        }
    }
}
