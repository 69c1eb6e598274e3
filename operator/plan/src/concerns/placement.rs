//! Where the successor of a member may run: it must find a node, and must not give one failure domain a majority.

use quorate_api::PodAntiAffinity;

use super::health::{LEARNER_DEADLINE_MS, is_unplaced};
use super::removal::mark;
use super::settings::FAILURE_DOMAIN;
use crate::model::member::{Deletion, MemberId, MemberRecord, Running, Termination, record_ref};
use crate::model::report::Waiting;
use crate::model::step::ObjectStep;
use crate::pass::{Next, Pass, act};
use crate::topology::{VoterPlace, builds_majority, domain_of};
use crate::view::{ConfirmedLeader, quorum};

/// How long the scheduler may look for a spare node before the outgoing member gives up its own.
const SPARE_NODE_WAIT_MS: u64 = 15_000;

/// With required anti-affinity and no spare node, the outgoing member's pod keeps its successor from being scheduled. It is stopped first,
/// provided that all other voters are caught up and form a quorum.
pub(crate) fn vacate_node(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, successor: &MemberRecord) -> Next {
    let own_rules = pass.cluster.pods.affinity.as_ref().and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let is_required = pass.cluster.apart == PodAntiAffinity::Required
        || own_rules.is_some_and(|rules| !rules.required_during_scheduling_ignored_during_execution.is_empty());
    let waited_ms = pass.now_ms.saturating_sub(successor.pod.as_ref()?.created_ms);
    if !is_required || !is_unplaced(successor) || waited_ms < SPARE_NODE_WAIT_MS {
        return None;
    }
    let marked = pass.voter_records(leader).into_iter().find(|record| record.retirement.is_some());
    let outgoing = marked.or(pass.replaced.map(|replaced| replaced.record))?;
    let pod = outgoing.pod.as_ref().filter(|pod| pod.termination == Termination::No && pod.node.is_some())?;
    let mut others = leader.voters().filter(|voter| Some(voter.id) != outgoing.member_id);
    if leader.voters().count() < 3 || !others.all(|voter| leader.is_caught_up(voter.id)) {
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
        (Deletion::No, Running::Started) => act(ObjectStep::StopMember { record }),
        (Deletion::No, Running::Stopped) => None,
    }
}

/// The domain that would get a majority of the voters if `new` took the place of `old`, or when all who leave are gone then: its
/// loss would be the cluster's.
pub(crate) fn crowds_domain(
    pass: &Pass<'_>,
    leader: ConfirmedLeader<'_>,
    new: MemberId,
    old: MemberId,
) -> Option<Waiting> {
    let voters = || leader.voters().map(|v| v.id);
    let swapped: Vec<MemberId> = voters().filter(|id| *id != old).chain([new]).collect();
    let leaves = |id: &MemberId| pass.record_of(*id).is_some_and(|r| r.retirement.is_some());
    let stay: Vec<MemberId> = voters().filter(|id| *id != old && !leaves(id)).chain([new]).collect();
    // While another newcomer is to follow, where that will be is not known.
    let keepers = pass.keepers(leader).into_iter().filter(|r| r.member_id != Some(old));
    let is_last = keepers.count() + 1 >= pass.cluster.replicas;
    crowded_after(pass, leader, new, &swapped)
        .or_else(|| is_last.then(|| crowded_after(pass, leader, new, &stay)).flatten())
}

fn crowded_after(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, new: MemberId, after: &[MemberId]) -> Option<Waiting> {
    let before: Vec<MemberId> = leader.voters().map(|v| v.id).collect();
    let member = pass.record_of(new).map(|r| r.name.clone()).unwrap_or_default();
    let current = |id: MemberId, key| domain_of(pass.record_of(id)?.pod.as_ref()?, key);
    // The settings keep each member's widest domain while its pod is missing.
    let widest = pass.cluster.domains.iter().copied().find(|key| current(new, *key).is_some())?;
    let recorded =
        |id: MemberId| leader.report.settings.as_ref()?.get(&format!("{FAILURE_DOMAIN}{id}")).map(String::as_str);
    let known = |id: MemberId, key| current(id, key).or_else(|| recorded(id).filter(|_| key == widest));
    pass.cluster.domains.iter().copied().find_map(|key| {
        // `beside` is assumed to share the new member's domain.
        let majority = |beside: Option<MemberId>| {
            let place = |id: &MemberId| VoterPlace {
                domain: known(if Some(*id) == beside { new } else { *id }, key),
                is_caught_up: true,
            };
            let places = |ids: &[MemberId]| ids.iter().map(place).collect::<Vec<_>>();
            builds_majority(&places(&before), &places(after))
        };
        if let Some((domain, inside)) = majority(None) {
            let inside_max = after.len() - quorum(after.len());
            return Some(Waiting::DomainMajority {
                member: member.clone(),
                domain: domain.to_owned(),
                inside,
                inside_max,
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
            pass.keepers(leader).into_iter().filter(|record| record.pod.is_none() || is_unplaced(record));
        let other = unscheduled.find(|record| record.member_id.as_ref().is_some_and(may_return_beside))?;
        Some(Waiting::PlacementUnknown { member: member.clone(), other: other.name.clone() })
    })
}
