//! Edits the replication policy while a zone is partitioned, and checks that client responses and the status agree.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::common::{edit, object, open, up};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, condition, conditions, text};
use crate::poll;

const LEDGER: &str = "ledger";

/// The expected result of a put while one of the three zones is partitioned from the others.
enum PutOutcome {
    Success,
    /// The put fails with this error text. The second field states whether the write took effect despite the error.
    Refusal(&'static str, KeyStored),
}

#[derive(PartialEq, Debug)]
enum KeyStored {
    Yes,
    No,
}

/// Returns the test cases. Each case has a spec, the expected put result, and the expected status of the
/// `ReplicationSatisfied` condition. In error texts, ZONE stands for the partitioned zone.
fn policies() -> [(Value, PutOutcome, &'static str); 7] {
    let spec = |synchronous: &str, then: &str, unavailable: &str| {
        json!({
            "synchronous": synchronous, "timeout": "1s", "onTimeout": then, "onUnavailable": unavailable,
            "synchronousCommit": "RemoteFlush",
        })
    };
    let stands = "2/3 replicas acknowledged; missing: ZONE; the write is committed";
    let taken_back = "2/3 replicas acknowledged; missing: ZONE; the write was rolled back";
    let mut served = spec("ANY 2 (*)", "Report", "Block");
    served["synchronousCommit"] = json!("RemoteApply");
    [
        (spec("MAJORITY", "Report", "Block"), PutOutcome::Success, "True"),
        (spec("ALL", "Report", "Block"), PutOutcome::Refusal(stands, KeyStored::Yes), "False"),
        (spec("ALL", "Rollback", "Block"), PutOutcome::Refusal(taken_back, KeyStored::No), "False"),
        (spec("ALL", "Report", "Degrade"), PutOutcome::Success, "False"),
        (spec("FIRST 2 (ZONE, *)", "Report", "Block"), PutOutcome::Success, "True"),
        (spec("ANY 1 (ZONE)", "Rollback", "Degrade"), PutOutcome::Success, "False"),
        (served, PutOutcome::Success, "True"),
    ]
}

pub async fn policies_by_edit(cluster: &Cluster) -> Result<String> {
    cluster.apply(&open(LEDGER, 3, json!({"size": "64Mi"}))).await?;
    up(cluster, LEDGER).await?;
    let lost = follower(cluster).await?;
    cut(cluster, &lost, "-I").await?;
    let outcome = async {
        for (spec, heard, satisfied) in policies() {
            let spec: Value = serde_json::from_str(&spec.to_string().replace("ZONE", &lost.zone))?;
            edit(cluster, LEDGER, json!({"replication": spec})).await?;
            let policy = format!("{} {} {}", spec["synchronous"], spec["onTimeout"], spec["onUnavailable"]);
            poll::until(&format!("{policy} to count"), LIMIT, POLL, async || {
                put_is_answered(cluster, &lost.zone, &heard).await?;
                let status = object(cluster, LEDGER).await?["status"].clone();
                ensure!(condition(&status, "ReplicationSatisfied") == satisfied, "{}", conditions(&status));
                Ok(())
            })
            .await?;
        }
        Ok::<_, anyhow::Error>(())
    };
    let outcome = outcome.await;
    cut(cluster, &lost, "-D").await?;
    outcome?;
    edit(cluster, LEDGER, json!({"replication": {"synchronous": "ALL", "onUnavailable": "Block"}})).await?;
    poll::until("every zone to acknowledge writes again", LIMIT, POLL, async || {
        put_is_answered(cluster, &lost.zone, &PutOutcome::Success).await?;
        let status = object(cluster, LEDGER).await?["status"].clone();
        ensure!(condition(&status, "ReplicationSatisfied") == "True", "{}", conditions(&status));
        Ok(())
    })
    .await?;
    cluster.mine(&["delete", "consistentcluster", LEDGER, "--timeout=120s"]).await?;
    Ok(format!("{} policies with {} cut off", policies().len(), lost.zone))
}

async fn put_is_answered(cluster: &Cluster, zone: &str, heard: &PutOutcome) -> Result<()> {
    let etcdctl = async |args: &[&str]| {
        let endpoint = format!("--endpoints=http://{LEDGER}:2379");
        cluster.exec(&[&["/etcdctl", &endpoint, "--command-timeout=8s"][..], args].concat()).await
    };
    // Use a new key for each attempt, so that earlier attempts cannot affect the result.
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let key = format!("tried-at-{}", now.as_millis());
    let outcome = etcdctl(&["put", &key, "value"]).await;
    match heard {
        PutOutcome::Success => outcome.map(drop),
        PutOutcome::Refusal(words, is_stored) => {
            let refusal = outcome.err().map(|error| format!("{error:#}")).context("the put succeeded")?;
            let words = words.replace("ZONE", zone);
            ensure!(refusal.contains(&words), "heard {refusal:?}, not {words:?}");
            let found = if etcdctl(&["get", &key]).await?.is_empty() { KeyStored::No } else { KeyStored::Yes };
            ensure!(found == *is_stored, "{refusal}; is it there? {found:?}");
            Ok(())
        }
    }
}

struct LostFollower {
    node: String,
    ip: String,
    zone: String,
}

/// Finds a follower on a node that may be disrupted.
async fn follower(cluster: &Cluster) -> Result<LostFollower> {
    let quiet = cluster.quiet_node().await?;
    let status = object(cluster, LEDGER).await?["status"].clone();
    let leader = text(&status, "/leader/name");
    for member in status["members"].as_array().into_iter().flatten() {
        let pod = cluster.pod(&format!("{}-0", text(member, "/name"))).await?.context("a member has no pod")?;
        let node = text(&pod, "/spec/nodeName");
        if text(member, "/name") != leader && node != quiet {
            return Ok(LostFollower { node, ip: text(&pod, "/status/podIP"), zone: text(member, "/zone") });
        }
    }
    bail!("every follower runs on node {quiet}, which this test must not disrupt: {status}")
}

/// Adds or removes the firewall rules that block this member's peer traffic. Clients and the operator can still reach
/// the member.
async fn cut(cluster: &Cluster, member: &LostFollower, verb: &str) -> Result<()> {
    for side in ["-s", "-d"] {
        cluster.filter(&member.node, verb, &[side, &member.ip, "-p", "tcp", "--dport", "2380", "-j", "DROP"]).await?;
    }
    Ok(())
}
