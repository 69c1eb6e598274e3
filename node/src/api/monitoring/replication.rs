//! The state of the synchronous replication policy, for the admin status and the metrics.

use std::time::Duration;

use quorate_member::monitoring::MemberLag;
use quorate_member::replication::{FailureDomains, TargetState, is_available};
use quorate_proto::admin::v1 as pb;
use quorate_raft::RoleName;
use quorate_raft::types::MemberId;

use crate::config::synchronous;
use crate::engine::handle::Handle;
use crate::system::clock;

/// Reports whether the cluster's replication policy can be met now. Only the leader has this information.
pub(crate) fn policy_status(handle: &Handle, election_timeout: Duration) -> Option<pb::Replication> {
    let (status, overview) = (handle.status(), handle.overview());
    let raft = &status.raft;
    if raft.role != RoleName::Leader {
        return None;
    }
    let (config, demand) = (&raft.committed_config.config, synchronous::demand(overview.catalog()));
    // Measure how long this member has been the leader, because a new leader may not have received a response from
    // every member yet.
    let led_us = clock::now().0.saturating_sub(status.led_since_us);
    let is_early = u128::from(led_us) < election_timeout.as_micros();
    let allowed_us = synchronous::set_timeout(overview.catalog()).as_micros();
    let state_of = |id: MemberId| {
        let is_available =
            id == raft.id || raft.progress.iter().any(|peer| peer.id == id && is_available(peer, is_early));
        // Also treat a member as unavailable if it lags by more than the replication timeout. A member with a stalled
        // disk still responds, but makes writes time out.
        let is_late = |lag: &MemberLag| u128::from(lag.behind_us) > allowed_us;
        let has_it = is_available && !status.monitored.lags.get(&id).is_some_and(is_late);
        TargetState { has_it, is_available, after_us: None }
    };
    let domains = FailureDomains::of(config, overview.catalog());
    let report = demand.policy.judge(config, &domains, &state_of, demand.may_degrade);
    let (is_degraded, is_satisfied) = (report.is_degraded(), report.is_met() && !report.is_degraded());
    let lacking = if report.is_met() { report.left_out } else { [report.left_out, report.missing].concat() };
    let behind = raft.progress.iter().filter(|peer| peer.matched < raft.commit).map(|peer| pb::ReplicaLag {
        member_id: peer.id.0,
        failure_domain: domains.domain(peer.id),
        entries: raft.last_index.saturating_sub(peer.matched),
        bytes: peer.behind_bytes,
    });
    Some(pb::Replication {
        policy: demand.policy.to_string(),
        satisfied: is_satisfied,
        degraded: is_degraded,
        missing: lacking,
        behind: behind.collect(),
    })
}
