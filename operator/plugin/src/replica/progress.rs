//! Determines from the statuses of two clusters whether they can switch roles, and whether they have done so. Each
//! error says what is missing. No I/O.

use kube::ResourceExt;
use quorate_api::replica::{ClusterReplicaStatus, ObservedRole, ReplicaRole};
use quorate_api::{ConditionType, ConsistentCluster, ConsistentClusterStatus};
use quorate_units::counted_as;

/// Returns the cluster's status, or an error if it does not reflect the current spec yet.
fn current(cluster: &ConsistentCluster) -> Result<&ConsistentClusterStatus, String> {
    let status = cluster.status.as_ref().filter(|status| status.observed_generation == cluster.metadata.generation);
    status.ok_or_else(|| {
        format!("{}: the operator has not processed the latest edit of the spec yet", cluster.name_any())
    })
}

fn explanation(cluster: &ConsistentCluster, kind: ConditionType) -> String {
    let condition = cluster.status.as_ref().and_then(|status| status.condition(kind.as_str()));
    format!("{}: {}", cluster.name_any(), condition.map_or("there is no status yet", |condition| &condition.message))
}

pub(super) fn has_role(cluster: &ConsistentCluster, role: ObservedRole) -> Result<(), String> {
    let is_reached = current(cluster)?.replica.as_ref().is_some_and(|replica| replica.role == role);
    if is_reached { Ok(()) } else { Err(explanation(cluster, ConditionType::Ready)) }
}

/// Succeeds if the primary `old` is ready to switch over to the replica `new`, or if that switchover has already been
/// requested.
pub(super) fn may_switch_over(old: &ConsistentCluster, new: &ConsistentCluster) -> Result<(), String> {
    for cluster in [old, new] {
        let name = cluster.name_any();
        if cluster.spec.replica.as_ref().is_none_or(|replica| replica.source.is_none()) {
            return Err(format!("{name} has no spec.replica.source; each cluster must name the other as its source"));
        }
        if cluster.spec.paused {
            return Err(format!("{name} is paused; set spec.paused to false"));
        }
    }
    if old.spec.replica.as_ref().is_some_and(|replica| replica.role == ReplicaRole::Replica) {
        return Ok(());
    }
    match current(old)?.replica.as_ref().and_then(|replica| replica.successor_cluster_id.as_ref()) {
        None => Err(explanation(old, ConditionType::Following)),
        Some(id) if current(new)?.cluster_id.as_ref() == Some(id) => Ok(()),
        Some(id) => Err(format!(
            "the primary would hand over to a different cluster, with ID {id}; correct the primary's spec.replica.source"
        )),
    }
}

/// Describes the writes that a failover to this cluster may lose.
pub(super) fn possible_loss(cluster: &ConsistentCluster) -> Result<String, String> {
    let name = cluster.name_any();
    let Some(replica) = current(cluster)?.replica.as_ref().filter(|replica| replica.role != ObservedRole::Primary)
    else {
        return Err(format!("{name} is not a replica"));
    };
    if current(cluster)?.leader.is_none() {
        return Err(explanation(cluster, ConditionType::Available));
    }
    let ClusterReplicaStatus { role, revision, source_revision, complete_time, .. } = replica;
    let Some(revision) = revision else {
        return Ok(format!("{name} has no copy of its source. It would become an empty primary."));
    };
    if *role == ObservedRole::Demoted {
        return Ok(format!(
            "{name} has handed over the primary role. If its successor is or becomes the primary, both clusters will accept writes."
        ));
    }
    let known = source_revision.map(|seen| seen - revision).filter(|count| *count > 0);
    let known = known.map_or_else(String::new, |count| {
        format!(" At least {} known to be missing.", counted_as(count, "revision is", "revisions are"))
    });
    let after = complete_time.as_ref().map_or_else(|| "that revision".to_owned(), Clone::clone);
    Ok(format!(
        "{name} is at revision {revision}. Writes that the primary acknowledged after {after} may be lost.{known}"
    ))
}

pub(super) fn failover_token(cluster: &ConsistentCluster) -> Option<String> {
    current(cluster).ok()?.replica.as_ref()?.failover_token.clone()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn cluster(name: &str, role: &str, replica: Value) -> ConsistentCluster {
        let leader = json!({"name": "a", "id": "1", "term": 1, "ownTermIndex": 1, "committed": true, "applied": true});
        from_value(json!({
            "apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentCluster", "metadata": {"name": name, "generation": 2},
            "spec": {"replica": {"role": role, "source": {"clusterName": "other"}}},
            "status": {"observedGeneration": 2, "clusterID": name, "leader": leader, "replica": replica},
        }))
        .unwrap()
    }

    #[test]
    fn switchover_requires_the_primary_to_name_the_replica_as_its_successor() {
        let east = cluster("east", "Replica", json!({"role": "Replica"}));
        let west = |successor: Option<&str>| {
            cluster("west", "Primary", json!({"role": "Primary", "successorClusterID": successor}))
        };
        assert_eq!(may_switch_over(&west(Some("east")), &east), Ok(()));
        assert!(may_switch_over(&west(Some("north")), &east).unwrap_err().contains("ID north"));
        assert!(may_switch_over(&west(None), &east).is_err());
        let mut edited = west(Some("east"));
        edited.metadata.generation = Some(3);
        assert!(may_switch_over(&edited, &east).unwrap_err().contains("latest edit"));
        let interrupted = cluster("west", "Replica", json!({"role": "Demoted"}));
        assert_eq!(may_switch_over(&interrupted, &east), Ok(()), "a repeated command finishes the switchover");
    }

    #[test]
    fn the_failover_prompt_describes_the_possible_data_loss() {
        let loss = |replica| possible_loss(&cluster("east", "Replica", replica));
        let behind =
            json!({"role": "Replica", "revision": 40, "sourceRevision": 47, "completeTime": "2027-01-31T12:00:00Z"});
        let text = loss(behind).unwrap();
        assert!(
            ["revision 40", "after 2027-01-31T12:00:00Z", "At least 7"].iter().all(|part| text.contains(part)),
            "{text}"
        );
        assert!(loss(json!({"role": "Replica"})).unwrap().contains("empty primary"));
        assert_eq!(loss(json!({"role": "Primary"})), Err("east is not a replica".to_owned()));
    }
}
