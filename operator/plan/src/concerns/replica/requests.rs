//! Handles the two requests on a replica that can lose data: a failover, and a reseed, which discards the replica's
//! data and copies the source again. The user makes each request by setting an annotation to a token from the status.
//!
//! A token is derived from the generation of the spec and from the state of the data. It therefore changes when the
//! request is executed, and whenever the source responds. An annotation that is left behind no longer matches the
//! token, so it has no effect and blocks nothing.
//!
//! These requests are not spec fields. A standing field would fire during a later short outage, or
//! overwrite the only good copy when a source comes back empty.

use quorate_api::replica::ReplicaRole;

use crate::model::intent::ValidatedCluster;
use crate::model::member_report::MemberReport;

#[derive(Debug, Clone, Copy)]
pub(super) enum DataRequest {
    Failover,
    Reseed,
}

impl DataRequest {
    /// Returns the token that authorizes this request, or `None` if the request does not apply to the role in the spec.
    pub fn token(self, cluster: &ValidatedCluster, leader: &MemberReport) -> Option<String> {
        let (wanted, state) = (cluster.replica.as_ref()?, leader.replica.as_ref()?);
        let (name, role) = match self {
            DataRequest::Failover => ("Failover", ReplicaRole::Primary),
            DataRequest::Reseed => ("Reseed", ReplicaRole::Replica),
        };
        let demotion = state.token.as_deref().unwrap_or_default();
        // While a delayed replica holds back a write, only the time of contact shows that the source has responded.
        // That time is not used for a repository, which keeps responding after its cluster is lost.
        let has_cluster_source = wanted.source.as_ref().is_some_and(|source| source.can_switch_over());
        let contact_us = if role == ReplicaRole::Primary && has_cluster_source { state.contact_us } else { 0 };
        let data = format!("{}/{}/{}/{contact_us}/{demotion}", leader.incarnation, state.revision, state.complete_us);
        (wanted.role == role).then(|| cluster.plan_hash(name, &data))
    }

    pub fn is_made(self, cluster: &ValidatedCluster, leader: &MemberReport) -> bool {
        let annotation = cluster.replica.as_ref().and_then(|wanted| match self {
            DataRequest::Failover => wanted.failover.as_ref(),
            DataRequest::Reseed => wanted.reseed.as_ref(),
        });
        annotation.is_some() && annotation == self.token(cluster, leader).as_ref()
    }
}
