//! Backup and restore with the example manifests.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::common::{OPERATOR, beside, up};
use crate::kubernetes::cluster::Cluster;

/// The cluster that examples/restore.yaml names.
const COPY: &str = "orders-2";
/// The placeholder for the operator's image in the examples.
const IMAGE: &str = "registry.example.com/quorate:1.0";
const CRON_JOB: &str = "name: orders-backup}";

/// Reads an example and substitutes the installed image.
pub(super) async fn example(cluster: &Cluster, name: &str) -> Result<String> {
    let path = cluster.args.manifest.with_file_name(name);
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let template = "jsonpath={.spec.template.spec.containers[0].image}";
    let image =
        cluster.kubectl(&["-n", &cluster.args.operator_namespace, "get", OPERATOR, "-o", template], None).await?;
    ensure!(text.contains(IMAGE), "{name} does not name {IMAGE}");
    Ok(text.replace(IMAGE, image.trim()))
}

pub(super) async fn apply(cluster: &Cluster, text: &str) -> Result<()> {
    cluster.kubectl(&["-n", &cluster.args.namespace, "apply", "-f", "-"], Some(text)).await.map(drop)
}

/// Waits for a Job to complete and returns its output.
async fn printed(cluster: &Cluster, job: &str) -> Result<String> {
    let name = format!("job/{job}");
    let done = cluster.mine(&["wait", "--for=condition=Complete", &name, "--timeout=120s"]).await;
    let logs = cluster.mine(&["logs", &name, "--all-containers"]).await?;
    done.with_context(|| logs.clone())?;
    Ok(logs.trim().to_owned())
}

/// Triggers a backup CronJob, and returns the backup's key count and checksum.
pub(super) async fn saved(cluster: &Cluster, cron_job: &str) -> Result<(String, String)> {
    let job = format!("{cron_job}-now");
    cluster.mine(&["create", "job", &format!("--from=cronjob/{cron_job}"), &job]).await?;
    let said = printed(cluster, &job).await?;
    let keys = said.split(" keys").next().and_then(|before| before.rsplit(' ').next());
    let checksum = said.split("checksum ").nth(1).and_then(|after| after.split_whitespace().next());
    let (keys, checksum) = keys.zip(checksum).with_context(|| said.clone())?;
    Ok((keys.to_owned(), checksum.to_owned()))
}

pub async fn examples(cluster: &Cluster) -> Result<String> {
    let backup = example(cluster, "backup.yaml").await?;
    apply(cluster, &backup).await?;
    let (keys, checksum) = saved(cluster, "orders-backup").await?;
    cluster.apply(&beside(COPY, 3, json!({"size": "256Mi"}))).await?;
    up(cluster, COPY).await?;
    apply(cluster, &example(cluster, "restore.yaml").await?).await?;
    let restored = printed(cluster, "orders-restore").await?;
    ensure!(restored.contains(&format!("{keys} keys are restored")), "{keys} were saved: {restored}");
    // A backup of the restored cluster must have the same keys and values.
    ensure!(backup.contains(CRON_JOB), "the CronJob has another name");
    let of_copy = backup
        .replace(CRON_JOB, "name: copy-backup}")
        .replace("/backups, --keep=14]", "/backups/copy.db]")
        .replace("https://orders:", &format!("https://{COPY}:"))
        .replace("orders-client-tls", &format!("{COPY}-client-tls"));
    apply(cluster, &of_copy).await?;
    let copied = saved(cluster, "copy-backup").await?;
    ensure!(copied == (keys.clone(), checksum.clone()), "{copied:?}, not {keys} with checksum {checksum}");
    cluster.mine(&["delete", "cronjobs,jobs", "--all"]).await?;
    cluster.mine(&["delete", "pvc", "orders-backups", "--timeout=60s"]).await?;
    cluster.mine(&["delete", "consistentcluster", COPY, "--timeout=120s"]).await?;
    Ok(format!("{keys} keys"))
}
