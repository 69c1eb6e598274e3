//! Adds and replaces members, one observation per arrow: record and volume -> learner -> start -> caught up -> voter.
//!
//! A replacement catches up as a learner, and one joint change then exchanges it for the old member.

use super::health::{LEARNER_DEADLINE_MS, is_tied, is_unplaced, is_up, runs};
use super::placement::{crowds_domain, vacate_node};
use super::records::start;
use super::removal::{at_risk, mark};
use super::repair::{RESTART_MS_MAX, replaceable, replaced};
use super::rollout::fix_template;
use super::volumes::is_misprovisioned;
use crate::model::member::{Deletion, MemberId, MemberRecord, RetireReason, Running, record_ref};
use crate::model::report::{Blocked, Decision, Operation, Waiting};
use crate::model::step::{MemberStep, ObjectStep, RecordFor};
use crate::pass::{Next, Pass, Replaced, act, successor};
use crate::view::{ClusterView, ConfirmedLeader, LAG_ENTRIES_MAX};

/// Brings one more member in, or drops one that is no longer wanted before it became a voter.
pub(crate) fn grow(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    let replaced = replaced(pass, leader);
    let keepers = pass.keepers(leader).len() - usize::from(replaced.is_some());
    let voter = |r: &MemberRecord| r.member_id.and_then(|id| leader.member(id)).is_some_and(|m| !m.is_learner);
    let mut coming: Vec<_> = pass.records().into_iter().filter(|r| r.retirement.is_none() && !voter(r)).collect();
    coming.sort_by_key(|r| (r.member_id.is_none(), r.created_ms, r.name.as_str()));
    let wanted = usize::from(keepers < pass.cluster.replicas);
    // More than one coming is what a stale reading made; the furthest goes on.
    if let Some(unwanted) = coming.get(wanted) {
        pass.operate(Operation::ScaleIn, Some(&unwanted.name));
        return act(mark(unwanted, leader, RetireReason::Abandoned));
    }
    if wanted == 0 {
        return None;
    }
    let replacing = replaced.is_some() || pass.voter_records(leader).iter().any(|r| r.retirement.is_some());
    let operation = if replacing { Operation::ReplaceMember } else { Operation::ScaleOut };
    // Before there is a new member, the operation is about the one that is replaced.
    let about = coming.first().copied().or(replaced.map(|r| r.record));
    pass.operate(operation, about.map(|r| r.name.as_str()));
    pass.replaced = replaced;
    if let Some(foreign) = leader.learners().find(|m| pass.record_of(m.id).is_none()) {
        return Some(Decision::Blocked(Blocked::ForeignLearner { id: foreign.id }));
    }
    match coming.first() {
        Some(record) => bring_in(pass, leader, record),
        None => {
            // Who is marked has made its place free already; who is not draws its successor there.
            let purpose = replaced.and_then(|r| r.record.member_id).map_or(RecordFor::Joiner, RecordFor::Successor);
            act(ObjectStep::CreateMember {
                name: pass.fresh_name(),
                template_hash: pass.template_hash.clone(),
                purpose,
            })
        }
    }
}

fn bring_in(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> Next {
    // Its Service was refused, or it would be there by now. Without, nobody reaches the member.
    if record.member_id.is_none() && pass.view.observed.objects.unserved.contains(&record.name) {
        return None;
    }
    match pass.view.volume(record) {
        None => return act(ObjectStep::CreateVolume { record: record_ref(record) }),
        Some(volume) if volume.deletion == Deletion::Requested => {
            return Some(Decision::Wait(Waiting::VolumeDeleting { member: record.name.clone() }));
        }
        Some(_) => {}
    }
    let Some(id) = record.member_id else {
        return act(MemberStep::AddLearner {
            record: record_ref(record),
            leader: leader.id(),
            expect: leader.config_at(),
        });
    };
    if record.start.is_none() || record.running == Running::Stopped {
        return act(start(record, pass));
    }
    let is_hopeless = learner_is_late(pass, leader, record) || is_misprovisioned(pass, record);
    let late = is_hopeless.then(|| Decision::act(mark(record, leader, RetireReason::Abandoned)));
    match still_behind(pass, leader, record, id) {
        Some(waiting) => {
            // A learner counts for nothing yet, so a spec that was corrected is taken at once. While nobody knows when it will run, the
            // others go on, and the last concern tells of it.
            let next = fix_template(pass, record).or(late).or_else(|| vacate_node(pass, leader, record));
            next.or_else(|| (!may_never_run(pass, leader, record)).then_some(Decision::Wait(waiting)))
        }
        None => Some(match make_voter(pass, leader, record, id) {
            // The next one may be placed better.
            Decision::Wait(Waiting::DomainMajority { .. } | Waiting::PlacementUnknown { .. })
                if is_old(pass, record) || displaces_voter(pass, leader, record) =>
            {
                Decision::act(mark(record, leader, RetireReason::Abandoned))
            }
            decision => decision,
        }),
    }
}

/// Why this learner may not vote yet: it answers for itself, in this cluster, and lacks no more than a few entries.
fn still_behind(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord, id: MemberId) -> Option<Waiting> {
    let member = record.name.clone();

    let answers = pass.view.report(record).filter(|w| w.member_id == id && w.cluster_id == leader.report.cluster_id);
    match (answers, leader.lag(id)) {
        (Some(_), Some(lag)) if lag <= LAG_ENTRIES_MAX => None,
        (None, _) => Some(Waiting::MemberStarting { member, reason: ClusterView::why_down(record) }),
        (Some(_), lag) => Some(Waiting::LearnerBehind {
            member,
            entries_behind: lag.unwrap_or(leader.report.commit_index),
            entries_max: LAG_ENTRIES_MAX,
        }),
    }
}

/// Nothing of it runs, for want of a node or a quota. What else keeps it from starting may be the template, which it tries for all as
/// long as no voter runs it.
fn may_never_run(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> bool {
    // One or two voters cannot spare any: the newcomer may be what they wait for. And who leaves is no longer guarded against drains.
    let can_spare_one =
        leader.voters().count() > 2 && pass.voter_records(leader).iter().all(|r| r.retirement.is_none());
    // A node may be on its way, or a volume.
    let since_ms = record.pod.as_ref().map_or(record.created_ms, |pod| pod.created_ms);
    let lasts = pass.now_ms.saturating_sub(since_ms) > RESTART_MS_MAX;
    let is_proven = || pass.keepers(leader).iter().any(|r| runs(r, &pass.template_hash) && is_up(pass, leader, r));
    let is_refused = record.pod.is_none() && record.refused.is_some();
    can_spare_one && lasts && pass.view.is_idle(record) && (is_refused || is_unplaced(record) || is_proven())
}

/// The deadline is for learners that run and come no further, however long the way is. A pod that cannot be placed or pulled would
/// fare no better under another name, unless it is tied to where its volume is.
fn learner_is_late(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> bool {
    let runs = is_tied(record) || (record.pod.is_some() && !pass.view.is_proven_down(record));
    let idle_ms = match (pass.view.report(record), record.member_id) {
        (Some(report), _) => report.idle_ms,
        (None, id) => id.map_or(0, |id| leader.silence_ms(id)),
    };
    runs && is_old(pass, record) && idle_ms > LEARNER_DEADLINE_MS
}

/// A voter cannot be scheduled, possibly because this learner took its node.
fn displaces_voter(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, learner: &MemberRecord) -> bool {
    let stays = |r: &MemberRecord| pass.replaced.is_none_or(|replaced| replaced.record.name != r.name);
    pass.now_ms.saturating_sub(learner.created_ms) > RESTART_MS_MAX
        && pass.keepers(leader).iter().any(|r| stays(r) && is_unplaced(r))
}

fn is_old(pass: &Pass<'_>, record: &MemberRecord) -> bool {
    pass.now_ms.saturating_sub(record.created_ms) > LEARNER_DEADLINE_MS
}

/// The only voter leaves and nobody can take over: its replacement is promoted beside it, and is the one who can.
pub(crate) fn leads_alone_and_leaves(pass: &Pass<'_>, leader: ConfirmedLeader<'_>) -> bool {
    let leaving: Vec<_> = pass.voter_records(leader).into_iter().filter(|r| r.retirement.is_some()).collect();
    let wanted = pass.keepers(leader).len() < pass.cluster.replicas;
    wanted
        && !leaving.is_empty()
        && leaving.iter().all(|r| r.member_id == Some(leader.id()))
        && successor(pass, leader).is_none()
}

/// Promotes, or swaps with a voter that leaves, so that no size between is ever passed through.
fn make_voter(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord, id: MemberId) -> Decision {
    let mut leaving: Vec<_> = pass.voter_records(leader).into_iter().filter(|r| r.retirement.is_some()).collect();
    leaving.sort_by_key(|r| (r.member_id == Some(leader.id()), r.member_id.is_some_and(|id| leader.is_caught_up(id))));
    // Several may be about to go, and the new member has come to the place of one of them.
    let suits = |r: &Replaced<'_>| r.record.member_id.is_some_and(|old| crowds_domain(pass, leader, id, old).is_none());
    let replaced = pass.replaced.filter(|_| leaving.is_empty());
    let replaced = replaced.and_then(|first| replaceable(pass, leader).into_iter().find(suits).or(Some(first)));
    // Two operators may have marked one each: the new member was drawn to the place of either. The leader goes only for want of
    // another, since it must hand over first, which can fail.
    let fits = |r: &&&MemberRecord| {
        r.member_id.is_some_and(|old| old != leader.id() && crowds_domain(pass, leader, id, old).is_none())
    };
    let old =
        leaving.iter().find(fits).or(leaving.first()).copied().or(replaced.map(|r| r.record)).and_then(|r| r.member_id);
    if old == Some(leader.id()) && successor(pass, leader).is_some() {
        return pass.transfer_away(leader);
    }
    let old = old.filter(|_| !leads_alone_and_leaves(pass, leader));
    let mut after: Vec<_> = leader.voters().map(|v| v.id).filter(|v| Some(*v) != old).collect();
    after.push(id);
    if let Some(waiting) = at_risk(leader, &after, &record.name) {
        return Decision::Wait(waiting);
    }
    if let Some(waiting) = old.and_then(|old| crowds_domain(pass, leader, id, old)) {
        return Decision::Wait(waiting);
    }
    // From here on it is decided, whoever comes back: the mark says so before anything is taken away.
    if let Some(Replaced { record, reason }) = replaced {
        return Decision::act(mark(record, leader, reason));
    }
    let (name, leader_id, expect, lag_max) = (record.name.clone(), leader.id(), leader.config_at(), LAG_ENTRIES_MAX);
    Decision::act(match old {
        Some(old) => MemberStep::SwapVoter { record: name, new: id, old, leader: leader_id, expect, lag_max },
        None => MemberStep::Promote { record: name, member_id: id, leader: leader_id, expect, lag_max },
    })
}
