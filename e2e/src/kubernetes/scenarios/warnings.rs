//! Puts a cluster into states that look healthy but are not, and checks that the operator reports each of them.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::common::{beside, edit, object, ready_reason, reason_of, up, wait_for_metric, warning};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, conditions, text};
use crate::poll;

const SIDE: &str = "watched";

/// Creates the cluster [`SIDE`] beside the main one, and waits until it is up.
async fn create_side_cluster(cluster: &Cluster, replicas: u64, pod_template: Value) -> Result<()> {
    let mut manifest = beside(SIDE, replicas, json!({}));
    manifest["spec"]["podTemplate"] = pod_template;
    cluster.apply(&manifest).await?;
    up(cluster, SIDE).await
}

async fn delete_side_cluster(cluster: &Cluster) -> Result<()> {
    cluster.mine(&["delete", &format!("qcc/{SIDE}")]).await.map(drop)
}

/// Waits until a condition's message contains `part`.
async fn wait_for_condition_text(cluster: &Cluster, part: &str) -> Result<()> {
    poll::until(&format!("the status to say {part:?}"), LIMIT, POLL, async || {
        let status = object(cluster, SIDE).await?["status"].clone();
        ensure!(status["conditions"].to_string().contains(part), "{}", conditions(&status));
        Ok(())
    })
    .await
}

/// Puts all members on one node, and checks that the status, a metric and `kubectl get` report it. Then creates a
/// restricted user while authentication is off, and checks the metric for that. Returns the message of `Ready`.
pub async fn report_shared_node_and_unenforced_user(cluster: &Cluster) -> Result<String> {
    create_side_cluster(cluster, 3, json!({"nodeSelector": {"kubernetes.io/hostname": cluster.quiet_node().await?}}))
        .await?;
    wait_for_condition_text(cluster, "holds 3 of 3 voters, so the cluster tolerates no node failure").await?;
    wait_for_metric(cluster, SIDE, "quorum_tolerates_nodes", "", "0").await?;
    let table = cluster.mine(&["get", &format!("qcc/{SIDE}")]).await?;
    let (head, row) = table.split_once('\n').context("the table has no row")?;
    let cells = Vec::from_iter(head.split_whitespace().zip(row.split_whitespace()));
    ensure!(cells.contains(&("TOLERATES", "1")) && cells.contains(&("TOLERATES-NODES", "0")), "{table}");

    edit(cluster, SIDE, json!({"authentication": {"enabled": false}})).await?;
    let spec = json!({"clusterName": SIDE, "permissions": [{"prefix": "a/", "access": "Read"}]});
    let metadata = json!({"name": "unenforced"});
    let user =
        json!({"apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentUser", "metadata": metadata, "spec": spec});
    cluster.apply(&user).await?;
    wait_for_metric(cluster, SIDE, "user_unenforced", "secret=\"unenforced-credentials\"", "1").await?;
    let ready = ready_reason(cluster, SIDE, "Reconciled").await?;
    cluster.mine(&["delete", "consistentuser/unenforced"]).await?;
    delete_side_cluster(cluster).await?;
    Ok(ready)
}

/// Restarts the only member of the paused cluster with one more argument.
async fn restart_with_argument(cluster: &Cluster, argument: &str) -> Result<()> {
    let member = text(&object(cluster, SIDE).await?, "/status/members/0/name");
    let patch = json!([{"op": "add", "path": "/spec/template/spec/containers/0/args/-", "value": argument}]);
    cluster.mine(&["patch", &format!("statefulset/{member}"), "--type=json", "-p", &patch.to_string()]).await?;
    cluster.mine(&["delete", &format!("pod/{member}-0")]).await.map(drop)
}

/// Starts a pod from an edited template, first with a harmless argument and then with one that makes it exit. Checks
/// that the status names the argument, and then the member's error.
pub async fn report_edited_arguments(cluster: &Cluster) -> Result<String> {
    create_side_cluster(cluster, 1, json!({})).await?;
    let pause = async || {
        edit(cluster, SIDE, json!({"paused": true})).await?;
        // A paused cluster with no step to take stays `Ready`. This waits until the operator has seen the edit.
        ready_reason(cluster, SIDE, "Reconciled").await
    };
    pause().await?;
    restart_with_argument(cluster, "--max-txn-ops=7").await?;
    edit(cluster, SIDE, json!({"paused": false})).await?;
    wait_for_condition_text(cluster, "its arguments differ from the spec in --max-txn-ops").await?;
    pause().await?;
    restart_with_argument(cluster, "--cert-file=/no-such-file").await?;
    wait_for_condition_text(cluster, "/no-such-file").await?;
    edit(cluster, SIDE, json!({"paused": false})).await?;
    delete_side_cluster(cluster).await?;
    Ok(String::new())
}

/// Deletes the Secret of the CA. Checks that an Event and `TLSReady` report it, and that the cluster becomes ready
/// again. Returns the message of `TLSReady` during the fault.
pub async fn report_deleted_ca(cluster: &Cluster) -> Result<String> {
    create_side_cluster(cluster, 1, json!({})).await?;
    cluster.mine(&["delete", &format!("secret/{SIDE}-tls-ca")]).await?;
    // Secrets are not watched, so an edit makes the operator read them now.
    edit(cluster, SIDE, json!({"network": {"allowFrom": [{"namespaceSelector": {}}]}})).await?;
    warning(cluster, &format!("involvedObject.name={SIDE}"), "AuthorityReplaced").await?;
    let fault = reason_of(cluster, SIDE, "TLSReady", "CertificateFault").await?;
    ready_reason(cluster, SIDE, "Reconciled").await?;
    delete_side_cluster(cluster).await?;
    Ok(fault)
}
