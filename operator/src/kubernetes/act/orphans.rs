//! Removes the operator's finalizer from member StatefulSets whose ConsistentCluster no longer exists. Such
//! StatefulSets remain if the ConsistentCluster's finalizer was removed manually, or if the ConsistentCluster was
//! deleted while no operator was running. Without this cleanup, the finalizer on the StatefulSets would keep their pods
//! running indefinitely.
//!
//! Once the finalizer is removed, Kubernetes deletes the pods. The volumes are kept, because their retention policy was
//! lost with the ConsistentCluster.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use quorate_api::{ConsistentCluster, names};
use quorate_plan::ClusterIdentity;

use crate::kubernetes::client::request::{MANAGER, timed};
use crate::kubernetes::observe::cache::Cache;

/// Returns the name and UID of a StatefulSet's cluster, if the StatefulSet is being deleted and still has the
/// operator's finalizer.
///
/// If the StatefulSet has no owner reference, its labels identify the cluster. Backup tools strip owner references on
/// restore, but keep labels and finalizers.
pub(crate) fn owner(set: &StatefulSet) -> Option<(&str, &str)> {
    let is_held =
        set.metadata.deletion_timestamp.is_some() && set.finalizers().iter().any(|f| f == names::FINALIZER_LEAVE);
    let owners = set.owner_references();
    let owner = owners.iter().find(|owner| owner.kind == "ConsistentCluster");
    let by_label = || {
        let label = |key: &str| set.labels().get(key).filter(|_| owners.is_empty()).map(String::as_str);
        Some((label(names::LABEL_CLUSTER)?, label(names::LABEL_CLUSTER_UID)?))
    };
    owner.map(|owner| (owner.name.as_str(), owner.uid.as_str())).or_else(by_label).filter(|_| is_held)
}

/// Whether the owner of an object shows that it belongs to the cluster, although it has lost its labels.
pub(crate) fn is_own_without_labels(meta: &ObjectMeta, identity: &ClusterIdentity) -> bool {
    let mut owners = meta.owner_references.iter().flatten();
    !meta.labels.as_ref().is_some_and(|labels| labels.contains_key(names::LABEL_CLUSTER_UID))
        && owners.any(|owner| {
            owner.uid == identity.uid
                || (owner.kind == "StatefulSet" && names::is_member_of(&identity.name, &owner.name))
        })
}

/// Returns the advice to show when an object that this cluster does not own has a name that the cluster needs. It
/// suggests a deletion only for a leftover of an earlier cluster, because any other object may be in use even without
/// an owner.
pub(crate) fn remedy(foreign: &ObjectMeta) -> String {
    let was_ours = foreign.labels.iter().flatten().any(|(key, _)| key == names::LABEL_CLUSTER_UID);
    match foreign.owner_references.iter().flatten().next() {
Some(owner) => format!("{} {} owns it; unless that owner is being deleted, choose another name for this cluster", owner.kind, owner.name),
None if was_ours => "an earlier cluster left it and was not adopted; see docs/operate/recovery.md#adoption, or delete the object if that cluster is no longer needed".to_owned(),
None => format!("choose another name for this cluster, or restore the label {} if the object has lost it", names::LABEL_CLUSTER_UID),
}
}

/// Removes the finalizer from every StatefulSet whose ConsistentCluster is gone. The StatefulSet and the
/// ConsistentCluster are reread from the API server, because the cache may be stale.
pub(crate) async fn sweep(client: &Client, cache: &Cache) {
    for set in cache.orphans() {
        let of = format!("{}/{}", set.namespace().unwrap_or_default(), set.name_any());
        match release_if_orphaned(client, &set).await {
            Ok(true) => tracing::warn!(
                record = of,
                "removed the finalizer from an orphaned StatefulSet; its pod will be deleted and its volume kept"
            ),
            Ok(false) => {}
            Err(error) => tracing::warn!(record = of, "cannot release an orphaned StatefulSet: {error}"),
        }
    }
}

async fn release_if_orphaned(client: &Client, set: &StatefulSet) -> Result<bool, kube::Error> {
    let (name, namespace) = (set.name_any(), set.namespace().unwrap_or_default());
    let sets = Api::<StatefulSet>::namespaced(client.clone(), &namespace);
    let Some(mut live) = timed(sets.get_opt(&name)).await?.filter(|live| live.uid() == set.uid()) else {
        return Ok(false);
    };
    let Some((cluster_name, cluster_uid)) = owner(&live) else { return Ok(false) };
    let clusters = Api::<ConsistentCluster>::namespaced(client.clone(), &namespace);
    let cluster = timed(clusters.get_metadata_opt(cluster_name)).await?;
    if cluster.is_some_and(|cluster| cluster.metadata.uid.as_deref() == Some(cluster_uid)) {
        return Ok(false);
    }
    live.finalizers_mut().retain(|f| f != names::FINALIZER_LEAVE);
    let params = PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() };
    // The update is conditional on the resource version. After a conflict, the next sweep retries.
    match timed(sets.replace(&name, &params, &live)).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn set(deleted: bool, finalizers: &[&str], owner: Option<&str>, labels: &[(&str, &str)]) -> StatefulSet {
        let owners: Vec<_> = owner
            .map(|kind| serde_json::json!({"apiVersion": "a/v1", "kind": kind, "name": "orders", "uid": "c1"}))
            .into_iter()
            .collect();
        let labels: BTreeMap<_, _> = labels.iter().copied().collect();
        serde_json::from_value(serde_json::json!({"metadata": {
            "name": "orders-x", "deletionTimestamp": deleted.then_some("2026-01-01T00:00:00Z"),
            "finalizers": finalizers, "ownerReferences": owners, "labels": labels,
        }}))
        .expect("a StatefulSet")
    }

    const LABELS: [(&str, &str); 2] = [(names::LABEL_CLUSTER, "orders"), (names::LABEL_CLUSTER_UID, "c0")];

    #[test]
    fn an_orphan_must_be_terminating_have_the_operators_finalizer_and_belong_to_a_cluster() {
        let owner = |deleted, finalizers: &[&str], owner: Option<&str>, labels: &[(&str, &str)]| {
            let set = set(deleted, finalizers, owner, labels);
            super::owner(&set).map(|(name, uid)| format!("{name} {uid}"))
        };
        let (ours, cluster) = ([names::FINALIZER_LEAVE], Some("ConsistentCluster"));
        assert_eq!(owner(true, &ours, cluster, &LABELS).as_deref(), Some("orders c1"));
        assert_eq!(owner(false, &ours, cluster, &[]), None, "the StatefulSet is not being deleted yet");
        assert_eq!(
            owner(true, &["foregroundDeletion"], cluster, &[]),
            None,
            "a StatefulSet that has only other finalizers must be ignored"
        );
        assert_eq!(owner(true, &ours, None, &[]), None, "the StatefulSet's cluster is unknown");
        assert_eq!(
            owner(true, &ours, Some("Fleet"), &LABELS),
            None,
            "a StatefulSet whose owner is not a ConsistentCluster must be ignored"
        );
    }

    #[test]
    fn restored_statefulsets_are_recognized_by_their_labels() {
        let restored = set(true, &[names::FINALIZER_LEAVE], None, &LABELS);
        assert_eq!(owner(&restored), Some(("orders", "c0")));
        assert_eq!(
            owner(&set(false, &[names::FINALIZER_LEAVE], None, &LABELS)),
            None,
            "the object is not being deleted"
        );
        assert!(remedy(&restored.metadata).contains("#adoption"));
    }

    #[test]
    fn no_remedy_advises_deleting_an_object_that_something_else_may_own() {
        for (owner, labels) in [(Some("ConsistentCluster"), &LABELS[..]), (Some("Fleet"), &[]), (None, &[])] {
            let advice = remedy(&set(false, &[], owner, labels).metadata);
            assert!(!advice.contains("delete ") && advice.contains(owner.unwrap_or("another name")), "{advice}");
        }
    }
}
