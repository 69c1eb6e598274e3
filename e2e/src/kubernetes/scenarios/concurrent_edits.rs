//! Scenarios in which an edit or a request overlaps with another operation, or must wait for another operation to
//! finish.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::common::{back_to_three, beside, claims, edit, follower, names, nothing_left, object, pods, rolled, up};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, condition, conditions, text};
use crate::poll;

/// How long to wait when checking that the operator takes no action.
const QUIET_PERIOD: Duration = Duration::from_secs(12);
/// A poll interval short enough to observe the order of steps.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const HASH: &str = "/metadata/annotations/quorate.dev~1template-hash";

/// Edits during bootstrap are applied, and the cluster is bootstrapped only once.
pub async fn bootstrap_edited(cluster: &Cluster) -> Result<String> {
    let name = "hasty";
    let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
    cluster.apply(&beside(name, 3, json!({"size": "64Mi"}))).await?;
    edit(cluster, name, json!({"replicas": 2, "resources": cpu("12m")})).await?;
    tokio::time::sleep(Duration::from_millis(700)).await;
    edit(cluster, name, json!({"replicas": 1, "resources": cpu("13m")})).await?;
    up(cluster, name).await?;
    let label = format!("quorate.dev/cluster={name}");
    let cpu_path = "jsonpath={.items[*].spec.containers[0].resources.requests.cpu}";
    let cpu_request = cluster.mine(&["get", "pods", "-l", &label, "-o", cpu_path]).await?;
    ensure!(cpu_request.trim() == "13m", "pods request {cpu_request:?} CPU, expected one pod with 13m");
    let founded = format!("involvedObject.name={name},reason=Bootstrapped");
    let founded = cluster.mine(&["get", "events", "--field-selector", &founded, "-o", "name"]).await?;
    ensure!(founded.lines().count() == 1, "founded {} times", founded.lines().count());
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    Ok("edited the spec twice within a second during bootstrap".to_owned())
}

/// If a cluster's first member cannot start, the status reports the failure after the progress deadline, and the
/// cluster can still be deleted.
pub async fn bootstrap_failed(cluster: &Cluster) -> Result<String> {
    let name = "stillborn";
    let mut made = beside(name, 3, json!({"size": "64Mi"}));
    made["spec"]["image"] = json!("quorate:none-such");
    made["spec"]["progressDeadline"] = json!("5s");
    cluster.apply(&made).await?;
    cluster.mine(&["wait", "--for=condition=Stalled", &format!("qcc/{name}"), "--timeout=90s"]).await?;
    let status = object(cluster, name).await?["status"].clone();
    ensure!(condition(&status, "Available") != "True", "{}", conditions(&status));
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=90s"]).await?;
    nothing_left(cluster, name).await?;
    Ok(String::new())
}

/// If a scale-in removes the leader, the leader first transfers leadership to another member.
pub async fn leader_scaled_in(cluster: &Cluster) -> Result<String> {
    cluster.scale(5).await?;
    cluster.ready(5).await?;
    let (leader, term) = cluster.leader().await?;
    cluster.mine(&["delete", "statefulset", &leader, "--wait=false"]).await?;
    cluster.scale(4).await?;
    let after = cluster.leader_after(term).await?;
    cluster.gone(&format!("statefulset/{leader}")).await?;
    cluster.ready(4).await?;
    back_to_three(cluster).await?;
    Ok(format!("{leader} left, {after} leads"))
}

/// Scales from three voters to two while one member is down and the StatefulSet of another member is being deleted. The
/// member that is down must be removed first. The member whose StatefulSet is being deleted must stay until its
/// replacement is a voter.
pub async fn down_member_leaves_first(cluster: &Cluster) -> Result<String> {
    let (leader, _) = cluster.leader().await?;
    let others: Vec<String> = names(cluster).await?.into_iter().filter(|n| *n != leader).collect();
    let [down, wanted_gone] = others.as_slice() else { anyhow::bail!("followers: {others:?}") };
    let pod = cluster.pod(&format!("{down}-0")).await?.context("the follower has no pod")?;
    let node = text(&pod, "/spec/nodeName");
    // Pause reconciliation, so that the operator sees all of these changes together.
    cluster.edit(json!({"paused": true})).await?;
    cluster.kubectl(&["cordon", &node], None).await?;
    cluster.delete_pods(&[&format!("{down}-0")]).await?;
    cluster.mine(&["delete", "statefulset", wanted_gone, "--wait=false"]).await?;
    cluster.edit(json!({"paused": false, "replicas": 2})).await?;
    let list =
        poll::until("the member whose StatefulSet was deleted to be stopped", LIMIT, POLL_INTERVAL, async || {
            let pod = cluster.pod(&format!("{wanted_gone}-0")).await?;
            let stays = pod.is_some_and(|pod| pod["metadata"]["deletionTimestamp"].is_null());
            ensure!(!stays, "{wanted_gone} runs; {}", cluster.status().await?["plan"]);
            cluster.etcdctl(&["member", "list"]).await
        })
        .await?;
    // Check this outside the polling loop, because the loop would retry and so hide a transient violation.
    ensure!(
        !list.contains(down.as_str()),
        "{down} is down and was still a member when {wanted_gone} was stopped:\n{list}"
    );
    let is_another = |line: &&str| !line.contains(&leader) && !line.contains(wanted_gone) && line.ends_with("false");
    ensure!(
        list.lines().any(|line| is_another(&line)),
        "{leader} was the only other voter when {wanted_gone} was stopped:\n{list}"
    );
    cluster.gone(&format!("statefulset/{down}")).await?;
    cluster.ready(2).await?;
    cluster.nothing_lost().await?;
    cluster.kubectl(&["uncordon", &node], None).await?;
    back_to_three(cluster).await?;
    Ok(format!(
        "the unavailable member {down} was removed first; {wanted_gone} was removed after another voter had joined"
    ))
}

/// If one edit both scales the cluster and changes its pod template, the steps run in a fixed order. A scale-out runs
/// before the rolling update, and a scale-in runs after the rolling update.
pub async fn roll_and_scale(cluster: &Cluster) -> Result<String> {
    let grown = json!({"replicas": 5, "podTemplate": super::common::restarting("concurrent_edits-22")});
    let old = pods(cluster).await?;
    cluster.edit(grown).await?;
    let at_first = poll::until("the first member to be updated", LIMIT, POLL_INTERVAL, async || {
        let now = pods(cluster).await?;
        ensure!(old.iter().any(|o| !now.iter().any(|n| n.uid == o.uid)), "none yet");
        Ok(cluster.custom_resource().await?["status"]["replicas"].clone())
    })
    .await?;
    ensure!(at_first == 5, "the rolling update began with {at_first} voters, before the scale-out finished");
    cluster.ready(5).await?;
    let old = pods(cluster).await?;
    cluster.edit(json!({"replicas": 3, "podTemplate": super::common::restarting("concurrent_edits-23")})).await?;
    let left = poll::until("the scale-in to remove the first voter", LIMIT, POLL_INTERVAL, async || {
        let voters = cluster.custom_resource().await?["status"]["replicas"].clone();
        ensure!(voters.as_u64().is_some_and(|count| count < 5), "{voters} voters");
        let now = pods(cluster).await?;
        Ok(old.iter().filter(|o| now.iter().any(|n| n.uid == o.uid)).count())
    })
    .await?;
    ensure!(left == 0, "members left before {left} others were rolled");
    back_to_three(cluster).await?;
    Ok("5 voters, then the roll; the roll, then 3 voters".to_owned())
}

/// A rolling update starts with the member that is down, and updates no other member until that member is ready again.
pub async fn unhealthy_first(cluster: &Cluster) -> Result<String> {
    let (leader, _) = cluster.leader().await?;
    let down = text(&follower(cluster).await?, "/metadata/name");
    let pod = cluster.pod(&format!("{down}-0")).await?.context("the follower has no pod")?;
    let node = text(&pod, "/spec/nodeName");
    let old = text(&follower(cluster).await?, HASH);
    cluster.kubectl(&["cordon", &node], None).await?;
    let before = pods(cluster).await?;
    cluster.delete_pods(&[&format!("{down}-0")]).await?;
    cluster.edit(json!({"podTemplate": super::common::restarting("concurrent_edits-24")})).await?;
    poll::until("the unavailable member to get the new pod template", LIMIT, POLL, async || {
        let new = with_other_hash(cluster, &old).await?;
        ensure!(new.contains(&down), "on the new template: {new:?}");
        Ok(())
    })
    .await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    let new = with_other_hash(cluster, &old).await?;
    ensure!(
        new == [down.clone()],
        "only the unavailable member {down} should have the new pod template, but these members have it: {new:?}"
    );
    cluster.kubectl(&["uncordon", &node], None).await?;
    rolled(cluster, &before).await?;
    let last = pods(cluster).await?.into_iter().max_by_key(|pod| pod.created.clone()).map(|pod| pod.name);
    ensure!(last.as_deref() == Some(&format!("{leader}-0")), "{leader} led but {last:?} was rolled last");
    Ok(format!("{down} first, {leader} last"))
}

async fn with_other_hash(cluster: &Cluster, old: &str) -> Result<Vec<String>> {
    let sets = cluster.owned("statefulsets").await?;
    Ok(sets.iter().filter(|s| text(s, HASH) != old).map(|s| text(s, "/metadata/name")).collect())
}

/// Retained volumes of removed members are never reused: each new member gets a new volume.
pub async fn kept_volumes(cluster: &Cluster) -> Result<String> {
    let name = "thrifty";
    cluster.apply(&beside(name, 3, json!({"size": "64Mi", "removedMember": "Retain"}))).await?;
    up(cluster, name).await?;
    let of = |claims: Vec<Value>| claims.iter().map(|c| text(c, "/metadata/name")).collect::<Vec<_>>();
    let first = of(claims(cluster, name).await?);
    edit(cluster, name, json!({"replicas": 1})).await?;
    up(cluster, name).await?;
    edit(cluster, name, json!({"replicas": 3})).await?;
    up(cluster, name).await?;
    let label = format!("quorate.dev/cluster={name}");
    let used = "jsonpath={.items[*].spec.volumes[*].persistentVolumeClaim.claimName}";
    let used = cluster.mine(&["get", "pods", "-l", &label, "-o", used]).await?;
    let again = used.split_whitespace().filter(|claim| first.iter().any(|f| f == claim)).count();
    ensure!(
        again == 1,
        "{again} members use one of the three original volumes, expected 1: initially {first:?}, now {used}"
    );
    for claim in &first {
        cluster
            .mine(&["get", "pvc", claim, "-o", "name"])
            .await
            .with_context(|| format!("{claim} should have been retained"))?;
    }
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    let mut kept = vec!["delete", "pvc", "--ignore-not-found", "--timeout=60s"];
    kept.extend(first.iter().map(String::as_str));
    cluster.mine(&kept).await?;
    Ok(format!("2 of {} volumes retained and not reused", first.len()))
}
