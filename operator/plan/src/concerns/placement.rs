//! Prevents a member replacement from giving one failure domain a majority of the voters.

use super::health::{LEARNER_DEADLINE_MS, is_unplaced};
use quorate_member::replication::FAILURE_DOMAIN;

use crate::model::member::{MemberId, MemberRecord};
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
    let voters = || leader.voters().map(|v| v.id);
    let swapped: Vec<MemberId> = voters().filter(|id| *id != old).chain([new]).collect();
    let leaves = |id: &MemberId| pass.record_of(*id).is_some_and(|r| r.retirement.is_some());
    let stay: Vec<MemberId> = voters().filter(|id| *id != old && !leaves(id)).chain([new]).collect();
    // Check the final placement of the voters only if this is the last new member. While more members remain to be
    // added, the final placement is unknown.
    let kept_voters = pass.kept_voters(leader).into_iter().filter(|r| r.member_id != Some(old));
    let is_last = kept_voters.count() + 1 >= pass.cluster.replicas;
    crowded_after(pass, leader, new, &swapped)
        .or_else(|| is_last.then(|| crowded_after(pass, leader, new, &stay)).flatten())
}

fn crowded_after(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, new: MemberId, after: &[MemberId]) -> Option<Waiting> {
    let before: Vec<MemberId> = leader.voters().map(|v| v.id).collect();
    let member = pass.record_of(new).map(|r| r.name.clone()).unwrap_or_default();
    let current = |id: MemberId, key| domain_of(pass.record_of(id)?.pod.as_ref()?, key);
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
        Some(Waiting::PlacementUnknown { member: member.clone(), other: other.name.clone() })
    })
}
