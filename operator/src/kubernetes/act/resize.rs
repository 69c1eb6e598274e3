//! Changes the CPU and memory of a running pod.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use quorate_api::{names, units};
use quorate_plan::host::{ComputeAmounts, RefusedResize};
use quorate_plan::{RecordRef, ValidatedCluster};
use serde_json::{Value, json};

use super::{Act, ActResult, patch, patch_params};
use crate::kubernetes::client::request::{MANAGER, timed, verdict};
use crate::kubernetes::messages::{MessageCause, has_cause};
use crate::kubernetes::observe::resize::ContainerSize;
use crate::kubernetes::render::pod::CONTAINER;
use crate::platform::ActError;

/// The template hash of a pod while its resources change. It matches no template, so an interrupted resize is never
/// taken for complete.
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
            timed(api.patch_subresource("resize", &name, &params, &Patch::Strategic(&change))).await
        };
        let failed = |error: kube::Error| verdict(&format!("resize of pod {name}"), &error);
        let annotate = async |annotations: Value| {
            let change = json!({"metadata": {"uid": pod_uid, "annotations": annotations}});
            patch(&api, &name, patch_params(MANAGER), Patch::Merge(&change)).await.map_err(failed)
        };
        let resized = match send(true).await {
            // Kubernetes refuses, for example, to remove a limit or to change the quality-of-service class. Newer
            // releases also refuse requests that exceed the node, which a restart on that node would not overcome.
            Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 404 | 405 | 422) => {
                let why = format!("pod {name} cannot be resized in place: {}", status.message);
                tracing::info!("{why}");
                let note = if has_cause(&status.message, MessageCause::ResizeTooLarge) {
                    let refusal =
                        RefusedResize { requests: ComputeAmounts::requested(requests, limits), why: status.message };
                    json!({names::ANNOTATION_RESIZE_REFUSED: json!(refusal).to_string()})
                } else {
                    json!({names::ANNOTATION_BASE_HASH: null})
                };
                annotate(note).await?;
                return Err(ActError::Conflict(why));
            }
            checked => checked.map_err(failed)?,
        };
        // The kubelet decides whether the node has room, so only a changed limit needs to be judged here.
        let bytes = |limit: &Option<String>| limit.as_deref().and_then(units::quantity_bytes);
        if bytes(&ContainerSize::desired(&resized).limits.memory) != bytes(&limits.memory) {
            self.judge_admitted(&record.name, &timed(api.get(&name)).await.map_err(failed)?, &resized).await?;
        }
        let begun = json!({
            names::ANNOTATION_TEMPLATE_HASH: RESIZING,
            names::ANNOTATION_RESIZED: ContainerSize::desired(&resized).stamp(),
            names::ANNOTATION_RESIZE_REFUSED: null,
        });
        annotate(begun).await?;
        send(false).await.map_err(failed)?;
        annotate(json!({names::ANNOTATION_TEMPLATE_HASH: template_hash})).await
    }

    /// Returns the spec with the CPU and memory that the member's pod has.
    pub(super) async fn with_granted_size(&self, record: &RecordRef) -> Result<ValidatedCluster, ActError> {
        let name = names::pod(&record.name);
        let pod = timed(self.api::<Pod>().get(&name)).await.map_err(|error| verdict(&format!("pod {name}"), &error))?;
        let (mut cluster, ContainerSize { requests, limits }) = (self.cluster()?.clone(), ContainerSize::granted(&pod));
        (cluster.requests.cpu, cluster.requests.memory) = (requests.cpu, requests.memory);
        (cluster.limits.cpu, cluster.limits.memory) = (limits.cpu, limits.memory);
        Ok(cluster)
    }
}
