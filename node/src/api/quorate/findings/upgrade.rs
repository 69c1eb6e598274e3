//! The finding about requests that will be refused once the cluster version has risen.

use quorate_findings::FindingReason as Reason;
use quorate_member::health::NEARLY_FULL_PERCENT;
use quorate_process::size;
use quorate_proto::quorate::v1::ClusterFinding;
use quorate_proto::quorate::v1::cluster_finding::Severity::Warning;
use quorate_raft::types::Time;

use super::finding;
use crate::engine::upgrade_denials::DeniedCalls;

/// The finding ends this long after the last such call.
const REPORTED_FOR_US: u64 = 3_600_000_000;

#[derive(Clone, Default, Debug)]
pub(in crate::api::quorate) struct UpgradeFacts {
    pub denied: Option<DeniedCalls>,
    /// The limit of the data after the upgrade, if it is lower than the current one.
    pub data_limit: Option<u64>,
    pub now: Time,
}

impl UpgradeFacts {
    pub(super) fn findings(&self, name: &str, data_bytes: u64) -> Vec<ClusterFinding> {
        let recent = self.denied.as_ref().filter(|denied| self.now.since(denied.last_at) < REPORTED_FOR_US);
        let denied = recent.map(|DeniedCalls { count, last_user, .. }| {
            let what =
                format!("deny calls on another user's lease ({count} so far, the last by the user {last_user:?})");
            (what, "let each user grant its own leases, or give the users that share a lease the same roles")
        });
        let limited = self.data_limit.filter(|limit| data_bytes >= limit / 100 * NEARLY_FULL_PERCENT).map(|limit| {
            let what =
                format!("refuse puts above {} because of its volume; the data uses {}", size(limit), size(data_bytes));
            (what, "expand the volume to three times the data")
        });
        let found = denied.into_iter().chain(limited).map(|(what, remedy)| {
            let message = format!("once the cluster version rises, {name} will {what}");
            finding(
                Warning,
                Reason::UpgradeWouldRefuse,
                name,
                message,
                &format!("before you finish the upgrade, {remedy}"),
            )
        });
        found.collect()
    }
}
