//! Prevents a member replacement from giving one failure domain a majority of the voters, and finds a better node for a
//! learner that would.

use quorate_api::FailureDomainKey;
use quorate_member::replication::FAILURE_DOMAIN;

use super::health::{LEARNER_DEADLINE_MS, is_unplaced};
use super::node_fit::{mismatch, untolerated_taint};
use super::repair::RESTART_MS_MAX;
use crate::model::host::{ComputeAmounts, MemberHost};
use crate::model::member::{MemberId, MemberRecord};
use crate::model::observation::ReadyNode;
use crate::model::report::Waiting;
use crate::pass::Pass;
use crate::topology::{VoterPlace, builds_majority, domain_of, is_no_worse};
use crate::view::{ConfirmedLeader, quorum};

/// Returns the failure domain in which the member last ran, at the widest configured level (for example, its zone). The
/// domain is stored in the cluster settings, so it is known even while the member has no node.
pub(crate) fn recorded_domain<'a>(leader: ConfirmedLeader<'a>, id: MemberId) -> Option<&'a str> {
    leader.report.settings.as_ref()?.get(&format!("{FAILURE_DOMAIN}{id}")).map(String::as_str)
}

/// Whether `learner` runs in the failure domain where `voter` last ran, or either domain is unknown.
pub(crate) fn may_share_domain(
    pass: &Pass<'_>,
    leader: ConfirmedLeader<'_>,
    learner: &MemberRecord,
    voter: &MemberRecord,
) -> bool {
    let current = pass.cluster.domains.iter().find_map(|key| domain_of(learner.pod.as_ref()?, *key));
    let recorded = voter.member_id.and_then(|id| recorded_domain(leader, id));
    current.zip(recorded).is_none_or(|(current, recorded)| current == recorded)
}

/// Reports a failure domain that would gain a majority of the voters if `new` replaced `old`, either now or after all
/// voters that are marked for removal have left.
pub(crate) fn crowds_domain(
    pass: &Pass<'_>,
    leader: ConfirmedLeader<'_>,
    new: MemberId,
    old: MemberId,
) -> Option<Waiting> {
    crowds_domain_from(pass, leader, Joiner { id: new, moved_to: None }, old)
}

/// A learner, either where it runs or on a node to which it might move.
#[derive(Clone, Copy)]
struct Joiner<'a> {
    id: MemberId,
    moved_to: Option<&'a MemberHost>,
}

/// Returns a node on which a new learner could replace an outgoing voter without giving a failure domain a majority.
///
/// The scheduler has passed over a node that was ready before it placed `learner`. That node may have been cordoned,
/// but it may also be full, so it counts only after `RESTART_MS_MAX`. This limits how often the data is copied again.
pub(crate) fn better_node<'a>(pass: &Pass<'a>, leader: ConfirmedLeader<'_>, learner: &MemberRecord) -> Option<&'a str> {
    let id = learner.member_id?;
    let pod = learner.pod.as_ref()?;
    let is_settled = pass.now_ms.saturating_sub(learner.created_ms) > RESTART_MS_MAX;
    let is_due = |node: &ReadyNode| is_settled || pod.scheduled_ms.is_some_and(|at_ms| node.ready_ms > at_ms);
    let marked = pass.voter_records(leader).into_iter().filter(|record| record.retirement.is_some());
    let outgoing: Vec<MemberId> =
        marked.chain(pass.replaced.map(|replaced| replaced.record)).filter_map(|record| record.member_id).collect();
    let spreads_voters = |host: &MemberHost| {
        // A node without a zone label may be in the crowded zone.
        let is_located = |key: &FailureDomainKey| domain_of(pod, *key).is_none() || host_domain(host, *key).is_some();
        let moved = Joiner { id, moved_to: Some(host) };
        pass.cluster.domains.iter().all(is_located)
            && outgoing.iter().any(|old| crowds_domain_from(pass, leader, moved, *old).is_none())
    };
    let is_better = |node: &&ReadyNode| is_due(node) && admits(pass, learner, &node.host) && spreads_voters(&node.host);
    pass.view.observed.ready_nodes.iter().find(is_better).map(|node| node.host.node.as_str())
}

/// Whether the labels, taints and size of the node allow a pod like that of `learner`.
fn admits(pass: &Pass<'_>, learner: &MemberRecord, host: &MemberHost) -> bool {
    let admitted = pass.view.observed.hosts.get(&learner.name).map_or(&[][..], |current| &current.tolerations);
    let tolerations = [&pass.cluster.pods.tolerations[..], admitted].concat();
    let requests = ComputeAmounts::requested(&pass.cluster.requests, &pass.cluster.limits);
    mismatch(&pass.cluster.pods, "", host).is_none()
        && untolerated_taint(&tolerations, host).is_none()
        && host.capacity.is_none_or(|capacity| requests.fits_in(capacity))
}

fn host_domain(host: &MemberHost, key: FailureDomainKey) -> Option<&str> {
    match key {
        FailureDomainKey::Zone => host.labels.as_ref()?.get(key.as_str()).map(String::as_str),
        FailureDomainKey::Hostname => Some(&host.node),
    }
}

fn crowds_domain_from(
    pass: &Pass<'_>,
    leader: ConfirmedLeader<'_>,
    joiner: Joiner<'_>,
    old: MemberId,
) -> Option<Waiting> {
    let new = joiner.id;
    let voters = || leader.voters().map(|v| v.id);
    let swapped: Vec<MemberId> = voters().filter(|id| *id != old).chain([new]).collect();
    let leaves = |id: &MemberId| pass.record_of(*id).is_some_and(|r| r.retirement.is_some());
    let stay: Vec<MemberId> = voters().filter(|id| *id != old && !leaves(id)).chain([new]).collect();
    // Check the final placement of the voters only if this is the last new member. While more members remain to be
    // added, the final placement is unknown.
    let kept_voters = pass.kept_voters(leader).into_iter().filter(|r| r.member_id != Some(old));
    let is_last = kept_voters.count() + 1 >= pass.cluster.replicas;
    crowded_after(pass, leader, joiner, &swapped)
        .or_else(|| is_last.then(|| crowded_after(pass, leader, joiner, &stay)).flatten())
}

fn crowded_after(
    pass: &Pass<'_>,
    leader: ConfirmedLeader<'_>,
    joiner: Joiner<'_>,
    after: &[MemberId],
) -> Option<Waiting> {
    let new = joiner.id;
    let before: Vec<MemberId> = leader.voters().map(|v| v.id).collect();
    let record = pass.record_of(new)?;
    let member = &record.name;
    let retry_ms = record.created_ms.saturating_add(LEARNER_DEADLINE_MS);
    let current = |id: MemberId, key| match joiner.moved_to {
        Some(host) if id == new => host_domain(host, key),
        _ => domain_of(pass.record_of(id)?.pod.as_ref()?, key),
    };
    let widest = pass.cluster.domains.iter().copied().find(|key| current(new, *key).is_some())?;
    let known = |id: MemberId, key| current(id, key).or_else(|| recorded_domain(leader, id).filter(|_| key == widest));
    let is_growing = before.len() < pass.cluster.replicas;
    pass.cluster.domains.iter().copied().find_map(|key| {
        // Assume that the member `beside`, if any, is in the same failure domain as the new member.
        let majority = |beside: Option<MemberId>| {
            let place = |id: &MemberId| VoterPlace {
                domain: known(if Some(*id) == beside { new } else { *id }, key),
                is_caught_up: true,
            };
            let places = |ids: &[MemberId]| ids.iter().map(place).collect::<Vec<_>>();
            let (before, after) = (places(&before), places(after));
            // A scale-out passes through sizes at which some domain must hold a majority, such as four voters in three
            // zones. Which domain holds it makes no difference.
            builds_majority(&before, &after).filter(|_| !(is_growing && is_no_worse(&before, &after)))
        };
        if let Some((domain, inside)) = majority(None) {
            let inside_max = after.len() - quorum(after.len());
            return Some(Waiting::DomainMajority {
                member: member.clone(),
                domain: domain.to_owned(),
                inside,
                inside_max,
                retry_ms,
            });
        }
        let may_return_beside = |id: &MemberId| {
            after.contains(id)
                && known(*id, key).is_none()
                && leader.silence_ms(*id) < LEARNER_DEADLINE_MS
                && known(*id, widest).is_none_or(|domain| Some(domain) == known(new, widest))
                && majority(Some(*id)).is_some()
        };
        let mut unscheduled =
            pass.kept_voters(leader).into_iter().filter(|record| record.pod.is_none() || is_unplaced(record));
        let other = unscheduled.find(|record| record.member_id.as_ref().is_some_and(may_return_beside))?;
        Some(Waiting::PlacementUnknown { member: member.clone(), other: other.name.clone(), retry_ms })
    })
}
