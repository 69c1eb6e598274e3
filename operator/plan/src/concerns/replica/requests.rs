//! The two requests that can lose data: a failover and a new copy. Each is an annotation that names a token from the status.
//!
//! A token depends on the generation of the spec and on the state of the data. It therefore changes when the request is carried out, and
//! whenever the source responds, so a request that is left behind has no later effect and blocks nothing.

use quorate_api::replica::ReplicaRole;

use crate::model::intent::ValidatedCluster;
use crate::model::member_report::MemberReport;

#[derive(Debug, Clone, Copy)]
pub(super) enum DataRequest {
    Failover,
    Reseed,
}

impl DataRequest {
    /// None unless the spec has the role to which the request applies.
    pub fn token(self, cluster: &ValidatedCluster, leader: &MemberReport) -> Option<String> {
        let (wanted, state) = (cluster.replica.as_ref()?, leader.replica.as_ref()?);
        let (name, role) = match self {
            DataRequest::Failover => ("Failover", ReplicaRole::Primary),
            DataRequest::Reseed => ("Reseed", ReplicaRole::Replica),
        };
        let demotion = state.token.as_deref().unwrap_or_default();
        let data = format!("{}/{}/{}/{demotion}", leader.incarnation, state.revision, state.complete_us);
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
