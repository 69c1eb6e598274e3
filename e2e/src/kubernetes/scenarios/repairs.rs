//! Faults that must cost no healthy member, and the Events and advice that the operator gives.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::common::{all_claims, beside, edit, nothing_left, object, ready_reason, restarting};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, condition, conditions, text};
use crate::poll;

/// Creates a cluster, runs `check` with the name of its leader, and deletes the cluster even if the check fails.
async fn with_cluster(
    cluster: &Cluster,
    manifest: Value,
    check: impl AsyncFnOnce(String) -> Result<String>,
) -> Result<String> {
    let name = text(&manifest, "/metadata/name");
    cluster.apply(&manifest).await?;
    let outcome = async {
        ready_reason(cluster, &name, "Reconciled").await?;
        check(text(&object(cluster, &name).await?, "/status/leader/name")).await
    };
    let outcome = outcome.await;
    cluster.mine(&["delete", "consistentcluster", &name, "--ignore-not-found", "--timeout=120s"]).await?;
    nothing_left(cluster, &name).await?;
    outcome
}

/// Returns the UID of the member's pod, unless that is missing or terminating.
async fn pod_uid(cluster: &Cluster, member: &str) -> Result<Option<String>> {
    let pod = cluster.pod(&format!("{member}-0")).await?;
    Ok(pod.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()).map(|pod| text(&pod, "/metadata/uid")))
}

/// Waits until the cluster is ready or stalled with its current spec, and returns its status.
async fn settled(cluster: &Cluster, name: &str) -> Result<Value> {
    poll::until("the cluster to be ready or stalled", LIMIT, POLL, async || {
        let found = object(cluster, name).await?;
        let status = &found["status"];
        let is_settled = ["Ready", "Stalled"].iter().any(|kind| condition(status, kind) == "True");
        ensure!(
            is_settled && status["observedGeneration"] == found["metadata"]["generation"],
            "{}",
            conditions(status)
        );
        Ok(status.clone())
    })
    .await
}

/// The spec asks for pods that the node of the member's volume cannot run.
pub async fn infeasible_request(cluster: &Cluster) -> Result<String> {
    let name = "oversized";
    with_cluster(cluster, beside(name, 1, json!({})), async |member: String| {
        let before = pod_uid(cluster, &member).await?;
        let pod = cluster.pod(&format!("{member}-0")).await?.context("the member has no pod")?;
        let node = text(&pod, "/spec/nodeName");
        let mut reported = String::new();
        for change in [
            json!({"resources": {"requests": {"cpu": "500"}}}),
            json!({"podTemplate": restarting("oversized")}),
            json!({"resources": null, "podTemplate": {"nodeSelector": {"example.com/pool": "none"}}}),
        ] {
            edit(cluster, name, change.clone()).await?;
            settled(cluster, name).await?;
            ensure!(pod_uid(cluster, &member).await? == before, "the member was stopped after {change}");
            reported = ready_reason(cluster, name, "NodeUnsuitable").await?;
            ensure!(reported.contains(&format!("is bound to node {node}")), "{reported}");
        }
        edit(cluster, name, json!({"podTemplate": null})).await?;
        ready_reason(cluster, name, "Reconciled").await?;
        ensure!(pod_uid(cluster, &member).await? == before, "the revert restarted the member");
        Ok(reported)
    })
    .await
}

/// An autoscaler asks for more than the node can grant.
pub async fn foreign_resize(cluster: &Cluster) -> Result<String> {
    with_cluster(cluster, beside("autoscaled", 1, json!({})), async |member: String| {
        let (before, pod) = (pod_uid(cluster, &member).await?, format!("pod/{member}-0"));
        let change = json!({"spec": {"containers": [{"name": "member", "resources": {"requests": {"cpu": "500"}}}]}});
        match cluster.mine(&["patch", &pod, "--subresource=resize", "-p", &change.to_string()]).await {
            Err(error) if format!("{error:#}").contains("allocatable") => return Ok("refused at admission".to_owned()),
            patched => patched?,
        };
        let pending = cluster.mine(&["wait", "--for=condition=PodResizePending", &pod, "--timeout=60s"]).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        ensure!(pod_uid(cluster, &member).await? == before, "the member was restarted");
        pending.map(|_| String::new())
    })
    .await
}

/// A claim loses its labels at zero members, then all objects of the running member do, and then the cluster is
/// deleted.
pub async fn lost_labels(cluster: &Cluster) -> Result<String> {
    let name = "unlabeled";
    with_cluster(cluster, beside(name, 1, json!({})), async |member: String| {
        let strip = async |object: &str| {
            cluster.mine(&["patch", object, "--type=merge", "-p", r#"{"metadata":{"labels":null}}"#]).await
        };
        let claim = format!("pvc/{member}-data");
        edit(cluster, name, json!({"replicas": 0})).await?;
        ready_reason(cluster, name, "ScaledToZero").await?;
        strip(&claim).await?;
        edit(cluster, name, json!({"replicas": 1})).await?;
        let status = settled(cluster, name).await?;
        ensure!(condition(&status, "Ready") == "True", "{}", conditions(&status));

        let before = pod_uid(cluster, &member).await?;
        let objects =
            [format!("statefulset/{member}"), format!("pod/{member}-0"), format!("service/{name}-peer"), claim.clone()];
        for object in &objects {
            strip(object).await?;
        }
        for object in &objects {
            poll::until(&format!("{object} to get its labels back"), LIMIT, POLL, async || {
                let labels = cluster.mine(&["get", object, "-o", "jsonpath={.metadata.labels}"]).await?;
                ensure!(labels.contains("quorate.dev/cluster-uid"), "{labels}");
                Ok(())
            })
            .await?;
        }
        ready_reason(cluster, name, "Reconciled").await?;
        all_claims(cluster, name, 1, "/metadata/name", &format!("{member}-data")).await?;
        ensure!(pod_uid(cluster, &member).await? == before, "the member was restarted");

        strip(&claim).await?;
        cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
        cluster.gone(&claim).await.map(|()| String::new())
    })
    .await
}

/// The leader loses its volume while each node has a member and anti-affinity is required. The time limit of the poll
/// is half of the scheduler's retry interval.
pub async fn scheduler_retry(cluster: &Cluster) -> Result<String> {
    let name = "apart";
    let mut manifest = beside(name, 3, json!({}));
    manifest["spec"]["topology"] = json!({"podAntiAffinity": "Required"});
    with_cluster(cluster, manifest, async |leader: String| {
        cluster.mine(&["delete", &format!("pvc/{leader}-data"), "--wait=false"]).await?;
        let selector = format!("--selector=quorate.dev/cluster={name}");
        poll::until("the scheduler to see the learner", LIMIT, POLL, async || {
            let verdicts = cluster.mine(&["get", "pods", &selector, "-o", "jsonpath={..conditions[*].type}"]).await?;
            ensure!(verdicts.matches("PodScheduled").count() > 3, "{verdicts}");
            Ok(())
        })
        .await?;
        let since = Instant::now();
        cluster.mine(&["delete", &format!("pod/{leader}-0"), "--ignore-not-found", "--wait=false"]).await?;
        poll::until("the member to be replaced", LIMIT, POLL, async || {
            let status = object(cluster, name).await?["status"].take();
            ensure!(
                status["readyReplicas"] == 3 && !status["members"].to_string().contains(&leader),
                "{}",
                conditions(&status)
            );
            Ok(format!("replaced after {} s", since.elapsed().as_secs()))
        })
        .await
    })
    .await
}

/// A cluster is created, has a pod evicted, and is stopped, started, scaled in and updated.
pub async fn normal_events(cluster: &Cluster) -> Result<String> {
    let name = "eventful";
    with_cluster(cluster, beside(name, 3, json!({})), async |leader: String| {
        let (created, pod) = (object(cluster, name).await?, format!("{leader}-0"));
        let namespace = format!("/api/v1/namespaces/{}", cluster.args.namespace);
        let uid = pod_uid(cluster, &leader).await?.context("the leader has no pod")?;
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
        let path = format!("{namespace}/pods/{pod}/eviction");
        poll::until("the eviction", LIMIT, POLL, async || cluster.api.post(&path, &eviction).await).await?;
        cluster.await_pod_gone(&pod, &uid).await?;
        for (change, reason) in [
            (json!({}), "Reconciled"),
            (json!({"replicas": 0}), "ScaledToZero"),
            (json!({"replicas": 1}), "Reconciled"),
            (json!({"podTemplate": restarting("eventful")}), "Reconciled"),
        ] {
            edit(cluster, name, change).await?;
            ready_reason(cluster, name, reason).await?;
        }
        let path = format!("{namespace}/events?fieldSelector=involvedObject.uid={}", text(&created, "/metadata/uid"));
        let events = cluster.api.items(&path).await?;
        let members = created["status"]["members"].as_array().context("the status has no members")?;
        for event in &events {
            let (reason, message) = (text(event, "/reason"), text(event, "/message"));
            // A loaded test machine can really be slow.
            let is_normal = event["type"] == "Normal" || ["MemberSlow", "StorageUnhealthy"].contains(&reason.as_str());
            ensure!(
                is_normal && !members.iter().any(|member| message.contains(&text(member, "/id"))),
                "{reason}: {message}"
            );
        }
        let upgrades = events.iter().filter(|event| event["reason"] == "UpgradeStarted").count();
        ensure!(upgrades == 1, "{upgrades} upgrades were reported for one edit");
        let defaults = &created["status"]["defaults"];
        ensure!(defaults["spec.tls.client.mode"] == "Required", "status.defaults is {defaults}");
        Ok(format!("{} Events", events.len()))
    })
    .await
}

/// A new cluster needs the name of the main cluster's leader Service.
pub async fn name_conflict(cluster: &Cluster) -> Result<String> {
    let name = format!("{NAME}-leader");
    cluster.apply(&beside(&name, 1, json!({}))).await?;
    let reported = ready_reason(cluster, &name, "ReconcileFailed").await;
    cluster.mine(&["delete", "consistentcluster", &name, "--timeout=120s"]).await?;
    let reported = reported?;
    ensure!(
        !reported.contains("delete ") && reported.contains(&format!("ConsistentCluster {NAME} owns it")),
        "{reported}"
    );
    Ok(reported)
}
