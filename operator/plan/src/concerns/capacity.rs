//! Decides which member takes priority when existing voters and a new member compete for a node or for resource quota.
//!
//! An existing voter has priority. No learner starts while a voter's pod is unscheduled, and a learner that may have
//! taken the voter's node or quota is removed. The exception is a voter that is being replaced: if there is no spare
//! node, that voter is stopped to free its node for the learner. The voter is restarted if the learner still cannot
//! run.
//!
//! - With required anti-affinity and no spare node, the operator stops the outgoing member after 15
//!   s to free its node. This needs at least three voters, with all others caught up. If the
//!   learner cannot run within two minutes, the operator starts an intact outgoing member again,
//!   and retries after ten minutes.
//! - An unscheduled voter has priority over a learner for nodes and pod quota, for ten minutes or a
//!   shorter `replaceUnhealthyAfter`.
//! - A replacement never gives one zone or node a new majority. It waits with `DomainMajority`, and
//!   the operator retries placement after ten minutes. While a cluster has fewer voters than
//!   `replicas`, an existing majority may move to another zone or node.

use quorate_api::PodAntiAffinity;

use super::health::{LEARNER_DEADLINE_MS, is_bound_to_nodes, is_unplaced};
use super::node_fit::could_hand_over_node;
use super::placement::{may_share_domain, recorded_domain};
use super::records::{recreate_pod, start};
use super::removal::{abandon, mark};
use super::repair::RESTART_MS_MAX;
use crate::model::member::{Deletion, MemberRecord, Pod, RetireReason, Running, Termination, record_ref};
use crate::model::pod_fault::RefusalCause;
use crate::model::report::{Decision, Operation, Waiting};
use crate::model::step::ObjectStep;
use crate::pass::{Next, Pass, act};
use crate::view::{ClusterView, ConfirmedLeader, DiskState};

/// How long the scheduler may search for a spare node before another member must release its node.
const SPARE_NODE_WAIT_MS: u64 = 15_000;
/// A voter is stopped to free its node for a learner only if the learner's pod is at most this old. The limit gives the
/// voter time to terminate before the age of the learner's pod reaches `RESTART_MS_MAX`, at which point the learner
/// counts as failed.
const VACATE_UNTIL_MS: u64 = 75_000;
/// Maximum time from when a member releases its node until its next pod is created. It equals one termination grace
/// period.
const HANDOVER_MS: u64 = 30_000;

fn age_ms(pass: &Pass<'_>, pod: &Pod) -> u64 {
    pass.now_ms.saturating_sub(pod.created_ms)
}

fn silence_ms(leader: ConfirmedLeader<'_>, record: &MemberRecord) -> u64 {
    record.member_id.map_or(0, |id| leader.silence_ms(id))
}

/// The time since the operator stopped this outgoing voter, if that is recorded. The voter may have been silent for
/// longer.
fn stopped_for_ms(pass: &Pass<'_>, voter: &MemberRecord) -> Option<u64> {
    voter.stopped_ms.filter(|_| voter.running == Running::Stopped).map(|at_ms| pass.now_ms.saturating_sub(at_ms))
}

fn exceeds_quota(record: &MemberRecord) -> bool {
    record.pod.is_none() && record.is_refused_for(RefusalCause::Quota)
}

/// Returns the voters that have their data and should be running, but whose pods lack a node or resource quota.
fn unscheduled_voters<'a>(pass: &Pass<'a>, leader: ConfirmedLeader<'_>) -> Vec<&'a MemberRecord> {
    let should_run = |r: &MemberRecord| r.running == Running::Started && pass.view.disk(r) == DiskState::Sound;
    pass.voter_records(leader).into_iter().filter(|r| should_run(r) && (is_unplaced(r) || exceeds_quota(r))).collect()
}

fn stays(pass: &Pass<'_>, voter: &MemberRecord) -> bool {
    voter.retirement.is_none() && pass.replaced.is_none_or(|replaced| replaced.record.name != voter.name)
}

/// Whether an unscheduled voter still has priority over learners. The priority expires after some time. Otherwise, a
/// voter whose node no longer exists would block the replacement of all other members.
fn has_priority(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, voter: &MemberRecord) -> bool {
    let limit_ms = pass.cluster.replace_after_ms.map_or(LEARNER_DEADLINE_MS, |ms| ms.min(LEARNER_DEADLINE_MS));
    silence_ms(leader, voter) < limit_ms
}

fn waiting_for(voter: &MemberRecord) -> Waiting {
    Waiting::VoterUnscheduled { voter: voter.name.clone(), reason: ClusterView::why_down(voter) }
}

/// Returns a reason to wait if a voter's pod is unscheduled, because no new member may start before that voter.
pub(crate) fn await_unscheduled_voter(pass: &Pass<'_>, leader: ConfirmedLeader<'_>) -> Option<Waiting> {
    let voters = pass.voter_records(leader);
    // If a removed member is about to free its node, reserve that node for an unscheduled voter, even if the voter's
    // priority over learners has expired.
    let frees_node = pass.records().into_iter().any(|r| {
        r.retirement.is_some() && r.pod.is_some() && !ClusterView::hangs(r, pass.now_ms) && !voters.contains(&r)
    });
    let goes_first = |voter: &&MemberRecord| frees_node || (stays(pass, voter) && has_priority(pass, leader, voter));
    unscheduled_voters(pass, leader).into_iter().find(goes_first).map(waiting_for)
}

/// Whether the learner may hold the node or the quota that the voter needs.
fn may_displace(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, learner: &MemberRecord, voter: &MemberRecord) -> bool {
    let Some(pod) = &learner.pod else { return false };
    let down_ms = silence_ms(leader, voter).max(voter.pod.as_ref().map_or(0, |pod| age_ms(pass, pod)));
    let came_later = |at_ms: u64| pass.now_ms.saturating_sub(at_ms) <= down_ms.saturating_add(HANDOVER_MS);
    if exceeds_quota(voter) {
        return came_later(pod.created_ms);
    }
    !is_unplaced(learner) && pod.scheduled_ms.is_some_and(came_later) && may_share_domain(pass, leader, learner, voter)
}

/// Removes a learner that may be using the node or quota that an unscheduled voter needs. First waits up to
/// `SPARE_NODE_WAIT_MS` for the voter to find another node, and does not promote the learner during that time.
pub(crate) fn yield_to_voter(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>, learner: &MemberRecord) -> Next {
    let outranks = |voter: &MemberRecord| stays(pass, voter) || (was_resumed(pass, voter) && has_failed(pass, learner));
    let voter = unscheduled_voters(pass, leader).into_iter().find(|voter| {
        outranks(voter) && has_priority(pass, leader, voter) && may_displace(pass, leader, learner, voter)
    })?;
    if silence_ms(leader, voter) < SPARE_NODE_WAIT_MS {
        return Some(Decision::Wait(waiting_for(voter)));
    }
    Some(abandon(pass, leader, learner, displacement(voter)))
}

/// Returns a reason to remove a learner before its deadline. The caller has found that the learner's failure domain
/// prevents its promotion. The learner is removed early if a voter is still unscheduled when the learner is older than
/// `RESTART_MS_MAX`.
pub(crate) fn lasting_displacement(
    pass: &Pass<'_>,
    leader: ConfirmedLeader<'_>,
    learner: &MemberRecord,
) -> Option<String> {
    let is_settled = pass.now_ms.saturating_sub(learner.created_ms) > RESTART_MS_MAX;
    unscheduled_voters(pass, leader).into_iter().find(|voter| is_settled && stays(pass, voter)).map(displacement)
}

fn displacement(voter: &MemberRecord) -> String {
    format!("the learner may be occupying the Kubernetes node or the resource quota that voter {} needs", voter.name)
}

/// Whether the time allowed for starting the learner's pod has passed, and the pod still cannot be scheduled or cannot
/// start.
fn has_failed(pass: &Pass<'_>, learner: &MemberRecord) -> bool {
    ClusterView::refusal(learner).is_some()
        && learner.pod.as_ref().is_some_and(|pod| age_ms(pass, pod) > RESTART_MS_MAX)
}

/// Whether a voter that is being replaced could serve again after it has been stopped.
fn can_resume(pass: &Pass<'_>, voter: &MemberRecord) -> bool {
    let is_intact = |reason| !matches!(reason, RetireReason::Lost | RetireReason::Unreachable);
    voter.retirement.as_ref().is_some_and(|mark| is_intact(mark.reason))
        && voter.deletion == Deletion::No
        && pass.view.disk(voter) == DiskState::Sound
        && !pass.is_fenced(voter)
}

/// Whether a voter that is being replaced was stopped to free its node for a learner, and was recently restarted. This
/// is assumed if the voter's pod was created more than `SPARE_NODE_WAIT_MS` after the voter was marked for removal.
fn was_resumed(pass: &Pass<'_>, voter: &MemberRecord) -> bool {
    let Some(pod) = &voter.pod else { return false };
    can_resume(pass, voter)
        && pod.created_ms > voter.marked_ms.saturating_add(SPARE_NODE_WAIT_MS)
        && age_ms(pass, pod) < LEARNER_DEADLINE_MS
}

/// Restarts a voter that was stopped to free its node, if no learner uses that node.
pub(crate) fn resume_outgoing(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    let is_stopped = |voter: &&MemberRecord| voter.running == Running::Stopped && can_resume(pass, voter);
    let voter = pass.voter_records(leader).into_iter().find(is_stopped)?;
    let down_ms = stopped_for_ms(pass, voter).unwrap_or_else(|| silence_ms(leader, voter));
    // A learner has no pod for a moment while its pod is recreated.
    let expects_pod = |learner: &MemberRecord| {
        learner.running == Running::Started && learner.refused.is_none() && down_ms < RESTART_MS_MAX
    };
    let may_use_node =
        |learner: &&MemberRecord| if learner.pod.is_some() { !has_failed(pass, learner) } else { expects_pod(learner) };
    if pass.joiners(leader).iter().any(may_use_node) {
        return None;
    }
    pass.operate(Operation::ReplaceMember, Some(&voter.name));
    act(start(voter, pass))
}

fn has_custom_anti_affinity(pass: &Pass<'_>) -> bool {
    let rules = pass.cluster.pods.affinity.as_ref().and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    rules.is_some_and(|rules| !rules.required_during_scheduling_ignored_during_execution.is_empty())
}

fn requires_own_node(pass: &Pass<'_>) -> bool {
    pass.cluster.apart == PodAntiAffinity::Required || has_custom_anti_affinity(pass)
}

/// Whether the scheduler refused the learner because of a departing member's pod that has since left its node. Another
/// workload can cause the same message, so this holds only for the learner's first pods.
fn has_outdated_verdict(pass: &Pass<'_>, learner: &MemberRecord, pending: &Pod) -> bool {
    let holds_node = |r: &MemberRecord| r.retirement.is_some() && r.pod.as_ref().is_some_and(|pod| pod.node.is_some());
    learner.is_refused_for(RefusalCause::AntiAffinity)
        && pending.created_ms < learner.created_ms.saturating_add(RESTART_MS_MAX)
        && !pass.records().into_iter().any(holds_node)
}

/// Whether the outgoing voter has freed its node, but the scheduler has not reconsidered the learner's older pod. If
/// only the deleted pod's anti-affinity blocked that pod, kube-scheduler can take five minutes to do so
/// (kubernetes/kubernetes#134393). A new pod is considered immediately.
fn is_waiting_for_retry(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, pending: &Pod, outgoing: &MemberRecord) -> bool {
    // The StatefulSet of a lost member creates a pod that never gets a node. It does so when the old pod is gone.
    if let Some(pod) = &outgoing.pod {
        return pod.node.is_none() && !can_resume(pass, outgoing) && pending.created_ms <= pod.created_ms;
    }
    // Without a recorded time, use the voter's silence, but only if this leader has heard from it. Otherwise each new
    // leader would recreate the pod, and so postpone the deadline at which the voter is restarted.
    let was_heard = outgoing.member_id.is_some_and(|id| leader.matched(id) > 0);
    let down_ms = stopped_for_ms(pass, outgoing).or_else(|| was_heard.then(|| silence_ms(leader, outgoing)));
    down_ms.is_some_and(|ms| ms >= SPARE_NODE_WAIT_MS && age_ms(pass, pending) > ms)
}

/// Stops the member that is being replaced, to free its node. With required anti-affinity and no spare node, its pod
/// would keep the replacement from being scheduled. The member is stopped only if all other voters are caught up and
/// form a quorum.
pub(crate) fn vacate_node(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>, successor: &MemberRecord) -> Next {
    let pending = successor.pod.as_ref().filter(|pod| pod.termination == Termination::No)?;
    if !requires_own_node(pass) || !is_unplaced(successor) || age_ms(pass, pending) < SPARE_NODE_WAIT_MS {
        return None;
    }
    let marked = pass.voter_records(leader).into_iter().find(|record| record.retirement.is_some());
    let outgoing = marked.or(pass.replaced.map(|replaced| replaced.record));
    // A new pod would postpone the restart of a voter that was stopped for this learner, or compete with it for its
    // node.
    let is_outdated =
        outgoing.is_none_or(|voter| !can_resume(pass, voter)) && has_outdated_verdict(pass, successor, pending);
    if is_outdated || outgoing.is_some_and(|voter| is_waiting_for_retry(pass, leader, pending, voter)) {
        return recreate_pod(successor, pending);
    }
    let outgoing = outgoing?;
    let pod = outgoing.pod.as_ref().filter(|pod| pod.termination == Termination::No && pod.node.is_some())?;
    let has_run = successor.member_id.is_some_and(|id| leader.matched(id) > 0 || recorded_domain(leader, id).is_some());
    if is_bound_to_nodes(successor) && has_run {
        // The learner has already run alongside the member that it replaces, so its volume is probably bound to another
        // node. Freeing the old member's node would not help.
        return Some(abandon(
            pass,
            leader,
            successor,
            "no node that can mount the learner's volume has free capacity".to_owned(),
        ));
    }
    let mut others = leader.voters().filter(|voter| Some(voter.id) != outgoing.member_id);
    if leader.voters().count() < 3 || !others.all(|voter| leader.is_caught_up(voter.id)) || was_resumed(pass, outgoing)
    {
        return None;
    }
    // A custom rule may cover a whole zone, in which the learner can find another node.
    if !has_custom_anti_affinity(pass) && !could_hand_over_node(pass, outgoing) && pass.view.report(outgoing).is_some()
    {
        return None;
    }
    if marked.is_none() {
        return act(mark(outgoing, leader, pass.replaced?.reason));
    }
    if outgoing.member_id == Some(leader.id()) {
        return Some(pass.transfer_away(leader));
    }
    let record = record_ref(outgoing);
    match (outgoing.deletion, outgoing.running) {
        (Deletion::Requested, _) => act(ObjectStep::DeletePod { record, pod_uid: pod.uid.clone() }),
        (Deletion::No, Running::Stopped) => None,
        // The replacement's startup deadline counts from the creation of its pod. If that pod is already old, recreate
        // it to restart the deadline before stopping the voter.
        (Deletion::No, Running::Started) if can_resume(pass, outgoing) && age_ms(pass, pending) > VACATE_UNTIL_MS => {
            recreate_pod(successor, pending)
        }
        (Deletion::No, Running::Started) => act(ObjectStep::StopMember { record }),
    }
}
