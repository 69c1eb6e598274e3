//! Scenarios that use their own clusters, and checks of how external tools interpret the status.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::common::{SIZE, all_claims, beside, claims, edit, expanded, object, pods, up};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, condition, conditions, text};
use crate::poll;

/// How long to wait when checking that the operator takes no action.
const QUIET_PERIOD: Duration = Duration::from_secs(15);

async fn class(cluster: &Cluster, name: &str) -> Result<()> {
    let mut classes = cluster.api.items("/apis/storage.k8s.io/v1/storageclasses").await?;
    classes.sort_by_key(|c| c["metadata"]["annotations"]["storageclass.kubernetes.io/is-default-class"] != "true");
    ensure!(!classes.is_empty(), "the Kubernetes cluster has no StorageClass");
    let made = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
        "provisioner": classes[0]["provisioner"], "volumeBindingMode": classes[0]["volumeBindingMode"],
        "reclaimPolicy": "Delete", "allowVolumeExpansion": true,
    });
    cluster.apply(&made).await.map(drop)
}

/// Increasing the volume size in the spec updates every PVC without restarting a member. The test acts as the volume
/// resizer.
pub async fn expand(cluster: &Cluster) -> Result<String> {
    let (name, grows) = ("grown", "quorate-e2e-grows");
    class(cluster, grows).await?;
    cluster.apply(&beside(name, 1, json!({"size": "64Mi", "storageClassName": grows}))).await?;
    up(cluster, name).await?;
    let path = format!("/api/v1/namespaces/{}/pods?labelSelector=quorate.dev/cluster={name}", cluster.args.namespace);
    let uids = async || -> Result<Vec<String>> {
        Ok(cluster.api.items(&path).await?.iter().map(|p| text(p, "/metadata/uid")).collect())
    };
    let before = uids().await?;
    edit(cluster, name, json!({"storage": {"size": "96Gi"}})).await?;
    all_claims(cluster, name, 1, SIZE, "96Gi").await?;
    cluster.mine(&["wait", "qcc/grown", "--for=jsonpath={.status.expandingFrom}", "--timeout=120s"]).await?;
    edit(cluster, name, json!({"storage": {"size": "96Mi"}})).await?;
    all_claims(cluster, name, 1, SIZE, "96Mi").await?;
    expanded(cluster, name, "96Mi").await?;
    up(cluster, name).await?;
    ensure!(uids().await? == before, "a member was restarted to grow its volume");
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    cluster.kubectl(&["delete", "storageclass", grows], None).await?;
    Ok(String::new())
}

/// Shrinks the volumes and then changes their class, by replacing one member at a time.
pub async fn surge(cluster: &Cluster) -> Result<String> {
    let (name, other) = ("moved", "quorate-e2e-other");
    class(cluster, other).await?;
    cluster.apply(&beside(name, 3, json!({"size": "96Mi"}))).await?;
    up(cluster, name).await?;
    let id = object(cluster, name).await?["status"]["clusterID"].clone();
    let refused = edit(cluster, name, json!({"storage": {"size": "64Mi"}})).await;
    ensure!(
        refused.is_err_and(|e| format!("{e:#}").contains("changePolicy")),
        "shrinking the volumes was accepted without changePolicy: Replace"
    );
    edit(cluster, name, json!({"storage": {"size": "64Mi", "changePolicy": "Replace"}})).await?;
    all_claims(cluster, name, 3, SIZE, "64Mi").await?;
    edit(cluster, name, json!({"storage": {"storageClassName": other}})).await?;
    all_claims(cluster, name, 3, "/spec/storageClassName", other).await?;
    up(cluster, name).await?;
    ensure!(object(cluster, name).await?["status"]["clusterID"] == id, "the cluster ID changed");
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    cluster.kubectl(&["delete", "storageclass", other], None).await?;
    Ok("96Mi to 64Mi, then another class".to_owned())
}

/// The loss of a majority of disks is reported, and the cluster is never recreated automatically.
pub async fn majority_lost(cluster: &Cluster) -> Result<String> {
    let name = "bereft";
    cluster.apply(&beside(name, 3, json!({"size": "64Mi"}))).await?;
    up(cluster, name).await?;
    let before = object(cluster, name).await?["status"].clone();
    let label = format!("quorate.dev/cluster={name}");
    let records = async || cluster.mine(&["get", "statefulset", "-l", &label, "-o", "name"]).await;
    let first = records().await?;
    let lost: Vec<String> = claims(cluster, name).await?.iter().take(2).map(|c| text(c, "/metadata/name")).collect();
    let pods: Vec<String> = lost.iter().map(|c| format!("{}-0", c.trim_end_matches("-data"))).collect();
    let delete = |kind, names: &[String], how: &[&'static str]| {
        let words = ["delete", kind].into_iter().map(str::to_owned).chain(names.iter().cloned());
        words.chain(how.iter().map(|word| (*word).to_owned())).collect::<Vec<_>>()
    };
    for command in [delete("pvc", &lost, &["--wait=false"]), delete("pod", &pods, &["--grace-period=0", "--force"])] {
        cluster.mine(&command.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    }
    let stalled = ["wait", "--for=condition=Stalled", &format!("qcc/{name}"), "--timeout=120s"];
    cluster.mine(&stalled).await?;
    // Take the baseline list of StatefulSets only now, because the operator may have started to replace the first lost
    // member while a quorum still existed.
    let at_once = records().await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    let after = object(cluster, name).await?["status"].clone();
    ensure!(before["clusterID"] == after["clusterID"], "the cluster was recreated with a new ID");
    ensure!(condition(&after, "Available") == "False", "{}", conditions(&after));
    let now = records().await?;
    ensure!(at_once == now, "records were {at_once}, now {now}");
    ensure!(first.lines().all(|record| now.lines().any(|n| n == record)), "records were {first}, now {now}");
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=150s"]).await?;
    Ok("QuorumLost was reported and the StatefulSets were kept".to_owned())
}

/// Computes a resource's status with the rules of the kstatus library, which many deployment tools use. A resource
/// without conditions counts as ready.
fn kstatus(object: &Value) -> &'static str {
    let status = &object["status"];
    let observed = &status["observedGeneration"];
    let is_old = !observed.is_null() && object["metadata"]["generation"] != *observed;
    if is_old || condition(status, "Reconciling") == "True" {
        return "InProgress";
    }
    match (condition(status, "Stalled"), condition(status, "Ready")) {
        ("True", _) => "Failed",
        (_, "True" | "") => "Current",
        _ => "InProgress",
    }
}

/// An invalid spec is reported as failed and changes no member. Reverting the spec clears the failure.
pub async fn invalid(cluster: &Cluster) -> Result<String> {
    let before = pods(cluster).await?;
    let now = async || -> Result<&'static str> { Ok(kstatus(&cluster.custom_resource().await?)) };
    let becomes = async |wanted: &str| {
        poll::until(&format!("{wanted} for kstatus"), LIMIT, POLL, async || {
            let reported = now().await?;
            ensure!(reported == wanted, "{reported}");
            Ok(())
        })
        .await
    };
    becomes("Current").await?;
    let cpu = cluster.custom_resource().await?["spec"]["resources"].clone();
    let bad = json!({"requests": {"cpu": "2"}, "limits": {"cpu": "1"}});
    cluster.edit(json!({"resources": bad})).await?;
    becomes("Failed").await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    ensure!(pods(cluster).await? == before, "member pods changed after an invalid spec was applied");
    let put = |kind: &str| cpu[kind]["cpu"].clone();
    cluster
        .edit(json!({"resources": {"requests": {"cpu": put("requests")}, "limits": {"cpu": put("limits")}}}))
        .await?;
    becomes("Current").await?;
    ensure!(pods(cluster).await? == before, "member pods changed after the invalid spec was reverted");
    Ok("Current, Failed, Current".to_owned())
}

/// A cluster that is recreated with the same name while the old volumes still exist gets new volumes and does not use
/// the old ones.
pub async fn namesake(cluster: &Cluster) -> Result<String> {
    let name = "again";
    let made = beside(name, 1, json!({"size": "64Mi"}));
    cluster.apply(&made).await?;
    up(cluster, name).await?;
    let old = claims(cluster, name).await?.iter().map(|c| text(c, "/metadata/name")).next().unwrap_or_default();
    let hold = r#"[{"op":"add","path":"/metadata/finalizers/-","value":"example.com/hold"}]"#;
    cluster.mine(&["patch", "pvc", &old, "--type=json", "-p", hold]).await?;
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    cluster.apply(&made).await?;
    up(cluster, name).await?;
    cluster.mine(&["patch", "pvc", &old, "--type=merge", "-p", r#"{"metadata":{"finalizers":null}}"#]).await?;
    cluster.gone(&format!("pvc/{old}")).await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    up(cluster, name).await?;
    let left: Vec<String> = claims(cluster, name).await?.iter().map(|c| text(c, "/metadata/name")).collect();
    ensure!(left.len() == 1 && left[0] != old, "{left:?} after {old} was let go");
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    Ok(format!("{old} went, {} stays", left[0]))
}

/// With `spec.approval`, a rolling update waits until the user approves the displayed plan by supplying its hash.
pub async fn approval(cluster: &Cluster) -> Result<String> {
    let before = pods(cluster).await?;
    cluster.edit(json!({"approval": "Disruptive", "podTemplate": super::common::restarting("approved")})).await?;
    let hash = poll::until("a plan to approve", LIMIT, POLL, async || {
        let status = cluster.status().await?;
        let hash = text(&status, "/planHash");
        ensure!(!hash.is_empty() && condition(&status, "Ready") == "False", "{}", conditions(&status));
        Ok(hash)
    })
    .await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    ensure!(pods(cluster).await? == before, "members were restarted without approval");
    let allow = format!("quorate.dev/approve={hash}");
    cluster.mine(&["annotate", "qcc/orders", &allow, "--overwrite"]).await?;
    cluster.ready(3).await?;
    let stayed = pods(cluster).await?.iter().filter(|p| before.iter().any(|b| b.uid == p.uid)).count();
    ensure!(stayed == 0, "{stayed} members were not rolled");
    cluster.edit(json!({"approval": "Automatic"})).await?;
    cluster.ready(3).await?;
    Ok(format!("waited for {hash}"))
}

/// With three nodes in three zones, the status reports that the cluster survives the loss of a zone.
pub async fn topology(cluster: &Cluster) -> Result<String> {
    let status = cluster.status().await?;
    let zones: std::collections::BTreeSet<String> =
        status["members"].as_array().into_iter().flatten().map(|m| text(m, "/zone")).collect();
    let reported = (condition(&status, "TopologySatisfied").to_owned(), status["quorum"]["survives"]["zone"].clone());
    let spread = zones.len() >= 3 && !zones.contains("");
    let wanted = if spread { ("True".to_owned(), json!(true)) } else { ("False".to_owned(), json!(false)) };
    ensure!(reported == wanted, "zones {zones:?}, and yet TopologySatisfied, survives.zone: {reported:?}");
    Ok(format!("{zones:?}"))
}
