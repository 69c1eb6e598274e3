//! Steps that several scenarios share.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, text};
use crate::poll;

pub(super) fn beside(name: &str, replicas: u64, storage: Value) -> Value {
    let mut storage = storage;
    storage["onClusterDelete"] = json!("Delete");
    json!({
        "apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentCluster", "metadata": {"name": name},
        "spec": {"replicas": replicas, "storage": storage},
    })
}

/// Returns the manifest of the main cluster, with a memory limit.
pub(super) fn main_manifest(cluster: &Cluster) -> Result<Value> {
    let mut manifest: Value = yaml_serde::from_str(&std::fs::read_to_string(&cluster.args.manifest)?)?;
    manifest["spec"]["storage"]["onClusterDelete"] = json!("Delete");
    let limit = if cluster.args.all { LONG_RUN_MEMORY_LIMIT } else { MEMORY_LIMIT };
    manifest["spec"]["resources"]["limits"]["memory"] = limit.into();
    Ok(manifest)
}

/// Returns the manifest of a cluster that clients in any namespace can write to without a certificate.
pub(super) fn open(name: &str, replicas: u64, storage: Value) -> Value {
    let mut made = beside(name, replicas, storage);
    made["spec"]["tls"] = json!({"client": {"mode": "Disabled"}});
    made["spec"]["network"] = json!({"allowFrom": [{"namespaceSelector": {}}]});
    made
}

/// Creates a namespace beside that of the suite.
pub(super) async fn in_namespace(suite: &Cluster, suffix: &str) -> Result<Cluster> {
    let mut cluster = Cluster { args: suite.args.clone(), api: suite.api.clone() };
    cluster.args.namespace = format!("{}-{suffix}", suite.args.namespace);
    cluster.kubectl(&["delete", "namespace", &cluster.args.namespace, "--ignore-not-found"], None).await?;
    cluster.kubectl(&["create", "namespace", &cluster.args.namespace], None).await?;
    Ok(cluster)
}

pub(super) async fn object(cluster: &Cluster, name: &str) -> Result<Value> {
    let namespace = &cluster.args.namespace;
    cluster.api.get(&format!("/apis/quorate.dev/v1alpha1/namespaces/{namespace}/consistentclusters/{name}")).await
}

pub(super) async fn up(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.mine(&["wait", "--for=condition=Ready", &format!("qcc/{name}"), "--timeout=140s"]).await.map(drop)
}

pub(super) async fn edit(cluster: &Cluster, name: &str, spec: Value) -> Result<()> {
    let patch = json!({ "spec": spec }).to_string();
    cluster.mine(&["patch", &format!("qcc/{name}"), "--type=merge", "-p", &patch]).await.map(drop)
}

/// Returns the `podTemplate` of an edit that restarts the members. Each `mark` does so once.
pub(super) fn restarting(mark: &str) -> Value {
    json!({"metadata": {"annotations": {"example.com/restart": mark}}})
}

/// Waits until a condition has this reason for the current spec, and returns the condition's message.
pub(super) async fn reason_of(cluster: &Cluster, name: &str, kind: &str, reason: &str) -> Result<String> {
    poll::until(&format!("{kind} to have the reason {reason}"), LIMIT, POLL, async || {
        let found = object(cluster, name).await?;
        let mut conditions = found["status"]["conditions"].as_array().into_iter().flatten();
        let one = conditions.find(|c| c["type"] == kind).context("there is no status")?;
        ensure!(one["reason"] == reason && one["observedGeneration"] == found["metadata"]["generation"], "{one}");
        Ok(text(one, "/message"))
    })
    .await
}

pub(super) async fn claims(cluster: &Cluster, name: &str) -> Result<Vec<Value>> {
    let namespace = &cluster.args.namespace;
    let path =
        format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims?labelSelector=quorate.dev/cluster={name}");
    cluster.api.items(&path).await
}

/// The operator's Deployment, in kubectl's `KIND/NAME` form.
pub(super) const OPERATOR: &str = "deployment/quorate-operator";

/// Waits until the cluster has `count` PVCs and each PVC has the value `wanted` at the JSON pointer `pointer`.
pub(super) async fn all_claims(cluster: &Cluster, name: &str, count: usize, pointer: &str, wanted: &str) -> Result<()> {
    poll::until(&format!("{count} volumes with {wanted}"), LIMIT, POLL, async || {
        let found: Vec<String> = claims(cluster, name).await?.iter().map(|c| text(c, pointer)).collect();
        ensure!(found.len() == count && found.iter().all(|f| f == wanted), "{found:?}");
        Ok(())
    })
    .await
}

/// The smallest limit that is supported.
const MEMORY_LIMIT: &str = "128Mi";
/// With `--all`, the writer adds about 100 MiB an hour and deletes nothing, and the quota is a third of the limit.
const LONG_RUN_MEMORY_LIMIT: &str = "1Gi";
pub(super) const SIZE: &str = "/spec/resources/requests/storage";

/// Acts as a storage driver's resizer, by setting the capacity of each of the cluster's volumes and claims to `size`.
pub(super) async fn expanded(cluster: &Cluster, name: &str, size: &str) -> Result<()> {
    for claim in claims(cluster, name).await? {
        let (claim, volume) = (text(&claim, "/metadata/name"), text(&claim, "/spec/volumeName"));
        let spec = json!({"spec": {"capacity": {"storage": size}}}).to_string();
        cluster.kubectl(&["patch", "pv", &volume, "--type=merge", "-p", &spec], None).await?;
        let status = json!({"status": {"capacity": {"storage": size}}}).to_string();
        cluster.mine(&["patch", "pvc", &claim, "--subresource=status", "--type=merge", "-p", &status]).await?;
    }
    Ok(())
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct MemberPod {
    pub name: String,
    pub uid: String,
    pub created: String,
    pub node: String,
    pub args: Vec<String>,
}

/// The members' pods.
pub(super) async fn pods(cluster: &Cluster) -> Result<Vec<MemberPod>> {
    let pods = cluster.owned("pods").await?;
    let list =
        |value: &Value| value.as_array().into_iter().flatten().filter_map(|a| a.as_str().map(str::to_owned)).collect();
    let pod = |p: &Value| MemberPod {
        name: text(p, "/metadata/name"),
        uid: text(p, "/metadata/uid"),
        created: text(p, "/metadata/creationTimestamp"),
        node: text(p, "/spec/nodeName"),
        args: list(&p["spec"]["containers"][0]["args"]),
    };
    Ok(pods.iter().map(pod).collect())
}

/// Waits until all pods in `before` have been replaced and all members are ready.
pub(super) async fn rolled(cluster: &Cluster, before: &[MemberPod]) -> Result<()> {
    poll::until("every pod to be replaced", LIMIT, POLL, async || {
        let old = pods(cluster).await?.iter().filter(|pod| before.iter().any(|b| b.uid == pod.uid)).count();
        ensure!(old == 0, "{old} old pods");
        Ok(())
    })
    .await?;
    let count = u64::try_from(before.len())?;
    cluster.ready(count).await.map(drop)
}

pub(super) async fn back_to_three(cluster: &Cluster) -> Result<String> {
    cluster.scale(3).await?;
    cluster.ready(3).await?;
    volumes(cluster, 3).await?;
    let records = cluster.owned("statefulsets").await?.len();
    ensure!(records == 3, "{records} records for three members");
    Ok(String::new())
}

/// Waits until there are `count` PVCs. A removed member's PVC is deleted shortly after the member.
pub(super) async fn volumes(cluster: &Cluster, count: usize) -> Result<()> {
    poll::until(&format!("{count} volumes"), LIMIT, POLL, async || {
        let found = cluster.owned("persistentvolumeclaims").await?.len();
        ensure!(found == count, "{found} volumes");
        Ok(())
    })
    .await
}

/// The StatefulSet of a follower.
pub(super) async fn follower(cluster: &Cluster) -> Result<Value> {
    let (leader, _) = cluster.leader().await?;
    let mut sets = cluster.owned("statefulsets").await?;
    sets.retain(|set| set["metadata"]["name"] != leader.as_str());
    sets.into_iter().next().context("there is no follower")
}

/// The names of the members' StatefulSets.
pub(super) async fn names(cluster: &Cluster) -> Result<Vec<String>> {
    Ok(cluster.owned("statefulsets").await?.iter().map(|s| text(s, "/metadata/name")).collect())
}

pub(super) fn member_id(set: &Value) -> String {
    text(set, "/metadata/annotations/quorate.dev~1member-id")
}

/// Waits until no object of a deleted cluster remains.
pub(super) async fn nothing_left(cluster: &Cluster, name: &str) -> Result<()> {
    let label = format!("quorate.dev/cluster={name}");
    poll::until(&format!("everything of {name} to be gone"), LIMIT, POLL, async || {
        let left = cluster
            .mine(&["get", "statefulset,pod,pvc,service,pdb,networkpolicy,secret", "-l", &label, "-o", "name"])
            .await?;
        ensure!(left.trim().is_empty(), "{}", left.trim().replace('\n', " "));
        Ok(())
    })
    .await
}

pub(super) fn is_ready(object: &Value) -> bool {
    let conditions = object["status"]["conditions"].as_array();
    conditions.into_iter().flatten().any(|c| c["type"] == "Ready" && c["status"] == "True")
}

pub(super) async fn operator_replicas(cluster: &Cluster, count: u64) -> Result<()> {
    let namespace = cluster.args.operator_namespace.as_str();
    cluster.kubectl(&["-n", namespace, "scale", OPERATOR, &format!("--replicas={count}")], None).await?;
    cluster.kubectl(&["-n", namespace, "rollout", "status", OPERATOR, "--timeout=120s"], None).await.map(drop)
}

/// Kills the operator and deletes its Lease, so that the next operator starts immediately.
pub(super) async fn kill_operator(cluster: &Cluster) -> Result<()> {
    let operator = cluster.args.operator_namespace.as_str();
    cluster.kubectl(&["-n", operator, "delete", "pod", "--all", "--grace-period=0", "--force"], None).await?;
    cluster.kubectl(&["-n", operator, "delete", "lease", "--all"], None).await?;
    Ok(())
}

/// Waits until the `Ready` condition has this reason for the current spec, and returns the condition's message.
pub(super) async fn ready_reason(cluster: &Cluster, name: &str, reason: &str) -> Result<String> {
    reason_of(cluster, name, "Ready", reason).await
}

/// Like [`event`], for a Warning Event.
pub(super) async fn warning(cluster: &Cluster, about: &str, reason: &str) -> Result<String> {
    event(cluster, &format!("{about},type=Warning"), reason).await
}

/// Waits for an Event that matches the field selector `about`, and returns its message.
pub(super) async fn event(cluster: &Cluster, about: &str, reason: &str) -> Result<String> {
    let namespace = &cluster.args.namespace;
    let path = format!("/api/v1/namespaces/{namespace}/events?fieldSelector={about},reason={reason}");
    poll::until(&format!("the Event {reason}"), LIMIT, POLL, async || {
        Ok(text(cluster.api.items(&path).await?.first().context("there is none")?, "/message"))
    })
    .await
}

/// Creates a ResourceQuota that is already exhausted by the namespace's existing PVCs, and returns it as `KIND/NAME`.
pub(super) async fn limit_claims(cluster: &Cluster) -> Result<String> {
    let count = cluster.mine(&["get", "pvc", "-o", "name"]).await?.lines().count();
    cluster.mine(&["create", "quota", "claims", &format!("--hard=persistentvolumeclaims={count}")]).await?;
    let is_counted = format!("--for=jsonpath={{.status.used.persistentvolumeclaims}}={count}");
    cluster.mine(&["wait", "resourcequota/claims", &is_counted, "--timeout=60s"]).await?;
    Ok("resourcequota/claims".to_owned())
}

/// Waits until an operator exports a sample of `metric` for the cluster `name` with the given `value`. The sample
/// must also contain the text `label`, which may be empty.
pub(super) async fn wait_for_metric(
    cluster: &Cluster,
    name: &str,
    metric: &str,
    label: &str,
    value: &str,
) -> Result<()> {
    let pods_path = format!("/api/v1/namespaces/{}/pods", cluster.args.operator_namespace);
    let required_texts = [&format!("quorate_operator_{metric}{{"), &format!("name=\"{name}\""), label];
    poll::until(&format!("the metric {metric}"), LIMIT, POLL, async || {
        let mut pages = String::new();
        for pod in cluster.api.items(&pods_path).await? {
            let path = format!("{pods_path}/{}:8080/proxy/metrics", text(&pod, "/metadata/name"));
            pages += &cluster.kubectl(&["get", "--raw", &path], None).await?;
        }
        let sample =
            pages.lines().find(|line| required_texts.iter().all(|part| line.contains(part))).context("it is absent")?;
        ensure!(sample.ends_with(&format!(" {value}")), "{sample}");
        Ok(())
    })
    .await
}
