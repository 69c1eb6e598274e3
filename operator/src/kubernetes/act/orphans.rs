//! Records without a cluster. Somebody took the finalizer off the ConsistentCluster, or deleted it while there was no operator: its
//! records are to go with it, our finalizer holds them, and their pods would run on for ever.
//!
//! They are let go, and Kubernetes ends their pods. Volumes stay: what was to become of them stood in the cluster that is gone.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use quorate_api::{ConsistentCluster, names};

use crate::kubernetes::client::request::{MANAGER, timed};
use crate::kubernetes::observe::cache::Cache;

/// Name and UID of the cluster that a record was of, if it is going and held by our finalizer.
///
/// Tools that restore a backup take owners away, and keep labels and finalizers.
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

/// What to do about an object that bears a name of ours and belongs to another cluster, or to nobody.
pub(crate) fn remedy(foreign: &ObjectMeta, usual: &'static str) -> &'static str {
    let was_ours = foreign.labels.iter().flatten().any(|(key, _)| key == names::LABEL_CLUSTER_UID);
    if was_ours && foreign.owner_references.iter().flatten().next().is_none() {
        "it belongs to an earlier cluster that was not adopted; delete it, or see docs/operate/recovery.md#adoption"
    } else {
        usual
    }
}

/// Lets go of every record whose cluster is gone. Watches may lag: both are read live.
pub(crate) async fn sweep(client: &Client, cache: &Cache) {
    for set in cache.orphans() {
        let of = format!("{}/{}", set.namespace().unwrap_or_default(), set.name_any());
        match let_go(client, &set).await {
            Ok(true) => tracing::warn!(record = of, "its cluster is gone: its pod ends now, its volume is kept"),
            Ok(false) => {}
            Err(error) => tracing::warn!(record = of, "its cluster is gone, and it cannot be let go: {error}"),
        }
    }
}

async fn let_go(client: &Client, set: &StatefulSet) -> Result<bool, kube::Error> {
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
    // Under the version that was read: whoever changed it since is looked at next time.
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
    fn a_record_that_stays_or_was_left_on_purpose_is_nobodys_orphan() {
        let owner = |deleted, finalizers: &[&str], owner: Option<&str>, labels: &[(&str, &str)]| {
            let set = set(deleted, finalizers, owner, labels);
            super::owner(&set).map(|(name, uid)| format!("{name} {uid}"))
        };
        let (ours, cluster) = ([names::FINALIZER_LEAVE], Some("ConsistentCluster"));
        assert_eq!(owner(true, &ours, cluster, &LABELS).as_deref(), Some("orders c1"));
        assert_eq!(owner(false, &ours, cluster, &[]), None, "the garbage collector has not come yet");
        assert_eq!(owner(true, &["foregroundDeletion"], cluster, &[]), None, "others hold it");
        assert_eq!(owner(true, &ours, None, &[]), None, "nobody knows whose it was");
        assert_eq!(owner(true, &ours, Some("Fleet"), &LABELS), None, "somebody else keeps it now");
    }

    #[test]
    fn what_a_backup_brought_back_can_be_deleted_and_is_told_from_what_others_made() {
        let restored = set(true, &[names::FINALIZER_LEAVE], None, &LABELS);
        assert_eq!(owner(&restored), Some(("orders", "c0")));
        assert_eq!(owner(&set(false, &[names::FINALIZER_LEAVE], None, &LABELS)), None, "nobody deleted it");
        assert!(remedy(&restored.metadata, "rename it").contains("#adoption"));
        assert_eq!(remedy(&ObjectMeta::default(), "rename it"), "rename it");
        let going = set(false, &[], Some("ConsistentCluster"), &LABELS);
        assert_eq!(remedy(&going.metadata, "rename it"), "rename it", "it goes with the cluster before this one");
    }
}
