//! Finds the fields of owned objects that differ from the spec, and prepares their repair.
//!
//! Each repair is first sent as a dry run. A field that still differs afterwards belongs to a webhook or a policy, so
//! it is reported and left alone. A repair therefore always reduces the differences, and cannot loop.

mod fields;
pub(super) mod managed;
pub(super) mod pods;
mod required;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch};
use kube::{Api, Client, ResourceExt};
use quorate_plan::view::ClusterView;
use quorate_plan::{DriftedObject, ValidatedCluster};
use serde_json::{Value, json};

use super::act::{patch_params, post_params};
use super::client::dry_run::dry_running;
use super::client::request::timed;
use crate::platform::{ObjectRepair, ObservedCluster};
use fields::{RequiredFields, TEMPLATE, is_within, merge_patch};
use required::{CheckedObject, Requirements};

/// Kubernetes refuses to change these fields, by kind.
const IMMUTABLE: [(&str, &str); 5] = [
    ("StatefulSet", "spec.podManagementPolicy"),
    ("StatefulSet", "spec.selector"),
    ("StatefulSet", "spec.serviceName"),
    ("Service", "spec.clusterIP"),
    ("Service", "spec.loadBalancerClass"),
];

/// Replaces the live objects in `seen` with their differences from the spec. The members must have reported.
pub(super) async fn compare(client: &Client, cluster: &ValidatedCluster, seen: &mut ObservedCluster) {
    let (live, client) = (std::mem::take(&mut seen.live), dry_running(client.clone()));
    let requirements = Requirements { cluster, view: ClusterView::new(&seen.observation), live: &live };
    let mut drift = seen.observation.drift.clone();
    drift.lasting.extend(pod_differences(&requirements));
    for CheckedObject { live, required } in requirements.all() {
        let unmet = required.unmet_by(&live);
        let object = format!("{} {}", text(&live["kind"]), text(&live["metadata"]["name"]));
        let mut restorable = BTreeSet::from_iter(unmet.iter().filter(|field| !is_immutable(&live, field)).cloned());
        // Under another strategy, a change of the template would restart the member at once.
        restorable.retain(|field| !(unmet.contains("spec.updateStrategy") && is_within(field, "spec.template")));
        let repair = ObjectRepair { new: required.restore(&live, &restorable), old: live };
        if !restorable.is_empty() {
            match write(&client, &repair).await {
                Ok(admitted) => restorable = &restorable - &required.unmet_by(&admitted),
                // The step is refused too, and then reports the reason.
                Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => {}
                // These may be the fields of the webhook that does not answer.
                Err(_) => restorable.retain(|field| !is_within(field, TEMPLATE)),
            }
        }
        // What a webhook does to the template is judged on the pod.
        let lasting = shown(unmet.difference(&restorable).filter(|field| !is_within(field, "spec.template")));
        drift.lasting.extend((!lasting.is_empty()).then(|| lasting_difference(&object, &lasting)));
        if !restorable.is_empty() {
            let drifted = DriftedObject { object, fields: shown(restorable.iter()) };
            drift.restorable.push(drifted.clone());
            seen.repairs.insert(drifted, repair);
        }
    }
    seen.observation.drift = drift;
}

/// Tries each repair of labels as a dry run. One that would have no effect is reported instead of being planned.
pub(super) async fn check_label_repairs(client: &Client, seen: &mut ObservedCluster) {
    let client = dry_running(client.clone());
    let drift = &mut seen.observation.drift;
    for drifted in std::mem::take(&mut drift.mislabeled) {
        let repair = &seen.repairs[&drifted];
        let change = RequiredFields { values: merge_patch(&repair.old, &repair.new), exact: &[] };
        match write(&client, repair).await {
            Ok(admitted) if change.unmet_by(&admitted) == change.unmet_by(&repair.old) => {
                drift.lasting.push(lasting_difference(&drifted.object, &drifted.fields));
            }
            _ => drift.mislabeled.push(drifted),
        }
    }
}

fn lasting_difference(object: &str, fields: &[String]) -> String {
    format!(
        "{object} differs from the spec in {}, which is immutable or set by a webhook or a policy",
        fields.join(", ")
    )
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn is_immutable(live: &Value, field: &str) -> bool {
    // These fields can be set together with the type of a Service.
    let is_settable = match field {
        "spec.loadBalancerClass" => live["spec"]["type"] != "LoadBalancer",
        _ => live["spec"]["type"] == "ExternalName",
    };
    !is_settable && IMMUTABLE.iter().any(|(kind, path)| live["kind"] == *kind && is_within(field, path))
}

/// Names a list instead of its items.
fn shown<'a>(fields: impl Iterator<Item = &'a String>) -> Vec<String> {
    Vec::from_iter(BTreeSet::from_iter(fields.filter_map(|field| Some(field.split('[').next()?.to_owned()))))
}

fn pod_differences(requirements: &Requirements<'_>) -> Vec<String> {
    let (cluster, mut by_difference) = (requirements.cluster, BTreeMap::<String, Vec<String>>::new());
    for record in requirements.view.records.values() {
        let Some((known, pod)) = record.pod.as_ref().zip(requirements.live_pod(record)) else { continue };
        let deviations =
            (known.template_hash == cluster.template_hash()).then(|| pods::deviations(cluster, pod, &record.name));
        for difference in pods::storage_defect(pod, &record.name).into_iter().chain(deviations.into_iter().flatten()) {
            by_difference.entry(difference).or_default().push(pod.name_any());
        }
    }
    by_difference.into_iter().map(|(what, pods)| format!("pod {}: {what}", pods.join(", "))).collect()
}

/// Returns the object as the API server has admitted it. Fails with a conflict if it has changed since it was read.
pub(super) async fn write(client: &Client, ObjectRepair { old, new }: &ObjectRepair) -> Result<Value, kube::Error> {
    let (name, namespace) = (text(&old["metadata"]["name"]), text(&old["metadata"]["namespace"]));
    // The operator may update StatefulSets, but not patch them.
    if old["kind"] == "StatefulSet" {
        let mut set: StatefulSet = serde_json::from_value(new.clone()).map_err(kube::Error::SerdeError)?;
        if old["spec"]["template"]["spec"] != new["spec"]["template"]["spec"] {
            managed::reclaim_fields(&mut set.metadata);
        }
        let api = Api::<StatefulSet>::namespaced(client.clone(), namespace);
        return Ok(json!(timed(api.replace(name, &post_params(), &set)).await?));
    }
    let api_version = text(&old["apiVersion"]);
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, text(&old["kind"])));
    let mut patch = merge_patch(old, new);
    patch["metadata"]["resourceVersion"] = old["metadata"]["resourceVersion"].clone();
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), namespace, &resource);
    Ok(json!(timed(api.patch(name, &patch_params(managed::REPAIR_MANAGER), &Patch::Merge(patch))).await?))
}
