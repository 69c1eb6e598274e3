//! Publishes what a live pass has found out about pods and claims, in their labels and annotations.
//!
//! These writes are not steps. They belong to normal operation and no step depends on them, whereas a step makes the
//! cluster not `Ready` while it is due or refused, and delays the next one. A write that fails is repeated by a later
//! live pass.

use std::fmt::Debug;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::Patch;
use kube::{Api, Client};
use quorate_api::{ConsistentCluster, names};
use quorate_plan::recovery::{ClaimProvenance, FoundClaim};
use quorate_plan::{Intent, Observation};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::act::patch_params;
use super::client::request::{MANAGER, timed, verdict};
use super::observe::LABEL_REVISION;
use super::render::objects;
use crate::platform::ActError;
use crate::reconcile::PassResult;

pub(super) async fn publish(client: &Client, cluster: &ConsistentCluster, intent: &Intent, pass: &PassResult) {
    let namespace = &intent.identity().namespace;
    let pods = Api::<Pod>::namespaced(client.clone(), namespace);
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace);
    // Remove a terminating pod from its member's Service, which includes unready pods and would keep the address after
    // the pod has stopped. A client that connects to such an address waits for up to twenty seconds, whereas a Service
    // without endpoints refuses it immediately. Established connections are not affected.
    let is_left_alone = cluster.spec.paused || matches!(intent, Intent::Delete(_));
    for pod in pass.seen.ending.iter().filter(|_| !is_left_alone) {
        let change = json!({"uid": pod.uid, "labels": {names::LABEL_INCARNATION: null}});
        patch(&pods, &pod.name, change, "remove a terminating pod from its member's Service").await;
    }
    // Give a pod its StatefulSet's newest revision. Otherwise, a widely used Prometheus alert would report indefinitely
    // that the StatefulSet is not rolled out.
    for renamed in &pass.seen.renamed {
        let change = json!({"uid": renamed.uid, "labels": {LABEL_REVISION: renamed.revision}});
        patch(&pods, &renamed.pod, change, "label the pod as rolled out").await;
    }
    // Annotate a claim with its own UID. A copy has another UID, so a later adoption can tell the two apart.
    for FoundClaim { volume, .. } in unmarked_claims(&pass.seen.observation) {
        let change = json!({"uid": volume.uid, "annotations": {names::ANNOTATION_CLAIM_UID: volume.uid}});
        patch(&claims, &volume.name, change, "mark the claim as the original").await;
    }
    for (volume, annotations) in &pass.plan.report.claim_updates {
        let change = json!({"uid": volume.uid, "annotations": objects::claim_annotations_patch(annotations)});
        patch(&claims, &volume.name, change, "record the member's image on the claim").await;
    }
}

/// Returns the claims that members use, and that are not known to be originals or copies.
fn unmarked_claims(observed: &Observation) -> Vec<&FoundClaim> {
    let is_used = |claim: &FoundClaim| {
        observed.records.iter().any(|record| record.uid == claim.volume.record_uid && record.member_id.is_some())
    };
    let claims = observed.inventory.iter().flat_map(|inventory| &inventory.claims);
    claims.filter(|claim| claim.provenance == ClaimProvenance::Unknown && is_used(claim)).collect()
}

/// Merges `metadata` into the object. Logs a failure, unless the object is gone or was replaced.
async fn patch<K: Clone + Debug + DeserializeOwned>(api: &Api<K>, name: &str, metadata: Value, purpose: &str) {
    let change = Patch::Merge(json!({"metadata": metadata}));
    if let Err(error) = timed(api.patch(name, &patch_params(MANAGER), &change)).await
        && let ActError::Failed(why) = verdict(name, &error)
    {
        tracing::warn!("cannot {purpose}: {why}");
    }
}
