//! Reports the role of the cluster from this member's state.

use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::replica_source::Kind;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_state::ClusterVersion;
use quorate_state::replica::{ClusterRole, FollowedSource, ReplicaSourceKind, SourceIdentity};

use crate::engine::handle::Handle;
use crate::engine::journal::unix_us;

/// Returns the cluster's role and replication status, or `None` if this member has not applied enough of the log to
/// know them.
pub(crate) fn replica_status(handle: &Handle) -> Option<pb::ReplicaStatus> {
    let view = handle.view();
    if view.cluster_version() < ClusterVersion::FLOOR {
        return None;
    }
    let (machine, site, image) = (view.to_machine(), view.catalog().site(), view.image_source());
    let cluster_id = handle.identity().cluster_id;
    let (role, following) = match &site.role {
        ClusterRole::Primary => (Role::Primary, pb::ReplicaStatus::default()),
        ClusterRole::Fenced { .. } => (Role::Fenced, pb::ReplicaStatus::default()),
        ClusterRole::Replica { followed } => (Role::Replica, following(followed, view.revision())),
    };
    Some(pb::ReplicaStatus {
        role: role.into(),
        cluster_id,
        replica_id: site.replica_id,
        revision: view.revision(),
        compact_revision: view.compact_revision(),
        data_hash: machine.data_hash(),
        history: Some(pb::LogHistory { cluster_id, incarnation: image.incarnation, dataset_id: image.dataset_id }),
        is_empty: machine.is_unused(),
        primary_since: site.primary_since,
        token: site.fence().map(|token| token.to_string()).unwrap_or_default(),
        successor: site.fence().map_or(0, |token| token.successor),
        rejoin_ticket: site.ticket.as_ref().map(|ticket| ticket.encode()).unwrap_or_default(),
        promoted_with: site.ticket.as_ref().map(|ticket| ticket.token.to_string()).unwrap_or_default(),
        predecessor_cluster_id: if role == Role::Replica { 0 } else { site.peer_cluster_id },
        ..following
    })
}

/// Builds the status fields that only a replica cluster has.
fn following(followed: &FollowedSource, revision: i64) -> pb::ReplicaStatus {
    let source = followed.source.map(|SourceIdentity { kind, cluster_id, incarnation, dataset_id }| {
        let kind = if kind == ReplicaSourceKind::Etcd { Kind::Etcd } else { Kind::Quorate };
        pb::ReplicaSource { kind: kind.into(), cluster_id, incarnation, dataset_id }
    });
    pb::ReplicaStatus {
        source,
        source_name: String::from_utf8_lossy(&followed.name).into_owned(),
        position: followed.position.map(|position| pb::ReplicaPosition { index: position.index, term: position.term }),
        staged_bytes: followed.upload.bytes,
        source_revision: followed.position.map_or(0, |_| followed.progress.source_revision.max(revision)),
        complete_us: followed.progress.complete_us,
        contact_us: followed.progress.contact_us,
        lag_ms: followed.lag_us(unix_us()).map(|lag_us| lag_us / 1_000),
        delay_ms: followed.progress.delay_ms,
        halt: followed.halt.map_or(0, |halt| halt as i32),
        problem: String::from_utf8_lossy(&followed.problem).into_owned(),
        auth_revision: followed.auth_revision,
        cutover: followed.cutover,
        has_earlier_data: followed.discards_data && followed.position.is_none(),
        ..Default::default()
    }
}
