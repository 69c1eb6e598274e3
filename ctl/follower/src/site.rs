//! Converts the status of a cluster into the state from which `quorate_cutover` decides.

use quorate_cutover::{FollowReason, SiteRole, SiteState, SourceId, SourceState};
use quorate_proto::quorate::v1::replica_source::Kind;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_proto::quorate::v1::{ReplicaSource, ReplicaStatus};

use crate::failure::FollowReasonExt;
use crate::service::identity;

#[derive(Clone, Debug)]
pub(crate) struct InspectedSource {
    pub id: ReplicaSource,
    /// The status of the source cluster, or `None` if the source is a log archive.
    pub status: Option<ReplicaStatus>,
}

impl InspectedSource {
    pub fn state(&self) -> SourceState {
        SourceState { id: source_id(self.id), cluster: self.status.as_ref().map(site_state) }
    }
}

fn source_id(source: ReplicaSource) -> SourceId {
    let ReplicaSource { cluster_id, incarnation, dataset_id, .. } = source;
    SourceId { is_etcd: source.kind() == Kind::Etcd, cluster_id, incarnation, dataset_id }
}

pub fn site_state(status: &ReplicaStatus) -> SiteState {
    SiteState {
        id: SourceId { cluster_id: status.cluster_id, ..source_id(identity(status)) },
        role: match status.role() {
            Role::Primary => SiteRole::Primary,
            Role::Replica => SiteRole::Replica,
            Role::Fenced => SiteRole::Demoted,
        },
        replica_id: status.replica_id,
        revision: status.revision,
        is_empty: status.is_empty,
        primary_since: status.primary_since,
        source: status.source.map(source_id),
        is_seeded: status.position.is_some(),
        has_earlier_data: status.has_earlier_data,
        halt: FollowReason::of_halt(status.halt()),
        problem: status.problem.clone(),
        cutover: status.cutover,
        token: status.token.clone(),
        successor: status.successor,
        promoted_with: status.promoted_with.clone(),
        predecessor: status.predecessor_cluster_id,
    }
}
