//! Scenarios that depend on details of the real scheduler and API server.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::common::{all_claims, beside, edit, follower, object, ready_reason, up};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, text};
use crate::kubernetes::{api, audit};
use crate::poll;

async fn delete(cluster: &Cluster, name: &str) -> Result<String> {
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    Ok(String::new())
}

async fn spec_of(cluster: &Cluster, object: &str) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.mine(&["get", object, "-o", "jsonpath={.spec}"]).await?)?)
}

/// A member can be replaced in a cluster with required anti-affinity, even though every node already runs a member.
pub async fn no_spare_node(cluster: &Cluster) -> Result<String> {
    let name = "apart";
    let mut manifest = beside(name, 3, json!({}));
    manifest["spec"]["topology"] = json!({"podAntiAffinity": "Required"});
    cluster.apply(&manifest).await?;
    up(cluster, name).await?;
    let leader = text(&object(cluster, name).await?, "/status/leader/name");
    cluster.plugin(&["replace", name, &leader]).await?;
    up(cluster, name).await?;
    let quorum = object(cluster, name).await?["status"]["quorum"].take();
    ensure!(quorum["survives"]["node"] == true, "{quorum}");
    delete(cluster, name).await
}

/// Corrects a mistyped storage class, then requests a larger volume from a class that does not support expansion.
pub async fn storage_corrected(cluster: &Cluster) -> Result<String> {
    let name = "mistyped";
    cluster.apply(&beside(name, 1, json!({"size": "256Mi", "storageClassName": "standrad"}))).await?;
    all_claims(cluster, name, 1, "/spec/storageClassName", "standrad").await?;
    edit(cluster, name, json!({"storage": {"storageClassName": null, "changePolicy": "Replace"}})).await?;
    up(cluster, name).await?;
    edit(cluster, name, json!({"storage": {"size": "512Mi"}})).await?;
    all_claims(cluster, name, 1, "/status/capacity/storage", "512Mi").await?;

    delete(cluster, name).await
}

/// If a volume is bound to a node that does not exist, the operator recognizes the scheduler's message and reports the
/// conflict in the status.
pub async fn volume_on_lost_node(cluster: &Cluster) -> Result<String> {
    let name = "stranded";
    cluster.apply(&beside(name, 1, json!({"storageClassName": name}))).await?;
    let node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["lost"]});
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
        "spec": {
            "storageClassName": name, "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": "/lost"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
        },
    });
    cluster.apply(&volume).await?;
    poll::until("the status to report the volume node affinity conflict", LIMIT, POLL, async || {
        let conditions = object(cluster, name).await?["status"]["conditions"].to_string();
        ensure!(conditions.contains("VolumeNodeAffinityConflict"), "{conditions}");
        Ok(())
    })
    .await?;
    delete(cluster, name).await?;
    cluster.kubectl(&["delete", "pv", name], None).await?;
    Ok(String::new())
}

/// Replays an earlier eviction request from the operator against the replacement pod, which has the same name. The
/// request's UID precondition must make the API server reject the eviction.
pub async fn stale_eviction(cluster: &Cluster) -> Result<String> {
    let log = cluster.args.audit_log.as_deref().context("needs --audit-log")?;
    let from = std::fs::metadata(log)?.len();
    let member = text(&follower(cluster).await?, "/metadata/name");
    cluster.plugin(&["restart", NAME, &member]).await?;
    let requests = audit::read(log, from, &[&format!("{member}-0/eviction")])?;
    let mut eviction = requests.into_iter().find(|request| request.succeeded()).context("nothing was evicted")?.body;
    ensure!(eviction.is_object(), "the audit log has no request body for the eviction: check the audit policy");
    let path = format!("/api/v1/namespaces/{}/pods/{member}-0/eviction?dryRun=All", cluster.args.namespace);
    // The disruption budget rejects the eviction until it has counted the new pod, so retry until the UID conflict
    // appears.
    poll::until("a conflict", LIMIT, POLL, async || {
        let answer = cluster.api.post(&path, &eviction).await;
        ensure!(answer.as_ref().is_err_and(|error| api::is_code(error, 409)), "{answer:?}");
        Ok(())
    })
    .await?;
    eviction["deleteOptions"].take();
    cluster.api.post(&path, &eviction).await.context("the eviction without the UID precondition should succeed")?;
    Ok(String::new())
}

/// The leader Service must switch to the new leader after a failover, even while the API server rejects updates of the
/// client Service.
pub async fn leader_service(cluster: &Cluster) -> Result<String> {
    cluster.edit(json!({"network": {"clientService": {"type": "NodePort", "nodePort": 2379}}})).await?;
    ready_reason(cluster, NAME, "ReconcileFailed").await?;
    let (leader, _) = cluster.leader().await?;
    cluster.delete_pods(&[&format!("{leader}-0")]).await?;
    let read = ["/etcdctl", "--endpoints=https://orders-leader:2379", "get", "from"];
    poll::until("the leader Service to answer", LIMIT, POLL, async || cluster.exec(&read).await).await?;
    cluster.edit(json!({"network": {"clientService": null}})).await?;
    Ok(String::new())
}

/// The spec accepts selectors, tolerations, resources and durations in the same forms as other Kubernetes resources.
pub async fn standard_forms(cluster: &Cluster) -> Result<String> {
    let name = "forms";
    let peer =
        json!({"namespaceSelector": {"matchExpressions": [{"key": "team", "operator": "In", "values": ["shop"]}]}});
    let mut manifest = beside(name, 1, json!({}));
    let spec = &mut manifest["spec"];
    spec["network"] = json!({"allowFrom": [peer]});
    spec["podTemplate"] = json!({"tolerations": [{"key": "", "operator": "Exists", "effect": ""}]});
    spec["resources"] = json!({"limits": {"cpu": 0.5, "ephemeral-storage": "100Mi"}});
    spec["timing"] = json!({"profile": "Custom", "heartbeat": "0.1s", "election": "1.5s"});
    spec["options"] = json!({"autoCompactionRetention": "1.5d", "maxBatchDelay": "500us"});
    spec["maxClusterVersion"] = json!("0.7");
    cluster.apply(&manifest).await?;
    up(cluster, name).await?;
    let policy = spec_of(cluster, "networkpolicy/forms").await?;
    ensure!(policy["ingress"][1]["from"] == json!([peer]), "{policy}");
    let version = text(&object(cluster, name).await?, "/status/clusterVersion");
    ensure!(version == "0.7", "the cluster version is {version:?}");
    edit(cluster, name, json!({"maxClusterVersion": null})).await?;
    let risen = format!("--for=jsonpath={{.status.clusterVersion}}={}", crate::upgrade::CURRENT_VERSION);
    cluster.mine(&["wait", "qcc/forms", &risen, "--timeout=120s"]).await?;
    delete(cluster, name).await
}
