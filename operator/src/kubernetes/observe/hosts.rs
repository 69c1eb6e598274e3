//! Collects what the planner needs to predict whether a member's next pod can run on its node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use quorate_api::{ConditionStatus, FailureDomainKey, names};
use quorate_plan::Intent;
use quorate_plan::host::{ComputeAmounts, MemberHost, VolumeReach};
use serde_json::json;

use super::nodes::{KEPT, NodeCache};
use super::resize::{self, ContainerSize};
use super::{Objects, annotation};
use crate::kubernetes::client::request::{timed, verdict};
use crate::kubernetes::pod_usage::{member_requests, requests};

/// The maximum age of a node's state when a step may be based on it.
const FRESH: Duration = Duration::from_secs(2);
/// On claims: the node for which the volume was provisioned.
const ANNOTATION_SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

pub(super) struct HostReader<'a> {
    pub client: &'a Client,
    pub nodes: &'a NodeCache,
    pub objects: &'a Objects,
    /// The intent, if the observation may lead to a step.
    pub live: Option<&'a Intent>,
}

impl HostReader<'_> {
    /// Returns the hosts by member, and adds what could not be read to `unread`.
    pub async fn read(&self, unread: &mut Vec<String>) -> BTreeMap<String, MemberHost> {
        let hosts = join_all(self.objects.sets.iter().map(|set| self.host(set))).await;
        hosts.into_iter().flatten().filter_map(|host| host.map_err(|what| unread.push(what)).ok()).collect()
    }

    /// Returns `None` if the member has no node.
    pub async fn host(&self, set: &StatefulSet) -> Option<Result<(String, MemberHost), String>> {
        let member = set.name_any();
        let pod = self.objects.pods.iter().find(|pod| pod.name_any() == names::pod(&member)).map(|pod| &**pod);
        let claim = self.objects.claims.iter().find(|claim| claim.name_any() == names::volume(&member));
        let spec = pod.and_then(|pod| pod.spec.as_ref());
        let is_started = set.spec.as_ref()?.replicas != Some(0);
        let selected = || annotation(&claim?.metadata, ANNOTATION_SELECTED_NODE).filter(|_| is_started);
        let name = spec.and_then(|spec| spec.node_name.as_deref()).or_else(selected)?;
        let age_max = if self.live.is_some() { FRESH } else { KEPT };
        let Some(node) = self.nodes.node(self.client, name, Instant::now(), age_max).await else {
            return Some(Err(format!("node {name}")));
        };
        let volume = match claim.and_then(|claim| claim.spec.as_ref()?.volume_name.as_ref()) {
            // An operator that may not read nodes may not read PersistentVolumes either.
            Some(_) if node.labels.is_none() && !node.is_deleted => VolumeReach::Unknown,
            Some(volume) => self.nodes.reach(self.client, volume, name).await,
            None => VolumeReach::OtherNodes,
        };
        let capacity = match node.allocatable {
            Some(allocatable) => match self.competitors(name, pod, allocatable).await {
                Ok(others) => Some(capacity(allocatable, pod, &others)),
                Err(unread) => return Some(Err(unread)),
            },
            None => None,
        };
        let tolerations = spec.into_iter().flat_map(|spec| spec.tolerations.iter().flatten());
        let host = MemberHost {
            node: name.to_owned(),
            volume,
            is_deleted: node.is_deleted,
            labels: node.labels.clone(),
            taints: node.taints.clone(),
            tolerations: tolerations.filter_map(|one| serde_json::from_value(json!(one)).ok()).collect(),
            capacity,
            refused_resize: pod.and_then(resize::refusal),
        };
        Some(Ok((member, host)))
    }

    /// Whether no edit is pending. Requests below the spec are then the choice of an autoscaler.
    fn matches_spec(&self) -> bool {
        self.objects.cluster.as_ref().is_some_and(|cluster| {
            let ready = cluster.status.as_ref().and_then(|status| status.condition("Ready"));
            ready.is_some_and(|c| {
                c.status == ConditionStatus::True && c.observed_generation == cluster.metadata.generation
            })
        })
    }

    /// Returns the pods on the node that the member could not preempt. They are read only if the spec raises the
    /// member's requests to an amount that an empty node could grant.
    async fn competitors(
        &self,
        node: &str,
        pod: Option<&Pod>,
        allocatable: ComputeAmounts,
    ) -> Result<Vec<Pod>, String> {
        let Some(Intent::Run(cluster)) = self.live else { return Ok(Vec::new()) };
        let wanted = ComputeAmounts::requested(&cluster.requests, &cluster.limits);
        let sibling =
            || self.objects.pods.iter().find(|pod| pod.labels().contains_key(names::LABEL_MEMBER)).map(|pod| &**pod);
        let spec = pod.or_else(sibling).and_then(|pod| pod.spec.as_ref());
        // The priority of a class is known only from a pod that has it.
        let class = cluster.pods.priority_class_name.as_ref();
        let knows_priority = class.is_none() || class == spec.and_then(|spec| spec.priority_class_name.as_ref());
        if wanted.fits_in(granted(pod)) || !wanted.fits_in(allocatable) || !knows_priority || self.matches_spec() {
            return Ok(Vec::new());
        }
        staying_pods(self.client, node, spec).await
    }
}

/// Returns the pods on a node that a pod with this spec could not preempt, or what could not be read.
async fn staying_pods(client: &Client, node: &str, spec: Option<&PodSpec>) -> Result<Vec<Pod>, String> {
    let params = ListParams::default().fields(&format!("spec.nodeName={node}")).match_any();
    let pods = match timed(Api::<Pod>::all(client.clone()).list(&params)).await {
        Ok(list) => list.items,
        // An operator that is restricted to some namespaces never learns more than the size of the node.
        Err(kube::Error::Api(status)) if status.code == 403 => Vec::new(),
        Err(error) => return Err(verdict(&format!("the pods on node {node}"), &error).to_string()),
    };
    let priority = |spec: Option<&PodSpec>| spec.and_then(|spec| spec.priority).unwrap_or(0);
    let never_preempts = spec.is_some_and(|spec| spec.preemption_policy.as_deref() == Some("Never"));
    let stays = |other: &Pod| {
        other.metadata.deletion_timestamp.is_none()
            && (never_preempts || priority(other.spec.as_ref()) >= priority(spec))
    };
    Ok(pods.into_iter().filter(stays).collect())
}

/// Returns what the node of the pod `old` has left for the pod `new` in its place, or what could not be read.
/// The amount is `None` if there is no such node, or if the operator may not read it.
pub(crate) async fn capacity_beside_others(
    client: &Client,
    nodes: &NodeCache,
    old: &Pod,
    new: &Pod,
) -> Result<Option<ComputeAmounts>, String> {
    let Some(node) = old.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) else { return Ok(None) };
    let observed = nodes.node(client, node, Instant::now(), KEPT).await.ok_or_else(|| format!("node {node}"))?;
    let Some(allocatable) = observed.allocatable else { return Ok(None) };
    let mut others = staying_pods(client, node, new.spec.as_ref()).await?;
    others.retain(|other| other.metadata.uid != old.metadata.uid);
    Ok(Some(capacity(allocatable, None, &others)))
}

fn granted(pod: Option<&Pod>) -> ComputeAmounts {
    pod.map(|pod| ContainerSize::granted(pod).requested()).unwrap_or_default()
}

/// Returns the most that the member's container can request. That is never less than it has now.
fn capacity(allocatable: ComputeAmounts, pod: Option<&Pod>, on_node: &[Pod]) -> ComputeAmounts {
    let own = on_node.iter().find(|other| pod.is_some_and(|pod| pod.metadata.uid == other.metadata.uid));
    let own = own.map(member_requests).unwrap_or_default();
    let requested = Vec::from_iter(on_node.iter().map(requests));
    let left = |amount: fn(&ComputeAmounts) -> u64| {
        let used = requested.iter().map(amount).fold(0, u64::saturating_add);
        amount(&allocatable).saturating_sub(used.saturating_sub(amount(&own))).max(amount(&granted(pod)))
    };
    ComputeAmounts { cpu_millis: left(|of| of.cpu_millis), memory_bytes: left(|of| of.memory_bytes) }
}

/// Returns the zone of each node that has one.
pub(super) fn zones(hosts: &BTreeMap<String, MemberHost>) -> BTreeMap<String, String> {
    let zone = |host: &MemberHost| host.labels.as_ref()?.get(FailureDomainKey::Zone.as_str()).cloned();
    hosts.values().filter_map(|host| Some((host.node.clone(), zone(host)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::client::scripted::{answering, failure};

    #[test]
    fn a_member_can_have_what_other_pods_and_its_sidecars_leave() {
        let pod = |uid: &str, cpu: &str| -> Pod {
            let container = |name, cpu| json!({"name": name, "resources": {"requests": {"cpu": cpu, "memory": "1Gi"}}});
            let containers = [container("member", cpu), container("proxy", "100m")];
            serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": {"containers": containers}})).unwrap()
        };
        let (node, own) = (ComputeAmounts { cpu_millis: 4_000, memory_bytes: 8 << 30 }, pod("own", "500m"));
        let beside = |cpu| capacity(node, Some(&own), &[own.clone(), pod("other", cpu)]);
        assert_eq!(beside("1"), ComputeAmounts { cpu_millis: 2_800, memory_bytes: 5 << 30 });
        assert_eq!(beside("9").cpu_millis, 500, "an overcommitted node must not block an unchanged request");
        assert_eq!(capacity(node, Some(&own), &[]), node);
    }

    #[tokio::test]
    async fn a_node_that_could_not_be_read_is_not_taken_for_one_without_constraints() {
        let set = json!({"metadata": {"name": "a"}, "spec": {"selector": {}, "template": {}}});
        let pod = json!({"metadata": {"name": names::pod("a")}, "spec": {"nodeName": "n", "containers": []}});
        let (set, pod): (StatefulSet, Pod) = serde_json::from_value(json!([set, pod])).unwrap();
        let objects = &Objects { sets: vec![set.into()], pods: vec![pod.into()], ..Objects::default() };
        for (code, expected) in [(500, vec!["node n"]), (403, vec![])] {
            let (client, mut unread) = (&answering(vec![failure(code, "Failure", "no")]), Vec::new());
            HostReader { client, nodes: &NodeCache::default(), objects, live: None }.read(&mut unread).await;
            assert_eq!(unread, expected);
        }
    }

    #[tokio::test]
    async fn a_failed_read_is_an_error_unless_the_permission_is_missing() {
        let pod: Pod = serde_json::from_value(json!({"spec": {"nodeName": "n", "containers": []}})).unwrap();
        let node = json!({"status": {"allocatable": {"cpu": "4", "memory": "8Gi"}}});
        let (busy, forbidden) = (failure(429, "TooManyRequests", "busy"), failure(403, "Forbidden", "no"));
        for (replies, expected) in [
            (vec![busy.clone()], Err("node n")),
            (vec![node.clone(), busy], Err("the pods on node n: busy (429)")),
            (vec![forbidden.clone()], Ok(None)),
            (vec![node, forbidden], Ok(Some(ComputeAmounts { cpu_millis: 4_000, memory_bytes: 8 << 30 }))),
        ] {
            let found = capacity_beside_others(&answering(replies), &NodeCache::default(), &pod, &pod).await;
            assert_eq!(found, expected.map_err(str::to_owned));
        }
    }

    #[tokio::test]
    async fn pods_of_lower_priority_give_way_only_to_a_member_that_may_preempt() {
        let others = json!({"metadata": {}, "items": [{"spec": {"priority": 0, "containers": []}}]});
        for (policy, expected) in [("PreemptLowerPriority", 0), ("Never", 1)] {
            let spec =
                PodSpec { priority: Some(1_000), preemption_policy: Some(policy.to_owned()), ..PodSpec::default() };
            let staying = staying_pods(&answering(vec![others.clone()]), "n", Some(&spec)).await.unwrap();
            assert_eq!(staying.len(), expected, "{policy}");
        }
    }
}
