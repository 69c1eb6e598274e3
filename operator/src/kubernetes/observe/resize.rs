//! Reads the progress of an in-place resize from a pod. No I/O.

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use quorate_api::{names, units};
use quorate_plan::{Resizable, worker_threads_at};

use crate::kubernetes::render::pod::CONTAINER;

fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.iter().flatten().find(|c| c.type_ == kind && c.status == "True")
}

/// Whether the kubelet has postponed or refused the last resize, or failed to apply it.
pub(super) fn has_failed(pod: &Pod) -> bool {
    condition(pod, "PodResizePending").is_some()
        || condition(pod, "PodResizeInProgress").is_some_and(|c| c.reason.as_deref() == Some("Error"))
}

pub(super) fn state(pod: &Pod) -> Option<Resizable> {
    let base_hash = pod.metadata.annotations.as_ref()?.get(names::ANNOTATION_BASE_HASH).filter(|_| !has_failed(pod))?;
    let member = pod.spec.as_ref()?.containers.iter().find(|container| container.name == CONTAINER)?;
    let limit = |name: &str| member.resources.as_ref().and_then(|resources| resources.limits.as_ref()?.get(name));
    let seen = pod.status.as_ref().and_then(|status| status.observed_generation);
    Some(Resizable {
        base_hash: base_hash.clone(),
        memory_limit: limit("memory").and_then(|limit| units::quantity_bytes(&limit.0)),
        worker_threads: limit("cpu").and_then(|limit| worker_threads_at(&limit.0)),
        is_pending: condition(pod, "PodResizeInProgress").is_some()
            || (seen.is_some() && seen < pod.metadata.generation),
    })
}
