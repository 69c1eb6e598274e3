//! Read-only checks that run before etcd's data is copied.

use quorate_client::Reason;
use quorate_follower::{FollowError, FollowReason, replica_status};
use quorate_proto::etcdserverpb::AuthRoleListRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_proto::quorate::v1::{ReplicaStatus, replica_source};

use crate::fence::CorruptAlarms;
use crate::store::{Clusters, Result, call};

/// The oldest supported etcd version. Earlier releases can lose watch events.
const ETCD_VERSION_MIN: [u64; 3] = [3, 5, 22];

/// How the Quorate cluster relates to one etcd cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Relation {
    Empty,
    /// The cluster is a replica of this etcd, or a replica that has no source yet.
    Following,
    /// The cluster was a replica of this etcd and has been promoted to primary.
    Promoted,
    /// The cluster is fenced against writes because a migration back to etcd is unfinished.
    MovingBack,
    /// The cluster is a primary whose data did not come from this etcd.
    Unrelated,
    /// The cluster is a replica of another source, or is fenced for a switchover to another Quorate cluster.
    Occupied,
}

pub(crate) fn relation(status: &ReplicaStatus, etcd_id: u64) -> Relation {
    let is_other_source = status.source.is_some_and(|source| {
        source.cluster_id != 0 && (source.kind() != replica_source::Kind::Etcd || source.cluster_id != etcd_id)
    });
    match status.role() {
        Role::Primary if status.is_empty => Relation::Empty,
        Role::Primary if status.predecessor_cluster_id == etcd_id => Relation::Promoted,
        Role::Primary => Relation::Unrelated,
        Role::Replica if !is_other_source => Relation::Following,
        Role::Fenced if status.successor == 0 => Relation::MovingBack,
        Role::Replica | Role::Fenced => Relation::Occupied,
    }
}

/// Fails if it is unsafe to replace this cluster's data with a copy of etcd's data. The cluster itself would also refuse such a copy,
/// but by then it would already have stopped accepting writes.
pub(crate) async fn ensure_can_replace(clusters: &Clusters, empty: &ReplicaStatus) -> Result<()> {
    let Clusters { etcd, quorate } = clusters;
    let revision = etcd.revision().await?;
    if empty.revision > revision {
        return Err(FollowReason::TargetNotEmpty.error(format!(
            "the Quorate cluster has been in use, and a copy of etcd would lower its revision from {} to {revision}: use a new cluster",
            empty.revision
        )));
    }
    let is_enabled = |auth_version: u64| auth_version % 2 == 1;
    if is_enabled(quorate.auth_version().await?) && !is_enabled(etcd.auth_version().await?) {
        let problem = "a copy of etcd would disable the Quorate cluster's authentication: enable authentication in etcd, or disable it in Quorate";
        return Err(FollowReason::InvalidConfiguration.error(problem));
    }
    Ok(())
}

pub(crate) fn not_empty() -> FollowError {
    FollowReason::TargetNotEmpty
        .error("the Quorate cluster is not empty, and a copy of etcd would replace its data: use a new cluster")
}

fn is_supported(version: &str) -> bool {
    let numbers = version.split(['.', '-', '+']).map_while(|number| number.parse().ok());
    numbers.take(3).collect::<Vec<u64>>()[..] >= ETCD_VERSION_MIN[..]
}

#[derive(Debug)]
pub(crate) struct Checked {
    pub etcd_version: String,
    pub etcd_bytes: i64,
    pub status: ReplicaStatus,
    pub relation: Relation,
}

/// Checks that each side is the expected kind of cluster, and that the credentials suffice.
pub(crate) async fn check(clusters: &Clusters) -> Result<Checked> {
    let Clusters { etcd, quorate } = clusters;
    let status = quorate.status().await?;
    // Check that the user has the root role, which is needed later to download a snapshot. Listing roles requires the same role.
    etcd.check(call!(etcd, AuthClient::role_list, AuthRoleListRequest {}))?;
    match replica_status(&etcd.client).await {
        Err(error) if error.reason() == Reason::Unsupported => {}
        result => {
            etcd.check(result)?;
            let remedy = "name etcd with --source-endpoints, or use `quoratectl replica` between Quorate clusters";
            return Err(
                FollowReason::InvalidConfiguration.error(format!("{} is a Quorate cluster: {remedy}", etcd.name))
            );
        }
    }
    let member = etcd.member_status().await?;
    if !is_supported(&member.version) {
        let [major, minor, patch] = ETCD_VERSION_MIN;
        return Err(FollowReason::Unsupported.error(format!(
            "etcd {} can lose watch events: upgrade it to {major}.{minor}.{patch} or later, or migrate with a snapshot",
            member.version
        )));
    }
    CorruptAlarms::read(etcd).await?.ensure_only_fences_for(quorate.cluster_id)?;
    let relation = relation(&status, etcd.cluster_id);
    Ok(Checked { etcd_version: member.version, etcd_bytes: member.db_size_in_use, status, relation })
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate::v1::ReplicaSource;

    use super::*;

    #[test]
    fn etcd_versions_are_compared_numerically() {
        for version in ["3.5.22", "3.5.100", "3.6.0", "3.7.0-rc.1", "3.10.0", "3.5.22+vendor.1"] {
            assert!(is_supported(version), "{version}");
        }
        for version in ["3.5.21", "3.5.9", "3.4.37", "3.5", "", "unknown"] {
            assert!(!is_supported(version), "{version}");
        }
    }

    #[test]
    fn the_migration_state_is_derived_from_the_cluster_role_and_the_etcd_cluster_id() {
        let with_role = |role: Role| ReplicaStatus { role: role.into(), ..ReplicaStatus::default() };
        let following = |kind: replica_source::Kind, cluster_id| ReplicaStatus {
            source: Some(ReplicaSource { kind: kind.into(), cluster_id, ..ReplicaSource::default() }),
            ..with_role(Role::Replica)
        };
        let cases = [
            (ReplicaStatus { is_empty: true, ..with_role(Role::Primary) }, Relation::Empty),
            (with_role(Role::Primary), Relation::Unrelated),
            (ReplicaStatus { predecessor_cluster_id: 7, ..with_role(Role::Primary) }, Relation::Promoted),
            (ReplicaStatus { predecessor_cluster_id: 8, ..with_role(Role::Primary) }, Relation::Unrelated),
            (with_role(Role::Replica), Relation::Following),
            (following(replica_source::Kind::Etcd, 7), Relation::Following),
            (following(replica_source::Kind::Etcd, 8), Relation::Occupied),
            (following(replica_source::Kind::Quorate, 7), Relation::Occupied),
            (with_role(Role::Fenced), Relation::MovingBack),
            (ReplicaStatus { successor: 1, ..with_role(Role::Fenced) }, Relation::Occupied),
        ];
        for (status, expected) in cases {
            assert_eq!(relation(&status, 7), expected, "{status:?}");
        }
    }
}
