//! Converts the objects that carry a cluster's name into the planner's input for adoption and recovery. Pure.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use quorate_api::names;
use quorate_plan::recovery::{
    ClaimAnnotations, ClaimProvenance, FoundClaim, FoundPod, FoundRecord, FoundShared, NamespaceInventory, ObjectGroup,
    ObjectOwner, SeedAdmission,
};
use quorate_plan::{ClusterIdentity, Defaults, RecordRef};

use super::{Objects, annotation, deletion, is_controlled_by, millis, termination, volume, volume_task};

pub(crate) fn read(objects: &Objects, identity: &ClusterIdentity) -> NamespaceInventory {
    let peer = objects.services.iter().find(|service| service.name_any() == names::peer_service(&identity.name));
    let shared = peer.map(|service| &service.metadata).into_iter().chain(&objects.ca).filter_map(|meta| {
        let is_service = meta.name == Some(names::peer_service(&identity.name));
        let is_bootstrapped = annotation(meta, names::ANNOTATION_BOOTSTRAPPED).is_some();
        Some(FoundShared { group: group(meta)?, owner: owner(meta, identity), is_service, is_bootstrapped })
    });
    let requests = objects.recoveries.iter().filter(|request| {
        request.spec.cluster_name == identity.name
            && !request.is_finished()
            && request.metadata.deletion_timestamp.is_none()
    });
    let mut inventory = NamespaceInventory {
        records: objects.sets.iter().filter_map(|set| record(set, identity)).collect(),
        pods: objects.pods.iter().filter_map(|pod| member_pod(pod)).collect(),
        claims: objects.claims.iter().filter_map(|found| claim(found)).collect(),
        shared: shared.collect(),
        tasks: objects.pods.iter().filter_map(|pod| volume_task::read(pod)).collect(),
        requests: requests.map(|request| request.as_ref().clone()).collect(),
        seed_admission: SeedAdmission::Unchecked,
    };
    inventory.records.sort_by(|a, b| a.record.name.cmp(&b.record.name));
    inventory.pods.sort_by(|a, b| a.member.cmp(&b.member));
    inventory.claims.sort_by(|a, b| a.volume.name.cmp(&b.volume.name));
    inventory.tasks.sort_by(|a, b| a.name.cmp(&b.name));
    inventory.requests.sort_by_key(|request| (request.creation_timestamp(), request.name_any()));
    inventory
}

fn group(meta: &ObjectMeta) -> Option<ObjectGroup> {
    let labels = meta.labels.as_ref()?;
    Some(ObjectGroup {
        lineage: labels.get(names::LABEL_CLUSTER_UID)?.clone(),
        incarnation: labels.get(names::LABEL_INCARNATION)?.parse().ok()?,
    })
}

pub(crate) fn owner(meta: &ObjectMeta, identity: &ClusterIdentity) -> ObjectOwner {
    if is_controlled_by(meta, &identity.uid) {
        ObjectOwner::Current
    } else if meta.owner_references.iter().flatten().any(|owner| owner.controller == Some(true)) {
        ObjectOwner::Previous
    } else {
        ObjectOwner::Absent
    }
}

fn record(set: &StatefulSet, identity: &ClusterIdentity) -> Option<FoundRecord> {
    Some(FoundRecord {
        record: RecordRef { name: set.name_any(), uid: set.uid()?, resource_version: set.resource_version()? },
        group: group(&set.metadata)?,
        owner: owner(&set.metadata, identity),
        has_finalizer: set.finalizers().iter().any(|finalizer| finalizer == names::FINALIZER_LEAVE),
        deletion: deletion(&set.metadata),
    })
}

fn member_pod(pod: &Pod) -> Option<FoundPod> {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let has_init = pod.spec.as_ref().and_then(|spec| spec.init_containers.as_ref()).is_some_and(|all| !all.is_empty());
    Some(FoundPod {
        member: pod.labels().get(names::LABEL_MEMBER)?.clone(),
        uid: pod.uid()?,
        lineage: pod.labels().get(names::LABEL_CLUSTER_UID)?.clone(),
        incarnation: group(&pod.metadata).map(|group| group.incarnation),
        termination: termination(&pod.metadata),
        ends_ms: pod.metadata.deletion_timestamp.as_ref().map(|time| millis(Some(time))),
        is_initializing: has_init && !conditions.any(|c| c.type_ == "Initialized" && c.status == "True"),
    })
}

fn claim(claim: &PersistentVolumeClaim) -> Option<FoundClaim> {
    let (volume, spec) = (volume(claim)?, claim.spec.as_ref()?);
    // A claim with Velero's label counts as having a data source, because Velero may fill a claim after binding it.
    let has_source = spec.volume_name.is_some()
        || spec.data_source.is_some()
        || spec.data_source_ref.is_some()
        || spec.selector.is_some()
        || claim.labels().contains_key("velero.io/restore-name");
    let provenance = match annotation(&claim.metadata, names::ANNOTATION_CLAIM_UID) {
        Some(uid) if uid == volume.uid => ClaimProvenance::Original,
        Some(_) => ClaimProvenance::Copy,
        None if has_source => ClaimProvenance::Unknown,
        None => ClaimProvenance::Blank,
    };
    let annotations = claim_annotations(&claim.metadata);
    Some(FoundClaim { volume, group: group(&claim.metadata)?, provenance, annotations })
}

fn claim_annotations(meta: &ObjectMeta) -> ClaimAnnotations {
    ClaimAnnotations {
        defaults: annotation(meta, names::ANNOTATION_DEFAULTS).map(|number| Defaults::parse(Some(number))),
        image: annotation(meta, names::ANNOTATION_MEMBER_IMAGE).map(str::to_owned),
        max_cluster_version: annotation(meta, names::ANNOTATION_MAX_CLUSTER_VERSION).map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kubernetes::render::objects::claim_annotations_patch;

    #[test]
    fn claim_annotations_are_read_as_they_were_written() {
        let first = ClaimAnnotations { defaults: Some(Defaults::V1), ..ClaimAnnotations::default() };
        let held = ClaimAnnotations {
            defaults: Some(Defaults::V4),
            image: Some("quorate:0.8.0".to_owned()),
            max_cluster_version: Some("0.7".to_owned()),
        };
        for written in [ClaimAnnotations::default(), first, held] {
            let mut patch = claim_annotations_patch(&written);
            patch.as_object_mut().unwrap().retain(|_, value| !value.is_null());
            let meta = serde_json::from_value(json!({"annotations": patch})).unwrap();
            assert_eq!(claim_annotations(&meta), written);
        }
    }
}
