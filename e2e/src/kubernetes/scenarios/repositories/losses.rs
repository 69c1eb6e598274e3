//! Scenarios in which stored backups disappear, for example through a bucket lifecycle rule or a mistaken deletion.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::super::common::{beside, warning};
use super::site::BackupSite;
use super::{ORDERS, SCHEDULE};
use crate::kubernetes::cluster::{Cluster, condition, text};

const LAST_BACKUP: &str = "/lastVerifiedBackup/backupName";

/// Waits until the schedule has replaced a lost backup, and checks that Events report the loss. `before` is the
/// schedule's earlier status, which names that backup.
async fn replaced(site: &BackupSite, schedule: &str, before: &Value) -> Result<()> {
    let lost = text(before, LAST_BACKUP);
    let is_replaced = |status: &Value| condition(status, "Ready") == "True" && text(status, LAST_BACKUP) != lost;
    site.until(schedule, |found| is_replaced(&found["status"])).await?;
    for kind in ["ConsistentScheduledBackup", "ConsistentBackup"] {
        let note = warning(&site.cluster, &format!("involvedObject.kind={kind}"), "BackupMissing").await?;
        ensure!(note.contains(&lost), "{note}");
    }
    Ok(())
}

/// Backdates the last check of a backup or a schedule, so that its next scan is due now rather than in a minute.
async fn make_scan_due(site: &BackupSite, resource: &str) -> Result<()> {
    let path = format!("/apis/quorate.dev/v1alpha1/namespaces/{}/{resource}/status", site.cluster.args.namespace);
    let check = json!({"time": "2000-01-01T00:00:00Z", "reason": "Intact"});
    site.cluster.api.merge(&path, &json!({"status": {"lastCheck": check}})).await.map(drop)
}

/// The archiver detects an emptied bucket, but does not mistake an unresponsive bucket for an empty one.
pub async fn bucket_emptied(suite: &Cluster) -> Result<String> {
    let site = BackupSite::start(suite, "emptied").await?;
    let [_, schedule] = site.example("backups/gitops.yaml")?;
    site.apply(&[&beside("orders", 1, json!({}))]).await?;
    site.connect("orders").await?;
    site.apply(&[&schedule]).await?;
    let before = site.reason(SCHEDULE, "Ready", "Verified").await?;
    let revision = site.archived(SCHEDULE, &["put", "order/1", "before the loss"]).await?;

    site.empty_bucket()?;
    let since = Instant::now();
    replaced(&site, SCHEDULE, &before).await?;
    let seconds = since.elapsed().as_secs();
    let after = site.reason(SCHEDULE, "Archiving", "ResumedAfterGap").await?;
    ensure!(after["window"]["fromRevision"].as_i64() > Some(revision), "{after}");
    warning(&site.cluster, "involvedObject.name=orders", "ResumedAfterGap").await?;

    site.s3.freeze();
    let unknown = site.reason(SCHEDULE, "Ready", "StorageUnreachable").await?;
    site.s3.resume();
    ensure!(condition(&unknown, "Ready") == "Unknown", "{unknown}");
    let last = site.reason(SCHEDULE, "Ready", "Verified").await?;
    ensure!(text(&last, LAST_BACKUP) == text(&after, LAST_BACKUP), "a storage outage triggered a new backup: {last}");
    let restores = site.await_restore().await?;
    site.delete_namespace().await?;
    Ok(format!("backup replaced {seconds} s after the deletion; {restores} restores of reported backups"))
}

/// If no log archiver monitors a backup, the pods that scan the repository must detect its loss. Two cases are tested:
/// scheduled backups on a volume, and a one-off backup whose cluster was deleted.
pub async fn losses_without_archiver(suite: &Cluster) -> Result<String> {
    const ON_VOLUME: &str = "consistentscheduledbackups/orders-volume";
    let site = BackupSite::start(suite, "scanned").await?;
    let ([claim, mut schedule], [once]) = (site.example("backups/volume.yaml")?, site.example("backups/once.yaml")?);
    schedule["spec"]["pointInTime"] = json!(false);
    site.apply(&[&beside("orders", 1, json!({}))]).await?;
    // Wait until the cluster is ready, because a one-off backup fails permanently if its Job fails twice to reach the
    // cluster or the storage.
    site.reason(ORDERS, "Ready", "True").await?;
    site.await_storage().await?;
    site.apply(&[&claim, &schedule, &once]).await?;
    let single = format!("consistentbackups/{}", text(&once, "/metadata/name"));
    site.reason(&single, "Ready", "Verified").await?;
    let before = site.reason(ON_VOLUME, "Ready", "Verified").await?;

    let volume = site.cluster.mine(&["get", "pvc/backups", "-o", "jsonpath={.spec.volumeName}"]).await?;
    let volume = suite.api.get(&format!("/api/v1/persistentvolumes/{volume}")).await?;
    let node = text(&volume, "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values/0");
    let path = ["hostPath", "local"].iter().find_map(|kind| volume["spec"][kind]["path"].as_str());
    let folder = format!(
        "{}/{}",
        path.context("the volume is neither a hostPath nor a local volume")?,
        site.cluster.args.namespace
    );
    suite.node(&["exec", &node, "rm", "-r", &folder]).await?;
    let since = Instant::now();
    let scheduled = site
        .cluster
        .mine(&["get", "qcb", "-l", "quorate.dev/schedule-uid", "-o", "jsonpath={.items[0].metadata.name}"])
        .await?;
    make_scan_due(&site, &format!("consistentbackups/{scheduled}")).await?;
    make_scan_due(&site, ON_VOLUME).await?;
    replaced(&site, ON_VOLUME, &before).await?;
    let seconds = since.elapsed().as_secs();

    site.cluster.mine(&["delete", ON_VOLUME, ORDERS, "--timeout=120s"]).await?;
    site.empty_bucket()?;
    make_scan_due(&site, &single).await?;
    let status = site.reason(&single, "Ready", "BackupMissing").await?;
    ensure!(status["phase"] == "Completed", "{status}");
    site.delete_namespace().await?;
    Ok(format!("replaced {seconds} s after the deletion"))
}
