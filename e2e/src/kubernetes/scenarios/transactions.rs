//! Transactions between clusters that the operator runs with TLS.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::common::{beside, edit, object, up};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, condition, conditions, text};
use crate::poll;

const PAYER: &str = "payer";
const PAYEE: &str = "payee";
const MOVER: &str = "transfers";
/// Interval between deletions of the coordinator's leader.
const KILL_INTERVAL: Duration = Duration::from_secs(20);
const DELETIONS: usize = 4;

async fn await_message(cluster: &Cluster, name: &str, kind: &str, status: &str, part: &str) -> Result<()> {
    poll::until(&format!("{kind} of {name} to be {status}"), LIMIT, POLL, async || {
        let now = object(cluster, name).await?["status"].clone();
        let all = conditions(&now);
        ensure!(condition(&now, kind) == status && all.contains(part), "{all}");
        Ok(())
    })
    .await
}

fn names(other: &str) -> Value {
    json!({"transactions": {"participants": [{"name": other}]}})
}

async fn members(cluster: &Cluster) -> Result<Vec<String>> {
    let pods = cluster.mine(&["get", "pods", "-l", &format!("quorate.dev/cluster={PAYEE}"), "-o", "name"]).await?;
    Ok(pods.lines().map(str::to_owned).collect())
}

/// Transfers money between two clusters while the coordinator's leader is repeatedly deleted.
pub async fn transfers(cluster: &Cluster) -> Result<String> {
    for name in [PAYER, PAYEE] {
        cluster.apply(&beside(name, 3, json!({"size": "64Mi"}))).await?;
    }
    for name in [PAYER, PAYEE] {
        up(cluster, name).await?;
    }
    let before = members(cluster).await?;
    edit(cluster, PAYER, names(PAYEE)).await?;
    await_message(cluster, PAYER, "ParticipantsReady", "False", "add it to spec.transactions.participants there")
        .await?;
    edit(cluster, PAYEE, names(PAYER)).await?;
    for name in [PAYER, PAYEE] {
        await_message(cluster, name, "ParticipantsReady", "True", "are possible").await?;
    }
    ensure!(members(cluster).await? == before, "members were restarted when a participant was added");
    let command = [
        "/quorate-e2e",
        "transfers",
        "--endpoint=https://payer:2379",
        "--participants=payer,payee",
        "--stop-file=/data/stop",
        "--seconds-max=900",
    ];
    cluster.client_pod(MOVER, &command, Some("payer-client-tls")).await?;
    for _ in 0..DELETIONS {
        let status = object(cluster, PAYER).await?["status"].clone();
        let leader = text(&status, "/leader/name");
        ensure!(!leader.is_empty(), "{PAYER} has no leader: {}", conditions(&status));
        cluster.mine(&["delete", "pod", &format!("{leader}-0"), "--wait=false"]).await?;
        tokio::time::sleep(KILL_INTERVAL).await;
        up(cluster, PAYER).await?;
    }
    let summary = cluster.stop_client(MOVER, "\"total\"").await?;
    ensure!(summary["total"] == summary["expected"] && summary["total"].is_i64(), "{summary}");
    ensure!(summary["progress"].as_u64() > Some(0), "no transfer was made: {summary}");
    for name in [PAYER, PAYEE] {
        await_message(cluster, name, "TransactionsInDoubt", "False", "").await?;
    }
    // The status must report a deleted participant.
    cluster.mine(&["delete", "pod", MOVER, "--grace-period=0", "--force"]).await?;
    cluster.mine(&["delete", "consistentcluster", PAYEE, "--timeout=120s"]).await?;
    await_message(cluster, PAYER, "ParticipantsReady", "False", "there is no ConsistentCluster").await?;
    cluster.mine(&["delete", "consistentcluster", PAYER, "--timeout=120s"]).await?;
    Ok(format!("{} transfers, {} aborted, the total unchanged", summary["progress"], summary["aborted"]))
}
