//! Pod deletions, evictions and node drains, and restarts of the operator.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use serde_json::{Value, json};

use super::common::{OPERATOR, follower, is_ready, member_id, operator_replicas, pods};
use crate::kubernetes::api::is_code;
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, condition, conditions, text};
use crate::poll;

async fn kill_members(cluster: &Cluster, count: usize) -> Result<()> {
    let names: Vec<String> = pods(cluster).await?.into_iter().map(|p| p.name).take(count).collect();
    let mut args = vec!["delete", "pod", "--wait=false", "--grace-period=1"];
    args.extend(names.iter().map(String::as_str));
    cluster.mine(&args).await?;
    // Wait until the status reflects the deletions.
    tokio::time::sleep(Duration::from_secs(3)).await;
    Ok(())
}

pub async fn two_of_three(cluster: &Cluster) -> Result<String> {
    kill_members(cluster, 2).await?;
    cluster.ready(3).await
}

pub async fn all_pods(cluster: &Cluster) -> Result<String> {
    kill_members(cluster, 3).await?;
    cluster.ready(3).await
}

/// Deleting a follower's pod does not change the leader.
pub async fn follower_deleted(cluster: &Cluster) -> Result<String> {
    let led = cluster.leader().await?;
    let victim = text(&follower(cluster).await?, "/metadata/name");
    cluster.delete_pods(&[&format!("{victim}-0")]).await?;
    cluster.ready(3).await?;
    let leads = cluster.leader().await?;
    ensure!(leads == led, "{led:?} led, now {leads:?}");
    Ok(format!("{victim} deleted, {} leads on", leads.0))
}

/// Two of three members are temporarily unschedulable. The status reports the loss of quorum, and no member is
/// recreated. The cluster resumes with the same members once they can be scheduled again.
pub async fn quorum_away(cluster: &Cluster) -> Result<String> {
    let members = async || -> Result<(Vec<String>, [Value; 2])> {
        let status = cluster.status().await?;
        let id = [status["clusterID"].clone(), status["incarnation"].clone()];
        let list = cluster.owned("statefulsets").await?;
        Ok((list.iter().map(member_id).collect(), id))
    };
    let before = members().await?;
    for node in cluster.nodes().await? {
        cluster.kubectl(&["cordon", &node], None).await?;
    }
    kill_members(cluster, 2).await?;
    let reported = poll::until("the quorum loss to be reported", LIMIT, POLL, async || {
        let status = cluster.status().await?;
        ensure!(condition(&status, "Available") == "False", "{}", conditions(&status));
        Ok(conditions(&status))
    })
    .await?;
    tokio::time::sleep(Duration::from_secs(20)).await;
    ensure!(members().await? == before, "members were changed while the cluster had no quorum");
    for node in cluster.nodes().await? {
        cluster.kubectl(&["uncordon", &node], None).await?;
    }
    cluster.ready(3).await?;
    ensure!(members().await? == before, "the cluster or member IDs changed");
    Ok(reported.split(", ").find(|c| c.starts_with("Available=")).unwrap_or_default().to_owned())
}

/// Force-deletes the leader's pod ten times. After each deletion, a leader with a higher term must serve requests.
pub async fn leader_ten_times(cluster: &Cluster) -> Result<String> {
    for _ in 0..10 {
        let (leader, term) = cluster.leader().await?;
        cluster.mine(&["delete", "pod", &format!("{leader}-0"), "--wait=false", "--grace-period=0", "--force"]).await?;
        cluster.leader_after(term).await?;
        cluster.ready(3).await?;
    }
    Ok(String::new())
}

pub async fn operator_absent(cluster: &Cluster) -> Result<String> {
    operator_replicas(cluster, 0).await?;
    let (leader, _) = cluster.leader().await?;
    cluster.delete_pods(&[&format!("{leader}-0")]).await?;
    // The Services must keep routing to the members while the operator is down.
    poll::until("a write to succeed while the operator is down", LIMIT, POLL, async || {
        cluster.etcdctl(&["put", "from", "nobody"]).await.map(drop)
    })
    .await?;
    operator_replicas(cluster, 1).await?;
    cluster.ready(3).await
}

/// The operator is killed at irregular intervals during a scale-out and a scale-in.
pub async fn operator_killed(cluster: &Cluster) -> Result<String> {
    let mut kills = 0;
    for size in [5, 3] {
        cluster.scale(size).await?;
        for ms in [900, 2_300, 1_700, 3_100, 700, 4_100] {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            let namespace = cluster.args.operator_namespace.as_str();
            cluster.kubectl(&["-n", namespace, "delete", "pod", "--all", "--grace-period=0", "--force"], None).await?;
            kills += 1;
        }
        cluster.ready(size).await?;
    }
    Ok(format!("{kills} kills"))
}

/// Restarting the operator restarts no member.
pub async fn operator_restarted(cluster: &Cluster) -> Result<String> {
    let before = pods(cluster).await?;
    let namespace = cluster.args.operator_namespace.as_str();
    cluster.kubectl(&["-n", namespace, "rollout", "restart", OPERATOR], None).await?;
    cluster.kubectl(&["-n", namespace, "rollout", "status", OPERATOR, "--timeout=120s"], None).await?;
    tokio::time::sleep(Duration::from_secs(15)).await;
    ensure!(pods(cluster).await? == before, "members were restarted");
    Ok(String::new())
}

/// Two operators with different Leases reconcile the same cluster concurrently.
pub async fn two_operators(cluster: &Cluster) -> Result<String> {
    let namespace = cluster.args.operator_namespace.as_str();
    let text = cluster.kubectl(&["-n", namespace, "get", OPERATOR, "-o", "json"], None).await?;
    let mut second: Value = serde_json::from_str(&text)?;
    let name = "quorate-operator-second";
    second["metadata"] = json!({"name": name, "namespace": namespace});
    let labels = json!({"app": name});
    second["spec"]["selector"] = json!({"matchLabels": labels});
    second["spec"]["template"]["metadata"]["labels"] = labels;
    for var in second["spec"]["template"]["spec"]["containers"][0]["env"].as_array_mut().context("no environment")? {
        if var["name"] == "QUORATE_LEASE_NAME" {
            *var = json!({"name": "QUORATE_LEASE_NAME", "value": name});
        }
    }
    if let Some(object) = second.as_object_mut() {
        object.remove("status");
    }
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": name, "namespace": namespace},
        "rules": [{"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "resourceNames": [name], "verbs": ["get", "update"]}],
    });
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": name, "namespace": namespace},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name},
        "subjects": [{"kind": "ServiceAccount", "name": "quorate-operator", "namespace": namespace}],
    });
    for object in [&role, &binding, &second] {
        cluster.kubectl(&["apply", "-f", "-"], Some(&object.to_string())).await?;
    }
    let race = async {
        cluster
            .kubectl(&["-n", namespace, "rollout", "status", &format!("deployment/{name}"), "--timeout=90s"], None)
            .await?;
        for size in [5, 3] {
            cluster.scale(size).await?;
            cluster.ready(size).await?;
        }
        cluster.kubectl(&["-n", namespace, "logs", &format!("deployment/{name}"), "--tail=-1"], None).await
    };
    let log = race.await;
    for what in ["deployment", "rolebinding", "role"] {
        cluster.kubectl(&["-n", namespace, "delete", what, name], None).await?;
    }
    let steps = log?.lines().filter(|l| l.contains("done step=")).count();
    ensure!(steps > 0, "the second operator performed no action, so the operators never competed");
    Ok(format!("the second took {steps} steps"))
}

/// While one member is unresponsive and the others are healthy, the unresponsive member can be evicted, but a healthy
/// member cannot.
pub async fn evict_unhealthy(cluster: &Cluster) -> Result<String> {
    let sick = text(&follower(cluster).await?, "/metadata/name");
    let pod = cluster.pod(&format!("{sick}-0")).await?.context("the follower has no pod")?;
    let node = text(&pod, "/spec/nodeName");
    let signal = async |signal: &str| {
        cluster.node(&["exec", &node, "pkill", signal, "-f", "--", &format!("--name={sick} ")]).await
    };
    signal("-STOP").await?;
    let outcome = async {
        poll::until("the member to be seen as not ready", Duration::from_secs(25), POLL, async || {
            let pod = cluster.pod(&format!("{sick}-0")).await?.context("it has no pod")?;
            ensure!(!is_ready(&pod), "it is ready");
            Ok(())
        })
        .await?;
        let (leader, _) = cluster.leader().await?;
        match evict(cluster, &format!("{leader}-0")).await {
            Err(error) if is_code(&error, 429) => {}
            other => anyhow::bail!("{leader} was evicted while {sick} is not ready: {other:?}"),
        }
        evict(cluster, &format!("{sick}-0")).await.map(drop)
    };
    let outcome = outcome.await;
    // Resume the process, so that it can terminate promptly.
    signal("-CONT").await?;
    outcome?;
    replaced(cluster, &text(&pod, "/metadata/name"), &text(&pod, "/metadata/uid")).await?;
    Ok(format!("{sick} was evicted"))
}

/// Waits until an evicted pod has been replaced. The old pod may keep serving for a while after the eviction.
async fn replaced(cluster: &Cluster, name: &str, uid: &str) -> Result<()> {
    cluster.await_pod_gone(name, uid).await?;
    cluster.ready(3).await.map(drop)
}

async fn evict(cluster: &Cluster, pod: &str) -> Result<Value> {
    let namespace = &cluster.args.namespace;
    let body =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod, "namespace": namespace}});
    cluster.api.post(&format!("/api/v1/namespaces/{namespace}/pods/{pod}/eviction"), &body).await
}

/// When several evictions are requested concurrently, the disruption budget allows only one of them.
pub async fn evictions(cluster: &Cluster) -> Result<String> {
    let all = pods(cluster).await?;
    // Send the evictions concurrently. Otherwise the first evicted pod could be ready again before the second request
    // arrives.
    let (mut evicted, mut refused) = (Vec::new(), 0);
    for (pod, answer) in all.iter().zip(join_all(all.iter().map(|pod| evict(cluster, &pod.name))).await) {
        match answer {
            Ok(_) => evicted.push(pod),
            Err(error) if is_code(&error, 429) => refused += 1,
            Err(error) => return Err(error),
        }
    }
    let names: Vec<&str> = evicted.iter().map(|pod| pod.name.as_str()).collect();
    ensure!(names.len() == 1, "expected exactly one eviction to succeed; evicted {names:?}, {refused} refused");
    replaced(cluster, &evicted[0].name, &evicted[0].uid).await?;
    Ok(format!("1 evicted, {refused} refused"))
}

/// Drains two nodes, one after the other. The second drain waits until the member from the first node is ready again.
pub async fn drain_two(cluster: &Cluster) -> Result<String> {
    let nodes = cluster.nodes().await?;
    let mut remarks = Vec::new();
    for node in nodes.iter().take(2) {
        let since = Instant::now();
        cluster
            .kubectl(
                &["drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout=150s"],
                None,
            )
            .await?;
        remarks.push(format!("{node} in {:.0} s", since.elapsed().as_secs_f64()));
        // A local volume cannot move to another node, so uncordon the node to let its member start again.
        cluster.kubectl(&["uncordon", node], None).await?;
    }
    cluster.ready(3).await?;
    Ok(remarks.join(", "))
}
