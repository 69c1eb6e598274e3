//! Checks whether a member is running, serving or unschedulable.

use crate::model::member::{MemberRecord, Termination, UNSCHEDULABLE, VOLUME_ELSEWHERE};
use crate::pass::Pass;
use crate::view::ConfirmedLeader;

/// A running learner that makes no progress for this long is removed.
pub const LEARNER_DEADLINE_MS: u64 = 600_000;

pub(crate) fn runs(record: &MemberRecord, template_hash: &str) -> bool {
    record.pod.as_ref().is_some_and(|p| p.template_hash == template_hash && p.termination == Termination::No)
}

pub(crate) fn is_up(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> bool {
    record.member_id.is_some_and(|id| leader.is_caught_up(id)) && pass.view.report(record).is_some()
}

pub(crate) fn is_unplaced(record: &MemberRecord) -> bool {
    let reason = record.pod.as_ref().and_then(|pod| pod.waiting_reason.as_deref());
    reason == Some(UNSCHEDULABLE) || is_bound_to_nodes(record)
}

/// Whether the pod is unschedulable and its volume's node affinity excludes some nodes. In that case, a replacement
/// member with a new volume might fit on one of the excluded nodes.
pub(crate) fn is_bound_to_nodes(record: &MemberRecord) -> bool {
    record.pod.as_ref().is_some_and(|pod| pod.waiting_reason.as_deref() == Some(VOLUME_ELSEWHERE))
}
