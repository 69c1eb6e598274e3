//! Rolls out a changed pod template. Unhealthy members are restarted first, then the followers. The leader is restarted last, after it
//! has transferred leadership.
//!
//! Each member must run the new template and catch up before the next member restarts. A bad template therefore affects only one
//! member, which recovers automatically when the spec is reverted.

use super::health::{is_up, runs};
use super::records::{is_needed_to_wake, recreate_pod};
use super::repair::pending_loss;
use crate::model::member::{MemberRecord, Running, Termination, record_ref};
use crate::model::report::{Blocked, Decision, Operation, Waiting};
use crate::model::step::{Eviction, ObjectStep};
use crate::pass::{Next, Pass, act};
use crate::view::{ClusterView, ConfirmedLeader, quorum};

/// With at most this many voters, restarting a member interrupts service. A user who edits the spec is assumed to accept that
/// interruption.
const SIZE_WITHOUT_MARGIN: usize = 2;

pub(crate) fn roll(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    // Skip members whose volume or StatefulSet was deleted. A restart would destroy their data, so they are replaced instead.
    let members: Vec<_> =
        pass.kept_voters(leader).into_iter().filter(|r| pending_loss(pass, leader, r).is_none()).collect();
    let works = members.iter().any(|r| runs(r, &pass.template_hash) && is_up(pass, leader, r));
    let healed = heal(pass, &members, works);
    if healed.is_some() {
        return healed;
    }
    let outdated: Vec<_> = members.iter().copied().filter(|r| r.template_hash != pass.template_hash).collect();
    for record in members.iter().copied().filter(|r| r.template_hash == pass.template_hash) {
        if !runs(record, &pass.template_hash)
            && record.pod.as_ref().is_some_and(|p| p.template_hash != pass.template_hash)
        {
            pass.operate(Operation::Upgrade, Some(&record.name));
            return Some(restart(pass, leader, record));
        }
        let proven = runs(record, &pass.template_hash) && is_up(pass, leader, record);
        if pass.is_fenced(record) && record.running == Running::Stopped {
            // This member is kept stopped (fenced), and only one voter may be down at a time, so the rolling update must wait.
            if let Some(next) = outdated.first() {
                pass.operate(Operation::Upgrade, Some(&next.name));
                let (member, other) = (next.name.clone(), record.name.clone());
                return Some(Decision::Wait(Waiting::OneAtATime { member, other }));
            }
            continue;
        }
        if !proven && !outdated.is_empty() {
            pass.operate(Operation::Upgrade, Some(&record.name));
            return Some(canary(record));
        }
    }
    let rank = |r: &&MemberRecord| (r.member_id == Some(leader.id()), is_up(pass, leader, r), r.name.clone());
    let record = outdated.into_iter().min_by_key(rank)?;
    pass.operate(Operation::Upgrade, Some(&record.name));
    let clear = may_go_down(pass, leader, record);
    clear.or_else(|| {
        act(ObjectStep::ApplyTemplate { record: record_ref(record), template_hash: pass.template_hash.clone() })
    })
}

/// Returns the decision to take while the first member on the new template is not caught up yet, or cannot start.
fn canary(record: &MemberRecord) -> Decision {
    let reason = ClusterView::why_down(record);
    let member = record.name.clone();
    if ClusterView::refusal(record).is_some() {
        Decision::Blocked(Blocked::CanaryFailed { member, reason })
    } else if ClusterView::is_ending(record) {
        Decision::Wait(Waiting::PodStopping { member })
    } else {
        Decision::Wait(Waiting::MemberStarting { member, reason })
    }
}

pub(crate) fn restart(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> Decision {
    if let Some(hold) = may_go_down(pass, leader, record) {
        return hold;
    }
    let Some(pod) = record.pod.as_ref().filter(|p| p.termination == Termination::No) else {
        return Decision::Wait(Waiting::PodStopping { member: record.name.clone() });
    };
    let small = leader.voters().count() <= SIZE_WITHOUT_MARGIN;
    let evict = if small || !is_up(pass, leader, record) { Eviction::Delete } else { Eviction::Evict };
    Decision::act(ObjectStep::RestartMember { record: record_ref(record), pod_uid: pod.uid.clone(), evict })
}

/// Returns the step or wait that must precede stopping this member, or `None` if it may be stopped now.
///
/// A member that is not caught up may be restarted if the other voters form a caught-up quorum, or if the member's process is not
/// running.
fn may_go_down(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> Option<Decision> {
    let voters = leader.voters().count();
    let caught_up = leader.caught_up_count();
    let counted = record.member_id.is_some_and(|id| leader.is_caught_up(id));
    let needed = match counted {
        false if pass.view.is_idle(record) => 0,
        false => quorum(voters),
        true if voters <= SIZE_WITHOUT_MARGIN => voters,
        true => quorum(voters) + 1,
    };
    if caught_up < needed {
        return Some(Decision::Wait(Waiting::NoMargin { member: record.name.clone(), caught_up, needed }));
    }
    let leads = record.member_id == Some(leader.id());
    (leads && voters > 1).then(|| pass.transfer_away(leader))
}

/// Updates a member to the current pod template. This is used for members on which no quorum depends, such as a learner, or the first
/// member before it has bootstrapped the cluster.
pub(crate) fn fix_template(pass: &Pass<'_>, record: &MemberRecord) -> Next {
    if record.template_hash != pass.template_hash {
        return act(ObjectStep::ApplyTemplate {
            record: record_ref(record),
            template_hash: pass.template_hash.clone(),
        });
    }
    let pod =
        record.pod.as_ref().filter(|p| p.template_hash != pass.template_hash && p.termination == Termination::No)?;
    recreate_pod(record, pod)
}

/// Applies the pod template updates that do not interrupt a running member. If a member's pod already runs the current template but its
/// StatefulSet has another template, the StatefulSet is reverted. `works` means that members are known to start with the current
/// template. In that case, members whose process is not running are updated to that template too.
fn heal(pass: &mut Pass<'_>, members: &[&MemberRecord], works: bool) -> Next {
    let is_taken_back = |r: &MemberRecord| r.template_hash != pass.template_hash && runs(r, &pass.template_hash);
    let may = |r: &&&MemberRecord| is_taken_back(r) || (works && r.running == Running::Started && pass.view.is_idle(r));
    let healed = members.iter().filter(may).find_map(|r| Some((&r.name, fix_template(pass, r)?)));
    healed.map(|(member, decision)| {
        pass.operate(Operation::Upgrade, Some(member));
        decision
    })
}

/// Updates the pod template while there is no leader, but only on members that are not running. An untested template is tried on one
/// member first. The template counts as working once any member has started with it, even if that member is unreachable now.
pub(crate) fn heal_without_leader(pass: &mut Pass<'_>) -> Next {
    let stays = |r: &&MemberRecord| r.retirement.is_none() || is_needed_to_wake(pass, r);
    let members: Vec<_> = pass.records().into_iter().filter(stays).collect();
    let wanted = &pass.template_hash;
    let is_silent = |r: &MemberRecord| pass.view.report(r).is_none();
    let came_up = |r: &MemberRecord| !is_silent(r) || r.pod.as_ref().is_some_and(|pod| pod.has_started);
    if members.iter().any(|r| runs(r, wanted) && came_up(r)) {
        return heal(pass, &members, true);
    }
    let has_it = |r: &&MemberRecord| r.template_hash == *wanted && is_silent(r);
    let is_tried = |r: &MemberRecord| r.pod.as_ref().is_none_or(|pod| pod.template_hash == *wanted);
    let begun: Vec<_> = members.iter().copied().filter(has_it).collect();
    if begun.iter().any(|r| is_tried(r)) {
        return None;
    }
    heal(pass, if begun.is_empty() { &members } else { &begun }, true)
}
