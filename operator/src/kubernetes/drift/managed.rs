//! Tells the fields that others have added to an object from those of the operator. No I/O.

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};
use serde_json::Value;

use crate::kubernetes::client::request::MANAGER;

/// The path of the pod spec in a StatefulSet. The template's metadata is not checked, because labels and annotations
/// that others add to it are harmless.
pub(crate) const TEMPLATE: &[&str] = &["f:spec", "f:template", "f:spec"];

/// The field manager of repairs that are sent as merge patches.
pub(super) const REPAIR_MANAGER: &str = "quorate-operator-repair";

/// Returns the managed fields with those of repairs counted as applied, if there are any. Otherwise, server-side apply
/// would keep a repaired field after it has left the spec.
pub(crate) fn with_repairs_as_applied(meta: &ObjectMeta) -> Option<Vec<ManagedFieldsEntry>> {
    fn add(all: &mut Value, more: &Value) {
        if all.is_null() {
            all.clone_from(more);
        }
        more.as_object().into_iter().flatten().for_each(|(key, value)| add(&mut all[key], value));
    }
    let mut entries = meta.managed_fields.clone()?;
    let repairs = entries.remove(entries.iter().position(|entry| entry.manager.as_deref() == Some(REPAIR_MANAGER))?);
    let applied = entries.iter_mut().find(|entry| is_by_us(entry) && entry.operation.as_deref() == Some("Apply"))?;
    add(&mut applied.fields_v1.as_mut()?.0, &repairs.fields_v1?.0);
    Some(entries)
}

/// Returns the live ports of a Service with the operator's own restored. Ports that a user has added are kept.
pub(crate) fn repaired_ports(live: &ServiceSpec, rendered: &ServiceSpec) -> Vec<ServicePort> {
    let mut ports = live.ports.clone().unwrap_or_default();
    for wanted in rendered.ports.iter().flatten() {
        let matches = |port: &ServicePort| {
            port.name == wanted.name || (port.port, &port.protocol) == (wanted.port, &wanted.protocol)
        };
        let at = ports.iter().position(matches).unwrap_or(ports.len());
        let ServicePort { node_port, app_protocol, .. } = ports.get(at).cloned().unwrap_or_default();
        ports.retain(|port| !matches(port));
        ports.insert(at, ServicePort { node_port: wanted.node_port.or(node_port), app_protocol, ..wanted.clone() });
    }
    ports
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
    use serde_json::json;

    use super::*;

    fn meta(entries: &Value) -> ObjectMeta {
        serde_json::from_value(json!({ "managedFields": entries })).expect("metadata")
    }

    fn entry(manager: &str, operation: &str, fields: Value) -> Value {
        json!({"manager": manager, "operation": operation, "fieldsType": "FieldsV1", "fieldsV1": fields})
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
