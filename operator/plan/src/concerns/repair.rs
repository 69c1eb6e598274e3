//! Selects voters to replace: those that are unreachable or slow, and those whose volume or member record (StatefulSet)
//! was deleted.
//!
//! A voter that is known to be lost is handled immediately by `removal::mark_departing`. An unreachable voter may still
//! return, so it is marked for removal and replaced only after a new learner has caught up. If the voter returns or the
//! spec changes before then, the learner is removed instead. A voter whose volume or StatefulSet was deleted is
//! replaced in the same way, and counts toward the disruption budget until it is marked.

use super::health::{is_up, runs};
use crate::model::member::{Deletion, MemberRecord, Pod, RetireReason, Running};
use crate::model::report::Waiting;
use crate::pass::{Pass, Replaced};
use crate::view::{ClusterView, ConfirmedLeader, DiskState, quorum};

/// A member that has not responded for this long counts as down, and is reported as unreachable. The limit is longer
/// than a normal pod restart.
const DOWN_AFTER_MS_MIN: u64 = 30_000;
/// A pod older than this is no longer considered to be starting.
pub(crate) const RESTART_MS_MAX: u64 = 120_000;

/// Returns the voter that is being replaced but is not yet marked for removal, if there is one.
pub(crate) fn replaced<'a>(pass: &Pass<'a>, leader: ConfirmedLeader<'_>) -> Option<Replaced<'a>> {
    replaceable(pass, leader).into_iter().next()
}

/// Returns the voters that need replacement. If a voter has been unreachable for too long, returns only that voter.
/// Otherwise, returns all voters whose volume or StatefulSet was deleted, with the leader last, or else a voter that
/// has been slow for too long.
pub(crate) fn replaceable<'a>(pass: &Pass<'a>, leader: ConfirmedLeader<'_>) -> Vec<Replaced<'a>> {
    let kept_voters = pass.kept_voters(leader);
    // A surplus voter is removed rather than replaced.
    if kept_voters.len() > pass.cluster.replicas || pass.voter_records(leader).iter().any(|r| r.retirement.is_some()) {
        return Vec::new();
    }
    if let Some(record) = overdue(pass, leader, &kept_voters) {
        return vec![Replaced { record, reason: RetireReason::Unreachable }];
    }
    let pending_loss =
        kept_voters.iter().filter_map(|r| Some(Replaced { record: r, reason: pending_loss(pass, leader, r)? }));
    let mut pending_loss: Vec<_> = pending_loss.collect();
    pending_loss.sort_by_key(|r| (r.record.member_id == Some(leader.id()), r.record.name.as_str()));
    if pending_loss.is_empty() {
        return Vec::from_iter(
            too_slow(pass, leader, &kept_voters).map(|record| Replaced { record, reason: RetireReason::Slow }),
        );
    }
    pending_loss
}

/// Returns a voter that has been slow for longer than `spec.repair.replaceSlowAfter`. The member still serves, so it is
/// replaced only while all other voters are caught up. A pending rolling update goes first, because new resources may
/// be the remedy. The leader is never selected: a slow member that still leads is probably slow because it leads, and
/// so would be its successor.
fn too_slow<'a>(
    pass: &Pass<'a>,
    leader: ConfirmedLeader<'_>,
    kept_voters: &[&'a MemberRecord],
) -> Option<&'a MemberRecord> {
    let after_ms = pass.cluster.replace_slow_after_ms?;
    let slow_ms =
        |r: &MemberRecord| pass.view.report(r).and_then(|report| report.slow.as_ref()).map(|slow| slow.for_ms);
    let is_settled =
        |r: &&MemberRecord| runs(r, &pass.template_hash) && (slow_ms(r).is_some() || is_up(pass, leader, r));
    let late =
        kept_voters.iter().copied().filter(|r| slow_ms(r).is_some_and(|ms| ms >= after_ms) && !pass.is_fenced(r));
    let late = late.filter(|r| r.member_id != Some(leader.id()));
    late.min_by_key(|r| r.name.as_str()).filter(|_| kept_voters.iter().all(is_settled))
}

/// Returns the reason for replacing a serving voter whose StatefulSet or volume was deleted. Such a voter is lost as
/// soon as its pod exits.
pub(crate) fn pending_loss(
    pass: &Pass<'_>,
    leader: ConfirmedLeader<'_>,
    record: &MemberRecord,
) -> Option<RetireReason> {
    let votes = record.member_id.and_then(|id| leader.member(id)).is_some_and(|m| !m.is_learner);
    let is_heard = record.pod.is_some() && record.member_id.is_some_and(|id| leader.is_reachable(id));
    let serves =
        pass.view.report(record).map_or(is_heard, |report| report.fault.is_empty()) && !ClusterView::is_ending(record);
    if !(votes && serves) {
        return None;
    }
    match (record.deletion, pass.view.disk(record)) {
        (Deletion::Requested, _) => Some(RetireReason::RecordDeleted),
        (Deletion::No, DiskState::Lost) => Some(RetireReason::Lost),
        (Deletion::No, DiskState::Fresh | DiskState::Sound) => None,
    }
}

/// Returns a voter that has been unreachable for longer than `spec.repair.replaceUnhealthyAfter`, if there is one.
///
/// Three further conditions must hold. A confirmed leader must have lost contact with the voter. The other voters must
/// form a caught-up quorum. At least one voter must already run the pod template that the replacement will get.
fn overdue<'a>(
    pass: &Pass<'a>,
    leader: ConfirmedLeader<'_>,
    kept_voters: &[&'a MemberRecord],
) -> Option<&'a MemberRecord> {
    let after_ms = pass.cluster.replace_after_ms?;
    let late = |r: &&MemberRecord| silence_ms(pass, leader, r) >= after_ms;
    if leader.caught_up_count() < quorum(leader.voters().count()) {
        return None;
    }
    let proven = |r: &&MemberRecord| runs(r, &pass.template_hash) && is_up(pass, leader, r);
    let silent = kept_voters.iter().copied().filter(late).min_by_key(|r| r.name.as_str())?;
    kept_voters.iter().any(proven).then_some(silent)
}

/// Returns how long a member has been unreachable from both the leader and the operator. Returns 0 if the member is not
/// supposed to be running, or has lost its disk.
fn silence_ms(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> u64 {
    let awaited = record.running == Running::Started
        && !pass.is_fenced(record)
        && pass.view.disk(record) == DiskState::Sound
        && pass.view.report(record).is_none();
    record.member_id.filter(|_| awaited).map_or(0, |id| leader.silence_ms(id))
}

/// Whether the member is restarting with the current template, and nothing prevents its return.
///
/// Only contact with the leader is considered, because a member that responds only to the operator cannot replicate. A
/// member whose pod is older than `RESTART_MS_MAX` no longer counts as restarting. Otherwise, a member that never
/// catches up would block other work indefinitely.
pub(crate) fn is_coming_back(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> bool {
    let is_young = |pod: &Pod| pass.now_ms.saturating_sub(pod.created_ms) < RESTART_MS_MAX;
    // The age of a terminating pod does not tell how long the restart has taken.
    let is_stopping = ClusterView::is_ending(record) && !ClusterView::hangs(record, pass.now_ms);
    record.template_hash == pass.template_hash
        && (record.pod.as_ref().is_none_or(is_young) || is_stopping)
        && record.running == Running::Started
        && !pass.is_fenced(record)
        && pass.view.disk(record) == DiskState::Sound
        && ClusterView::refusal(record).is_none()
        && record.member_id.is_some_and(|id| leader.silence_ms(id) < DOWN_AFTER_MS_MIN)
}

/// The reason to wait for a member that is not ready.
pub(crate) fn awaited(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> Waiting {
    let member = record.name.clone();
    let silent_ms = silence_ms(pass, leader, record);
    // Only voters are replaced for being unreachable. A learner has a separate deadline.
    let votes = record.member_id.and_then(|id| leader.member(id)).is_some_and(|m| !m.is_learner);
    if let Some(replaced_after_ms) = pass.cluster.replace_after_ms
        && silent_ms >= DOWN_AFTER_MS_MIN
        && votes
    {
        return Waiting::MemberSilent { member, silent_ms, replaced_after_ms, reason: ClusterView::why_down(record) };
    }
    if ClusterView::is_ending(record) {
        return Waiting::PodStopping { member };
    }
    let not_ready = pass.view.report(record).map(|w| w.not_ready_reason.clone()).filter(|reason| !reason.is_empty());
    Waiting::MemberStarting { member, reason: not_ready.unwrap_or_else(|| ClusterView::why_down(record)) }
}
