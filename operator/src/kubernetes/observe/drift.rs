//! Detects external edits (drift) in managed objects by inspecting their `managedFields`. If the operator no longer
//! owns a field, that field was overwritten. If another field manager owns a StatefulSet field, that field was added
//! externally. Cached objects have no `managedFields`, so drift is detected only by the periodic direct reads from the
//! API server. No I/O.

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};
use quorate_api::names;
use quorate_plan::ClusterIdentity;
use serde_json::{Value, json};

use crate::kubernetes::client::request::MANAGER;
use crate::kubernetes::render::objects::service_ports;

/// The paths of the Service fields that the operator enforces. Other fields, such as the Service type, are not
/// enforced, because manual edits to them may be intentional.
pub(crate) const SERVICE: &[&[&str]] = &[&["f:spec", "f:ports"], &["f:spec", "f:selector"]];
/// The paths of the enforced fields of the leader Service, which has no selector.
pub(crate) const LEADER_SERVICE: &[&[&str]] = &[&["f:spec", "f:ports"]];
pub(crate) const POLICY: &[&[&str]] =
    &[&["f:spec", "f:ingress"], &["f:spec", "f:podSelector"], &["f:spec", "f:policyTypes"]];
pub(crate) const BUDGET: &[&[&str]] =
    &[&["f:spec", "f:selector"], &["f:spec", "f:minAvailable"], &["f:spec", "f:unhealthyPodEvictionPolicy"]];
/// The path of the pod spec in a StatefulSet. The template's metadata is not checked, because labels and annotations
/// that others add to it are harmless.
pub(crate) const TEMPLATE: &[&str] = &["f:spec", "f:template", "f:spec"];

/// Whether the operator still owns all of these fields. Also true if `managedFields` has no server-side apply entry
/// from the operator.
pub(crate) fn is_ours(meta: &ObjectMeta, fields: &[&[&str]]) -> bool {
    let applied = entries(meta).find(|entry| entry.operation.as_deref() == Some("Apply") && is_by_us(entry));
    applied.is_none_or(|entry| fields.iter().all(|way| has(entry, way)))
}

/// Returns a merge patch that reverts the Service edits that server-side apply cannot revert. Server-side apply is not
/// enough because it merges ports by number, and keeps a selector that the operator never set. The patch keeps ports
/// that a user added.
pub(crate) fn service_repair(live: &Service, identity: &ClusterIdentity) -> Option<Value> {
    let (name, spec) = (live.metadata.name.as_ref()?, live.spec.as_ref()?);
    let mut ports = spec.ports.clone().unwrap_or_default();
    for wanted in service_ports(identity, name) {
        let matches = |port: &ServicePort| {
            port.name == wanted.name || (port.port, &port.protocol) == (wanted.port, &wanted.protocol)
        };
        let at = ports.iter().position(matches).unwrap_or(ports.len());
        let ServicePort { node_port, app_protocol, .. } = ports.get(at).cloned().unwrap_or_default();
        ports.retain(|port| !matches(port));
        ports.insert(at, ServicePort { node_port, app_protocol, ..wanted });
    }
    let mut selector = spec.selector.clone().filter(|_| *name != names::leader_service(&identity.name));
    // Releases before 0.6 did not select by this label, but their pods have it.
    if let Some(selector) = &mut selector {
        selector.insert(names::LABEL_CLUSTER.to_owned(), identity.name.clone());
    }
    let differs = spec.ports.as_ref() != Some(&ports) || spec.selector != selector;
    differs.then(|| json!({"metadata": {"resourceVersion": live.metadata.resource_version}, "spec": {"ports": ports, "selector": selector}}))
}

/// Whether another manager owns anything under this path.
pub(crate) fn is_touched(meta: &ObjectMeta, way: &[&str]) -> bool {
    entries(meta).any(|entry| !is_by_us(entry) && has(entry, way))
}

/// Removes the entries of other field managers from `managedFields` before the object is replaced. The list must not
/// become empty, or the API server stops tracking managed fields.
pub(crate) fn reclaim_fields(meta: &mut ObjectMeta) {
    if let Some(entries) = &mut meta.managed_fields {
        entries.retain(|entry| is_by_us(entry) || is_of_subresource(entry));
    }
}

fn is_of_subresource(entry: &ManagedFieldsEntry) -> bool {
    !entry.subresource.as_deref().unwrap_or_default().is_empty()
}

/// The managed-field entries of the object itself, excluding subresources such as status.
fn entries(meta: &ObjectMeta) -> impl Iterator<Item = &ManagedFieldsEntry> {
    meta.managed_fields.iter().flatten().filter(|entry| !is_of_subresource(entry))
}

fn is_by_us(entry: &ManagedFieldsEntry) -> bool {
    entry.manager.as_deref() == Some(MANAGER)
}

fn has(entry: &ManagedFieldsEntry, way: &[&str]) -> bool {
    let Some(fields) = &entry.fields_v1 else { return false };
    way.iter().try_fold(&fields.0, |fields: &Value, step| fields.get(step)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(entries: &Value) -> ObjectMeta {
        serde_json::from_value(json!({ "managedFields": entries })).expect("metadata")
    }

    fn entry(manager: &str, operation: &str, fields: Value) -> Value {
        json!({"manager": manager, "operation": operation, "fieldsType": "FieldsV1", "fieldsV1": fields})
    }

    #[test]
    fn a_manually_edited_network_policy_rule_is_detected_as_drift() {
        let whole = json!({"f:metadata": {}, "f:spec": {"f:ingress": {}, "f:podSelector": {}, "f:policyTypes": {}}});
        let left = json!({"f:metadata": {}, "f:spec": {"f:podSelector": {}, "f:policyTypes": {}}});
        let taken = json!({"f:spec": {"f:ingress": {}}});
        assert!(is_ours(&meta(&json!([entry(MANAGER, "Apply", whole)])), POLICY));
        let edited = json!([entry(MANAGER, "Apply", left), entry("kubectl-edit", "Update", taken)]);
        assert!(!is_ours(&meta(&edited), POLICY));
        assert!(
            is_ours(&ObjectMeta::default(), POLICY),
            "an object without managedFields, as in the cache, must count as ours"
        );
    }

    #[test]
    fn a_service_of_an_earlier_release_gets_the_cluster_name_in_its_selector() {
        let identity = crate::kubernetes::testing::cluster().identity;
        let mut service = crate::kubernetes::render::objects::member_service(&identity, "orders-b7xk2", "uid");
        assert_eq!(service_repair(&service, &identity), None);
        let wanted = json!(service)["spec"]["selector"].clone();
        service.spec.as_mut().unwrap().selector.as_mut().unwrap().remove(names::LABEL_CLUSTER);
        assert_eq!(service_repair(&service, &identity).unwrap()["spec"]["selector"], wanted);
    }

    #[test]
    fn edited_image_counts_as_drift_but_status_and_labels_do_not() {
        let ours = entry(
            MANAGER,
            "Update",
            json!({"f:spec": {"f:replicas": {}, "f:template": {"f:spec": {"f:containers": {}}}}}),
        );
        let mut status = entry("kube-controller-manager", "Update", json!({"f:status": {"f:replicas": {}}}));
        status["subresource"] = json!("status");
        let restarted = json!({"f:spec": {"f:template": {"f:metadata": {"f:annotations": {}}}}});
        let restarted = entry("kubectl-rollout", "Update", restarted);
        assert!(!is_touched(&meta(&json!([ours.clone(), status.clone(), restarted])), TEMPLATE));
        let image = json!({"f:spec": {"f:template": {"f:spec": {"f:containers": {"k:{\"name\":\"member\"}": {"f:image": {}}}}}}});
        let mut edited = meta(&json!([ours, status, entry("kubectl-set", "Update", image)]));
        assert!(is_touched(&edited, TEMPLATE));
        reclaim_fields(&mut edited);
        assert!(!is_touched(&edited, TEMPLATE));
        assert_eq!(
            edited.managed_fields.expect("a list").len(),
            2,
            "only the entries of the operator and the status subresource must remain"
        );
    }
}
