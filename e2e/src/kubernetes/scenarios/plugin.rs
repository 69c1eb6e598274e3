//! Tests `kubectl quorate` on a real cluster, including its output and the actions that it requests from the operator.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::common::{follower, member_id, pods};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, text};
use crate::poll;

/// Runs status, plan, transfer-leader, fence, unfence, restart, logs and report, and checks the effect of each.
pub async fn tour(cluster: &Cluster) -> Result<String> {
    shows(cluster).await?;
    reaches(cluster).await?;
    let moved = transfers(cluster).await?;
    let fenced = fences(cluster).await?;
    restarts(cluster).await?;
    reports(cluster).await?;
    Ok(format!("{moved} leads, {fenced} was fenced"))
}

/// `kubectl quorate replace` replaces the named member with a member that has a new ID.
pub async fn replace(cluster: &Cluster) -> Result<String> {
    let set = follower(cluster).await?;
    let (name, id) = (text(&set, "/metadata/name"), member_id(&set));
    cluster.plugin(&["replace", NAME, &name]).await?;
    cluster.ready(3).await?;
    let list = cluster.etcdctl(&["member", "list"]).await?;
    ensure!(!list.contains(&id), "member {id} is still there: {list}");
    Ok(format!("{name} replaced"))
}

async fn shows(cluster: &Cluster) -> Result<()> {
    let (leader, _) = cluster.leader().await?;
    let screen = cluster.plugin(&["status", NAME]).await?;
    // Members that have run for an hour rightly predict that the writer will fill the store.
    let is_filling = screen.contains("Degraded, and serving: the data grows by");
    ensure!(screen.contains("Ready") || is_filling, "the cluster is not shown as ready:\n{screen}");
    for word in [leader.as_str(), "1 may fail", "nothing to do"] {
        ensure!(screen.contains(word), "no {word:?} on the screen:\n{screen}");
    }
    let set = cluster.owned("pods").await?;
    let node = set.first().map(|pod| text(pod, "/spec/nodeName")).context("there is no pod")?;
    for word in [node.as_str(), "NODE", "MEMORY", "DISK FREE", "of the quota", "CertificatesValid"] {
        ensure!(screen.contains(word), "{word:?} is missing from the live status output:\n{screen}");
    }
    let all = cluster.plugin(&["status", "-A"]).await?;
    ensure!(all.contains(&leader), "{leader} is missing from the all-namespaces listing:\n{all}");
    let json: Value = serde_json::from_str(&cluster.plugin(&["status", NAME, "-o", "json"]).await?)?;
    ensure!(json["leader"]["name"] == leader.as_str(), "status -o json names {}", json["leader"]["name"]);
    // `kubectl quorate plan` must use the state that the running members report, and must not apply the edit.
    let mut manifest = super::common::main_manifest(cluster)?;
    manifest["spec"]["replicas"] = 5.into();
    let file = std::env::temp_dir().join(format!("quorate-plan-{}.yaml", std::process::id()));
    std::fs::write(&file, manifest.to_string())?;
    let plan = cluster.plugin(&["plan", "-f", &file.to_string_lossy()]).await;
    std::fs::remove_file(&file)?;
    let plan = plan?;
    for word in ["spec.replicas: 3 -> 5", "CreateMember"] {
        ensure!(plan.contains(word), "no {word:?} in the plan:\n{plan}");
    }
    ensure!(!plan.contains("did not answer through a port-forward"), "the plugin could not reach the members:\n{plan}");
    ensure!(cluster.wanted().await? == 3, "the plan command applied the edit instead of only previewing it");
    Ok(())
}

/// Checks that the plugin can reach the cluster both from this machine, through port-forwards, and from inside the
/// operator's pod.
async fn reaches(cluster: &Cluster) -> Result<()> {
    let program = cluster.args.kubectl.with_file_name("etcdctl").display().to_string();
    let etcdctl = async |args: &[&str]| {
        let command = [&["etcdctl", NAME, "--program", &program, "--"], args].concat();
        cluster.plugin(&command).await
    };
    etcdctl(&["put", "by/plugin", "one"]).await?;
    let read = etcdctl(&["get", "by/plugin", "--print-value-only"]).await?;
    ensure!(read.trim() == "one", "etcdctl reads {read:?}");
    let swap = ["ctl", NAME, "--", "txn", "--ack", "ALL", "if", "by/plugin=one", "put", "by/plugin=two"];
    cluster.plugin(&swap).await?;
    ensure!(
        cluster.plugin(&swap).await.is_err(),
        "the ctl subcommand exited successfully although the transaction's condition was false"
    );
    let healthy = etcdctl(&["endpoint", "health"]).await?;
    ensure!(healthy.matches("is healthy").count() == 3, "not every member is reported as healthy: {healthy}");
    let refused = etcdctl(&["no-such-command"]).await;
    ensure!(refused.is_err(), "the exit code of etcdctl was not propagated");
    let operator = ["-n", cluster.args.operator_namespace.as_str(), "exec", "deploy/quorate-operator", "--"];
    let inside = cluster.kubectl(&[&operator[..], &["kubectl-quorate", "status", "-A"]].concat(), None).await?;
    ensure!(inside.contains(NAME), "the plugin lists no cluster when run in the operator's pod:\n{inside}");
    Ok(())
}

async fn transfers(cluster: &Cluster) -> Result<String> {
    let (before, _) = cluster.leader().await?;
    let to = text(&follower(cluster).await?, "/metadata/name");
    cluster.plugin(&["transfer-leader", NAME, &to]).await?;
    let (leader, _) = cluster.leader().await?;
    ensure!(leader == to, "{leader} leads, {to} was asked for, {before} led");
    cluster.ready(3).await?;
    Ok(leader)
}

async fn fences(cluster: &Cluster) -> Result<String> {
    let victim = text(&follower(cluster).await?, "/metadata/name");
    cluster.plugin(&["fence", NAME, &victim]).await?;
    ensure!(cluster.pod(&format!("{victim}-0")).await?.is_none(), "{victim} has a pod although it is fenced");
    let (leader, _) = cluster.leader().await?;
    let second = cluster.plugin(&["fence", NAME, &leader]).await;
    let refused = second.err().map(|error| error.to_string()).context("fencing a second member was not rejected")?;
    ensure!(refused.contains("unfence it first"), "refused for another reason: {refused}");
    let screen = cluster.plugin(&["status", NAME]).await?;
    ensure!(
        screen.contains("MemberFenced") && screen.contains(&victim),
        "the status output does not report the fenced member:\n{screen}"
    );
    cluster.nothing_lost().await?;
    cluster.plugin(&["unfence", NAME, &victim]).await?;
    cluster.ready(3).await?;
    Ok(victim)
}

async fn restarts(cluster: &Cluster) -> Result<()> {
    let before = pods(cluster).await?;
    let (leader, _) = cluster.leader().await?;
    cluster.plugin(&["restart", NAME]).await?;
    let after = pods(cluster).await?;
    let old = after.iter().filter(|pod| before.iter().any(|b| b.uid == pod.uid)).count();
    ensure!(old == 0, "{old} pods have not been recreated");
    let last = after.iter().max_by_key(|pod| pod.created.clone()).map(|pod| pod.name.clone());
    ensure!(last.as_deref() == Some(&format!("{leader}-0")), "{leader} led but {last:?} was restarted last");
    cluster.ready(3).await?;
    // The restart request is now fulfilled, so check that no member restarts again.
    tokio::time::sleep(POLL * 10).await;
    ensure!(pods(cluster).await? == after, "the pods were recreated a second time");
    Ok(())
}

async fn reports(cluster: &Cluster) -> Result<()> {
    let members = cluster.owned("statefulsets").await?;
    let logs = cluster.plugin(&["logs", NAME, "--tail", "5"]).await?;
    for set in &members {
        let name = text(set, "/metadata/name");
        ensure!(logs.contains(&name), "no line of {name} among the logs");
    }
    let file = std::env::temp_dir().join(format!("quorate-report-{}.tar.gz", std::process::id()));
    let reported = poll::until("a report", LIMIT, POLL, async || {
        cluster.plugin(&["report", NAME, "-f", &file.to_string_lossy()]).await
    })
    .await?;
    let bytes = std::fs::metadata(&file)?.len();
    std::fs::remove_file(&file)?;
    ensure!(bytes > 5_000, "a report of {bytes} bytes: {reported}");
    Ok(())
}
