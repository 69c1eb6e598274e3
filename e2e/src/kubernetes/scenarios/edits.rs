//! Valid and invalid edits of the spec.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};

use super::common::{MemberPod, back_to_three, member_id, pods, rolled, volumes};
use crate::kubernetes::audit;
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, condition, conditions, text};
use crate::poll;

/// How long to wait when checking that the operator takes no action.
const QUIET_PERIOD: Duration = Duration::from_secs(12);

/// Restarts every member by changing the template, while also toggling the disruption budget, the NetworkPolicy and the
/// endpoint Services.
pub async fn config_roll(cluster: &Cluster) -> Result<String> {
    let policy = format!("networkpolicy/{NAME}");
    cluster.mine(&["get", &policy]).await?;
    // On a busy machine, the members can move leadership to a member that has already restarted, which looks the same
    // as a wrong order. Only a wrong order repeats.
    let mut outcome = roll_once(cluster, "edits-20").await?;
    for mark in ["edits-21", "edits-22"] {
        if outcome.is_err() {
            outcome = roll_once(cluster, mark).await?;
        }
    }
    let order = outcome.map_err(|order| anyhow!("in three rolls, the leader was not last; in the third, {order}"))?;
    cluster.gone(&policy).await?;
    cluster.gone(&format!("service/{NAME}-endpoint-0")).await?;
    cluster.edit(json!({"disruption": {"podDisruptionBudget": "Enabled"}, "network": {"policy": null, "endpointServices": null}})).await?;
    Ok(order)
}

/// Restarts every member, and describes the order. The inner result is an error if the leader should have been last
/// and was not.
async fn roll_once(cluster: &Cluster, mark: &str) -> Result<Result<String, String>> {
    let (leader, term) = cluster.leader().await?;
    let before = pods(cluster).await?;
    let off = json!({"podDisruptionBudget": "Disabled"});
    let edit = json!({
        "podTemplate": super::common::restarting(mark), "disruption": off, "network": {"policy": "Disabled", "endpointServices": "Disabled"},
    });
    cluster.edit(edit).await?;
    rolled(cluster, &before).await?;
    let after = pods(cluster).await?;
    let last = after.iter().max_by_key(|pod| pod.created.clone()).map(|pod| pod.name.clone());
    let (_, now) = cluster.leader().await?;
    // A leadership handover advances the term by one, so a larger increase indicates an extra election.
    Ok(if last.as_deref() == Some(&format!("{leader}-0")) {
        Ok(format!("{leader} last"))
    } else if now > term + 1 {
        Ok(format!("elections between, terms {term} to {now}"))
    } else {
        Err(format!("{leader} led in term {term}, {last:?} was rolled last, and the term is now {now}"))
    })
}

pub async fn scale_flip(cluster: &Cluster) -> Result<String> {
    cluster.scale(5).await?;
    cluster.voters_at_least(4).await?;
    cluster.scale(3).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.scale(5).await?;
    cluster.ready(5).await?;
    back_to_three(cluster).await
}

/// A scale-out that is reverted immediately leaves no learner behind.
pub async fn scale_flip_at_once(cluster: &Cluster) -> Result<String> {
    for _ in 0..3 {
        cluster.scale(5).await?;
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        cluster.scale(3).await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    back_to_three(cluster).await
}

pub async fn scale_1_7_3(cluster: &Cluster) -> Result<String> {
    for size in [1, 7] {
        cluster.scale(size).await?;
        cluster.ready(size).await?;
    }
    back_to_three(cluster).await
}

pub async fn pause(cluster: &Cluster) -> Result<String> {
    let (leader, _) = cluster.leader().await?;
    cluster.edit(json!({"paused": true, "replicas": 5})).await?;
    let before = records(cluster).await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    ensure!(records(cluster).await? == before, "StatefulSets were changed while reconciliation was paused");
    let latest = cluster.status().await?;
    ensure!(
        condition(&latest, "Ready") != "True",
        "five are wanted, three are there, and Ready is True: {}",
        conditions(&latest)
    );
    // Kubernetes recreates a deleted pod even while the operator is paused.
    cluster.delete_pods(&[&format!("{leader}-0")]).await?;
    cluster.edit(json!({"paused": false})).await?;
    cluster.ready(5).await?;
    back_to_three(cluster).await
}

/// Scales to zero and back. The same members must return with all of their data.
pub async fn sleep_and_wake(cluster: &Cluster) -> Result<String> {
    let before = cluster.status().await?;
    let ids = member_ids(cluster).await?;
    cluster.scale(0).await?;
    poll::until("all members to stop", LIMIT, POLL, async || {
        let (status, left) = (cluster.status().await?, pods(cluster).await?.len());
        let reported = [condition(&status, "Ready"), condition(&status, "Available")];
        ensure!(
            left == 0 && reported == ["True", "False"] && status["replicas"] == 0,
            "{left} pods; {}",
            conditions(&status)
        );
        Ok(())
    })
    .await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    volumes(cluster, 3).await?;
    ensure!(pods(cluster).await?.is_empty(), "a member started while the cluster is scaled to zero");
    let since = std::time::Instant::now();
    cluster.scale(3).await?;
    cluster.ready(3).await?;
    let awake = since.elapsed().as_secs_f64();
    let after = cluster.status().await?;
    for field in ["clusterID", "incarnation"] {
        ensure!(before[field] == after[field], "{field} was {}, now {}", before[field], after[field]);
    }
    ensure!(member_ids(cluster).await? == ids, "the member IDs have changed");
    Ok(format!("awake in {awake:.1} s"))
}

async fn member_ids(cluster: &Cluster) -> Result<Vec<(String, String)>> {
    let sets = cluster.owned("statefulsets").await?;
    Ok(sets.iter().map(|s| (text(s, "/metadata/name"), member_id(s))).collect())
}

async fn records(cluster: &Cluster) -> Result<Vec<(String, Value)>> {
    let sets = cluster.owned("statefulsets").await?;
    Ok(sets.iter().map(|s| (text(s, "/metadata/name"), s["spec"].clone())).collect())
}

/// If the spec names a nonexistent image, only one member is affected. That member recovers automatically when the spec
/// is reverted.
pub async fn bad_image(cluster: &Cluster) -> Result<String> {
    let image = cluster.custom_resource().await?["spec"]["image"].clone();
    let before = pods(cluster).await?;
    bad_template(cluster, &before, json!({"image": "quorate:none-such"}), json!({"image": image})).await
}

/// Like `bad_image`, with a pod that cannot be scheduled for a reason that the operator does not foresee.
pub async fn unschedulable(cluster: &Cluster) -> Result<String> {
    let before = pods(cluster).await?;
    let near = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "none-such"}}});
    let affinity = |affinity: Value| json!({"podTemplate": {"affinity": affinity}});
    let bad = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [near]}});
    bad_template(cluster, &before, affinity(bad), affinity(Value::Null)).await
}

async fn bad_template(cluster: &Cluster, before: &[MemberPod], bad: Value, good: Value) -> Result<String> {
    cluster.edit(bad).await?;
    poll::until("the first member's pod to fail", LIMIT, POLL, async || {
        let status = cluster.status().await?;
        let stopped = condition(&status, "Stalled") == "True";
        let left = untouched(cluster, before).await?;
        ensure!(left < before.len() && stopped, "{left} untouched; {}", conditions(&status));
        Ok(())
    })
    .await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    let left = untouched(cluster, before).await?;
    ensure!(
        left + 1 == before.len(),
        "{left} of {} members are unchanged after a broken pod template was applied; expected all but one",
        before.len()
    );
    let reported = conditions(&cluster.status().await?);
    super::common::reason_of(cluster, NAME, "Stalled", "CanaryFailed").await?;
    cluster.edit(good).await?;
    cluster.ready(u64::try_from(before.len())?).await?;
    Ok(reported.split(", ").find(|c| c.starts_with("Ready=")).unwrap_or_default().to_owned())
}

async fn untouched(cluster: &Cluster, before: &[MemberPod]) -> Result<usize> {
    let now = pods(cluster).await?;
    Ok(before.iter().filter(|b| now.iter().any(|n| n.uid == b.uid)).count())
}

/// A learner whose pod cannot start does not affect the voters. The learner joins the cluster once the spec is
/// corrected.
pub async fn learner_bad_image(cluster: &Cluster) -> Result<String> {
    let image = cluster.custom_resource().await?["spec"]["image"].clone();
    let before = pods(cluster).await?;
    cluster.edit(json!({"replicas": 5, "image": "quorate:none-such"})).await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    let left = untouched(cluster, &before).await?;
    ensure!(
        left == 3,
        "only {left} of three voters are unchanged; no voter may be updated while the learner cannot start"
    );
    cluster.edit(json!({"image": image})).await?;
    cluster.ready(5).await?;
    back_to_three(cluster).await
}

/// Changing any single field of the spec updates the members.
pub async fn each_field(cluster: &Cluster) -> Result<String> {
    let before = pods(cluster).await?;
    cluster.edit(json!({"timing": {"profile": "WAN"}})).await?;
    rolled(cluster, &before).await?;
    let slow = pods(cluster).await?;
    ensure!(
        slow.iter().all(|p| p.args.iter().any(|a| a == "--election-timeout=1000")),
        "the new Raft timeouts were not applied"
    );
    cluster.edit(json!({"timing": {"profile": "LAN"}, "resources": {"limits": {"memory": "512Mi"}}})).await?;
    rolled(cluster, &slow).await?;
    for pod in cluster.owned("pods").await? {
        let limit = text(&pod, "/spec/containers/0/resources/limits/memory");
        ensure!(limit == "512Mi", "the memory limit is {limit:?}");
    }
    Ok("timing, resources".to_owned())
}

/// Changing labels or budgets, or reapplying the manifest, neither restarts nor rewrites any member.
pub async fn reapply(cluster: &Cluster) -> Result<String> {
    let before = (pods(cluster).await?, records(cluster).await?);
    let manifest = cluster.custom_resource().await?;
    let spec = json!({"apiVersion": manifest["apiVersion"], "kind": manifest["kind"], "metadata": {"name": NAME}, "spec": manifest["spec"]});
    for _ in 0..3 {
        cluster.apply(&spec).await?;
    }
    cluster.mine(&["label", &format!("qcc/{NAME}"), "team=a", "--overwrite"]).await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    let after = (pods(cluster).await?, records(cluster).await?);
    ensure!(before == after, "re-applying the same manifest changed members");
    Ok(String::new())
}

/// While idle, the operator writes only its Lease and, twice a minute, the status fields whose values change
/// continuously.
pub async fn quiet(cluster: &Cluster) -> Result<String> {
    const STATUS_WRITES_MAX: usize = 2;
    let Some(path) = cluster.args.audit_log.as_deref() else { return Ok("not checked: needs --audit-log".to_owned()) };
    tokio::time::sleep(QUIET_PERIOD).await;
    let from = std::fs::metadata(path)?.len();
    tokio::time::sleep(Duration::from_secs(40)).await;
    let user = format!("system:serviceaccount:{}:quorate-operator", cluster.args.operator_namespace);
    let requests = audit::read(path, from, &[&user])?;
    let reads = ["get", "list", "watch"];
    let writes = requests.iter().filter(|r| !reads.contains(&r.verb.as_str()) && r.resource != "leases");
    let (status, others): (Vec<_>, Vec<_>) = writes.partition(|r| r.subresource == "status");
    let shown: Vec<_> = others.iter().map(|r| format!("{} {} {}", r.verb, r.resource, r.name)).collect();
    ensure!(shown.is_empty(), "nothing changed, and yet: {}", shown.join(", "));
    ensure!(
        status.len() <= STATUS_WRITES_MAX,
        "the status was written {} times although nothing changed",
        status.len()
    );
    Ok(format!("{} status writes and {} reads in 40 s", status.len(), requests.len() - status.len()))
}

/// A spec with extreme values is either rejected with a reason or handled. It must not crash the API server or the
/// operator.
pub async fn hostile(cluster: &Cluster) -> Result<String> {
    let long = "x".repeat(70_000);
    let deep = (0..200).fold(json!(1), |inner, _| json!({ "a": inner }));
    let odd = [
        json!(null),
        json!(true),
        json!(-1),
        json!(1e30),
        json!(""),
        json!("\u{0}"),
        json!("🦀"),
        json!([]),
        json!({}),
        json!(long),
        deep,
    ];
    let fields = [
        "/replicas",
        "/image",
        "/paused",
        "/storage/size",
        "/storage/storageClassName",
        "/storage/onClusterDelete",
        "/timing/profile",
        "/timing/heartbeat",
        "/timing/election",
        "/resources/requests/cpu",
        "/resources/limits/memory",
        "/disruption/podDisruptionBudget",
    ];
    let path = format!("/apis/quorate.dev/v1alpha1/namespaces/{}/consistentclusters", cluster.args.namespace);
    let (mut refused, mut taken) = (0, Vec::new());
    for (f, field) in fields.iter().enumerate() {
        for (o, value) in odd.iter().enumerate() {
            let mut spec = json!({"replicas": 1, "paused": true, "storage": {}, "timing": {}, "resources": {"requests": {}, "limits": {}}, "disruption": {}});
            let (parent, key) = field.rsplit_once('/').unwrap_or(("", field));
            spec.pointer_mut(parent).expect("the base spec contains the parent object of every tested field")[key] =
                value.clone();
            let name = format!("hostile-{f}-{o}");
            let body = json!({"apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentCluster", "metadata": {"name": name}, "spec": spec});
            match cluster.api.post(&path, &body).await {
                Ok(_) => taken.push((name, *field, value.to_string().chars().take(20).collect::<String>())),
                Err(_) => refused += 1,
            }
        }
    }
    let names: Vec<&str> = taken.iter().map(|(name, ..)| name.as_str()).collect();
    // Every cluster that was accepted is paused, so the operator should have written its status but created no
    // StatefulSet.
    let sets = cluster.api.items(&format!("/apis/apps/v1/namespaces/{}/statefulsets", cluster.args.namespace)).await?;
    let strays = sets.iter().filter(|s| text(s, "/metadata/name").starts_with("hostile")).count();
    for chunk in names.chunks(20) {
        let mut delete = vec!["delete", "consistentcluster", "--timeout=60s"];
        delete.extend(chunk);
        cluster.mine(&delete).await?;
    }
    ensure!(refused > 0, "nothing was refused");
    // Do not list specs that were accepted with a null or empty value. Null is equivalent to an absent field, so the
    // default applies.
    let odd: Vec<_> = taken.iter().filter(|(_, _, value)| !matches!(value.as_str(), "null" | "{}")).collect();
    Ok(format!(
        "{refused} specs rejected, {} accepted with a null or empty value, {} accepted with other values {odd:?}, {strays} StatefulSets created",
        taken.len() - odd.len(),
        odd.len()
    ))
}
