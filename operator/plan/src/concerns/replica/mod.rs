//! Applies `spec.replica`: `role` changes the role that the members store, and `follower` runs the pod that copies the source.
//!
//! The operator calls only the members of its own cluster. What it knows about the source comes from the follower, which therefore
//! runs on the primary too. The proof of a handover travels in the replicated log, so no spec or status has to carry it.

pub(crate) mod follower;
mod requests;
pub(crate) mod role;

use quorate_api::replica::{ObservedRole, ReplicaRole};

use crate::model::intent::ValidatedCluster;
use crate::model::member_report::MemberReport;

/// Members below cluster version 0.4 report no role, and are always primaries.
pub(crate) fn is_primary(report: &MemberReport) -> bool {
    report.replica.as_ref().is_none_or(|state| state.role == ObservedRole::Primary)
}

/// Whether the operator must leave the cluster's users alone. A new cluster that has a user is not empty, and cannot become a replica.
pub fn takes_users_from_source(cluster: &ValidatedCluster, leader: &MemberReport) -> bool {
    let is_meant_as_replica = cluster.replica.as_ref().is_some_and(|wanted| wanted.role == ReplicaRole::Replica);
    !is_primary(leader) || (is_meant_as_replica && !leader.activated)
}
