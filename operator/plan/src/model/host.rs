//! The Kubernetes node to which a member is tied by its volume.

use std::collections::BTreeMap;

use quorate_api::{PodTemplate, ResourceAmounts, TaintEffect, Toleration, TolerationOperator, units};
use serde::{Deserialize, Serialize};

/// The taint of a cordoned node.
pub const TAINT_CORDONED: &str = "node.kubernetes.io/unschedulable";
/// The taints of a node whose kubelet does not report, or reports that it cannot run pods.
const TAINTS_NOT_READY: [&str; 2] = ["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"];

/// The template hash of a StatefulSet that has the current template, but with the CPU and memory of its running pod.
pub const KEPT_RESOURCES: &str = "kept-resources";

/// What is known about the node of a member. Facts that could not be read restrict nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberHost {
    pub node: String,
    pub volume: VolumeReach,
    /// Whether the Node object no longer exists.
    pub is_deleted: bool,
    /// `None` if the node does not exist or may not be read.
    pub labels: Option<BTreeMap<String, String>>,
    /// The taints that keep new pods away: those with the effect `NoSchedule` or `NoExecute`.
    pub taints: Vec<NodeTaint>,
    /// The tolerations of the current pod. They include those that admission adds to every pod.
    pub tolerations: Vec<Toleration>,
    /// The most that the member can request on this node.
    pub capacity: Option<ComputeAmounts>,
    pub refused_resize: Option<RefusedResize>,
}

impl MemberHost {
    /// Returns the taints that none of these tolerations matches.
    pub(crate) fn untolerated_taints(&self, tolerations: &[Toleration]) -> Vec<&NodeTaint> {
        self.taints.iter().filter(|taint| !tolerations.iter().any(|one| taint.is_tolerated_by(one))).collect()
    }

    /// Returns the state of this node, if the member's pod runs on it or can run nowhere else.
    pub fn state_for_pod(&self, is_scheduled: bool) -> Option<NodeState> {
        if !is_scheduled && self.volume == VolumeReach::OtherNodes {
            return None;
        }
        let taints = self.untolerated_taints(&self.tolerations);
        let health = if self.is_deleted {
            NodeHealth::Deleted
        } else if taints.iter().any(|taint| TAINTS_NOT_READY.contains(&taint.key.as_str())) {
            NodeHealth::NotReady
        } else if taints.iter().any(|taint| taint.key == TAINT_CORDONED) {
            NodeHealth::Cordoned
        } else if self.labels.is_some() {
            NodeHealth::Ready
        } else {
            return None;
        };
        Some(NodeState { name: self.node.clone(), health })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTaint {
    pub key: String,
    pub value: String,
    pub effect: TaintEffect,
}

impl NodeTaint {
    pub fn cordon() -> NodeTaint {
        NodeTaint { key: TAINT_CORDONED.to_owned(), value: String::new(), effect: TaintEffect::NoSchedule }
    }

    fn is_tolerated_by(&self, toleration: &Toleration) -> bool {
        toleration.effect.is_none_or(|effect| effect == TaintEffect::Any || effect == self.effect)
            && toleration.key.as_ref().is_none_or(|key| key.is_empty() || *key == self.key)
            && (toleration.operator == TolerationOperator::Exists
                || toleration.value.as_deref().unwrap_or_default() == self.value)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeState {
    pub name: String,
    pub health: NodeHealth,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeHealth {
    Ready,
    Cordoned,
    NotReady,
    Deleted,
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
