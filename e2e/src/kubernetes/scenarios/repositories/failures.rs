//! Each kind of backup failure must be reported with its own reason, block no writes, and leave the earlier backup
//! restorable.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::site::{BackupSite, credentials, secret};
use super::{ORDERS, SCHEDULE};
use crate::kubernetes::cluster::{Cluster, text};

pub async fn failures(suite: &Cluster) -> Result<String> {
    let site = BackupSite::start(suite, "failures").await?;
    let [mut cluster, schedule] = site.example("backups/gitops.yaml")?;
    cluster["spec"]["replicas"] = json!(1);
    let wrong_key = secret("wrong-key", json!({"encryption.key": "zyxwvutsrqponmlkjihgfedcba9876543210"}));
    site.apply(&[&cluster, &credentials("wrong-credentials", "wrong"), &wrong_key]).await?;
    site.connect("orders").await?;
    site.etcdctl("orders", &["put", "order/1", "kept"]).await?;
    site.apply(&[&schedule]).await?;
    let earlier = site.reason(SCHEDULE, "Ready", "Verified").await?["lastVerifiedBackup"]["backupName"].take();

    for (reason, field, name) in [
        ("SecretNotFound", "credentialsSecretRef", "absent"),
        ("AccessDenied", "credentialsSecretRef", "wrong-credentials"),
        ("WrongKey", "encryptionSecretRef", "wrong-key"),
    ] {
        fails(&site, reason, json!({field: {"name": name}})).await?;
    }
    site.s3.set_quota(1);
    fails(&site, "StorageFull", Value::Null).await?;
    site.reason(SCHEDULE, "Archiving", "StorageFull").await?;
    site.s3.set_quota(0);
    site.s3.freeze();
    fails(&site, "StorageUnreachable", Value::Null).await?;
    site.reason(SCHEDULE, "Archiving", "StorageUnreachable").await?;
    killed(&site).await?;
    site.s3.resume();
    site.archived(SCHEDULE, &["put", "order/2", "after the outage"]).await?;
    let writes = site.cluster.stop_writer("orders-writer").await?.check()?;
    site.delete_namespace().await?;

    site.s3.freeze();
    refuses_to_start(&site, &cluster, "StorageUnreachable").await?;
    let mut locked_out = cluster.clone();
    locked_out["spec"]["bootstrap"]["restore"]["repository"]["encryptionSecretRef"]["name"] = json!("wrong-key");
    refuses_to_start(&site, &locked_out, "wrong-key").await?;
    site.s3.resume();
    site.apply(&[&wrong_key]).await?;
    refuses_to_start(&site, &locked_out, "WrongKey").await?;
    cluster["spec"]["bootstrap"]["restore"] =
        json!({"repository": schedule["spec"]["repository"], "backupName": earlier});
    site.apply(&[&cluster]).await?;
    site.connect("orders").await?;
    let values = site.values("orders", "order/").await?;
    ensure!(values == ["kept"], "the earlier backup has {values:?}");
    site.delete_namespace().await?;
    Ok(writes)
}

/// Starts a backup whose `spec.repository` is overridden by `fields`. The backup retains only one copy, so it would
/// delete the earlier backup if pruning ran.
async fn start(site: &BackupSite, name: &str, fields: Value) -> Result<String> {
    let [mut backup] = site.example("backups/once.yaml")?;
    backup["metadata"]["name"] = json!(name);
    backup["spec"]["retention"] = json!({"keep": 1});
    for (field, value) in fields.as_object().into_iter().flatten() {
        backup["spec"]["repository"][field] = value.clone();
    }
    site.cluster.apply(&backup).await?;
    Ok(format!("consistentbackups/{name}"))
}

async fn fails(site: &BackupSite, reason: &str, fields: Value) -> Result<()> {
    let backup = start(site, &reason.to_lowercase(), fields).await?;
    site.reason(&backup, "Ready", reason).await?;
    site.etcdctl("orders", &["put", "during", reason]).await?;
    site.cluster.mine(&["delete", &backup, "--cascade=foreground"]).await.map(drop)
}

/// Tests a backup Job that is killed. The S3 server is frozen, so the Job cannot finish first.
async fn killed(site: &BackupSite) -> Result<()> {
    let backup = start(site, "killed", json!({"timeout": "10m"})).await?;
    let job = text(&site.reason(&backup, "Ready", "InProgress").await?, "/backupName");
    site.cluster.mine(&["wait", "job", &job, "--for=jsonpath={.status.ready}=1", "--timeout=120s"]).await?;
    site.cluster.mine(&["delete", "pods", "-l", &format!("job-name={job}"), "--now"]).await?;
    site.reason(&backup, "Ready", "Interrupted").await?;
    site.cluster.mine(&["delete", "job", &job, "--cascade=foreground"]).await?;
    let status = site.reason(&backup, "Ready", "JobDeleted").await?;
    ensure!(status["phase"] == "Failed", "{status}");
    Ok(())
}

async fn refuses_to_start(site: &BackupSite, cluster: &Value, cause: &str) -> Result<()> {
    site.apply(&[cluster]).await?;
    let status = site.until(ORDERS, |found| found["status"]["conditions"].to_string().contains(cause)).await?;
    ensure!(status["clusterID"].is_null(), "the cluster started despite {cause}");
    Ok(())
}
