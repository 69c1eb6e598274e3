//! The Events for role changes.

use quorate_api::EventReason;

use super::draft::EventDraft;
use crate::model::replica::RoleChange;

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
