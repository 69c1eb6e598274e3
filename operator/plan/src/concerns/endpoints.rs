//! Assigns voters to the endpoint Services, which give etcd clients a permanent list of redundant addresses.
//!
//! A Service keeps its member for as long as possible, because a client keeps its connection when the Service changes,
//! and two of its connections could then lead to one member.

use quorate_api::names::ENDPOINT_SERVICES;

use crate::model::member::MemberRecord;
use crate::model::step::ObjectStep;
use crate::pass::{Next, Pass, act};
use crate::view::ConfirmedLeader;

pub(crate) fn assign_endpoints(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    let current = &pass.view.observed.objects.endpoints;
    if !pass.cluster.network.has_endpoints {
        return if current.is_empty() { None } else { act(ObjectStep::SetEndpoints { members: Vec::new() }) };
    }
    let voters = pass.kept_voters(leader);
    // Create the Services after the members, so that they cannot use up a resource quota that a member needs.
    if current.is_empty() && voters.len() < pass.cluster.replicas {
        return None;
    }
    let mut slots: [Option<&MemberRecord>; ENDPOINT_SERVICES] = [None; ENDPOINT_SERVICES];
    for (slot, name) in current.range(..ENDPOINT_SERVICES) {
        let voter = voters.iter().copied().find(|voter| voter.name == *name);
        slots[*slot] = voter.filter(|_| !slots.contains(&voter));
    }
    for slot in 0..ENDPOINT_SERVICES {
        let place = |record: &MemberRecord| record.pod.as_ref().map(|pod| (pod.zone.clone(), pod.node.clone()));
        let rank = |voter: &&MemberRecord| {
            let sharing =
                |is_same: &dyn Fn(&MemberRecord) -> bool| slots.iter().flatten().filter(|other| is_same(other)).count();
            let is_change = current.get(&slot) != Some(&voter.name);
            (sharing(&|other| other.name == voter.name), is_change, sharing(&|other| place(other) == place(voter)))
        };
        slots[slot] = slots[slot].or_else(|| voters.iter().copied().min_by_key(rank));
    }
    let members: Vec<String> = slots.into_iter().map(|voter| Some(voter?.name.clone())).collect::<Option<_>>()?;
    if members.iter().eq(current.values()) { None } else { act(ObjectStep::SetEndpoints { members }) }
}
