//! Scenarios for the spec fields that integrate a cluster with its environment, and for interactions with other tools.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::common::follower;
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, text};
use crate::poll;

const INSTANCE: &str = "app.kubernetes.io/instance";

/// GitOps tools select objects to prune by the instance label. Checks that new PVCs do not have that label, and that
/// the operator removes it from existing PVCs.
pub async fn pruned(cluster: &Cluster) -> Result<String> {
    let selector = format!("{INSTANCE}={NAME}");
    let found = async || cluster.mine(&["get", "pvc", "-l", &selector, "-o", "name"]).await;
    ensure!(found().await?.trim().is_empty(), "a GitOps tool that prunes by label would delete {}", found().await?);
    let volume = format!("{}-data", text(&follower(cluster).await?, "/metadata/name"));
    cluster.mine(&["label", "pvc", &volume, &selector]).await?;
    poll::until("the operator to remove the instance label from the PVC", LIMIT, POLL, async || {
        let left = found().await?;
        ensure!(left.trim().is_empty(), "{left}");
        Ok(())
    })
    .await?;
    Ok(format!("{volume} is safe again"))
}

/// A manually set Service type survives a scale-out, although the scale-out rewrites all Services. A Service type in
/// the spec overrides the manual setting.
pub async fn client_service(cluster: &Cluster) -> Result<String> {
    let kind = async || cluster.mine(&["get", "service", NAME, "-o", "jsonpath={.spec.type}"]).await;
    cluster.mine(&["patch", "service", NAME, "-p", r#"{"spec":{"type":"NodePort"}}"#]).await?;
    cluster.scale(5).await?;
    cluster.ready(5).await?;
    ensure!(kind().await? == "NodePort", "the Service type was reset to {}", kind().await?);
    let wanted = json!({"type": "ClusterIP", "annotations": {"example.com/dns": "db"}});
    cluster.edit(json!({"replicas": 3, "network": {"clientService": wanted}})).await?;
    let matches = async |expected: Value| {
        poll::until("the Service to match the spec", LIMIT, POLL, async || {
            let service: Value = serde_json::from_str(&cluster.mine(&["get", "service", NAME, "-o", "json"]).await?)?;
            let annotation = &service["metadata"]["annotations"]["example.com/dns"];
            ensure!(service["spec"]["type"] == "ClusterIP" && *annotation == expected, "{service}");
            Ok(())
        })
        .await
    };
    matches(json!("db")).await?;
    // A field that the operator has restored must still leave with the spec.
    cluster.mine(&["annotate", "service", NAME, "example.com/dns=other", "--overwrite"]).await?;
    matches(json!("db")).await?;
    cluster.edit(json!({"network": {"clientService": null}})).await?;
    matches(Value::Null).await?;
    cluster.ready(3).await?;
    Ok("the Service type stayed NodePort while the spec did not set a type".to_owned())
}

/// The pod template settings required by platform policies are applied to every member through a rolling update.
pub async fn pod_template(cluster: &Cluster) -> Result<String> {
    let template = json!({
        "metadata": {"labels": {"cost-center": "42"}, "annotations": {"example.com/team": "shop"}},
        "env": [{"name": "TZ", "value": "UTC"}],
    });
    cluster.edit(json!({"podTemplate": template, "options": {"logFormat": "json"}})).await?;
    cluster.ready(3).await?;
    let pods = cluster.owned("pods").await?;
    for pod in &pods {
        let args = pod["spec"]["containers"][0]["args"].as_array().context("a pod without arguments")?;
        let has = text(pod, "/metadata/labels/cost-center") == "42" && args.contains(&json!("--log-format=json"));
        ensure!(has, "{} is without: {pod}", text(pod, "/metadata/name"));
    }
    cluster.edit(json!({"podTemplate": {"metadata": null, "env": null}, "options": {"logFormat": null}})).await?;
    cluster.ready(3).await?;
    Ok(format!("{} pods have the label", pods.len()))
}
