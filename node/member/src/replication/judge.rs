//! Evaluates a replication policy and builds the report for the client.
//!
//! Policies are evaluated on the *committed* configuration, and on both voter sets of a joint configuration, so that an
//! uncommitted member removal cannot weaken a policy. Learners do not count.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::PeerStatus;
use quorate_raft::quorum::majority;
use quorate_raft::types::{MemberId, Membership};
use quorate_state::Catalog;

use super::policy::{DomainChoice, DomainName, ReplicationPolicy};
use super::report::ReplicationReport;

/// Prefix of the setting that holds a member's failure domain. The member ID follows in hexadecimal.
pub const FAILURE_DOMAIN: &str = "failure-domain/";

/// The failure domain of each member.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FailureDomains(BTreeMap<MemberId, String>);

impl FailureDomains {
    /// Reads each member's failure domain from the cluster settings. If none is set, the domain is the member's name,
    /// or its ID if it has no name.
    pub fn of(config: &Membership, catalog: &Catalog) -> FailureDomains {
        let domain = |(id, info): (&MemberId, &quorate_raft::types::MemberInfo)| {
            let set = catalog.setting(&format!("{FAILURE_DOMAIN}{id}"));
            let named = set.or(Some(info.name.as_str()).filter(|name| !name.is_empty()));
            (*id, named.map_or_else(|| id.to_string(), str::to_owned))
        };
        FailureDomains(config.members.iter().map(domain).collect())
    }

    pub fn domain(&self, id: MemberId) -> String {
        self.0.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }
}

/// What the leader knows about the replication of one write to one voter.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TargetState {
    pub has_it: bool,
    /// See [`is_available`].
    pub is_available: bool,
    /// Time from the leader's append until the voter had the write, if still known.
    pub after_us: Option<u64>,
}

/// Whether a member is available. An available member responds to the leader, is not receiving a snapshot, and has not
/// lost log entries. `is_early` is true just after the leader was elected, when every member is assumed to respond.
pub fn is_available(peer: &PeerStatus, is_early: bool) -> bool {
    (peer.is_active || is_early) && !peer.is_snapshotting && !peer.is_reverted
}

/// One target of a policy. It is either a single voter or the group of all voters in one failure domain.
struct PolicyTarget {
    name: String,
    state: TargetState,
}

impl ReplicationPolicy {
    /// Evaluates the policy for one write. If `may_degrade` is set, the policy does not wait for unavailable targets.
    /// The write still needs a majority to commit.
    pub fn judge(
        &self,
        config: &Membership,
        domains: &FailureDomains,
        state_of: &dyn Fn(MemberId) -> TargetState,
        may_degrade: bool,
    ) -> ReplicationReport {
        let half =
            |voters: &BTreeSet<MemberId>| self.judge_half(&Voters { voters, domains, config, state_of }, may_degrade);
        let incoming = half(&config.voters);
        if config.is_joint() { incoming.and(half(&config.voters_outgoing)) } else { incoming }
    }

    fn judge_half(&self, voters: &Voters<'_>, may_degrade: bool) -> ReplicationReport {
        let count = voters.voters.len();
        let (needed, mut asked) = match self {
            ReplicationPolicy::Majority => (majority(count), voters.each()),
            // Require at least one target. A joining member may not know any voters yet, and an empty voter set must
            // not satisfy the policy.
            ReplicationPolicy::All => (count.max(1), voters.each()),
            ReplicationPolicy::First(choice) => (choice.count, first(choice, voters.domains(choice))),
            ReplicationPolicy::Any(choice) => (choice.count, voters.domains(choice)),
        };
        if asked.len() < needed {
            // The policy requires more domains than exist, so report `*` as missing.
            asked.push(PolicyTarget { name: DomainName::Others.to_string(), state: TargetState::default() });
        }
        let can_have = asked.iter().filter(|one| one.state.has_it || one.state.is_available).count();
        let is_degraded = may_degrade && *self != ReplicationPolicy::Majority && can_have < needed;
        let mut report =
            ReplicationReport { needed: if is_degraded { can_have } else { needed }, ..Default::default() };
        for PolicyTarget { name, state } in asked {
            match state {
                TargetState { has_it: true, after_us, .. } => report.acked.push((name, after_us)),
                TargetState { is_available: false, .. } if is_degraded => report.left_out.push(name),
                TargetState { .. } => report.missing.push(name),
            }
        }
        report.held = report.acked.len().min(report.needed);
        report
    }
}

/// Selects the targets for a `FIRST n` policy: the first n available targets, in list order. If fewer than n are
/// available, unavailable targets make up the difference.
fn first(choice: &DomainChoice, targets: Vec<PolicyTarget>) -> Vec<PolicyTarget> {
    let (there, away): (Vec<_>, Vec<_>) =
        targets.into_iter().partition(|target| target.state.has_it || target.state.is_available);
    there.into_iter().chain(away).take(choice.count).collect()
}

/// The voter set of a configuration, or one of the two voter sets of a joint configuration.
struct Voters<'a> {
    voters: &'a BTreeSet<MemberId>,
    domains: &'a FailureDomains,
    config: &'a Membership,
    state_of: &'a dyn Fn(MemberId) -> TargetState,
}

impl Voters<'_> {
    /// Returns one target per voter. Each target's name is its failure domain, followed by the voter's name if the
    /// domain has several voters.
    fn each(&self) -> Vec<PolicyTarget> {
        let domains: Vec<(MemberId, String)> = self.voters.iter().map(|id| (*id, self.domains.domain(*id))).collect();
        let name = |(id, domain): &(MemberId, String)| {
            if domains.iter().filter(|(_, other)| other == domain).count() == 1 {
                return domain.clone();
            }
            let own = self.config.members.get(id).map(|info| info.name.clone()).filter(|name| !name.is_empty());
            format!("{domain}/{}", own.unwrap_or_else(|| id.to_string()))
        };
        domains.iter().map(|one| PolicyTarget { name: name(one), state: (self.state_of)(one.0) }).collect()
    }

    /// Returns one target for each failure domain in the policy's list, in list order. A domain has the write if any of
    /// its voters has the write.
    fn domains(&self, choice: &DomainChoice) -> Vec<PolicyTarget> {
        let mut states = BTreeMap::<String, TargetState>::new();
        for id in self.voters {
            let (known, new) = (states.entry(self.domains.domain(*id)).or_default(), (self.state_of)(*id));
            known.after_us = known.after_us.into_iter().chain(new.after_us).min();
            known.has_it |= new.has_it;
            known.is_available |= new.is_available;
        }
        let mut targets = Vec::new();
        let is_named = |name: &String| choice.domains.contains(&DomainName::Named(name.clone()));
        let others: Vec<String> = states.keys().filter(|name| !is_named(name)).cloned().collect();
        for domain in &choice.domains {
            let names = match domain {
                DomainName::Named(name) => std::slice::from_ref(name),
                DomainName::Others => &others,
            };
            let target = |name: &String| PolicyTarget {
                name: name.clone(),
                state: states.get(name).copied().unwrap_or_default(),
            };
            targets.extend(names.iter().map(target));
        }
        targets
    }
}

#[cfg(test)]
mod tests;
