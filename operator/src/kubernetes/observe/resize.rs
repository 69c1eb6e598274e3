//! Reads the progress of an in-place resize from a pod. No I/O.
//!
//! Only the operator's own resizes count. A VerticalPodAutoscaler, for example, handles the outcome of its own.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, PodCondition, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use quorate_api::{ResourceAmounts, names, units};
use quorate_plan::host::{ComputeAmounts, RefusedResize};
use quorate_plan::{Resizable, worker_threads_at};
use serde_json::json;

use super::{annotation, member_container};
use crate::kubernetes::messages::{MessageCause, has_cause};
use crate::kubernetes::render::pod::member_in;

/// The CPU and memory of the member's container.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ContainerSize {
    pub requests: ResourceAmounts,
    pub limits: ResourceAmounts,
}

pub(super) fn cpu_and_memory(list: Option<&BTreeMap<String, Quantity>>) -> ResourceAmounts {
    let amount = |name: &str| Some(list?.get(name)?.0.clone());
    ResourceAmounts { cpu: amount("cpu"), memory: amount("memory"), ..ResourceAmounts::default() }
}

impl ContainerSize {
    fn of(resources: Option<&ResourceRequirements>) -> ContainerSize {
        ContainerSize {
            requests: cpu_and_memory(resources.and_then(|resources| resources.requests.as_ref())),
            limits: cpu_and_memory(resources.and_then(|resources| resources.limits.as_ref())),
        }
    }

    /// The size in the pod's spec.
    pub fn desired(pod: &Pod) -> ContainerSize {
        let member = pod.spec.as_ref().and_then(member_in);
        ContainerSize::of(member.and_then(|member| member.resources.as_ref()))
    }

    /// The size that the kubelet has granted.
    pub fn granted(pod: &Pod) -> ContainerSize {
        let reported = member_container(pod).and_then(|member| member.resources.as_ref());
        let is_behind = conditions(pod).any(|c| c.type_ == PENDING) || is_unseen(pod);
        if is_behind && reported.is_some() { ContainerSize::of(reported) } else { ContainerSize::desired(pod) }
    }

    pub fn requested(&self) -> ComputeAmounts {
        ComputeAmounts::requested(&self.requests, &self.limits)
    }

    /// The value of `names::ANNOTATION_RESIZED`.
    pub fn stamp(&self) -> String {
        json!({"limits": self.limits, "requests": self.requests}).to_string()
    }
}

const PENDING: &str = "PodResizePending";
const IN_PROGRESS: &str = "PodResizeInProgress";

fn conditions(pod: &Pod) -> impl Iterator<Item = &PodCondition> {
    pod.status.iter().flat_map(|status| status.conditions.iter().flatten()).filter(|c| c.status == "True")
}

/// Whether the kubelet has yet to see the last change of the pod. Kubernetes 1.33 does not report this.
fn is_unseen(pod: &Pod) -> bool {
    let seen = pod.status.as_ref().and_then(|status| status.observed_generation);
    seen.is_some() && seen < pod.metadata.generation
}

/// Whether the operator made the last resize of a pod that is not terminating.
fn is_own(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none()
        && annotation(&pod.metadata, names::ANNOTATION_RESIZED)
            .is_some_and(|own| own == ContainerSize::desired(pod).stamp())
}

/// Returns the condition by which the kubelet has deferred, refused or failed the operator's last resize.
fn failure(pod: &Pod) -> Option<&PodCondition> {
    let is_failure = |c: &&PodCondition| match c.type_.as_str() {
        // The condition outlasts a resize that was reverted.
        PENDING => ContainerSize::desired(pod) != ContainerSize::granted(pod),
        IN_PROGRESS => c.reason.as_deref() == Some("Error"),
        _ => false,
    };
    conditions(pod).find(is_failure).filter(|_| is_own(pod) && !is_unseen(pod))
}

fn lacks_capacity(failure: &PodCondition) -> bool {
    failure.reason.as_deref() == Some("Deferred")
        || failure.message.as_deref().is_some_and(|message| has_cause(message, MessageCause::ResizeTooLarge))
}

pub(super) fn has_failed(pod: &Pod) -> bool {
    failure(pod).is_some()
}

pub(super) fn refusal(pod: &Pod) -> Option<RefusedResize> {
    let by_kubelet = failure(pod).filter(|failure| lacks_capacity(failure)).map(|failure| RefusedResize {
        requests: ContainerSize::desired(pod).requested(),
        why: failure.message.clone().unwrap_or_else(|| "the resize is deferred".to_owned()),
    });
    // Each accepted resize removes the annotation, so it is the newer of the two.
    annotation(&pod.metadata, names::ANNOTATION_RESIZE_REFUSED)
        .and_then(|text| serde_json::from_str(text).ok())
        .or(by_kubelet)
}

pub(super) fn state(pod: &Pod) -> Option<Resizable> {
    // A new pod overcomes any other failure, such as that caused by the static CPU manager.
    let base_hash =
        annotation(&pod.metadata, names::ANNOTATION_BASE_HASH).filter(|_| failure(pod).is_none_or(lacks_capacity))?;
    let granted = ContainerSize::granted(pod);
    let is_unanswered = is_unseen(pod) && granted != ContainerSize::desired(pod);
    Some(Resizable {
        base_hash: base_hash.to_owned(),
        memory_limit: granted.limits.memory.as_deref().and_then(units::quantity_bytes),
        worker_threads: granted.limits.cpu.as_deref().and_then(worker_threads_at),
        is_pending: is_own(pod) && (is_unanswered || conditions(pod).any(|c| c.type_ == IN_PROGRESS)),
    })
}

#[cfg(test)]
mod tests {
    use kube::ResourceExt;

    use super::*;
    use crate::kubernetes::render::pod::CONTAINER;

    /// Returns a pod with 1Gi that the operator has resized to `memory`.
    fn resized(memory: &str, reason: &str, message: &str) -> Pod {
        let size = |memory: &str| json!({"requests": {"memory": memory}, "limits": {"memory": memory}});
        let member = json!({"name": CONTAINER, "resources": size("1Gi")});
        let condition = json!({"type": PENDING, "status": "True", "reason": reason, "message": message});
        let mut pod: Pod = serde_json::from_value(json!({
            "metadata": {"generation": 2, "annotations": {names::ANNOTATION_BASE_HASH: "b"}},
            "spec": {"containers": [{"name": CONTAINER, "resources": size(memory)}]},
            "status": {"observedGeneration": 2, "conditions": [condition], "containerStatuses": [member]},
        }))
        .unwrap();
        let stamp = ContainerSize::desired(&pod).stamp();
        pod.annotations_mut().insert(names::ANNOTATION_RESIZED.to_owned(), stamp);
        pod
    }

    #[test]
    fn a_lack_of_capacity_leaves_the_pod_resizable_with_the_limit_that_it_has() {
        for (reason, message) in [("Deferred", ""), ("Infeasible", "Node didn't have enough capacity: memory")] {
            let pod = resized("8Gi", reason, message);
            assert!(has_failed(&pod));
            assert_eq!(refusal(&pod).unwrap().requests.memory_bytes, 8 << 30);
            assert_eq!(state(&pod).unwrap().memory_limit, Some(1 << 30));
        }
        let pod = resized("8Gi", "Infeasible", "Resize is infeasible alongside the static policy");
        assert_eq!((has_failed(&pod), refusal(&pod), state(&pod)), (true, None, None));
    }

    #[test]
    fn foreign_and_reverted_resizes_and_evictions_are_ignored() {
        let mut foreign = resized("8Gi", "Deferred", "");
        foreign.annotations_mut().remove(names::ANNOTATION_RESIZED);
        let mut overridden = resized("2Gi", "Deferred", "");
        overridden.spec = foreign.spec.clone();
        let reverted = resized("1Gi", "Deferred", "");
        // A deletion raises the generation.
        let mut evicted = reverted.clone();
        evicted.metadata.generation = Some(3);
        for pod in [foreign, overridden, reverted, evicted] {
            assert_eq!((has_failed(&pod), refusal(&pod), state(&pod).unwrap().is_pending), (false, None, false));
        }
    }

    #[test]
    fn the_answer_to_an_earlier_resize_is_not_taken_for_that_to_the_last() {
        let mut pod = resized("2Gi", "Deferred", "");
        pod.metadata.generation = Some(3);
        assert_eq!((has_failed(&pod), state(&pod).unwrap().is_pending), (false, true));
    }
}
