//! Scenarios in which a user deletes objects or members manually, or in which finalizers and quotas block the operator.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::common::{follower, member_id, names, nothing_left};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, condition, conditions, text};
use crate::poll;

/// How long to wait when checking that the operator takes no action.
const QUIET_PERIOD: Duration = Duration::from_secs(10);

/// Deleting a member's StatefulSet makes the operator replace that member. If the member is the leader, it transfers
/// leadership first.
pub async fn leader_record_deleted(cluster: &Cluster) -> Result<String> {
    let (leader, term) = cluster.leader().await?;
    cluster.mine(&["delete", "statefulset", &leader, "--wait=false"]).await?;
    let after = cluster.leader_after(term).await?;
    cluster.gone(&format!("statefulset/{leader}")).await?;
    Ok(format!("{leader} replaced, {after} leads"))
}

/// If a member's StatefulSet is force-deleted while the member is still in the Raft configuration, the StatefulSet is
/// recreated with the same name, volume and member ID.
pub async fn record_orphaned(cluster: &Cluster) -> Result<String> {
    let record = |set: &Value| (text(set, "/metadata/name"), text(set, "/metadata/uid"), member_id(set));
    let (name, uid, id) = record(&follower(cluster).await?);
    // The operator would restore the finalizer before the deletion.
    cluster.edit(json!({"paused": true})).await?;
    cluster.ready(cluster.wanted().await?).await?;
    let none = r#"{"metadata":{"finalizers":null}}"#;
    cluster.mine(&["patch", "statefulset", &name, "--type=merge", "-p", none]).await?;
    cluster.mine(&["delete", "statefulset", &name, "--cascade=orphan", "--wait=false"]).await?;
    cluster.gone(&format!("statefulset/{name}")).await?;
    cluster.edit(json!({"paused": false})).await?;
    let back = poll::until("the StatefulSet to be recreated", LIMIT, POLL, async || {
        let sets = cluster.owned("statefulsets").await?;
        let found = sets.iter().map(record).find(|(n, u, _)| *n == name && *u != uid);
        found.context("there is no new StatefulSet of that name")
    })
    .await?;
    ensure!(back.2 == id && !id.is_empty(), "{name} had the member id {id}, now {}", back.2);
    Ok(format!("{name} is member {id} again"))
}

/// Waits until a new member has replaced `victim`, and reports how long that took.
pub(super) async fn replaced(cluster: &Cluster, before: &[String], victim: &str, since: Instant) -> Result<String> {
    let new = poll::until("a replacement", LIMIT, POLL, async || {
        let now = names(cluster).await?;
        ensure!(!now.iter().any(|n| n == victim), "{victim} still has its StatefulSet");
        now.into_iter().find(|n| !before.contains(n)).context("no new StatefulSet")
    })
    .await?;
    cluster.ready(3).await?;
    Ok(format!("{victim} replaced by {new} in {:.1} s", since.elapsed().as_secs_f64()))
}

/// If a member's volume and pod are both lost, the member is replaced by a member with a new ID. The old member must
/// never start on an empty disk.
pub async fn volume_lost(cluster: &Cluster) -> Result<String> {
    let before = names(cluster).await?;
    let victim = text(&follower(cluster).await?, "/metadata/name");
    let since = Instant::now();
    cluster.mine(&["delete", "pvc", &format!("{victim}-data"), "--wait=false"]).await?;
    cluster.delete_pods(&[&format!("{victim}-0"), "--grace-period=1"]).await?;
    replaced(cluster, &before, &victim, since).await
}

/// Only a member's PVC is deleted. Kubernetes keeps the PVC while the pod runs, and the member keeps running until its
/// replacement has caught up.
pub async fn claim_deleted(cluster: &Cluster) -> Result<String> {
    let before = names(cluster).await?;
    let victim = text(&follower(cluster).await?, "/metadata/name");
    let pod = format!("{victim}-0");
    let uid = async || Ok::<_, anyhow::Error>(cluster.pod(&pod).await?.map(|pod| text(&pod, "/metadata/uid")));
    let ran = uid().await?;
    let since = Instant::now();
    cluster.mine(&["delete", "pvc", &format!("{victim}-data"), "--wait=false"]).await?;
    poll::until("a replacement to come", LIMIT, POLL, async || {
        ensure!(names(cluster).await?.iter().any(|n| !before.contains(n)), "no new record");
        Ok(())
    })
    .await?;
    ensure!(uid().await? == ran, "{victim} was stopped before its replacement had joined");
    replaced(cluster, &before, &victim, since).await
}

/// Like `volume_lost`, for the leader, whose pod is force-deleted.
pub async fn leader_volume_lost(cluster: &Cluster) -> Result<String> {
    let before = names(cluster).await?;
    let (victim, _) = cluster.leader().await?;
    let since = Instant::now();
    cluster.mine(&["delete", "pvc", &format!("{victim}-data"), "--wait=false"]).await?;
    cluster.mine(&["delete", "pod", &format!("{victim}-0"), "--grace-period=0", "--force"]).await?;
    replaced(cluster, &before, &victim, since).await
}

/// A member that was removed with `etcdctl member remove` is not added again. The operator replaces it with a new
/// member.
pub async fn removed_by_hand(cluster: &Cluster) -> Result<String> {
    let before = names(cluster).await?;
    let set = follower(cluster).await?;
    let (victim, id) = (text(&set, "/metadata/name"), member_id(&set));
    let since = Instant::now();
    // Send the request to the leader, because the removed member may close the connection before it responds.
    cluster.exec(&["/etcdctl", "--endpoints=https://orders-leader:2379", "member", "remove", &id]).await?;
    let remark = replaced(cluster, &before, &victim, since).await?;
    let list = cluster.etcdctl(&["member", "list"]).await?;
    ensure!(!list.contains(&id), "member {id} is back: {list}");
    Ok(remark)
}

/// A member that was added outside the operator is reported in the status but not modified. Such a member blocks only
/// the operations that conflict with it.
pub async fn foreign_member(cluster: &Cluster) -> Result<String> {
    let id = add_absent_learner(cluster).await?;
    poll::until("an Event to report the member that was added with etcdctl", LIMIT, POLL, async || {
        let events = cluster.mine(&["get", "events", "-o", "jsonpath={range .items[*]}{.reason}{'\\n'}{end}"]).await?;
        ensure!(events.lines().any(|l| l == "ForeignMember"), "no Event ForeignMember");
        Ok(())
    })
    .await?;
    ensure!(member_list(cluster).await?.contains(&id), "the operator removed the unmanaged member");
    cluster.etcdctl(&["member", "remove", &id]).await?;
    Ok(format!("member {id}"))
}

async fn member_list(cluster: &Cluster) -> Result<String> {
    cluster.etcdctl(&["member", "list"]).await
}

/// Adds a learner to the Raft configuration without starting a process for it, and returns the learner's ID.
async fn add_absent_learner(cluster: &Cluster) -> Result<String> {
    cluster.etcdctl(&["member", "add", "stranger", "--learner", "--peer-urls=https://stranger.invalid:2380"]).await?;
    id_of(&member_list(cluster).await?, |line| line.contains("stranger")).context("the unmanaged member is not listed")
}

fn id_of(list: &str, is_meant: impl Fn(&str) -> bool) -> Option<String> {
    let line = list.lines().find(|line| is_meant(line))?;
    line.split(',').next().map(|id| id.trim().to_owned())
}

/// Only one learner is allowed at a time, so a learner that was added outside the operator blocks a scale-out until
/// that learner is removed.
pub async fn second_learner(cluster: &Cluster) -> Result<String> {
    let unmanaged = add_absent_learner(cluster).await?;
    cluster.scale(5).await?;
    poll::until("the scale-out to stall", LIMIT, POLL, async || {
        let status = cluster.status().await?;
        ensure!(condition(&status, "Stalled") == "True", "{}", conditions(&status));
        Ok(())
    })
    .await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    let learners = member_list(cluster).await?.lines().filter(|line| line.trim_end().ends_with("true")).count();
    ensure!(learners == 1, "the cluster has {learners} learners at the same time, expected 1");
    let reported = conditions(&cluster.status().await?);
    ensure!(reported.contains(&unmanaged), "the status does not mention the unmanaged learner {unmanaged}: {reported}");
    cluster.etcdctl(&["member", "remove", &unmanaged]).await?;
    cluster.ready(5).await?;
    cluster.scale(3).await?;
    cluster.ready(3).await?;
    Ok(format!("waited for {unmanaged} to go"))
}

/// A learner that is removed from the configuration before it first starts is recreated with a new ID.
pub async fn learner_removed(cluster: &Cluster) -> Result<String> {
    let before = names(cluster).await?;
    cluster.apply(&pods_at_most(4)).await?;
    cluster.scale(5).await?;
    let ours = |line: &str| line.contains(NAME) && !before.iter().any(|name| line.contains(name));
    let id = poll::until("a learner that is blocked by the resource quota", LIMIT, POLL, async || {
        id_of(&member_list(cluster).await?, ours).context("no learner of ours")
    })
    .await?;
    cluster.exec(&["/etcdctl", "--endpoints=https://orders-leader:2379", "member", "remove", &id]).await?;
    cluster.mine(&["delete", "resourcequota", NO_MORE]).await?;
    cluster.ready(5).await?;
    ensure!(!member_list(cluster).await?.contains(&id), "member {id} is back");
    cluster.scale(3).await?;
    cluster.ready(3).await?;
    Ok(format!("{id} was taken out, another came"))
}

/// The operator recreates the Services, the disruption budget, the NetworkPolicy and the leader's EndpointSlice after
/// they are deleted.
pub async fn shared_objects(cluster: &Cluster) -> Result<String> {
    let member = text(&follower(cluster).await?, "/metadata/name");
    let slice = format!("endpointslice/{NAME}-leader");
    let all = [
        format!("service/{NAME}"),
        format!("service/{NAME}-peer"),
        format!("service/{NAME}-leader"),
        format!("service/{member}"),
        format!("poddisruptionbudget/{NAME}"),
        format!("networkpolicy/{NAME}"),
        slice,
    ];
    let mut remarks = Vec::new();
    for what in &all {
        let since = Instant::now();
        cluster.mine(&["delete", what]).await?;
        poll::until(&format!("{what} to be back"), LIMIT, POLL, async || {
            cluster.mine(&["get", what, "-o", "name"]).await.map(drop)
        })
        .await?;
        remarks.push(format!("{what} {:.0} s", since.elapsed().as_secs_f64()));
    }
    poll::until("the leader Service to answer", LIMIT, POLL, async || {
        cluster.exec(&["/etcdctl", "--endpoints=https://orders-leader:2379", "get", "from"]).await.map(drop)
    })
    .await?;
    Ok(remarks.join(", "))
}

/// A third-party finalizer blocks a volume's deletion. The member is still replaced, and its StatefulSet is deleted
/// once the finalizer is removed.
pub async fn stuck_finalizer(cluster: &Cluster) -> Result<String> {
    let victim = text(&follower(cluster).await?, "/metadata/name");
    let claim = format!("pvc/{victim}-data");
    let hold = r#"[{"op":"add","path":"/metadata/finalizers/-","value":"example.com/hold"}]"#;
    cluster.mine(&["patch", &claim, "--type=json", "-p", hold]).await?;
    cluster.mine(&["delete", "statefulset", &victim, "--wait=false"]).await?;
    poll::until("the member to be replaced despite the finalizer on its PVC", LIMIT, POLL, async || {
        let status = cluster.status().await?;
        let members = status["members"].as_array().cloned().unwrap_or_default();
        ensure!(!members.iter().any(|m| m["name"] == victim.as_str() && m["ready"] == true), "{victim} still serves");
        ensure!(status["readyReplicas"] == 3, "{} ready", status["readyReplicas"]);
        Ok(())
    })
    .await?;
    let free = r#"{"metadata":{"finalizers":null}}"#;
    cluster.mine(&["patch", &claim, "--type=merge", "-p", free]).await?;
    cluster.gone(&format!("statefulset/{victim}")).await?;
    Ok(format!("{victim} was replaced while a finalizer blocked the deletion of its volume"))
}

const NO_MORE: &str = "no-more";

/// Returns a ResourceQuota that limits the number of pods. The writer's pod counts toward the limit.
fn pods_at_most(count: u64) -> Value {
    json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": NO_MORE}, "spec": {"hard": {"pods": count.to_string()}}})
}

/// While the pod quota is exhausted, the new learner cannot start and the voters keep serving. The scale-out resumes
/// once the quota is removed.
pub async fn quota(cluster: &Cluster) -> Result<String> {
    cluster.apply(&pods_at_most(4)).await?;
    cluster.scale(5).await?;
    tokio::time::sleep(Duration::from_secs(15)).await;
    let status = cluster.status().await?;
    ensure!(
        status["replicas"] == 3 && status["readyReplicas"] == 3,
        "voters, ready: {} {}",
        status["replicas"],
        status["readyReplicas"]
    );
    cluster.mine(&["delete", "resourcequota", NO_MORE]).await?;
    cluster.ready(5).await?;
    cluster.scale(3).await?;
    cluster.ready(3).await
}

fn small(name: &str, replicas: u64) -> Value {
    json!({
        "apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentCluster", "metadata": {"name": name},
        "spec": {"replicas": replicas, "storage": {"onClusterDelete": "Delete"}},
    })
}

/// Deletes clusters at several points during their creation.
pub async fn deleted_midway(cluster: &Cluster) -> Result<String> {
    for (nth, ms) in [0, 700, 2_500, 6_000].into_iter().enumerate() {
        let name = format!("short-{nth}");
        cluster.apply(&small(&name, 3)).await?;
        tokio::time::sleep(Duration::from_millis(ms)).await;
        cluster.mine(&["delete", "consistentcluster", &name, "--timeout=120s"]).await?;
        nothing_left(cluster, &name).await?;
    }
    Ok("after 0, 0.7, 2.5 and 6 s".to_owned())
}

/// A cluster can still be deleted after it has lost its quorum through the loss of two of its three volumes and pods.
pub async fn deleted_without_quorum(cluster: &Cluster) -> Result<String> {
    let name = "doomed";
    cluster.apply(&small(name, 3)).await?;
    let is_up = format!("qcc/{name}");
    cluster.mine(&["wait", "--for=condition=Ready", &is_up, "--timeout=180s"]).await?;
    let label = format!("quorate.dev/cluster={name}");
    let claims = cluster.mine(&["get", "pvc", "-l", &label, "-o", "name"]).await?;
    for claim in claims.lines().take(2) {
        let record = claim.rsplit('/').next().unwrap_or_default().trim_end_matches("-data").to_owned();
        cluster.mine(&["delete", claim, "--wait=false"]).await?;
        cluster.mine(&["delete", "pod", &format!("{record}-0"), "--grace-period=0", "--force"]).await?;
    }
    cluster.mine(&["wait", "--for=condition=Available=False", &is_up, "--timeout=60s"]).await?;
    let since = Instant::now();
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=150s"]).await?;
    nothing_left(cluster, name).await?;
    Ok(format!("gone in {:.0} s", since.elapsed().as_secs_f64()))
}
