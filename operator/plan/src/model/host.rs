//! The Kubernetes node to which a member is tied by its volume.

use std::collections::BTreeMap;

use quorate_api::{PodTemplate, ResourceAmounts, Toleration, units};
use serde::{Deserialize, Serialize};

/// The taint of a cordoned node.
pub const TAINT_CORDONED: &str = "node.kubernetes.io/unschedulable";

/// The template hash of a StatefulSet that has the current template, but with the CPU and memory of its running pod.
pub const KEPT_RESOURCES: &str = "kept-resources";

/// What is known about the node of a member. Facts that could not be read restrict nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberHost {
    pub node: String,
    pub volume: VolumeReach,
    pub labels: Option<BTreeMap<String, String>>,
    /// The key and value of each taint with the effect `NoSchedule`.
    pub taints: Vec<(String, String)>,
    /// The tolerations of the current pod. They include those that admission adds to every pod.
    pub tolerations: Vec<Toleration>,
    /// The most that the member can request on this node.
    pub capacity: Option<ComputeAmounts>,
    pub refused_resize: Option<RefusedResize>,
}

/// A member's next pod, as a dry run has returned it.
#[derive(Debug, Clone, Default)]
pub struct AdmittedPod {
    pub memory_limit: Option<String>,
    /// The limit of the pod that it would replace.
    pub current_memory_limit: Option<String>,
    /// The requests of all its containers.
    pub requests: ComputeAmounts,
    /// What the other pods leave of the member's node. It is read only if the requests rise.
    pub capacity: Option<ComputeAmounts>,
    /// Its node selector, node affinity and tolerations.
    pub placement: PodTemplate,
}

/// The nodes that can mount a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum VolumeReach {
    OneNode,
    OtherNodes,
    /// The PersistentVolume could not be read.
    #[default]
    Unknown,
}

#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ComputeAmounts {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
}

impl ComputeAmounts {
    /// Returns what a container with these resources requests. A missing request equals the limit.
    pub fn requested(requests: &ResourceAmounts, limits: &ResourceAmounts) -> ComputeAmounts {
        let (cpu, memory) =
            (requests.cpu.as_ref().or(limits.cpu.as_ref()), requests.memory.as_ref().or(limits.memory.as_ref()));
        // The API server writes 1000 cores as `1k`.
        let millis =
            |text: &String| units::cpu_millis(text).or_else(|| units::quantity_bytes(text)?.checked_mul(1_000));
        let bytes = |text: &String| {
            units::quantity_bytes(text).or_else(|| Some(text.strip_suffix('m')?.parse::<u64>().ok()? / 1_000))
        };
        ComputeAmounts {
            cpu_millis: cpu.and_then(millis).unwrap_or(0),
            memory_bytes: memory.and_then(bytes).unwrap_or(0),
        }
    }

    pub fn fits_in(self, other: ComputeAmounts) -> bool {
        self.cpu_millis <= other.cpu_millis && self.memory_bytes <= other.memory_bytes
    }
}

/// A resize by the operator that Kubernetes refused or deferred for lack of capacity.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub struct RefusedResize {
    pub requests: ComputeAmounts,
    pub why: String,
}
