//! Reads and caches the nodes of members, and which nodes can mount their volumes.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Node, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, Taint};
use kube::{Api, Client};
use quorate_api::{FailureDomainKey, ResourceAmounts, TaintEffect};
use quorate_plan::host::{ComputeAmounts, NodeTaint, TAINT_CORDONED, VolumeReach};

use super::resize::cpu_and_memory;
use crate::kubernetes::client::request::timed;

/// How long a node is cached at most. A node can be re-created with the same name in another zone.
pub(super) const KEPT: Duration = Duration::from_secs(60);
/// How long a node without a zone label is cached. The label may be added soon after the node, but many nodes never get
/// one.
const ABSENCE_KEPT: Duration = Duration::from_secs(10);
/// How long the reach of a volume is cached. Its node affinity rarely changes.
const VOLUME_KEPT: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct ObservedNode {
    pub is_deleted: bool,
    /// `None` if the node does not exist or may not be read.
    pub labels: Option<BTreeMap<String, String>>,
    pub taints: Vec<NodeTaint>,
    pub allocatable: Option<ComputeAmounts>,
}

impl ObservedNode {
    pub fn of(node: Node) -> ObservedNode {
        let spec = node.spec.unwrap_or_default();
        // The taint of a cordoned node follows the field with a delay.
        let cordon = (spec.unschedulable == Some(true)).then(NodeTaint::cordon);
        let taints = spec.taints.into_iter().flatten().filter(|taint| taint.key != TAINT_CORDONED);
        let amounts = |list| ComputeAmounts::requested(&cpu_and_memory(Some(&list)), &ResourceAmounts::default());
        ObservedNode {
            is_deleted: false,
            labels: Some(node.metadata.labels.unwrap_or_default()),
            taints: cordon.into_iter().chain(taints.filter_map(blocking_taint)).collect(),
            allocatable: node.status.and_then(|status| status.allocatable).map(amounts),
        }
    }

    pub fn zone(&self) -> Option<String> {
        self.labels.as_ref()?.get(FailureDomainKey::Zone.as_str()).cloned()
    }
}

/// Converts a taint if it keeps the scheduler from placing a pod that does not tolerate it.
fn blocking_taint(taint: Taint) -> Option<NodeTaint> {
    let blocking = [TaintEffect::NoSchedule, TaintEffect::NoExecute];
    let effect = blocking.into_iter().find(|effect| effect.as_str() == taint.effect)?;
    Some(NodeTaint { key: taint.key, value: taint.value.unwrap_or_default(), effect })
}

/// Nodes and PersistentVolumes by name, each with the time at which it was read.
#[derive(Debug, Default)]
pub struct NodeCache {
    nodes: Mutex<HashMap<String, (Instant, Arc<ObservedNode>)>>,
    volumes: Mutex<HashMap<String, (Instant, VolumeReach)>>,
}

impl NodeCache {
    pub(super) async fn node(
        &self,
        client: &Client,
        name: &str,
        now: Instant,
        age_max: Duration,
    ) -> Option<Arc<ObservedNode>> {
        let known = self.nodes.lock().expect("the lock is not poisoned").get(name).cloned();
        let kept = |node: &ObservedNode| match (&node.labels, node.zone()) {
            (None, _) => KEPT,
            (Some(_), None) => age_max.min(ABSENCE_KEPT),
            (Some(_), Some(_)) => age_max,
        };
        if let Some((_, node)) = known.as_ref().filter(|(at, node)| now < *at + kept(node)) {
            return Some(node.clone());
        }
        let (at, node) = match timed(Api::<Node>::all(client.clone()).get_opt(name)).await {
            Ok(Some(node)) => (now, ObservedNode::of(node)),
            // A deleted node may return soon, so its entry expires early.
            Ok(None) => {
                (now.checked_sub(KEPT - ABSENCE_KEPT)?, ObservedNode { is_deleted: true, ..ObservedNode::default() })
            }
            // An operator that is restricted to one namespace may not read nodes. Other errors are not cached.
            Err(kube::Error::Api(status)) if status.code == 403 => (now, ObservedNode::default()),
            Err(_) => return known.map(|(_, node)| node),
        };
        let (node, mut nodes) = (Arc::new(node), self.nodes.lock().expect("the lock is not poisoned"));
        nodes.retain(|_, (at, _)| now < *at + 2 * KEPT);
        nodes.insert(name.to_owned(), (at, node.clone()));
        Some(node)
    }

    /// Returns whether nodes other than `node` can mount this PersistentVolume.
    pub(super) async fn reach(&self, client: &Client, volume: &str, node: &str) -> VolumeReach {
        let known = self.volumes.lock().expect("the lock is not poisoned").get(volume).copied();
        if let Some((_, reach)) = known.filter(|(at, _)| at.elapsed() < VOLUME_KEPT) {
            return reach;
        }
        let reach = match timed(Api::<PersistentVolume>::all(client.clone()).get(volume)).await {
            Ok(found) => reach_of(&found, node),
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => VolumeReach::Unknown,
            Err(_) => return known.map(|(_, reach)| reach).unwrap_or_default(),
        };
        let mut volumes = self.volumes.lock().expect("the lock is not poisoned");
        volumes.retain(|_, (at, _)| at.elapsed() < 2 * VOLUME_KEPT);
        volumes.insert(volume.to_owned(), (Instant::now(), reach));
        reach
    }
}

fn reach_of(volume: &PersistentVolume, node: &str) -> VolumeReach {
    let required = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    // Drivers for local disks use labels of their own, with the node's name as the value.
    let names_node = |rule: &NodeSelectorRequirement| {
        let is_hostname = rule.key == FailureDomainKey::Hostname.as_str();
        rule.operator == "In" && matches!(rule.values.as_deref(), Some([value]) if is_hostname || value == node)
    };
    let is_local =
        |term: &NodeSelectorTerm| term.match_expressions.iter().chain(&term.match_fields).flatten().any(names_node);
    match required.map(|required| required.node_selector_terms.as_slice()) {
        Some([term]) if is_local(term) => VolumeReach::OneNode,
        _ => VolumeReach::OtherNodes,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_node_without_a_zone_is_read_again_only_after_a_delay() {
        let reads = Arc::new(AtomicUsize::new(0));
        let counted = reads.clone();
        // The node gets its label after the first read.
        let respond = move |_: Request<Body>| {
            let is_first = counted.fetch_add(1, Ordering::Relaxed) == 0;
            let labels = if is_first { json!({}) } else { json!({"topology.kubernetes.io/zone": "west"}) };
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n", "labels": labels}});
            std::future::ready(Response::builder().body(Body::from(node.to_string().into_bytes())))
        };
        let (client, nodes) = (Client::new(tower::service_fn(respond), "default"), NodeCache::default());
        let start = Instant::now();
        for (seconds, zone, total) in
            [(0, None, 1), (9, None, 1), (10, Some("west"), 2), (69, Some("west"), 2), (70, Some("west"), 3)]
        {
            let found =
                nodes.node(&client, "n", start + Duration::from_secs(seconds), KEPT).await.and_then(|node| node.zone());
            assert_eq!((found.as_deref(), reads.load(Ordering::Relaxed)), (zone, total), "after {seconds} s");
        }
    }

    #[test]
    fn a_volume_is_local_if_its_affinity_names_one_node() {
        for (key, values, expected) in [
            ("kubernetes.io/hostname", &["host"][..], VolumeReach::OneNode),
            ("topology.topolvm.io/node", &["n"], VolumeReach::OneNode),
            ("kubernetes.io/hostname", &["n", "m"], VolumeReach::OtherNodes),
            ("topology.kubernetes.io/zone", &["west"], VolumeReach::OtherNodes),
        ] {
            let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": values}]});
            let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
            assert_eq!(reach_of(&serde_json::from_value(volume).unwrap(), "n"), expected, "{key}");
        }
        assert_eq!(reach_of(&PersistentVolume::default(), "n"), VolumeReach::OtherNodes);
    }

    #[test]
    fn only_the_taints_that_block_new_pods_are_kept() {
        let taints =
            ["NoSchedule", "PreferNoSchedule", "NoExecute"].map(|effect| json!({"key": "a", "effect": effect}));
        let node = ObservedNode::of(serde_json::from_value(json!({"spec": {"taints": taints}})).unwrap());
        let effects = Vec::from_iter(node.taints.iter().map(|taint| taint.effect));
        assert_eq!(effects, [TaintEffect::NoSchedule, TaintEffect::NoExecute]);
    }

    #[tokio::test]
    async fn only_a_node_that_is_not_found_counts_as_deleted() {
        use crate::kubernetes::client::scripted::{answering, failure};
        for (reply, expected) in [(failure(404, "NotFound", "no"), true), (failure(403, "Forbidden", "no"), false)] {
            let node = NodeCache::default().node(&answering(vec![reply]), "n", Instant::now(), KEPT).await;
            assert_eq!(node.unwrap().is_deleted, expected);
        }
    }
}
