//! Tests `kubectl quorate history` and `kubectl quorate undo` on a cluster that keeps serving.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::site::BackupSite;
use super::{ORDERS, SCHEDULE};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL};
use crate::poll;

const KEYS: usize = 10_000;
const KEYS_PER_TXN: usize = 2_500;
const TIME_LIMIT: Duration = Duration::from_secs(10);
const WRITER: &str = "orders-writer";

/// Finds the deletion of a prefix with `history` and reverts it with `undo`, while a writer and a lock holder use the
/// same parent prefix. Then reverts a second deletion after a compaction, which requires the log archive.
pub async fn prefix_undone_online(suite: &Cluster) -> Result<String> {
    let site = BackupSite::start(suite, "online").await?;
    let [mut cluster, schedule] = site.example("backups/gitops.yaml")?;
    cluster["spec"] = json!({"replicas": 3, "options": {"maxTxnOps": KEYS_PER_TXN}});
    site.apply(&[&cluster, &schedule]).await?;
    site.reason(ORDERS, "Ready", "True").await?;
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
        let puts: Vec<_> =
            (first..first + KEYS_PER_TXN).map(|number| format!("shop/orders/{number:05}=v{number}")).collect();
        let words: Vec<_> = ["txn"].into_iter().chain(puts.iter().flat_map(|put| ["put", put.as_str()])).collect();
        ctl(&site, &words).await?;
    }
    site.reason(SCHEDULE, "Ready", "Verified").await?;
    let writer = ["--pause-ms=200", "--prefix=shop/writer/"];
    site.admit(site.cluster.writer_pod(WRITER, "https://orders:2379", Some("orders-client-tls"), &writer)).await?;
    site.archived(SCHEDULE, &["put", "archived", "yes"]).await?;

    // `lock` fails if the lock is lost before the command that it runs has ended. That command ends when this directory
    // is removed.
    let directory = tempfile::tempdir()?;
    let script = format!("touch {0}/held; while [ -d {0} ]; do sleep 1; done", directory.path().display());
    let lock = ["lock", "shop/lock", "--ttl=15s", "--", "sh", "-c", &script];
    let undoing = async {
        let is_held = async || Ok(std::fs::metadata(directory.path().join("held"))?);
        poll::until("the lock", LIMIT, POLL, is_held).await?;
        let live = delete_and_undo(&site, false).await?;
        // Wait, because `history` would show two deletions that are less than two seconds apart as one row.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let archived = delete_and_undo(&site, true).await?;
        std::fs::remove_dir_all(directory.path())?;
        anyhow::Ok((live, archived))
    };
    let (_, (live, archived)) = tokio::try_join!(ctl(&site, &lock), undoing)?;

    let summary = site.cluster.stop_writer(WRITER).await?;
    let writes = summary.check()?;
    ensure!(summary.unknown == 0, "writes failed: {writes}");
    site.delete_namespace().await?;
    ensure!(live <= TIME_LIMIT, "history and undo took {live:.1?}; {writes}");
    Ok(format!(
        "deletion of {KEYS} keys found and undone in {live:.1?} from the live cluster, and in {archived:.1?} from the archive; {writes}"
    ))
}

async fn ctl(site: &BackupSite, words: &[&str]) -> Result<String> {
    site.cluster.plugin(&[&["ctl", "orders", "--"], words].concat()).await
}

/// Deletes a prefix and undoes the deletion. Returns the combined duration of the `history` and `undo` commands.
async fn delete_and_undo(site: &BackupSite, compacts: bool) -> Result<Duration> {
    let deletion: Value = serde_json::from_str(&ctl(site, &["del", "shop/orders/", "--prefix", "-w", "json"]).await?)?;
    let deleted_at = deletion["header"]["revision"].to_string();
    if compacts {
        ctl(site, &["compact", &deleted_at]).await?;
    }
    let since = Instant::now();
    let history = site.cluster.plugin(&["history", "orders", "shop/", "--prefix"]).await?;
    let revision = history.split_whitespace().last().context("the history is empty")?;
    ensure!(
        revision == deleted_at,
        "the `history` command does not suggest revision {deleted_at} for the undo:\n{history}"
    );
    let result = site.cluster.plugin(&["undo", "orders", "shop/", "--prefix", "--revision", revision, "--yes"]).await?;
    let elapsed = since.elapsed();
    ensure!(result.contains(&format!("Wrote {KEYS} keys")), "{result}");
    let values = ctl(site, &["get", "shop/orders/", "--prefix", "--print-value-only"]).await?;
    ensure!(values.lines().eq((0..KEYS).map(|number| format!("v{number}"))), "the values differ after:\n{result}");
    Ok(elapsed)
}
