//! Who is in, who comes, who leaves.
//!
//! Add: record, volume -> learner -> start -> caught up -> voter. Remove: mark -> leadership away -> out of the configuration
//! (committed) -> stop -> pod gone -> volume -> record. Replace: the new one caught up as a learner, then one joint change. Each
//! arrow is a new observation. Counts never remove anybody: a durable mark on a record does, and it names the member's id.

use std::cmp::Reverse;

use quorate_api::{ChangePolicy, DataOrigin, ReclaimPolicy, names};

use crate::observation::{
    Deletion, MemberId, MemberRecord, MemberReport, RetireReason, Retirement, Running, StartAs, Termination,
    UNSCHEDULABLE, VOLUME_ELSEWHERE, Volume,
};
use crate::placement::{crowds_domain, vacate_node};
use crate::planner::{Next, Pass, act, record_ref, volume_ref};
use crate::repair::{RESTART_MS_MAX, Replaced, doomed, is_coming_back, replaceable, replaced};
use crate::report::{Blocked, Decision, Operation, Waiting};
use crate::rollout::{fix_template, is_up, runs};
use crate::step::{MemberStep, ObjectStep, RecordFor};
use crate::view::{ClusterView, ConfirmedLeader, DiskState, LAG_ENTRIES_MAX, quorum};
use crate::volumes::{cannot_expand, is_misprovisioned};

/// A learner that runs and came no further for this long is dropped, in milliseconds.
pub const LEARNER_DEADLINE_MS: u64 = 600_000;
/// A pod that is younger is a newcomer, to whom leadership goes only for want of another.
const NEWCOMER_MS: u64 = 10_000;

/// Members of ours that were stopped, by hand or all together, or whose record came back, run again. Their disk knows who they
/// are.
pub(crate) fn start_stopped(pass: &mut Pass<'_>) -> Next {
    for record in pass.view.records.values() {
        let stays = record.deletion == Deletion::No && (record.retirement.is_none() || is_needed_to_wake(pass, record));
        if record.start == Some(StartAs::Seed) && record.running == Running::Stopped && stays {
            // Not sealed, so never activated: it may found its cluster again, nobody was promised anything.
            if pass.view.disk(record) == DiskState::Sound {
                return act(start_as(record, pass, StartAs::Seed));
            }
        }
        let (Some(StartAs::Member), Running::Stopped, true) = (record.start, record.running, stays) else { continue };
        let stray = pass.view.observed.volumes.iter().find(|v| v.record == record.name && v.deletion == Deletion::No);
        if let (None, Some(volume)) = (pass.view.volume(record), stray) {
            return act(ObjectStep::AdoptVolume { record: record_ref(record), volume: volume_ref(volume) });
        }
        if pass.view.disk(record) == DiskState::Sound && !pass.is_fenced(record) {
            return act(start(record, pass));
        }
    }
    None
}

/// A member that leaves votes until its removal is committed: without a leader, it may be what the quorum lacks.
pub(crate) fn is_needed_to_wake(pass: &Pass<'_>, record: &MemberRecord) -> bool {
    let votes_still =
        |report: &MemberReport| report.members.iter().any(|m| Some(m.id) == record.member_id && !m.is_learner);
    let votes = match pass.view.configuration() {
        Some(report) => votes_still(report),
        None => true,
    };
    record.member_id.is_some() && votes && pass.view.leader.is_none()
}

fn start(record: &MemberRecord, pass: &Pass<'_>) -> ObjectStep {
    start_as(record, pass, StartAs::Member)
}

fn start_as(record: &MemberRecord, pass: &Pass<'_>, start: StartAs) -> ObjectStep {
    ObjectStep::StartMember {
        record: record_ref(record),
        start,
        member_id: record.member_id,
        template_hash: pass.template_hash.clone(),
    }
}

/// Writes ids down as soon as the committed configuration gives them.
pub(crate) fn record_ids(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    for record in pass.records().into_iter().filter(|r| r.member_id.is_none()) {
        let mut named = leader.report.members.iter().filter(|m| m.name == record.name && !m.is_outgoing);
        match (named.next(), named.next()) {
            (Some(_), Some(_)) => {
                return Some(Decision::Blocked(Blocked::AmbiguousMember { name: record.name.clone() }));
            }
            (Some(member), None) => {
                let seed = record.start == Some(StartAs::Seed);
                pass.operate(if seed { Operation::Bootstrap } else { Operation::ScaleOut }, Some(&record.name));
                return act(ObjectStep::RecordMemberId { record: record_ref(record), member_id: member.id });
            }
            (None, _) => {}
        }
    }
    None
}

/// A member of ours without a record gets it back; a foreign one is reported and left alone.
pub(crate) fn restore_records(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    for member in leader.report.members.iter().filter(|m| !m.is_outgoing) {
        if pass.record_of(member.id).is_some() {
            continue;
        }
        let ours = names::is_member_of(&pass.cluster.identity.name, &member.name);
        if ours && !pass.view.records.contains_key(member.name.as_str()) {
            return act(ObjectStep::CreateMember {
                name: member.name.clone(),
                template_hash: pass.template_hash.clone(),
                purpose: RecordFor::Returning(member.id),
            });
        }
        pass.report.foreign.push(member.id);
    }
    None
}

/// Nobody leads, and of some members only their volumes are left, which know whose they are. They get their records back: without
/// them there may never be a quorum. None of them can found a cluster, or vote with less than it once had.
pub(crate) fn remember(pass: &mut Pass<'_>) -> Next {
    if pass.view.observed.objects.bootstrapped.is_none() && pass.cluster.identity.origin != DataOrigin::Volumes {
        return None;
    }
    let told = pass.view.configuration();
    let is_theirs =
        |name: &str| names::is_member_of(&pass.cluster.identity.name, name) && !pass.view.records.contains_key(name);
    let left = pass.view.observed.volumes.iter().filter(|v| v.deletion == Deletion::No && is_theirs(&v.record));
    // Who is not of the newest configuration that anybody tells of has left.
    let purpose = |name: &str| match told {
        Some(report) => report.members.iter().find(|m| m.name == name).map(|m| RecordFor::Returning(m.id)),
        None => Some(RecordFor::Remembered),
    };
    let (name, purpose) =
        left.filter_map(|v| Some((v.record.clone(), purpose(&v.record)?))).min_by_key(|(name, _)| name.clone())?;
    act(ObjectStep::CreateMember { name, template_hash: pass.template_hash.clone(), purpose })
}

/// Marks who must go whatever the spec says: lost, deleted by hand, removed by hand. A mark takes a voter out of the disruption
/// budget, so one that serves gets it only when another has what it has: see `repair`.
pub(crate) fn mark_leavers(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    for record in pass.records().into_iter().filter(|r| r.retirement.is_none()) {
        let in_configuration = record.member_id.map(|id| leader.report.members.iter().any(|m| m.id == id));
        if doomed(pass, leader, record).is_some() {
            continue;
        }
        let reason = match in_configuration {
            Some(false) => RetireReason::RemovedByHand,
            _ if record.deletion == Deletion::Requested => RetireReason::RecordDeleted,
            Some(true) if pass.view.disk(record) == DiskState::Lost => RetireReason::Lost,
            Some(true) | None => continue,
        };
        let replaced = reason != RetireReason::RemovedByHand;
        pass.operate(if replaced { Operation::ReplaceMember } else { Operation::ScaleIn }, Some(&record.name));
        return act(mark(record, leader, reason));
    }
    replace_asked(pass, leader)
}

/// A member that is to be replaced at a person's wish; one at a time, for each may cost a transfer of leadership.
fn replace_asked(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    if is_anybody_leaving(pass, leader) {
        return None;
    }
    let asked = |r: &&MemberRecord| {
        let id = r.member_id.filter(|id| leader.member(*id).is_some()).map(|id| id.to_string());
        id.is_some() && id.as_ref() == pass.cluster.asked.replaced.get(&r.name)
    };
    let record = pass.records().into_iter().find(asked)?;
    pass.operate(Operation::ReplaceMember, Some(&record.name));
    act(mark(record, leader, RetireReason::Requested))
}

/// Somebody is marked, and still inside or about to end. Who is out, and whose pod hangs on a node that does not answer or whose volume
/// does not go, holds up nobody.
fn is_anybody_leaving(pass: &Pass<'_>, leader: ConfirmedLeader<'_>) -> bool {
    let is_inside = |r: &MemberRecord| r.member_id.is_some_and(|id| leader.report.members.iter().any(|m| m.id == id));
    let ends = |r: &MemberRecord| r.pod.is_some() && !ClusterView::hangs(r, pass.now_ms);
    pass.view.records.values().any(|r| r.retirement.is_some() && (is_inside(r) || ends(r)))
}

/// Volumes that are larger than wanted, or of another class, are left by replacing their members: one at a time, leader last.
pub(crate) fn move_volumes(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    let storage = &pass.cluster.storage;
    if storage.change != ChangePolicy::Replace {
        return None;
    }
    if is_anybody_leaving(pass, leader) {
        return None;
    }
    // Who comes cannot start, and another who comes may fare no better.
    if pass.replaced.is_some() || pass.keepers(leader).len() < pass.cluster.replicas {
        return None;
    }
    // Whoever made a volume larger than the spec asked for wanted it so.
    let asked_bytes = |v: &Volume| v.asked_bytes.unwrap_or(v.size_bytes);
    let is_wrong = |r: &&MemberRecord| {
        let volume = pass.view.volume(r);
        volume.is_some_and(|v| {
            asked_bytes(v) > storage.size_bytes
                || cannot_expand(pass, v)
                || (storage.class.is_some() && v.class != storage.class)
        })
    };
    let rank = |r: &&MemberRecord| (r.member_id == Some(leader.id()), r.name.clone());
    let record = pass.keepers(leader).into_iter().filter(is_wrong).min_by_key(rank)?;
    pass.operate(Operation::ReplaceMember, Some(&record.name));
    act(mark(record, leader, RetireReason::VolumeChange))
}

pub(crate) fn mark(record: &MemberRecord, leader: ConfirmedLeader<'_>, reason: RetireReason) -> ObjectStep {
    ObjectStep::MarkRetiring {
        record: record_ref(record),
        member_id: record.member_id,
        config_at: leader.config_at(),
        reason,
    }
}

/// Takes down what belongs to members that are committed to be out.
pub(crate) fn clean_up_removed(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    for record in pass.records().into_iter().filter(|r| r.retirement.is_some()) {
        let inside = leader.report.members.iter().any(|m| record.member_id == Some(m.id) || record.name == m.name);
        if inside {
            continue;
        }
        match clean_up(pass, record) {
            Some(Decision::Act(step)) if pass.is_put_off(&step) => {}
            None => {}
            decision => {
                pass.operate(Operation::ScaleIn, Some(&record.name));
                return decision;
            }
        }
    }
    None
}

/// Stop -> pod gone -> volume -> record. What takes long is set aside.
pub(crate) fn clean_up(pass: &mut Pass<'_>, record: &MemberRecord) -> Next {
    let member = || record.name.clone();
    if record.running == Running::Started && record.deletion == Deletion::No {
        return act(ObjectStep::StopMember { record: record_ref(record) });
    }
    if let Some(pod) = &record.pod {
        // The controller of a record under deletion no longer heeds `replicas: 0`.
        if record.deletion == Deletion::Requested && pod.termination == Termination::No {
            return act(ObjectStep::DeletePod { record: record_ref(record), pod_uid: pod.uid.clone() });
        }
        let waiting = Waiting::PodStopping { member: member() };
        // The cluster lacks nothing while it hangs, and is not held to be busy for as long as a dead node is there.
        if ClusterView::hangs(record, pass.now_ms) {
            pass.report.notes.push(format!("{waiting}: its node does not answer"));
        } else {
            pass.aside.push(waiting);
        }
        return None;
    }
    match pass.view.volume(record) {
        Some(volume) if volume.deletion == Deletion::Requested => {
            pass.aside.push(Waiting::VolumeDeleting { member: member() });
            None
        }
        // A volume that never had a process, or whose member never had everything, holds nothing worth keeping.
        Some(volume) if is_worthless(record) || pass.cluster.storage.removed_member == ReclaimPolicy::Delete => {
            act(ObjectStep::DeleteVolume { volume: volume_ref(volume) })
        }
        Some(volume) => act(ObjectStep::ReleaseVolume { volume: volume_ref(volume) }),
        None => act(ObjectStep::DeleteRecord { record: record_ref(record) }),
    }
}

fn is_worthless(record: &MemberRecord) -> bool {
    let is_abandoned = |retirement: &Retirement| retirement.reason == RetireReason::Abandoned;
    record.start.is_none() || record.retirement.as_ref().is_some_and(is_abandoned)
}

/// Takes marked members out of the configuration, unless a replacement is still to come for a voter.
pub(crate) fn remove_retiring(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    let enough = pass.keepers(leader).len() >= pass.cluster.replicas;
    for record in pass.records().into_iter().filter(|r| r.retirement.is_some()) {
        let Some(member) = record.member_id.and_then(|id| leader.member(id)) else { continue };
        if member.is_learner {
            pass.operate(Operation::ScaleIn, Some(&record.name));
            return act(removal(record, member.id, leader));
        }
        if enough {
            pass.operate(Operation::ScaleIn, Some(&record.name));
            return Some(remove_voter(pass, leader, record, member.id));
        }
    }
    None
}

fn removal(record: &MemberRecord, member_id: MemberId, leader: ConfirmedLeader<'_>) -> MemberStep {
    MemberStep::RemoveMember { name: record.name.clone(), member_id, leader: leader.id(), expect: leader.config_at() }
}

fn remove_voter(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord, id: MemberId) -> Decision {
    if leader.id() == id {
        return pass.transfer_away(leader);
    }
    let left: Vec<_> = leader.voters().filter(|v| v.id != id).map(|v| v.id).collect();
    match at_risk(leader, &left, &record.name) {
        Some(waiting) => Decision::Wait(waiting),
        None => Decision::act(removal(record, id, leader)),
    }
}

/// A membership change needs a live, caught-up majority of both configurations: the old one commits it, the new one goes on.
fn at_risk(leader: ConfirmedLeader<'_>, after: &[MemberId], member: &str) -> Option<Waiting> {
    let caught_up_after = after.iter().filter(|id| leader.is_caught_up(**id)).count();
    let now = leader.caught_up_count() >= quorum(leader.voters().count());
    (!now || caught_up_after < quorum(after.len())).then(|| Waiting::QuorumAtRisk {
        member: member.to_owned(),
        caught_up_after,
        quorum_after: quorum(after.len()),
    })
}

/// Who leads next: caught up, staying; if there is a choice on the newest template, then no newcomer, then furthest.
pub(crate) fn successor(pass: &Pass<'_>, leader: ConfirmedLeader<'_>) -> Option<MemberId> {
    let staying = |r: &&MemberRecord| {
        let able = r.member_id.is_some_and(|id| id != leader.id() && leader.is_caught_up(id));
        able && pass.view.report(r).is_some() && !pass.is_fenced(r)
    };
    let rank = |r: &&MemberRecord| {
        let newest = r.pod.as_ref().is_some_and(|p| p.template_hash == pass.template_hash);
        // One that came a moment ago has cold caches and connections that are still being made.
        let is_experienced = r.pod.as_ref().is_some_and(|p| pass.now_ms.saturating_sub(p.created_ms) >= NEWCOMER_MS);
        (newest, is_experienced, r.member_id.map_or(0, |id| leader.matched(id)), Reverse(r.name.clone()))
    };
    pass.keepers(leader).into_iter().filter(staying).max_by_key(rank)?.member_id
}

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

pub(crate) fn is_unplaced(record: &MemberRecord) -> bool {
    let reason = record.pod.as_ref().and_then(|pod| pod.waiting_reason.as_deref());
    reason == Some(UNSCHEDULABLE) || is_tied(record)
}

/// Its volume keeps it from nodes that may have room. Another one may be made elsewhere.
fn is_tied(record: &MemberRecord) -> bool {
    record.pod.as_ref().is_some_and(|pod| pod.waiting_reason.as_deref() == Some(VOLUME_ELSEWHERE))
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

/// A voter that is down already, or cannot stay, goes before anything else is rolled: it may be why nothing else can. One that the
/// roll itself took down comes back, and is no reason to change the order.
pub(crate) fn shrink_down(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    let is_lost = |r: &MemberRecord| is_down(leader, r) && !is_coming_back(pass, leader, r);
    let victim = victim(pass, leader, |r| is_lost(r) || doomed(pass, leader, r).is_some())?;
    take_out(pass, leader, victim)
}

/// Marks one voter to leave when there are more than wanted.
pub(crate) fn shrink(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    let victim = victim(pass, leader, |_| true)?;
    take_out(pass, leader, victim)
}

fn take_out(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>, victim: &MemberRecord) -> Next {
    pass.operate(Operation::ScaleIn, Some(&victim.name));
    act(mark(victim, leader, RetireReason::ScaleIn))
}

fn is_down(leader: ConfirmedLeader<'_>, record: &MemberRecord) -> bool {
    record.member_id.is_some_and(|id| !leader.is_caught_up(id))
}

/// Down first, then who cannot stay, then from the most crowded zone, then the newest; the leader last.
fn victim<'a>(
    pass: &Pass<'a>,
    leader: ConfirmedLeader<'_>,
    may_go: impl Fn(&MemberRecord) -> bool,
) -> Option<&'a MemberRecord> {
    let keepers = pass.keepers(leader);
    let zone = |r: &MemberRecord| r.pod.as_ref().and_then(|p| p.zone.clone());
    let crowd =
        |r: &MemberRecord| zone(r).map_or(0, |z| keepers.iter().filter(|k| zone(k).as_ref() == Some(&z)).count());
    let rank = |r: &&MemberRecord| {
        let is_doomed = doomed(pass, leader, r).is_some();
        (r.member_id != Some(leader.id()), is_down(leader, r), is_doomed, crowd(r), r.created_ms, r.name.clone())
    };
    let too_many = keepers.len() > pass.cluster.replicas;
    too_many.then(|| keepers.iter().copied().filter(|r| may_go(r)).max_by_key(rank))?
}
