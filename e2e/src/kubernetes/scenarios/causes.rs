//! Faults outside the members, which the status must name, and the endpoint Services that let etcd clients survive
//! them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::ByteString;
use serde_json::json;

use super::common::{follower, pods, reason_of, restarting, warning};
use super::nodes::{node_ready, operator_elsewhere};
use super::tls::secret;
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, WRITER, condition, text};
use crate::poll;

/// A rolling update spares the member on a cordoned node. If its pod is deleted, the status blames the node and not the
/// spec.
pub async fn cordoned(cluster: &Cluster) -> Result<String> {
    let member = text(&follower(cluster).await?, "/metadata/name");
    let node = text(&cluster.pod(&format!("{member}-0")).await?.context("the follower has no pod")?, "/spec/nodeName");
    cluster.kubectl(&["cordon", &node], None).await?;
    let reported = async {
        let pod = format!("{member}-0");
        let own = async || anyhow::Ok(pods(cluster).await?.into_iter().find(|one| one.name == pod));
        let before = own().await?;
        // The operator may use a node's state for two seconds.
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.edit(json!({"podTemplate": restarting("cordoned")})).await?;
        poll::until("the rolling update to wait for the node", LIMIT, POLL, async || {
            let plan = cluster.status().await?["plan"].take();
            ensure!(plan[0]["waits"] == "NodeUnschedulable" || own().await? != before, "{plan}");
            Ok(())
        })
        .await?;
        ensure!(own().await? == before, "{member} was stopped although its node is cordoned");
        cluster.delete_pods(&[&pod]).await?;
        reason_of(cluster, NAME, "Degraded", "NodeCordoned").await
    };
    let reported = reported.await;
    let status = cluster.status().await;
    cluster.kubectl(&["uncordon", &node], None).await?;
    let reported = reported?;
    ensure!(condition(&status?, "Stalled") == "False", "the cluster is reported as stalled");
    warning(cluster, &format!("involvedObject.name={NAME}"), "MemberDown").await?;
    cluster.ready(3).await?;
    Ok(reported)
}

/// A member restarts while DNS is down, so it cannot find its peers.
pub async fn dns_down(cluster: &Cluster) -> Result<String> {
    let dns = async |args: &[&str]| cluster.kubectl(&[&["-n", "kube-system"], args].concat(), None).await;
    let replicas = dns(&["get", "deployment/coredns", "-o", "jsonpath={.spec.replicas}"]).await?;
    dns(&["scale", "deployment/coredns", "--replicas=0"]).await?;
    let reported = async {
        dns(&["wait", "--for=delete", "pod", "-l", "k8s-app=kube-dns", "--timeout=60s"]).await?;
        cluster.delete_pods(&[&format!("{}-0", text(&follower(cluster).await?, "/metadata/name"))]).await?;
        reason_of(cluster, NAME, "Degraded", "DNSFailure").await
    };
    let reported = reported.await;
    dns(&["scale", "deployment/coredns", &format!("--replicas={replicas}")]).await?;
    cluster.ready(3).await?;
    reported
}

/// etcd's Go client uses the Secret's `member-endpoints`, with the manual's keep-alive settings, while a member's node
/// is silent and after that member was replaced.
pub async fn endpoints(cluster: &Cluster) -> Result<String> {
    let urls = secret(cluster, &format!("{NAME}-client-tls")).await?["data"]["member-endpoints"].take();
    let urls = String::from_utf8(serde_json::from_value::<ByteString>(urls)?.0)?;
    let quiet = cluster.quiet_node().await?;
    install_client(cluster, &quiet).await?;
    let write = async |seconds: usize| {
        let counts = cluster.exec(&["/data/steadywrites", "-endpoints", &urls, &format!("-seconds={seconds}")]).await?;
        anyhow::Ok(serde_json::from_str::<Vec<u32>>(
            counts.lines().find(|line| line.starts_with('[')).unwrap_or_default(),
        )?)
    };
    let leader = format!("{}-0", cluster.leader().await?.0);
    let elsewhere = pods(cluster).await?.into_iter().filter(|pod| pod.node != quiet);
    let victim = elsewhere.max_by_key(|pod| pod.name == leader).context("all members share a node")?;
    operator_elsewhere(cluster, &victim.node).await?;
    let pause = async {
        tokio::time::sleep(Duration::from_secs(PAUSED_AT as u64)).await;
        cluster.node(&["pause", &victim.node]).await
    };
    let (counts, paused) = tokio::join!(write(30), pause);
    let reported = reason_of(cluster, NAME, "Ready", "NodeNotReady").await;
    cluster.node(&["unpause", &victim.node]).await?;
    let (counts, _, reported) = (counts?, paused?, reported?);
    ensure!(!counts.contains(&0), "all puts of a second failed: {counts:?}");
    let recovered = counts.iter().rposition(|count| *count < 10).map_or(0, |last| (last + 1).saturating_sub(PAUSED_AT));
    ensure!(recovered <= 15 && reported.contains(&victim.node), "{counts:?}; {reported}");
    node_ready(cluster, &victim.node).await?;
    cluster.ready(3).await?;

    let replaced = text(&follower(cluster).await?, "/metadata/name");
    cluster.mine(&["delete", "statefulset", &replaced, "--timeout=120s"]).await?;
    cluster.ready(3).await?;
    for url in urls.split(',') {
        let endpoint = format!("--endpoints={url}");
        poll::until(url, LIMIT, POLL, async || cluster.exec(&["/etcdctl", &endpoint, "put", "steady", "2"]).await)
            .await?;
    }
    Ok(format!("puts per second {counts:?}; recovered after {recovered} s"))
}

/// The second of the client's run in which the node falls silent.
const PAUSED_AT: usize = 4;

/// Builds the client and puts it into the volume of the writer pod.
async fn install_client(cluster: &Cluster, node: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let program = dir.path().join("steadywrites").display().to_string();
    let mut build = tokio::process::Command::new("go");
    build.args(["build", "-o", &program, "./internal/steadywrites"]).env("CGO_ENABLED", "0");
    let built = build.current_dir(cluster.args.manifest.with_file_name("../clients/go")).output().await?;
    ensure!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let uid = text(&cluster.pod(WRITER).await?.context("there is no writer pod")?, "/metadata/uid");
    let volume = format!("{node}:/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~empty-dir/data/");
    cluster.node(&["cp", &program, &volume]).await.map(drop)
}
