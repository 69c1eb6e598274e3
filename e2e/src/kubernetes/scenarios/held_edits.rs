//! Edits that the operator holds back or applies without a restart.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::common::{edit, follower, names, object, open, pods, ready_reason, up, warning};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, text};
use crate::poll;

/// A lower memory limit would make the quota smaller than the data. The plugin and the status give the same reason.
pub async fn memory_lowered(cluster: &Cluster) -> Result<String> {
    let (name, limit) = ("filled", |memory: &str| json!({"limits": {"memory": memory}}));
    let mut manifest = open(name, 1, json!({"size": "1Gi"}));
    manifest["spec"]["resources"] = limit("512Mi");
    cluster.apply(&manifest).await?;
    up(cluster, name).await?;
    let (endpoints, value) = (format!("--endpoints=http://{name}:2379"), "x".repeat(120_000));
    let put = async || cluster.exec(&["/etcdctl", &endpoints, "put", "large", &value]).await;
    for _ in 0..100 {
        poll::until("a put", LIMIT, POLL, put).await?;
    }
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
    put().await?;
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
