//! Deletes claims while they are in use.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use super::common::{
    beside, claims, edit, names, pods, ready_reason, reason_of, up, volumes, wait_for_metric, warning,
};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, text};
use crate::poll;

/// The status must report a deleted claim within this time.
const REPORT_LIMIT: Duration = Duration::from_secs(10);

/// Deletes all claims and scales the cluster to zero. Checks that the status warns at once, that the members are
/// replaced before they stop, and that no key is lost.
pub async fn scaled_to_zero(cluster: &Cluster) -> Result<String> {
    cluster.etcdctl(&["put", "deleted-claims", "kept"]).await?;
    let members = names(cluster).await?;
    let since = Instant::now();
    cluster.mine(&["delete", "pvc", "-l", &format!("quorate.dev/cluster={NAME}"), "--wait=false"]).await?;
    cluster.scale(0).await?;
    poll::until("the status to name every member", LIMIT, POLL, async || {
        let message = reason_of(cluster, NAME, "StorageHealthy", "ClaimDeleted").await?;
        ensure!(members.iter().all(|member| message.contains(member)), "{message}");
        Ok(())
    })
    .await?;
    let reported = since.elapsed();
    ensure!(reported < REPORT_LIMIT, "the deleted claims were reported after {reported:?}");
    check_warnings(cluster).await?;
    wait_for_metric(cluster, NAME, "member_claim_deleted", "", "1").await?;
    // Three replacements take longer than the limit of one wait.
    poll::until("all members to stop", LIMIT * 3, POLL, async || {
        ensure!(pods(cluster).await?.is_empty(), "a member still runs");
        Ok(())
    })
    .await?;
    let ready = ready_reason(cluster, NAME, "ScaledToZero").await?;
    let kept = Vec::from_iter(claims(cluster, NAME).await?.iter().map(|claim| text(claim, "/metadata/name")));
    ensure!(kept.len() >= 3, "only the claims {kept:?} are left: {ready}");
    cluster.scale(3).await?;
    cluster.ready(3).await?;
    volumes(cluster, 3).await?;
    let value = cluster.etcdctl(&["get", "deleted-claims", "--print-value-only"]).await?;
    ensure!(value.trim() == "kept", "the key has the value {value:?}");
    Ok(format!("reported after {:.1} s; {ready}", reported.as_secs_f64()))
}

/// Deletes a claim, and checks that the manual's command keeps its volume after the member has been replaced.
pub async fn retain_volume(cluster: &Cluster) -> Result<String> {
    const SIDE: &str = "retained";
    cluster.apply(&beside(SIDE, 1, json!({}))).await?;
    up(cluster, SIDE).await?;
    edit(cluster, SIDE, json!({"paused": true})).await?;
    let selector = format!("quorate.dev/cluster={SIDE}");
    cluster.mine(&["delete", "pvc", "-l", &selector, "--wait=false"]).await?;
    let volume = cluster.mine(&["get", "pvc", "-l", &selector, "-o", "jsonpath={..volumeName}"]).await?;
    let set_reclaim_policy = async |policy: &str| {
        let patch = json!({"spec": {"persistentVolumeReclaimPolicy": policy}}).to_string();
        cluster.mine(&["patch", "pv", &volume, "-p", &patch]).await
    };
    set_reclaim_policy("Retain").await?;
    edit(cluster, SIDE, json!({"paused": false})).await?;
    poll::until("the volume to be released and kept", LIMIT, POLL, async || {
        let phase = cluster.mine(&["get", "pv", &volume, "-o", "jsonpath={.status.phase}"]).await?;
        ensure!(phase == "Released", "{phase}");
        Ok(())
    })
    .await?;
    up(cluster, SIDE).await?;
    set_reclaim_policy("Delete").await?;
    cluster.mine(&["delete", &format!("qcc/{SIDE}")]).await?;
    Ok(format!("{volume} was kept"))
}

/// Checks that the margin, the budget, the Events and the plugin all reflect the deleted claims.
async fn check_warnings(cluster: &Cluster) -> Result<()> {
    let quorum = cluster.status().await?["quorum"].clone();
    ensure!(quorum["tolerates"] == 0, "{quorum}");
    let screen = cluster.plugin(&["status", NAME]).await?;
    ensure!(screen.lines().any(|line| line.starts_with("DANGER") && line.contains("Retain")), "{screen}");
    reason_of(cluster, NAME, "Stalled", "UnsafeEdit").await?;
    reason_of(cluster, NAME, "DrainBlocked", "ClaimDeleted").await?;
    warning(cluster, &format!("involvedObject.name={NAME}"), "StorageUnhealthy").await.map(drop)
}
