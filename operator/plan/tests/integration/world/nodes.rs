//! A scheduler for required anti-affinity and node-local volumes: one member per node, and each member on the node of
//! its volume.

use std::collections::BTreeMap;

use quorate_plan::host::{ComputeAmounts, MemberHost, NodeTaint, VolumeReach};
use quorate_plan::{Termination, VOLUME_ELSEWHERE, ValidatedCluster};

use super::World;

/// How long kube-scheduler leaves a rejected pod in its queue if it misses the event that made the pod schedulable.
const RETRY_MS: u64 = 300_000;
const ALLOCATABLE: ComputeAmounts = ComputeAmounts { cpu_millis: 8_000, memory_bytes: 64 << 30 };

impl World {
    pub(super) fn note_requests(&mut self, cluster: &ValidatedCluster) {
        if !ComputeAmounts::requested(&cluster.requests, &cluster.limits).fits_in(ALLOCATABLE) {
            self.oversized.insert(cluster.template_hash());
        }
    }

    pub(super) fn hosts(&self) -> BTreeMap<String, MemberHost> {
        let host = |node: &String| MemberHost {
            node: node.clone(),
            volume: VolumeReach::OneNode,
            taints: Vec::from_iter(self.cordoned.contains(node).then(NodeTaint::cordon)),
            capacity: Some(ALLOCATABLE),
            ..MemberHost::default()
        };
        self.volume_nodes.iter().map(|(member, node)| (member.clone(), host(node))).collect()
    }

    /// The member whose pod is on this node.
    fn occupant(&self, node: &str) -> Option<&str> {
        let mut records = self.records.values();
        records.find(|r| r.pod.as_ref().is_some_and(|pod| pod.node.as_deref() == Some(node))).map(|r| r.name.as_str())
    }

    /// Binds pending pods, the oldest first.
    pub(super) fn schedule(&mut self) {
        if self.nodes.is_empty() {
            return;
        }
        let retiring = self.records.values().filter(|record| record.retirement.is_some());
        self.vacated_ms.extend(retiring.filter_map(|record| Some((record.pod.as_ref()?.node.clone()?, self.now_ms))));
        let pods = self.records.values().filter_map(|record| Some((record.pod.as_ref()?, &record.name)));
        let pending = pods.filter(|(pod, _)| pod.node.is_none() && pod.termination == Termination::No);
        let mut pending: Vec<(u64, String)> = pending.map(|(pod, name)| (pod.created_ms, name.clone())).collect();
        pending.sort();
        for (created_ms, name) in pending {
            let bound = self.volume_nodes.get(&name).cloned();
            let reserved =
                self.reserved_for.as_ref().filter(|owner| **owner != name).map(|owner| &self.volume_nodes[owner]);
            // Like Kubernetes 1.34, miss the deletion of a retiring member's pod. The deletion of its volume wakes only
            // pods that were also rejected because of their own volume.
            let is_missed = |vacated_ms: &u64| created_ms <= *vacated_ms && self.now_ms < vacated_ms + RETRY_MS;
            let template = &self.records[&name].pod.as_ref().unwrap().template_hash;
            let can_run = self.disks.contains_key(&name) && !self.oversized.contains(template);
            let fits = |node: &&String| {
                self.occupant(node).is_none()
                    && can_run
                    && !self.cordoned.contains(*node)
                    && (bound.is_some() || !self.vacated_ms.get(*node).is_some_and(is_missed))
                    && reserved != Some(*node)
                    && bound.as_ref().is_none_or(|own| own == *node)
            };
            let node = self.nodes.iter().find(fits).cloned();
            let pod = self.records.get_mut(&name).unwrap().pod.as_mut().unwrap();
            let Some(node) = node else {
                pod.waiting_reason = Some(if bound.is_some() { VOLUME_ELSEWHERE } else { "Unschedulable" }.to_owned());
                continue;
            };
            (pod.node, pod.scheduled_ms, pod.waiting_reason) = (Some(node.clone()), Some(self.now_ms), None);
            self.volume_nodes.insert(name, node);
        }
    }

    /// A voter may be stopped to free its node if it is marked for removal and all other voters are caught up.
    pub(super) fn may_vacate(&self, name: &str) -> bool {
        !self.nodes.is_empty()
            && self.records.get(name).is_some_and(|record| record.retirement.is_some())
            && self.voters().iter().all(|voter| voter.name == name || self.is_caught_up(voter.id))
    }

    /// Finds a voter that is down although it has its data and its node exists.
    pub(super) fn voter_kept_down(&self) -> Option<String> {
        let has_node = |name: &String| self.volume_nodes.get(name).is_some_and(|node| self.nodes.contains(node));
        let voters = self.voters().into_iter().filter(|voter| has_node(&voter.name) && self.data(voter.id).is_some());
        voters.filter(|voter| self.alive(voter.id).is_none()).map(|voter| voter.name.clone()).next()
    }
}
