//! Edits that the operator holds back or applies without a restart.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::common::{edit, follower, names, object, open, pods, ready_reason, up, warning};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, text};
use crate::poll;

fn limit(memory: &str) -> Value {
    json!({"limits": {"memory": memory}})
}

/// Creates a cluster of one member with 512Mi of memory, and returns its manifest.
async fn create(cluster: &Cluster, name: &str) -> Result<Value> {
    let mut manifest = open(name, 1, json!({"size": "1Gi"}));
    manifest["spec"]["resources"] = limit("512Mi");
    cluster.apply(&manifest).await?;
    up(cluster, name).await?;
    Ok(manifest)
}

/// Stores 12 MB, which is more than a memory limit of 36Mi allows.
async fn fill(cluster: &Cluster, name: &str) -> Result<()> {
    put(cluster, name).await?;
    let endpoints = format!("--endpoints=http://{name}:2379");
    cluster.exec(&["/etcd-benchmark", &endpoints, "put", "--total=100", "--val-size=120000"]).await.map(drop)
}

async fn put(cluster: &Cluster, name: &str) -> Result<()> {
    let endpoints = format!("--endpoints=http://{name}:2379");
    poll::until("a put", LIMIT, POLL, async || cluster.exec(&["/etcdctl", &endpoints, "put", "a", "b"]).await.map(drop))
        .await
}

/// Waits until the pod has this memory limit. An empty limit means that there is no pod.
async fn await_limit(cluster: &Cluster, name: &str, memory: &str) -> Result<()> {
    let (selector, path) =
        (format!("quorate.dev/cluster={name}"), "jsonpath={.items[*].spec.containers[0].resources.limits.memory}");
    poll::until("the memory limit", LIMIT, POLL, async || {
        let found = cluster.mine(&["get", "pod", "-l", &selector, "-o", path]).await?;
        ensure!(found.trim() == memory, "it is {found:?} instead of {memory:?}");
        Ok(())
    })
    .await
}

/// An edit becomes unsafe while it waits for approval, and stays held through zero members.
pub async fn judged_again(cluster: &Cluster) -> Result<String> {
    let name = "judged";
    create(cluster, name).await?;
    edit(cluster, name, json!({"approval": "Disruptive", "resources": limit("36Mi")})).await?;
    ready_reason(cluster, name, "WaitingForApproval").await?;
    let planned = cluster.plugin(&["plan", name]).await?;
    fill(cluster, name).await?;
    edit(cluster, name, json!({"approval": "Automatic", "replicas": 0})).await?;
    await_limit(cluster, name, "").await?;
    edit(cluster, name, json!({"replicas": 1})).await?;
    await_limit(cluster, name, "512Mi").await?;
    put(cluster, name).await?;
    let reported = ready_reason(cluster, name, "UnsafeEdit").await?;
    ensure!(planned.contains("limits.memory: 512Mi -> 36Mi") && planned.contains("RestartMember judged-"), "{planned}");
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    Ok(reported)
}

/// More memory and authentication take effect while a replication policy is held.
pub async fn cured_while_held(cluster: &Cluster) -> Result<String> {
    let name = "cured";
    create(cluster, name).await?;
    edit(cluster, name, json!({"replication": {"synchronous": "ANY 1 (zone-x)"}})).await?;
    ready_reason(cluster, name, "UnsafeEdit").await?;
    edit(cluster, name, json!({"resources": limit("1Gi"), "authentication": {"enabled": true}})).await?;
    await_limit(cluster, name, "1Gi").await?;
    let waiting = "spec.replication.synchronous: (absent) -> ANY 1 (zone-x)";
    poll::until("authentication", LIMIT, POLL, async || {
        let status = object(cluster, name).await?["status"].take();
        ensure!(status["authenticationEnabled"] == true && status["waitingChanges"] == json!([waiting]), "{status}");
        Ok(())
    })
    .await?;
    for command in ["plan", "status"] {
        let shown = cluster.plugin(&[command, name]).await?;
        ensure!(shown.contains(waiting), "{shown}");
    }
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    Ok(waiting.to_owned())
}

/// A lower memory limit would make the quota smaller than the data. The plugin and the status give the same reason.
pub async fn memory_lowered(cluster: &Cluster) -> Result<String> {
    let name = "filled";
    let mut manifest = create(cluster, name).await?;
    fill(cluster, name).await?;
    let identity = async || {
        cluster.mine(&["get", "pod", "-l", &format!("quorate.dev/cluster={name}"), "-o", "jsonpath={..uid}"]).await
    };
    let before = identity().await?;
    manifest["spec"]["resources"] = limit("36Mi");
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, manifest.to_string())?;
    let planned = cluster.plugin(&["plan", "-f", &file.path().display().to_string()]).await?;
    cluster.apply(&manifest).await?;
    let reported = ready_reason(cluster, name, "UnsafeEdit").await?;
    ensure!(planned.contains(&reported) && reported.contains("limits.memory of 36Mi"), "{planned} against {reported}");
    warning(cluster, &format!("involvedObject.name={name}"), "UnsafeEdit").await?;
    put(cluster, name).await?;
    edit(cluster, name, json!({"resources": limit("512Mi")})).await?;
    ready_reason(cluster, name, "Reconciled").await?;
    ensure!(identity().await? == before, "the member was restarted");
    ensure!(text(&object(cluster, name).await?, "/status/lastValidSpec").contains("512Mi"), "the spec is not recorded");
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    Ok(reported)
}

/// A member that loses its volume is replaced although the spec is invalid.
pub async fn repaired_while_invalid(cluster: &Cluster) -> Result<String> {
    cluster.edit(json!({"replication": {"synchronous": "ANY 3 (a, b)"}})).await?;
    ready_reason(cluster, NAME, "InvalidSpec").await?;
    let lost = text(&follower(cluster).await?, "/metadata/name");
    cluster.mine(&["delete", &format!("pvc/{lost}-data"), &format!("pod/{lost}-0"), "--wait=false"]).await?;
    poll::until("the member to be replaced", LIMIT, POLL, async || {
        let (members, status) = (names(cluster).await?, cluster.status().await?);
        ensure!(!members.contains(&lost) && status["readyReplicas"] == 3, "{members:?}");
        Ok(())
    })
    .await?;
    let reported = ready_reason(cluster, NAME, "InvalidSpec").await?;
    cluster.edit(json!({"replication": {"synchronous": null}})).await?;
    cluster.ready(3).await?;
    Ok(reported)
}

pub async fn resized(cluster: &Cluster) -> Result<String> {
    let (before, leader) = (pods(cluster).await?, cluster.leader().await?);
    let old = cluster.custom_resource().await?["spec"]["resources"]["requests"].take();
    let restarts = |pods: &[Value]| {
        Vec::from_iter(pods.iter().map(|pod| pod["status"]["containerStatuses"][0]["restartCount"].clone()))
    };
    let restarted = restarts(&cluster.owned("pods").await?);
    cluster.edit(json!({"resources": {"requests": {"cpu": "33m", "memory": "77Mi"}}})).await?;
    ready_reason(cluster, NAME, "Reconciled").await?;
    poll::until("the kubelets to report the new requests", LIMIT, POLL, async || {
        for pod in cluster.owned("pods").await? {
            let requests = &pod["status"]["containerStatuses"][0]["resources"]["requests"];
            ensure!(requests["cpu"] == "33m" && requests["memory"] == "77Mi", "{requests}");
        }
        Ok(())
    })
    .await?;
    cluster.edit(json!({"resources": {"requests": {"cpu": old["cpu"], "memory": old["memory"]}}})).await?;
    ready_reason(cluster, NAME, "Reconciled").await?;
    ensure!(
        pods(cluster).await? == before && restarts(&cluster.owned("pods").await?) == restarted,
        "members were restarted"
    );
    Ok(format!("no restart; the term went from {} to {}", leader.1, cluster.leader().await?.1))
}
