//! The basic lifecycle scenarios, and the setup and teardown of every run.

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};

use super::common::{kill_operator, operator_replicas, volumes};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, WRITER};
use crate::poll;

pub async fn apply(cluster: &Cluster) -> Result<String> {
    cluster.kubectl(&["create", "namespace", &cluster.args.namespace], None).await?;
    cluster.apply(&super::common::main_manifest(cluster)?).await?;
    cluster.ready(3).await
}

pub async fn etcdctl(cluster: &Cluster) -> Result<String> {
    cluster.start_writer().await?;
    // Retry, because a new Service's routing rules reach the nodes only after a delay, and etcdctl itself retries for
    // only five seconds.
    poll::until("both Services to have endpoints", LIMIT, POLL, async || {
        let put = cluster.etcdctl(&["put", "from", "a pod"]).await?;
        ensure!(put.contains("OK"), "etcdctl put through the client Service did not print OK: {put:?}");
        let get = cluster.exec(&["/etcdctl", "--endpoints=https://orders-leader:2379", "get", "from"]).await?;
        ensure!(
            get.contains("a pod"),
            "etcdctl get through the leader Service did not return the written value: {get:?}"
        );
        Ok(())
    })
    .await?;
    Ok("client and leader Service".to_owned())
}

pub async fn bad_input(cluster: &Cluster) -> Result<String> {
    let spec = |spec: Value| json!({"apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentCluster", "metadata": {"name": "bad"}, "spec": spec});
    let cases = [
        (spec(json!({"replicas": 4000})), "replicas"),
        (spec(json!({"replicas": "three"})), "replicas"),
        (spec(json!({"replicas": -1})), "replicas"),
        (spec(json!({"storage": {"size": "10GB"}})), "such as 512Mi"),
        (spec(json!({"progressDeadline": "10min"})), "such as 30s"),
        (spec(json!({"options": {"maxRequestBytes": "100Mi"}})), "such as 4Mi"),
        (spec(json!({"resources": {"requests": {"memory": "2Gi"}, "limits": {"memory": "1Gi"}}})), "must not exceed"),
        (spec(json!({"replication": {"synchronous": "banana"}})), "such as ANY 2"),
        (spec(json!({"repair": {"replaceUnhealthyAfter": "5s"}})), "at least 1m"),
        (spec(json!({"network": {"clientService": {"nodePort": 30_079}}})), "set type to NodePort"),
        (spec(json!({"replica": {"role": "Replica", "source": {"clusterName": "bad"}}})), "names this cluster"),
        (spec(json!({"replicas": 3, "timing": {"profile": "MARS"}})), "profile"),
    ];
    let count = cases.len();
    for (bad, field) in cases {
        refused(cluster, &bad, field).await?;
    }
    Ok(format!("{count} refused"))
}

/// Applies an invalid object and checks that the rejection names `field`.
pub async fn refused(cluster: &Cluster, bad: &Value, field: &str) -> Result<()> {
    match cluster.apply(bad).await {
        Ok(text) => bail!("{} was accepted: {text}", bad["spec"]),
        Err(error) => {
            let error_text = format!("{error:#}");
            ensure!(error_text.contains(field), "{} was refused without naming {field}: {error_text}", bad["spec"]);
            Ok(())
        }
    }
}

/// Scales out to five members. Midway through the scale-out, kills the operator and deletes its Lease.
pub async fn scale_out(cluster: &Cluster) -> Result<String> {
    cluster.scale(5).await?;
    cluster.voters_at_least(4).await?;
    kill_operator(cluster).await?;
    cluster.ready(5).await
}

pub async fn leader_deleted(cluster: &Cluster) -> Result<String> {
    let (leader, term) = cluster.leader().await?;
    cluster.mine(&["delete", "pod", &format!("{leader}-0"), "--wait=false"]).await?;
    let after = cluster.leader_after(term).await?;
    Ok(format!("{leader} deleted, {after} leads"))
}

pub async fn scale_in(cluster: &Cluster) -> Result<String> {
    cluster.scale(3).await?;
    cluster.ready(3).await?;
    volumes(cluster, 3).await?;
    Ok(String::new())
}

pub async fn writer_verdict(cluster: &Cluster) -> Result<String> {
    cluster.stop_writer(WRITER).await?.check()
}

pub async fn story(cluster: &Cluster) -> Result<String> {
    let events = cluster.mine(&["get", "events", "-o", "jsonpath={range .items[*]}{.reason}{'\\n'}{end}"]).await?;
    for reason in ["Bootstrapped", "MemberAdded", "MemberPromoted", "MemberRemoved"] {
        ensure!(events.lines().any(|l| l == reason), "no Event with reason {reason}");
    }
    let table = cluster.mine(&["get", "qcc"]).await?;
    for column in ["READY", "REPLICAS", "LEADER", "AGE"] {
        ensure!(table.contains(column), "`kubectl get qcc` has no column {column}: {table}");
    }
    Ok(table.lines().last().unwrap_or_default().to_owned())
}

pub async fn deletion(cluster: &Cluster) -> Result<String> {
    cluster.mine(&["delete", &format!("consistentcluster/{NAME}"), "--timeout=120s"]).await?;
    cluster.kubectl(&["delete", "namespace", &cluster.args.namespace, "--timeout=120s"], None).await?;
    Ok(String::new())
}

/// Restores the initial state after a failed scenario, so that the next scenario can run.
pub async fn recover(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes().await? {
        cluster.kubectl(&["uncordon", &node], None).await?;
    }
    operator_replicas(cluster, 1).await?;
    cluster.mine(&["delete", "resourcequota", "--all"]).await?;
    let clusters = cluster.mine(&["get", "qcc", "-o", "name"]).await?;
    for beside in clusters.lines().filter(|name| !name.ends_with(&format!("/{NAME}"))) {
        cluster.mine(&["delete", beside, "--timeout=120s"]).await?;
    }
    let replace = ["replace", "--namespace", &cluster.args.namespace, "-f", "-"];
    cluster.kubectl(&replace, Some(&super::common::main_manifest(cluster)?.to_string())).await?;
    cluster.ready(3).await?;
    cluster.nothing_lost().await
}
