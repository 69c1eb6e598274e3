//! Another member in the place of one that nobody hears, or that serves and cannot stay.
//!
//! A proven loss needs no time to pass, see `removal::mark_leavers`. Silence is no proof: the new member is brought up as a
//! learner beside the silent one, and only when it has everything the silent one is marked and swapped out. Until then the
//! silent one may come back, or the spec may change, and the learner goes instead. Who serves, and whose volume or record somebody
//! deleted, is replaced in the same way: it counts for the disruption budget until another has what it has.

use super::health::{is_up, runs};
use crate::model::member::{Deletion, MemberRecord, Pod, RetireReason, Running};
use crate::model::report::Waiting;
use crate::pass::{Pass, Replaced};
use crate::view::{ClusterView, ConfirmedLeader, DiskState, quorum};

/// The silence from which a member that is waited for is told to be silent and counts as down, not as restarting, in
/// milliseconds: longer than a pod is made anew.
const TOLD_MS_MIN: u64 = 30_000;
/// A pod older than this, in milliseconds, is no longer on its way back from a restart.
pub(crate) const RESTART_MS_MAX: u64 = 120_000;

/// The voter that is to be replaced while it stays; one at a time.
pub(crate) fn replaced<'a>(pass: &Pass<'a>, leader: ConfirmedLeader<'_>) -> Option<Replaced<'a>> {
    replaceable(pass, leader).into_iter().next()
}

/// The voters that one who comes could replace while they stay: one that is silent, or else all that cannot stay, the leader last.
pub(crate) fn replaceable<'a>(pass: &Pass<'a>, leader: ConfirmedLeader<'_>) -> Vec<Replaced<'a>> {
    let keepers = pass.keepers(leader);
    // Who is surplus anyway is removed, not replaced.
    if keepers.len() > pass.cluster.replicas || pass.voter_records(leader).iter().any(|r| r.retirement.is_some()) {
        return Vec::new();
    }
    if let Some(record) = overdue(pass, leader, &keepers) {
        return vec![Replaced { record, reason: RetireReason::Unreachable }];
    }
    let doomed = keepers.iter().filter_map(|r| Some(Replaced { record: r, reason: doomed(pass, leader, r)? }));
    let mut doomed: Vec<_> = doomed.collect();
    doomed.sort_by_key(|r| (r.record.member_id == Some(leader.id()), r.record.name.as_str()));
    doomed
}

/// Why a voter that serves cannot stay: once its pod ends, it is gone for good. Somebody deleted its record, or its volume.
pub(crate) fn doomed(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> Option<RetireReason> {
    let votes = record.member_id.and_then(|id| leader.member(id)).is_some_and(|m| !m.is_learner);
    let serves =
        pass.view.report(record).is_some_and(|report| report.fault.is_empty()) && !ClusterView::is_ending(record);
    if !(votes && serves) {
        return None;
    }
    match (record.deletion, pass.view.disk(record)) {
        (Deletion::Requested, _) => Some(RetireReason::RecordDeleted),
        (Deletion::No, DiskState::Lost) => Some(RetireReason::Lost),
        (Deletion::No, DiskState::Fresh | DiskState::Sound) => None,
    }
}

/// The voter that was silent for too long.
///
/// Time alone is not enough: a leader that a majority confirms has not heard it, the others are a caught-up quorum, and what
/// the new member would run is proven by a member that runs it.
fn overdue<'a>(pass: &Pass<'a>, leader: ConfirmedLeader<'_>, keepers: &[&'a MemberRecord]) -> Option<&'a MemberRecord> {
    let after_ms = pass.cluster.replace_after_ms?;
    let late = |r: &&MemberRecord| silence_ms(pass, leader, r) >= after_ms;
    if leader.caught_up_count() < quorum(leader.voters().count()) {
        return None;
    }
    let proven = |r: &&MemberRecord| runs(r, &pass.template_hash) && is_up(pass, leader, r);
    let silent = keepers.iter().copied().filter(late).min_by_key(|r| r.name.as_str())?;
    keepers.iter().any(proven).then_some(silent)
}

/// How long neither leader nor operator have heard a member that is to run and has its disk.
fn silence_ms(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> u64 {
    let awaited = record.running == Running::Started
        && !pass.is_fenced(record)
        && pass.view.disk(record) == DiskState::Sound
        && pass.view.report(record).is_none();
    record.member_id.filter(|_| awaited).map_or(0, |id| leader.silence_ms(id))
}

/// A member that just got the newest template and is not back from the restart yet, with nothing that keeps it from coming.
///
/// By the leader's report: who answers the operator but not the leader is of no use. And for a while only: who is heard and never
/// catches up would hold up the rest for ever.
pub(crate) fn is_coming_back(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> bool {
    let is_young = |pod: &Pod| pass.now_ms.saturating_sub(pod.created_ms) < RESTART_MS_MAX;
    record.template_hash == pass.template_hash
        && record.pod.as_ref().is_none_or(is_young)
        && record.running == Running::Started
        && !pass.is_fenced(record)
        && pass.view.disk(record) == DiskState::Sound
        && ClusterView::refusal(record).is_none()
        && record.member_id.is_some_and(|id| leader.silence_ms(id) < TOLD_MS_MIN)
}

/// What a member that is not back is waited for, and for how long.
pub(crate) fn awaited(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> Waiting {
    let member = record.name.clone();
    let silent_ms = silence_ms(pass, leader, record);
    // A learner has a deadline of its own.
    let votes = record.member_id.and_then(|id| leader.member(id)).is_some_and(|m| !m.is_learner);
    if let Some(replaced_after_ms) = pass.cluster.replace_after_ms
        && silent_ms >= TOLD_MS_MIN
        && votes
    {
        return Waiting::MemberSilent { member, silent_ms, replaced_after_ms, reason: ClusterView::why_down(record) };
    }
    if ClusterView::is_ending(record) {
        return Waiting::PodStopping { member };
    }
    let told = pass.view.report(record).map(|w| w.not_ready_reason.clone()).filter(|reason| !reason.is_empty());
    Waiting::MemberStarting { member, reason: told.unwrap_or_else(|| ClusterView::why_down(record)) }
}
