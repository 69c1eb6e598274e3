//! Requests that the API server rejects, and manual changes to objects that the operator manages.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::common::{
    back_to_three, beside, claims, edit, follower, object, operator_replicas, pods, rolled, up, volumes,
};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, condition, conditions, text};
use crate::poll;

/// How long to wait when checking that the operator takes no action.
const QUIET_PERIOD: Duration = Duration::from_secs(12);

/// A mistyped priority class must cause no downtime. The only member keeps running, and the status shows the API
/// server's error until the edit is reverted.
pub async fn template(cluster: &Cluster) -> Result<String> {
    let name = "typo";
    cluster.apply(&beside(name, 1, json!({"size": "64Mi"}))).await?;
    up(cluster, name).await?;
    let pod = format!("{}-0", text(&claims(cluster, name).await?[0], "/metadata/labels/quorate.dev~1member"));
    let uid = async || Ok::<_, anyhow::Error>(cluster.pod(&pod).await?.map(|pod| text(&pod, "/metadata/uid")));
    let before = uid().await?;
    edit(cluster, name, json!({"podTemplate": {"priorityClassName": "hihg"}})).await?;
    let reported = poll::until("the rejection to be reported", LIMIT, POLL, async || {
        let status = object(cluster, name).await?["status"].clone();
        let reported = conditions(&status);
        ensure!(reported.contains("hihg") && condition(&status, "Available") == "True", "{reported}");
        Ok(reported)
    })
    .await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    ensure!(uid().await? == before, "the member was stopped although its new pod cannot be created");
    edit(cluster, name, json!({"podTemplate": {"priorityClassName": null}})).await?;
    up(cluster, name).await?;
    ensure!(uid().await? == before, "the member was restarted when the edit was reverted");
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    Ok(reported.split(", ").find(|c| c.contains("hihg")).unwrap_or_default().to_owned())
}

/// A ResourceQuota prevents a deleted pod from being recreated. The status must give the reason, and the pod must be
/// recreated once the quota is lifted.
pub async fn pod(cluster: &Cluster) -> Result<String> {
    let quota = "quorate-e2e-no-pods";
    let victim = text(&follower(cluster).await?, "/metadata/name");
    let hard = json!({"spec": {"hard": {"pods": "0"}}});
    let mut made = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": quota}});
    made["spec"] = hard["spec"].clone();
    cluster.apply(&made).await?;
    cluster.delete_pods(&[&format!("{victim}-0")]).await?;
    poll::until("the rejection to be reported", LIMIT, POLL, async || {
        let status = cluster.status().await?;
        let reported = conditions(&status);
        ensure!(condition(&status, "Degraded") == "True" && reported.contains("exceeded quota"), "{reported}");
        Ok(())
    })
    .await?;
    cluster.mine(&["delete", "resourcequota", quota]).await?;
    cluster.ready(3).await?;
    Ok(format!("{victim} was back"))
}

/// If the API server rejects a member's Service, only that member is blocked. A rolling update and a scale-in still
/// proceed.
pub async fn service(cluster: &Cluster) -> Result<String> {
    let quota = "quorate-e2e-no-services";
    let path = format!("/api/v1/namespaces/{}/services", cluster.args.namespace);
    let count = cluster.api.items(&path).await?.len();
    let made = json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": quota},
        "spec": {"hard": {"services": count.to_string()}},
    });
    cluster.apply(&made).await?;
    cluster.scale(5).await?;
    poll::until("the rejection to be reported", LIMIT, POLL, async || {
        let reported = conditions(&cluster.status().await?);
        ensure!(reported.contains("exceeded quota"), "{reported}");
        Ok(())
    })
    .await?;
    let before = pods(cluster).await?;
    cluster.edit(json!({"podTemplate": super::common::restarting("refused-21")})).await?;
    poll::until("every pod to be replaced", LIMIT, POLL, async || {
        let old = pods(cluster).await?.iter().filter(|pod| before.iter().any(|b| b.uid == pod.uid)).count();
        ensure!(old == 0, "{old} old pods");
        Ok(())
    })
    .await?;
    back_to_three(cluster).await?;
    cluster.mine(&["delete", "resourcequota", quota]).await?;
    let before = pods(cluster).await?;
    cluster.edit(json!({"podTemplate": super::common::restarting("refused-20")})).await?;
    rolled(cluster, &before).await?;
    Ok(format!("{count} Services allowed"))
}

/// Deletes all PVCs while they are in use, as a pruning tool would. The members must be replaced one at a time. Each
/// member must count toward the PodDisruptionBudget for as long as it serves.
pub async fn all_claims(cluster: &Cluster) -> Result<String> {
    let uids = async || -> Result<Vec<String>> {
        Ok(claims(cluster, NAME).await?.iter().map(|claim| text(claim, "/metadata/uid")).collect())
    };
    let before = uids().await?;
    let label = format!("quorate.dev/cluster={NAME}");
    cluster.mine(&["delete", "pvc", "-l", &label, "--wait=false"]).await?;
    let mut fewest = usize::MAX;
    poll::until("every volume to be replaced", LIMIT * 2, POLL, async || {
        let voters = cluster.owned("pods").await?;
        let labelled = voters.iter().filter(|pod| pod["metadata"]["labels"]["quorate.dev/voter"] == "true").count();
        fewest = fewest.min(labelled);
        let left = uids().await?.iter().filter(|uid| before.contains(uid)).count();
        ensure!(left == 0, "{left} old volumes");
        Ok(())
    })
    .await?;
    cluster.ready(3).await?;
    volumes(cluster, 3).await?;
    ensure!(fewest >= 2, "the budget counted only {fewest} members at some time");
    Ok(format!("never fewer than {fewest} in the budget"))
}

/// Manual edits to managed objects are reverted.
pub async fn edited(cluster: &Cluster) -> Result<String> {
    let policy = format!("networkpolicy/{NAME}");
    let rules = async || Ok::<_, anyhow::Error>(json_of(cluster, &policy).await?["spec"]["ingress"].clone());
    let before = rules().await?;
    let opened = r#"{"spec":{"ingress":[{}]}}"#;
    cluster.mine(&["patch", &policy, "--type=merge", "-p", opened]).await?;
    poll::until("the operator to revert the edited NetworkPolicy rules", LIMIT, POLL, async || {
        let now = rules().await?;
        ensure!(now == before, "{now}");
        Ok(())
    })
    .await?;
    let uids = pods(cluster).await?;
    let set = format!("statefulset/{}", text(&follower(cluster).await?, "/metadata/name"));
    let image =
        async || Ok::<_, anyhow::Error>(text(&json_of(cluster, &set).await?, "/spec/template/spec/containers/0/image"));
    let wanted = image().await?;
    cluster.mine(&["set", "image", &set, "member=quorate:by-hand"]).await?;
    poll::until("the edited image to be reverted", LIMIT, POLL, async || {
        let now = image().await?;
        ensure!(now == wanted, "{now}");
        Ok(())
    })
    .await?;
    cluster.ready(3).await?;
    ensure!(pods(cluster).await? == uids, "reverting the edit restarted members");
    Ok(format!("{policy}, {set}"))
}

async fn json_of(cluster: &Cluster, what: &str) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.mine(&["get", what, "-o", "json"]).await?)?)
}

/// A cluster's finalizer is removed while no operator is running. When an operator starts, the pods are deleted and the
/// volume is kept.
pub async fn orphaned(cluster: &Cluster) -> Result<String> {
    let name = "left-behind";
    cluster.apply(&beside(name, 1, json!({"size": "64Mi"}))).await?;
    up(cluster, name).await?;
    let label = format!("quorate.dev/cluster={name}");
    operator_replicas(cluster, 0).await?;
    let outcome = async {
        cluster.mine(&["delete", "consistentcluster", name, "--wait=false"]).await?;
        let free = r#"{"metadata":{"finalizers":null}}"#;
        cluster.mine(&["patch", &format!("qcc/{name}"), "--type=merge", "-p", free]).await?;
        cluster.gone(&format!("qcc/{name}")).await?;
        let runs = cluster.mine(&["get", "pod", "-l", &label, "-o", "name"]).await?;
        ensure!(
            !runs.trim().is_empty(),
            "the pod terminated while no operator was running, so the operator's cleanup cannot be tested"
        );
        Ok(())
    };
    let outcome = outcome.await;
    operator_replicas(cluster, 1).await?;
    outcome?;
    poll::until("the pods to terminate", LIMIT, POLL, async || {
        let left = cluster.mine(&["get", "statefulset,pod", "-l", &label, "-o", "name"]).await?;
        ensure!(left.trim().is_empty(), "{}", left.trim().replace('\n', " "));
        Ok(())
    })
    .await?;
    let kept = claims(cluster, name).await?.len();
    ensure!(kept == 1, "expected one retained volume, found {kept}");
    cluster.mine(&["delete", "pvc", "-l", &label, "--timeout=60s"]).await?;
    Ok("its volume was kept".to_owned())
}
