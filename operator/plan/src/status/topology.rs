//! The condition `TopologySatisfied`: whether the quorum would survive the loss of any one failure domain now.
//!
//! It uses the same computation as `status.quorum.survives`, so the two always agree.

use quorate_api::units::counted;
use quorate_api::{ConditionReason as Reason, FailureDomainKey};

use super::{ConditionText, StatusFacts, no, places, unknown, yes};
use crate::model::intent::Intent;
use crate::topology::{domain_of, majority_domain, survives};

pub(super) fn topology_satisfied(facts: &StatusFacts<'_>) -> ConditionText {
    let Some(leader) = facts.leader else {
        return unknown(Reason::NoLeader, "there is no leader, so the current voters are not known");
    };
    let keys = match facts.input.intent {
        Intent::Run(cluster) => cluster.domains.clone(),
        // Without a valid spec, the default failure domains apply.
        Intent::Delete(_) | Intent::Refused(_) => FailureDomainKey::all(),
    };
    let places_by = |key| places(facts, leader, move |pod| domain_of(pod, key));
    for key in &keys {
        let places = places_by(*key);
        if let Some((domain, inside)) = majority_domain(&places) {
            let reason = match key {
                FailureDomainKey::Zone => Reason::ZoneMajority,
                FailureDomainKey::Hostname => Reason::NodeMajority,
            };
            return no(reason, format!("{domain} holds {inside} of {}", counted(places.len(), "voter")));
        }
    }
    let key_with = |survival| keys.iter().copied().find(|key| survives(&places_by(*key)) == survival);
    if let Some(key) = key_with(Some(false)) {
        let behind = leader.voters().zip(places_by(key)).filter(|(_, place)| !place.is_caught_up);
        let names = facts.names_of(behind.map(|(voter, _)| voter.id));
        let kind = domain_kind(key);
        let message =
            format!("the loss of one {kind} can break the quorum until these voters are back or replaced: {names}");
        return no(Reason::NoMargin, message);
    }
    match key_with(None) {
        Some(key) => {
            unknown(Reason::TopologyUnknown, format!("the {}s of some voters are not known", domain_kind(key)))
        }
        None if keys.is_empty() => yes(Reason::Spread, "spec.topology names no failure domains"),
        None => {
            let kinds: Vec<_> = keys.iter().copied().map(domain_kind).collect();
            yes(Reason::Spread, format!("the cluster survives the loss of any one {}", kinds.join(" or ")))
        }
    }
}

fn domain_kind(key: FailureDomainKey) -> &'static str {
    match key {
        FailureDomainKey::Zone => "zone",
        FailureDomainKey::Hostname => "node",
    }
}
