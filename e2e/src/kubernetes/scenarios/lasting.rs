//! Counts the operator's requests for a hundred clusters that stay in different states.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use serde_json::json;

use super::common::{beside, edit, in_namespace, pods, ready_reason, restarting, up};
use super::repositories::BackupSite;
use crate::kubernetes::audit;
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, text};
use crate::poll;

const REQUESTS_A_MINUTE_MAX: usize = 30;
const CREATED_AT_ONCE: usize = 6;
const MINUTE: Duration = Duration::from_secs(60);
const MEASURED_MINUTES: u32 = 2;
/// 30 s, and the time for the step that follows on a busy machine.
const NOTICE_LIMIT: Duration = Duration::from_secs(40);
/// The states of one running cluster of three each. The suite's own cluster is the healthy one.
const RUNNING: [&str; 5] = ["stopped", "pods-refused", "crashing", "update-refused", "unreachable"];
/// The states of new clusters, with their number and the resource of which the namespace allows none.
const NEW: [(&str, usize, &str); 3] =
    [("empty", 70, ""), ("first-pod-refused", 12, "pods"), ("claim-refused", 12, "persistentvolumeclaims")];

pub async fn requests(suite: &Cluster) -> Result<String> {
    let mut sites = BTreeMap::new();
    for state in RUNNING.into_iter().chain(NEW.map(|(state, ..)| state)) {
        sites.insert(state, in_namespace(suite, state).await?);
    }
    let backed_up = BackupSite::start(suite, "backed-up").await?;
    let outcome = async {
        enter_states(&sites).await?;
        start_with_schedule_and_user(&backed_up).await?;
        cut_off(&sites["unreachable"], "-I").await?;
        let counts = count_requests(suite).await;
        cut_off(&sites["unreachable"], "-D").await?;
        Ok(format!("{}; {}", counts?, notices_changes(suite, &sites).await?))
    };
    let outcome = outcome.await;
    for wait in ["--wait=false", "--wait"] {
        for site in sites.values() {
            suite.kubectl(&["delete", "namespace", &site.args.namespace, "--ignore-not-found", wait], None).await?;
        }
    }
    let deleted = backed_up.delete_namespace().await;
    outcome.and_then(|summary| deleted.map(|()| summary))
}

/// Starts a healthy cluster that has a user and a schedule. A client keeps writing, so the restore window advances.
async fn start_with_schedule_and_user(site: &BackupSite) -> Result<()> {
    let [_, mut schedule] = site.example("backups/gitops.yaml")?;
    // Only the first backup may run during the scenario.
    schedule["spec"]["schedule"] = json!("30 3 15 6 *");
    let user = json!({
        "apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentUser", "metadata": {"name": "admin"},
        "spec": {"clusterName": NAME, "superuser": true},
    });
    site.apply(&[&beside(NAME, 3, json!({"size": "256Mi"})), &user]).await?;
    site.connect(NAME).await?;
    site.apply(&[&schedule]).await?;
    site.reason("consistentusers/admin", "Ready", "True").await?;
    site.reason("consistentscheduledbackups/orders", "Ready", "Verified").await?;
    site.reason("consistentscheduledbackups/orders", "Archiving", "UpToDate").await.map(drop)
}

async fn forbid(site: &Cluster, resource: &str) -> Result<()> {
    site.mine(&["create", "quota", "none", &format!("--hard={resource}=0")]).await?;
    site.mine(&["wait", "quota/none", &format!("--for=jsonpath={{.status.used.{resource}}}")]).await.map(drop)
}

async fn enter_states(sites: &BTreeMap<&str, Cluster>) -> Result<()> {
    // Two cores cannot start all of these clusters at once within the time limit of one.
    for state in RUNNING {
        let site = &sites[state];
        site.apply(&beside(NAME, 3, json!({"size": "256Mi"}))).await?;
        up(site, NAME).await?;
        match state {
            "stopped" => site.scale(0).await?,
            "crashing" => {
                edit(site, NAME, json!({"repair": {"replaceUnhealthyAfter": "0s"}})).await?;
                // This image lacks the member's program.
                let (pod, image) = (pods(site).await?.remove(0).name, format!("member={}", site.args.image));
                site.mine(&["set", "image", &format!("pod/{pod}"), &image]).await?;
            }
            "pods-refused" => {
                forbid(site, "pods").await?;
                site.delete_pods(&["--all"]).await?;
                ready_reason(site, NAME, "PodRejected").await?;
            }
            "update-refused" => {
                forbid(site, "pods").await?;
                edit(site, NAME, json!({"podTemplate": restarting("lasting")})).await?;
                ready_reason(site, NAME, "ReconcileFailed").await?;
            }
            _ => {}
        }
    }
    for (state, count, forbidden) in NEW {
        let site = &sites[state];
        let (replicas, reason) = match forbidden {
            "" => (0, "ScaledToZero"),
            "pods" => (3, "PodRejected"),
            _ => (3, "ReconcileFailed"),
        };
        if !forbidden.is_empty() {
            forbid(site, forbidden).await?;
        }
        let path = format!("/apis/quorate.dev/v1alpha1/namespaces/{}/consistentclusters", site.args.namespace);
        for names in Vec::from_iter((0..count).map(|number| format!("many-{number}"))).chunks(CREATED_AT_ONCE) {
            for name in names {
                site.api.post(&path, &beside(name, replicas, json!({"size": "256Mi"}))).await?;
            }
            for name in names {
                ready_reason(site, name, reason).await?;
            }
        }
    }
    Ok(())
}

/// Inserts or deletes the rules that drop the packets for the members' admin ports.
async fn cut_off(site: &Cluster, verb: &str) -> Result<()> {
    for pod in site.owned("pods").await? {
        let rule = ["-d", &text(&pod, "/status/podIP"), "-p", "tcp", "--dport", "2381", "-j", "DROP"];
        site.filter(&text(&pod, "/spec/nodeName"), verb, &rule).await?;
    }
    Ok(())
}

async fn count_requests(suite: &Cluster) -> Result<String> {
    let path = suite.args.audit_log.as_deref().context("needs --audit-log")?;
    tokio::time::sleep(MINUTE).await;
    let from = std::fs::metadata(path)?.len();
    tokio::time::sleep(MINUTE * MEASURED_MINUTES).await;
    let user = format!("system:serviceaccount:{}:quorate-operator", suite.args.operator_namespace);
    let mut states = BTreeMap::<String, BTreeMap<String, usize>>::new();
    for request in audit::read(path, from, &[&user])?.into_iter().filter(|request| request.is_complete) {
        let suffix = request.namespace.strip_prefix(&suite.args.namespace);
        let state = suffix.map_or("shared", |suffix| suffix.strip_prefix('-').unwrap_or("healthy"));
        let kinds = states.entry(state.to_owned()).or_default();
        *kinds.entry(format!("{} {}", request.verb, request.resource)).or_default() += 1;
    }
    eprintln!("    requests in {MEASURED_MINUTES} minutes: {states:?}");
    ensure!(states.len() == RUNNING.len() + NEW.len() + 3, "the operator has forgotten some clusters");
    let mut rates = Vec::new();
    for (state, kinds) in states {
        let clusters = NEW.iter().find(|(name, ..)| *name == state).map_or(1, |(_, count, _)| *count);
        let rate = kinds.values().sum::<usize>().div_ceil(clusters * MEASURED_MINUTES as usize);
        // Watches, the Lease and the nodes serve all clusters.
        ensure!(rate <= REQUESTS_A_MINUTE_MAX || state == "shared", "{state}: {rate} requests a minute: {kinds:?}");
        rates.push(format!("{state} {rate}"));
    }
    Ok(format!("requests a minute: {}", rates.join(", ")))
}

/// Makes changes that no watch reports, and waits for their effects.
async fn notices_changes(suite: &Cluster, sites: &BTreeMap<&str, Cluster>) -> Result<String> {
    let changes = [
        (suite, "secret/orders-client-tls", "secrets"),
        (&sites["pods-refused"], "quota/none", "pods"),
        (&sites["update-refused"], "quota/none", "controllerrevisions"),
    ];
    let seconds = try_join_all(changes.map(async |(site, deleted, created)| {
        let uids = async || site.mine(&["get", created, "-o", "jsonpath={.items[*].metadata.uid}"]).await;
        let (before, since) = (uids().await?, Instant::now());
        site.mine(&["delete", deleted]).await?;
        poll::until(&format!("new {created}"), LIMIT, POLL * 2, async || {
            ensure!(uids().await?.split_whitespace().any(|uid| !before.contains(uid)), "there are none");
            Ok(())
        })
        .await?;
        ensure!(since.elapsed() <= NOTICE_LIMIT, "new {created} took {:?}", since.elapsed());
        Ok(since.elapsed().as_secs())
    }));
    Ok(format!("a deleted Secret and two lifted refusals took {:?} s", seconds.await?))
}
