//! Applies `spec.replica`. The `role` module changes the cluster's role (primary or replica), which the members store.
//! The `follower` module runs the pod that copies the source.
//!
//! The operator calls only the members of the cluster that it is reconciling. It learns the state of the source from
//! the follower pod, so a follower pod runs for the primary too. The token that authorizes a switchover is passed
//! through the replicated log, so it does not have to appear in any spec or status.
//!
//! The primary's follower also proves that the source is this cluster's current replica before a
//! demotion, so a mistyped source never stops writes.

pub(crate) mod follower;
mod requests;
pub(crate) mod role;

use quorate_api::replica::{ObservedRole, ReplicaRole};

use crate::model::intent::ValidatedCluster;
use crate::model::member_report::MemberReport;

/// Whether the member reports its cluster as a primary. A new cluster is one before it reports a role.
pub(crate) fn is_primary(report: &MemberReport) -> bool {
    report.replica.as_ref().is_none_or(|state| state.role == ObservedRole::Primary)
}

/// Whether users are replicated from the source, so that the operator must not manage them. If the operator created a
/// user in a new cluster, the cluster would no longer be empty and could not become a replica.
pub fn takes_users_from_source(cluster: &ValidatedCluster, leader: &MemberReport) -> bool {
    let is_meant_as_replica = cluster.replica.as_ref().is_some_and(|wanted| wanted.role == ReplicaRole::Replica);
    !is_primary(leader) || (is_meant_as_replica && !leader.activated)
}
