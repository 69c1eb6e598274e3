//! Operator downtime, many clusters, namespace-scoped installations, and the Helm chart's lifecycle.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use serde_json::{Value, json};

use super::common::{beside, claims, follower, nothing_left, object, open, operator_replicas, pods, up};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, text};
use crate::poll;

/// How long to wait when checking that the operator takes no action.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// The status must be correct within this time.
const STATUS_DEADLINE: Duration = Duration::from_secs(10);

/// Objects that are deleted while no operator is running are handled once an operator starts. This shows that
/// reconciliation does not depend on observing the deletion events.
pub async fn missed_deletions(cluster: &Cluster) -> Result<String> {
    let other = "forgotten";
    cluster.apply(&beside(other, 1, json!({"size": "64Mi"}))).await?;
    up(cluster, other).await?;
    let victim = text(&follower(cluster).await?, "/metadata/name");
    let shared = ["service/orders-leader".to_owned(), format!("poddisruptionbudget/{NAME}")];
    operator_replicas(cluster, 0).await?;
    cluster.mine(&["delete", "statefulset", &victim, "--wait=false"]).await?;
    cluster.mine(&["delete", "pod", &format!("{victim}-0"), "--wait=false"]).await?;
    cluster.mine(&["delete", "consistentcluster", other, "--wait=false"]).await?;
    for what in &shared {
        cluster.mine(&["delete", what]).await?;
    }
    operator_replicas(cluster, 1).await?;
    cluster.gone(&format!("statefulset/{victim}")).await?;
    cluster.ready(3).await?;
    for what in &shared {
        poll::until(&format!("{what} to be back"), LIMIT, POLL, async || {
            cluster.mine(&["get", what, "-o", "name"]).await.map(drop)
        })
        .await?;
    }
    cluster.gone(&format!("qcc/{other}")).await?;
    nothing_left(cluster, other).await?;
    Ok(format!("{victim} replaced, {other} gone"))
}

/// Clusters with hung members do not delay the reconciliation of fifty other clusters. Those fifty clusters are scaled
/// to zero, so they need to be reconciled but run no pods.
pub async fn crowd(cluster: &Cluster) -> Result<String> {
    const OTHERS: usize = 50;
    const WEDGED: usize = 3;
    let wedged: Vec<String> = (0..WEDGED).map(|n| format!("wedged-{n}")).collect();
    for name in &wedged {
        cluster.apply(&crowded(name, 1)).await?;
    }
    for name in &wedged {
        up(cluster, name).await?;
    }
    let path = format!("/apis/quorate.dev/v1alpha1/namespaces/{}/consistentclusters", cluster.args.namespace);
    let others: Vec<String> = (0..OTHERS).map(|n| format!("crowd-{n}")).collect();
    for name in &others {
        cluster.api.post(&path, &crowded(name, 0)).await?;
    }
    await_reconciled(cluster, &path, LIMIT).await?;
    let frozen = try_join_all(wedged.iter().map(|name| hosts(cluster, name))).await?;
    for (node, process) in &frozen {
        cluster.node(&["exec", node, "pkill", "-STOP", "-f", "--", process]).await?;
    }
    let outcome = async {
        // Wait until the operator has timed out on each hung cluster.
        tokio::time::sleep(Duration::from_secs(5)).await;
        let since = Instant::now();
        let edit = json!({"spec": {"resources": {"requests": {"cpu": "11m"}}}});
        let paths: Vec<String> = others.iter().map(|name| format!("{path}/{name}")).collect();
        try_join_all(paths.iter().map(|path| cluster.api.merge(path, &edit))).await?;
        let edited = since.elapsed();
        await_reconciled(cluster, &path, STATUS_DEADLINE).await?;
        Ok::<_, anyhow::Error>((edited, since.elapsed()))
    };
    let outcome = outcome.await;
    for (node, process) in &frozen {
        cluster.node(&["exec", node, "pkill", "-CONT", "-f", "--", process]).await?;
    }
    cluster.mine(&["delete", "consistentcluster", "-l", "crowd=yes", "--timeout=140s"]).await?;
    let (edited, reconciled) = outcome?;
    Ok(format!(
        "{OTHERS} edits within {} ms, all observed {} ms after the first, with {WEDGED} hung clusters",
        edited.as_millis(),
        reconciled.as_millis()
    ))
}

fn crowded(name: &str, replicas: u64) -> Value {
    let mut made = beside(name, replicas, json!({"size": "64Mi"}));
    made["metadata"]["labels"] = json!({"crowd": "yes"});
    made
}

/// Waits until the status of every scaled-to-zero cluster reflects its latest generation.
async fn await_reconciled(cluster: &Cluster, path: &str, limit: Duration) -> Result<()> {
    poll::until("every cluster to be reconciled", limit, Duration::from_millis(200), async || {
        let all = cluster.api.items(&format!("{path}?labelSelector=crowd=yes")).await?;
        let is_late = |c: &&Value| c["metadata"]["generation"] != c["status"]["observedGeneration"];
        let late = all.iter().filter(|c| c["spec"]["replicas"] == 0).filter(is_late).count();
        ensure!(late == 0, "{late} of {} clusters still have a status for an older generation", all.len());
        Ok(())
    })
    .await
}

/// Returns the node of the cluster's first member, and a command-line fragment that identifies that member's process.
async fn hosts(cluster: &Cluster, name: &str) -> Result<(String, String)> {
    let label = format!("quorate.dev/cluster={name}");
    let jsonpath = "jsonpath={.items[0].spec.nodeName} {.items[0].metadata.labels.quorate\\.dev/member}";
    let output = cluster.mine(&["get", "pods", "-l", &label, "-o", jsonpath]).await?;
    let (node, member) = output.trim().split_once(' ').unwrap_or_default();
    ensure!(!member.is_empty(), "{name} has no scheduled pod: {output:?}");
    Ok((node.to_owned(), format!("--name={member} ")))
}

/// A namespace-scoped operator, installed with the chart while the cluster-wide operator is scaled to zero.
struct Scoped<'a> {
    cluster: &'a Cluster,
}

const SCOPED: &str = "quorate-e2e-scoped";

impl Scoped<'_> {
    async fn helm(&self, args: &[&str]) -> Result<String> {
        let mut all = args.to_vec();
        all.extend(["--namespace", SCOPED]);
        self.cluster.helm(&all).await
    }

    /// Installs the chart, or upgrades it with the given log level.
    async fn install(&self, log: &str) -> Result<()> {
        let image = ["-n", &self.cluster.args.operator_namespace, "get", "deployment/quorate-operator", "-o"];
        let path = "jsonpath={.spec.template.spec.containers[0].image}";
        let image = self.cluster.kubectl(&[&image[..], &[path]].concat(), None).await?;
        let (repository, tag) = image.trim().rsplit_once(':').unwrap_or((image.trim(), "latest"));
        let chart = self.cluster.chart()?;
        let values = format!(
            "watchNamespace={SCOPED},installCRDs=false,log={log},image.repository={repository},image.tag={tag}"
        );
        let install = ["upgrade", "--install", "scoped", &chart, "--create-namespace", "--set", &values];
        self.helm(&[&install[..], &["--wait", "--timeout", "120s"]].concat()).await.map(drop)
    }

    async fn uninstall(&self) -> Result<()> {
        self.helm(&["uninstall", "scoped", "--wait", "--timeout", "60s"]).await.map(drop)
    }

    async fn here(&self, args: &[&str]) -> Result<String> {
        self.cluster.kubectl(&[&["-n", SCOPED], args].concat(), None).await
    }

    async fn apply(&self, object: &Value) -> Result<()> {
        self.cluster.kubectl(&["-n", SCOPED, "apply", "-f", "-"], Some(&object.to_string())).await.map(drop)
    }

    async fn up(&self, name: &str) -> Result<()> {
        self.here(&["wait", "--for=condition=Ready", &format!("qcc/{name}"), "--timeout=140s"]).await.map(drop)
    }

    /// Runs `body` with the cluster-wide operator scaled to zero, then cleans up.
    async fn alone<T>(&self, body: impl Future<Output = Result<T>>) -> Result<T> {
        operator_replicas(self.cluster, 0).await?;
        let outcome = body.await;
        operator_replicas(self.cluster, 1).await?;
        // Delete any remaining clusters. The cluster-wide operator is running again and removes their finalizers.
        self.here(&["delete", "consistentcluster", "--all", "--timeout=120s"]).await?;
        let _ = self.uninstall().await;
        self.cluster.kubectl(&["delete", "namespace", SCOPED, "--timeout=120s"], None).await?;
        outcome
    }
}

/// An operator with permissions in one namespace manages the clusters there and ignores all others.
pub async fn scoped(cluster: &Cluster) -> Result<String> {
    let scoped = Scoped { cluster };
    let (inside, outside) = ("inside", "outside");
    let remark = scoped.alone(async {
        scoped.install("info").await?;
        scoped.apply(&beside(inside, 1, json!({"size": "64Mi"}))).await?;
        cluster.apply(&beside(outside, 1, json!({"size": "64Mi"}))).await?;
        scoped.up(inside).await?;
        let grown = json!({"spec": {"replicas": 3}}).to_string();
        scoped.here(&["patch", &format!("qcc/{inside}"), "--type=merge", "-p", &grown]).await?;
        scoped.up(inside).await?;
        tokio::time::sleep(QUIET_PERIOD).await;
        // The CRD gives every cluster a default status, so only `status.operator` shows whether an operator manages the
        // cluster.
        let manager = object(cluster, outside).await?["status"]["operator"].clone();
        ensure!(manager.is_null(), "{outside} is outside the operator's namespace, but is managed by {manager}");
        ensure!(
            claims(cluster, outside).await?.is_empty(),
            "{outside} is outside the operator's namespace, but has volumes"
        );
        let log = scoped.here(&["logs", "deployment/quorate-operator", "--tail=-1"]).await?;
        let refused: Vec<&str> = log.lines().filter(|l| l.contains("forbidden")).collect();
        ensure!(refused.is_empty(), "the operator was denied permissions: {refused:?}");
        scoped.here(&["delete", &format!("consistentcluster/{inside}"), "--timeout=120s"]).await?;
        Ok("1 to 3 members and deleted, with a Role".to_owned())
    });
    let remark = remark.await?;
    up(cluster, outside).await?;
    cluster.mine(&["delete", "consistentcluster", outside, "--timeout=120s"]).await?;
    cluster.ready(3).await?;
    Ok(remark)
}

/// Upgrading, uninstalling and reinstalling the chart preserves the running members, their data, the CRD and the
/// cluster.
pub async fn chart_lifecycle(cluster: &Cluster) -> Result<String> {
    let scoped = Scoped { cluster };
    let name = "kept";
    let remark = scoped.alone(async {
        scoped.install("info").await?;
        scoped.apply(&open(name, 1, json!({"size": "64Mi"}))).await?;
        scoped.up(name).await?;
        let endpoint = format!("--endpoints=http://{name}.{SCOPED}:2379");
        cluster.exec(&["/etcdctl", &endpoint, "put", "is", "kept"]).await?;
        let uids = async || {
            scoped
                .here(&[
                    "get",
                    "pods,pvc,cc",
                    "-l",
                    "app.kubernetes.io/name!=quorate-operator",
                    "-o",
                    "jsonpath={.items[*].metadata.uid}",
                ])
                .await
        };
        let id = async || scoped.here(&["get", &format!("qcc/{name}"), "-o", "jsonpath={.status.clusterID}"]).await;
        let (before, cluster_id) = (uids().await?, id().await?);
        scoped.install("debug").await?;
        scoped.up(name).await?;
        ensure!(uids().await? == before, "upgrading the chart restarted or replaced members");
        scoped.uninstall().await?;
        ensure!(uids().await? == before, "uninstalling the chart restarted or replaced members");
        cluster.exec(&["/etcdctl", &endpoint, "put", "is", "kept without an operator"]).await?;
        cluster.kubectl(&["get", "crd", "consistentclusters.quorate.dev", "-o", "name"], None).await?;
        scoped.install("info").await?;
        let grown = json!({"spec": {"replicas": 2}}).to_string();
        scoped.here(&["patch", &format!("qcc/{name}"), "--type=merge", "-p", &grown]).await?;
        scoped.up(name).await?;
        ensure!(id().await? == cluster_id, "the cluster ID changed");
        let read = cluster.exec(&["/etcdctl", &endpoint, "get", "is"]).await?;
        ensure!(read.contains("kept without an operator"), "read {read:?}");
        Ok("upgraded, taken away, installed again".to_owned())
    });
    let remark = remark.await?;
    cluster.ready(3).await?;
    ensure!(pods(cluster).await?.len() == 3, "members of {NAME} are missing");
    Ok(remark)
}

/// Deleting a namespace that contains both clusters and their operator must finish without manual intervention, even
/// though the operator's permissions are deleted too.
pub async fn namespace_ends(cluster: &Cluster) -> Result<String> {
    let scoped = Scoped { cluster };
    operator_replicas(cluster, 0).await?;
    let outcome = async {
        scoped.install("info").await?;
        scoped.apply(&beside("inside", 3, json!({"size": "64Mi"}))).await?;
        scoped.up("inside").await?;
        let since = Instant::now();
        cluster.kubectl(&["delete", "namespace", SCOPED, "--timeout=140s"], None).await?;
        Ok(format!("gone in {} s", since.elapsed().as_secs()))
    };
    let outcome = outcome.await;
    // Start the cluster-wide operator again, so that it cleans up any objects that remain.
    operator_replicas(cluster, 1).await?;
    cluster.kubectl(&["delete", "namespace", SCOPED, "--ignore-not-found", "--timeout=120s"], None).await?;
    outcome
}

/// A second operator installation must not change the first installation's clusters, and must report the conflict.
pub async fn second_installation(cluster: &Cluster) -> Result<String> {
    let scoped = Scoped { cluster };
    let name = "shared";
    cluster.kubectl(&["create", "namespace", SCOPED], None).await?;
    let outcome = async {
        scoped.apply(&beside(name, 1, json!({"size": "64Mi"}))).await?;
        scoped.up(name).await?;
        let policy = async || {
            let version = "jsonpath={.metadata.resourceVersion}";
            scoped.here(&["get", &format!("networkpolicy/{name}"), "-o", version]).await
        };
        let before = policy().await?;
        scoped.install("info").await?;
        poll::until(
            "the second operator to report that another operator manages the cluster",
            LIMIT,
            POLL,
            async || {
                let events = scoped.here(&["get", "events", "-o", "jsonpath={.items[*].reason}"]).await?;
                ensure!(events.contains("KeptByAnother"), "{events}");
                Ok(())
            },
        )
        .await?;
        tokio::time::sleep(QUIET_PERIOD).await;
        ensure!(policy().await? == before, "both rewrite the NetworkPolicy");
        scoped.up(name).await
    };
    let outcome = outcome.await;
    scoped.here(&["delete", "consistentcluster", "--all", "--timeout=120s"]).await?;
    let _ = scoped.uninstall().await;
    cluster.kubectl(&["delete", "namespace", SCOPED, "--timeout=120s"], None).await?;
    outcome.map(|()| String::new())
}
