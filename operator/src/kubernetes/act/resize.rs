//! Changes the CPU and memory of a running pod.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use quorate_api::names;
use quorate_plan::RecordRef;
use serde_json::{Value, json};

use super::{Act, ActResult, patch, patch_params};
use crate::kubernetes::client::request::{MANAGER, timed, verdict};
use crate::kubernetes::render::pod::CONTAINER;

/// The template hash of a pod while its resources change. It matches no template, so an interrupted resize is never taken for complete.
const RESIZING: &str = "resizing";

impl Act<'_> {
    pub(super) async fn resize(&self, record: &RecordRef, pod_uid: &str, template_hash: &str) -> ActResult {
        let (api, name, cluster) = (self.api::<Pod>(), names::pod(&record.name), self.cluster()?);
        let (requests, limits) = (&cluster.requests, &cluster.limits);
        // As in a new pod, a missing request equals the limit.
        let resources = json!({
            "requests": {
                "cpu": requests.cpu.as_ref().or(limits.cpu.as_ref()),
                "memory": requests.memory.as_ref().or(limits.memory.as_ref()),
            },
            "limits": {"cpu": limits.cpu, "memory": limits.memory},
        });
        let change = json!({"metadata": {"uid": pod_uid}, "spec": {"containers": [{"name": CONTAINER, "resources": resources}]}});
        let send = async |dry_run: bool| {
            let params = PatchParams { dry_run, ..patch_params(MANAGER) };
            timed(api.patch_subresource("resize", &name, &params, &Patch::Strategic(&change))).await.map(drop)
        };
        let annotate = async |key: &str, value: Value| {
            let change = json!({"metadata": {"uid": pod_uid, "annotations": {key: value}}});
            patch(&api, &name, patch_params(MANAGER), Patch::Merge(&change)).await
        };
        let failed = |error: kube::Error| verdict(&format!("resize of pod {name}"), &error);
        match send(true).await {
            // Kubernetes refuses, for example, to remove a limit or to change the quality-of-service class.
            Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 404 | 405 | 422) => {
                tracing::info!("pod {name} cannot be resized in place, so it is restarted: {}", status.message);
                return annotate(names::ANNOTATION_BASE_HASH, Value::Null).await.map_err(failed);
            }
            checked => checked.map_err(failed)?,
        }
        annotate(names::ANNOTATION_TEMPLATE_HASH, json!(RESIZING)).await.map_err(failed)?;
        send(false).await.map_err(failed)?;
        annotate(names::ANNOTATION_TEMPLATE_HASH, json!(template_hash)).await.map_err(failed)
    }
}
