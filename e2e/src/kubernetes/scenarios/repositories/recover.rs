//! `kubectl quorate recover` uses scheduled backups to rebuild a cluster that has lost all of its volumes.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::super::common::{beside, edit, event, ready_reason};
use super::site::BackupSite;
use super::{ORDERS, SCHEDULE};
use crate::kubernetes::cluster::{Cluster, text};

/// `kubectl quorate recover` finds the backup repository automatically. The status and an Event then record the source,
/// the revision and the time.
pub async fn volumes_lost(suite: &Cluster) -> Result<String> {
    let site = BackupSite::start(suite, "recover").await?;
    let [_, mut schedule] = site.example("backups/gitops.yaml")?;
    schedule["spec"]["archive"] = json!({"maxLag": "2s"});
    site.apply(&[&beside("orders", 1, json!({})), &schedule]).await?;
    site.connect("orders").await?;
    site.reason(SCHEDULE, "Archiving", "UpToDate").await?;
    let kept: Value = serde_json::from_str(&site.etcdctl("orders", &["put", "order/1", "kept", "-w", "json"]).await?)?;
    let revision = kept["header"]["revision"].as_i64().context("the response has no revision")?;
    site.archived(SCHEDULE, &["put", "order/2", "after the target"]).await?;
    lose_volumes(&site.cluster).await?;

    // Without a terminal, the command prints the plan and leaves it unapproved.
    let refusal =
        site.cluster.plugin(&["recover", "orders"]).await.err().context("the recovery proceeded without approval")?;
    ensure!(refusal.to_string().contains("not approved"), "{refusal}");
    ensure!(!refusal.to_string().contains("--lost"), "the plan suggests --lost for a member: {refusal}");
    let since = Instant::now();
    let plan = site.cluster.plugin(&["recover", "orders", "--to-revision", &revision.to_string(), "--yes"]).await?;
    let seconds = since.elapsed().as_secs();
    let source = format!("s3://backups/quorate/{}/orders", site.cluster.args.namespace);
    ensure!(plan.contains(&source) && plan.contains(&format!("(revision {revision}) are lost")), "{plan}");
    let values = site.values("orders", "order/").await?;
    ensure!(values == ["kept"], "the recovered cluster has {values:?}");

    let status = site.until(ORDERS, |found| found["status"]["lastRestore"].is_object()).await?;
    let (restore, time) = (&status["lastRestore"], text(&status, "/lastRestore/time"));
    ensure!(restore["source"] == source && restore["revision"] == revision && !time.is_empty(), "{restore}");
    let note = event(&site.cluster, "involvedObject.kind=ConsistentCluster", "Restored").await?;
    ensure!(note.contains(&format!("{source} (revision {revision}, as of {time}")), "{note}");
    site.delete_namespace().await?;
    Ok(format!("serving {seconds} s after the command"))
}

async fn lose_volumes(cluster: &Cluster) -> Result<()> {
    const OWN: &str = "quorate.dev/cluster=orders";
    // Pause the operator, which would otherwise begin to replace the member before its pod has stopped.
    edit(cluster, "orders", json!({"paused": true})).await?;
    cluster.mine(&["delete", "pvc", "-l", OWN, "--wait=false"]).await?;
    cluster.delete_pods(&["-l", OWN]).await?;
    edit(cluster, "orders", json!({"paused": false})).await?;
    ready_reason(cluster, "orders", "QuorumLost").await.map(drop)
}
