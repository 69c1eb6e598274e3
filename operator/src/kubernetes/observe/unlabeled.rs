//! Finds the objects of a cluster whose labels are wrong, above all those that have lost the labels by which the
//! operator lists them, and prepares their repair.
//!
//! An object counts as missing only if a read by name does not find it. An object that is found is observed with its
//! labels restored. The pod template of a member's StatefulSet has the right values, also for an earlier incarnation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::ListParams;
use kube::{Api, Client, Resource, ResourceExt};
use quorate_api::names::{self, LABEL_CLUSTER, LABEL_CLUSTER_UID, LABEL_INCARNATION, LABEL_MANAGED_BY, LABEL_MEMBER};
use quorate_plan::{ClusterIdentity, DriftedObject};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{Objects, is_controlled_by, is_of_incarnation};
use crate::kubernetes::client::request::timed;
use crate::platform::ObjectRepair;

const IDENTIFYING: [&str; 5] = [LABEL_CLUSTER, LABEL_CLUSTER_UID, LABEL_INCARNATION, LABEL_MANAGED_BY, LABEL_MEMBER];

type LabelRepair = (DriftedObject, ObjectRepair);

/// Adds the unlabeled objects to `objects`, corrects the labels there, and returns the repairs that must be written.
pub(super) async fn find(
    client: &Client,
    identity: &ClusterIdentity,
    objects: &mut Objects,
) -> Result<Vec<LabelRepair>, kube::Error> {
    // This Service records that the cluster exists, and its defaults. `ApplyObjects` restores the labels of all
    // Services.
    let is_own = |service: &Service| is_controlled_by(&service.metadata, &identity.uid);
    add(client, identity, &mut objects.services, &names::peer_service(&identity.name), is_own).await?;
    for member in known_members(objects, identity) {
        add(client, identity, &mut objects.sets, &member, |set| is_controlled_by(&set.metadata, &identity.uid)).await?;
    }
    let mut restored = Vec::new();
    for set in objects.sets.iter_mut().filter(|set| is_controlled_by(&set.metadata, &identity.uid)) {
        let (member, labels) = (set.name_any(), own_labels(set, identity, &objects.claims));
        restored.extend(restore(set, &labels));
        let is_own = |claim: &PersistentVolumeClaim| is_claim_of(claim, set);
        if let Some(claim) = add(client, identity, &mut objects.claims, &names::volume(&member), is_own).await? {
            restored.extend(restore_claim(claim, set, labels.clone()));
        }
        // The operator itself removes a label from a terminating pod.
        let is_own = |pod: &Pod| pod.metadata.deletion_timestamp.is_none() && may_belong_to(&pod.metadata, set);
        if let Some(pod) = add(client, identity, &mut objects.pods, &names::pod(&member), is_own).await? {
            restored.extend(restore(pod, &labels));
        }
    }
    restored.extend(objects.claims.iter_mut().filter_map(remove_instance_label));
    Ok(restored)
}

fn known_members(objects: &Objects, identity: &ClusterIdentity) -> BTreeSet<String> {
    let statuses = objects.cluster.iter().filter_map(|cluster| cluster.status.as_ref());
    let claims = objects.claims.iter().filter(|claim| is_of_incarnation(&claim.metadata, identity));
    let of_claims = claims.map(|claim| names::record_of_volume(&claim.name_any()).to_owned());
    let all = statuses.flat_map(|status| &status.members).map(|member| member.name.clone()).chain(of_claims);
    all.filter(|name| names::is_member_of(&identity.name, name)).collect()
}

/// Returns the named object if it `belongs` to the cluster. If it is not among the `listed` ones, it is read and added.
async fn add<'a, K>(
    client: &Client,
    identity: &ClusterIdentity,
    listed: &'a mut Vec<Arc<K>>,
    name: &str,
    belongs: impl Fn(&K) -> bool,
) -> Result<Option<&'a mut Arc<K>>, kube::Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    if !listed.iter().any(|object| object.name_any() == name) {
        // A list needs no permission beyond those for the other reads.
        let api = Api::<K>::namespaced(client.clone(), &identity.namespace);
        let found = timed(api.list(&ListParams::default().fields(&format!("metadata.name={name}")))).await?;
        listed.extend(found.items.into_iter().filter(&belongs).map(Arc::new));
    }
    Ok(listed.iter_mut().find(|object| object.name_any() == name && belongs(object)))
}

/// Returns the labels of the template, corrected where an edit could have changed them.
fn own_labels(
    set: &StatefulSet,
    identity: &ClusterIdentity,
    claims: &[Arc<PersistentVolumeClaim>],
) -> BTreeMap<String, String> {
    let template = set.spec.as_ref().and_then(|spec| spec.template.metadata.as_ref());
    let mut labels = template.and_then(|meta| meta.labels.clone()).unwrap_or_default();
    labels.insert(LABEL_CLUSTER.to_owned(), identity.name.clone());
    let claim = claims.iter().find(|claim| claim.name_any() == names::volume(&set.name_any()));
    let agreed = claim.and_then(|claim| claim.labels().get(LABEL_INCARNATION));
    let agreed = agreed.filter(|of_claim| set.labels().get(LABEL_INCARNATION) == Some(of_claim));
    labels.extend(agreed.map(|incarnation| (LABEL_INCARNATION.to_owned(), incarnation.clone())));
    labels
}

/// Whether neither a controller nor a label assigns the object to something other than this member.
fn may_belong_to(meta: &ObjectMeta, set: &StatefulSet) -> bool {
    let agrees = |key: &str| {
        meta.labels.as_ref().and_then(|labels| labels.get(key)).is_none_or(|own| set.labels().get(key) == Some(own))
    };
    let mut controllers = meta.owner_references.iter().flatten().filter(|owner| owner.controller == Some(true));
    agrees(LABEL_CLUSTER_UID)
        && agrees(LABEL_INCARNATION)
        && controllers.all(|owner| Some(&owner.uid) == set.metadata.uid.as_ref())
}

fn is_claim_of(claim: &PersistentVolumeClaim, set: &StatefulSet) -> bool {
    let (has, is_marked) = (|key| claim.labels().contains_key(key), |key| set.annotations().contains_key(key));
    let has_joined = is_marked(names::ANNOTATION_MEMBER_ID);
    // `ReleaseVolume` leaves the claim of a removed member in this state.
    let is_released = has(LABEL_MEMBER)
        && !has(LABEL_CLUSTER_UID)
        && !has(LABEL_MANAGED_BY)
        && (is_marked(names::ANNOTATION_RETIRING) || !has_joined);
    let is_used = has_joined || claim.annotations().get(names::ANNOTATION_RECORD_UID) == set.metadata.uid.as_ref();
    is_used && !is_released && may_belong_to(&claim.metadata, set)
}

/// Also restores the annotation that assigns the claim to its member. The member itself verifies the data on it.
fn restore_claim(
    claim: &mut Arc<PersistentVolumeClaim>,
    set: &StatefulSet,
    mut labels: BTreeMap<String, String>,
) -> Option<LabelRepair> {
    labels.retain(|key, _| IDENTIFYING.contains(&key.as_str()));
    if claim.annotations().contains_key(names::ANNOTATION_RECORD_UID) {
        return restore(claim, &labels);
    }
    let record_uid = set.uid()?;
    Some(edit_metadata(claim, "metadata", |claim| {
        claim.labels_mut().extend(labels);
        claim.annotations_mut().insert(names::ANNOTATION_RECORD_UID.to_owned(), record_uid);
    }))
}

/// Sets all `labels` if an identifying one is missing or was overwritten.
fn restore<K: Resource<DynamicType = ()> + Clone + Serialize>(
    object: &mut Arc<K>,
    labels: &BTreeMap<String, String>,
) -> Option<LabelRepair> {
    let has = |key: &&str| labels.get(*key).is_none_or(|value| object.labels().get(*key) == Some(value));
    let is_intact = IDENTIFYING.iter().all(has);
    (!is_intact).then(|| edit_metadata(object, "metadata.labels", |object| object.labels_mut().extend(labels.clone())))
}

/// Removes the instance label from a claim. Claims have no owner, so Argo CD and similar tools would take a labeled
/// claim for a leftover and delete it.
fn remove_instance_label(claim: &mut Arc<PersistentVolumeClaim>) -> Option<LabelRepair> {
    claim.labels().get(names::LABEL_INSTANCE)?;
    let field = format!("metadata.labels.{}", names::LABEL_INSTANCE);
    Some(edit_metadata(claim, &field, |claim| drop(claim.labels_mut().remove(names::LABEL_INSTANCE))))
}

/// Edits the observed object, and returns the repair that makes the same change on the API server.
fn edit_metadata<K: Resource<DynamicType = ()> + Clone + Serialize>(
    object: &mut Arc<K>,
    field: &str,
    edit: impl FnOnce(&mut K),
) -> LabelRepair {
    let old = json!(**object);
    edit(Arc::make_mut(object));
    let drifted =
        DriftedObject { object: format!("{} {}", K::kind(&()), object.name_any()), fields: vec![field.to_owned()] };
    (drifted, ObjectRepair { old, new: json!(**object) })
}

#[cfg(test)]
mod tests {
    use http::{Request, Response};
    use kube::client::Body;
    use quorate_plan::view::{ClusterView, DiskState};
    use serde_json::Value;

    use super::*;
    use crate::kubernetes::render::objects::{member_labels, owner};
    use crate::kubernetes::testing;

    const MEMBER: &str = "orders-bbbbb";

    /// Observes a member whose StatefulSet, claim and pod have no labels, after `edit` has changed the metadata of the
    /// first two. Returns the state of its disk, and the number of objects to label.
    async fn observe(edit: impl FnOnce(&mut Value, &mut Value)) -> (DiskState, usize) {
        let identity = testing::identity();
        let meta = |name: String| json!({"name": name, "uid": name, "resourceVersion": "1"});
        let (mut set, mut claim) = (meta(MEMBER.to_owned()), meta(names::volume(MEMBER)));
        set["ownerReferences"] = json!([owner(&identity)]);
        set["annotations"] = json!({names::ANNOTATION_MEMBER_ID: "a1", names::ANNOTATION_START: "member"});
        claim["annotations"] = json!({names::ANNOTATION_RECORD_UID: MEMBER});
        edit(&mut set, &mut claim);
        let template = json!({"metadata": {"labels": member_labels(&identity, MEMBER, true)}});
        let stored = json!({
            "statefulsets": [{"metadata": set, "spec": {"template": template}}],
            "persistentvolumeclaims": [{"metadata": claim, "spec": {"resources": {"requests": {}}}}],
            "pods": [{"metadata": meta(names::pod(MEMBER))}],
            "services": [],
        });
        let respond = move |request: Request<Body>| {
            let list = json!({"metadata": {}, "items": stored[request.uri().path().rsplit('/').next().unwrap()]});
            std::future::ready(Response::builder().body(Body::from(list.to_string().into_bytes())))
        };
        let mut cluster = quorate_api::ConsistentCluster::new("orders", quorate_api::ConsistentClusterSpec::default());
        cluster
            .status
            .get_or_insert_default()
            .members
            .push(quorate_api::MemberStatus { name: MEMBER.to_owned(), ..Default::default() });
        let mut objects = Objects { cluster: Some(Arc::new(cluster)), ..Objects::default() };
        let client = Client::new(tower::service_fn(respond), "shop");
        let restored = find(&client, &identity, &mut objects).await.unwrap();
        assert!(find(&client, &identity, &mut objects).await.unwrap().is_empty(), "labeled objects need no change");
        let observed = super::super::read(objects, &BTreeMap::new(), &identity, None).observation;
        (ClusterView::new(&observed).disk(&observed.records[0]), restored.len())
    }

    #[tokio::test]
    async fn a_volume_is_not_lost_while_its_claim_exists() {
        for (field, value) in [
            ("labels", Value::Null),
            ("labels", json!({LABEL_MANAGED_BY: "Helm"})),
            ("labels", json!({LABEL_MEMBER: MEMBER})),
            ("annotations", Value::Null),
        ] {
            assert_eq!(
                observe(|_, claim| claim[field] = value.clone()).await,
                (DiskState::Sound, 3),
                "{field}: {value}"
            );
        }
    }

    #[test]
    fn the_instance_label_is_removed_from_a_claim() {
        let mut claim = Arc::new(crate::kubernetes::render::objects::claim(&testing::cluster(), MEMBER, "s1"));
        let rendered = json!(*claim);
        assert!(remove_instance_label(&mut claim).is_none());
        Arc::make_mut(&mut claim).labels_mut().insert(names::LABEL_INSTANCE.to_owned(), "orders".to_owned());
        let (drifted, repair) = remove_instance_label(&mut claim).unwrap();
        assert_eq!(drifted.object, "PersistentVolumeClaim orders-bbbbb-data");
        assert_eq!(repair.new, rendered);
    }

    #[tokio::test]
    async fn a_released_claim_and_that_of_another_cluster_are_left_alone() {
        let released = |set: &mut Value, claim: &mut Value| {
            set["annotations"][names::ANNOTATION_RETIRING] = json!("{}");
            claim["labels"] = json!({LABEL_MEMBER: MEMBER});
        };
        assert_eq!(observe(released).await, (DiskState::Lost, 2));
        assert_eq!(
            observe(|_, claim| claim["labels"] = json!({LABEL_CLUSTER_UID: "other"})).await,
            (DiskState::Lost, 2)
        );
    }
}
