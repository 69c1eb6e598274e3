//! Tests the operator on a real Kubernetes cluster. A list of scenarios runs while one client, the writer, writes
//! continuously with linearizable requests.
//!
//! The writer runs as a pod, so the suite works with any cluster that KUBECONFIG names. The members' complete logs are
//! saved. At the end, those logs are compared with the API server's audit log, if available, to check that no leader
//! was disrupted before it transferred leadership.
//!
//! The audit log must also show that the operator never stopped two voters at once, that it lacked
//! no permission and, in a full run, that it used every permission that it was granted.
//!
//! Every scenario fails if a writer's puts fail for 15 seconds while a running operator reports the
//! cluster as writable. Scenarios with a bucket also keep restoring each backup and window that a
//! status reports, and fail if one stays unrestorable for longer than a scan takes to notice.

pub mod api;
mod audit;
mod audit_checks;
pub mod cluster;
mod double_outage;
mod false_status;
mod follow;
mod handover;
mod rbac;
mod scenarios;
mod selection;
mod status_lag;
mod timeline;
mod write_watch;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;

use self::cluster::Cluster;
use self::follow::Follower;
use self::status_lag::{Delays, StatusLag};
use self::write_watch::WriteWatch;
use crate::scenario::ScenarioReport;

/// The maximum delay before a line appears in the writer pod's log.
const LOG_DELAY: Duration = Duration::from_millis(1_000);

/// The text above the table that `--table` writes.
const TABLE_HEAD: &str = "# Scenarios on Kubernetes

Written by `cargo xtask e2e kubernetes --all`: the newest run on kind, two cores, three nodes.
A linearizable writer runs under all of them with about a hundred writes a second; after each, the members are
healthy and every acknowledged write is read back. A scenario also fails if writes fail for 15 s, or a reported backup cannot be
restored, and the status does not say so.

- *Worst write gap*: the longest time between two acknowledgements of any of the writer's four workers, each of which gives up a
  request after 3 s and goes on with a new connection.
- *Status late by*: the longest time from an edit, a lost pod or a new leader's readiness until the status tells it.
- The last rows, from `nothing_acknowledged_is_lost` on, judge all that happened in the run they are of.

";

/// The text below the table that `--table` writes.
const GUARANTEES: &str = include_str!("promises.md");

#[derive(Args, Debug, Clone)]
pub struct KubernetesArgs {
    #[arg(long, default_value = "kubectl")]
    kubectl: PathBuf,
    /// Image, already on the cluster's nodes, that contains this program and etcdctl. With --all, it must also contain
    /// etcd's benchmark tool
    #[arg(long)]
    image: String,
    /// The manifest to apply; it must name the cluster `orders` with three replicas
    #[arg(long)]
    pub manifest: PathBuf,
    /// Where the operator runs
    #[arg(long, default_value = "quorate-system")]
    operator_namespace: String,
    /// Namespace that the suite creates and deletes
    #[arg(long, default_value = "quorate-e2e")]
    pub namespace: String,
    /// Run all scenarios, not only the required ones, and continue after a failure
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    selection: selection::ScenarioSelection,
    /// Path of the API server's audit log on this machine. Without this flag, the checks that need the audit log are
    /// reported as skipped
    #[arg(long)]
    audit_log: Option<PathBuf>,
    /// Byte offset that the audit log had reached when the operator was installed
    #[arg(long, default_value_t = 0)]
    audit_from: u64,
    /// Where the members' logs are kept
    #[arg(long, default_value = "/tmp/quorate-e2e-logs")]
    logs: PathBuf,
    /// Path of kubectl-quorate. Without it, scenarios that use the plugin are skipped
    #[arg(long)]
    plugin: Option<PathBuf>,
    /// Path of helm. Without it, scenarios that install the chart are skipped
    #[arg(long, requires = "chart")]
    helm: Option<PathBuf>,
    /// The directory of the chart
    #[arg(long)]
    chart: Option<PathBuf>,
    /// Declare that the nodes are containers that `docker` can control. Without this flag, scenarios that stop nodes
    /// are skipped
    #[arg(long)]
    docker: bool,
    /// Writes the table of scenarios to this file
    #[arg(long)]
    table: Option<PathBuf>,
}

/// The logs and measurements that are collected during a run.
pub struct Evidence {
    members: Follower,
    /// The longest gap between acknowledged writes since this value was last read, in milliseconds.
    gap_ms: Arc<AtomicU64>,
    truth: StatusLag,
    writes: WriteWatch,
    /// Size of the audit log when the run began.
    audit_start: u64,
}

pub async fn run(args: KubernetesArgs) -> Result<()> {
    let api = api::KubeApi::connect().await?;
    let logs = args.logs.clone();
    if logs.exists() {
        std::fs::remove_dir_all(&logs)?;
    }
    let audit_start = match &args.audit_log {
        Some(path) => std::fs::metadata(path)?.len(),
        None => 0,
    };
    let members = Follower::start(api.clone(), "app.kubernetes.io/managed-by=quorate", &logs)?;
    let evidence = Evidence {
        truth: StatusLag::start(api.clone(), &args, members.leaders.clone()),
        writes: WriteWatch::start(api.clone(), &args),
        members,
        gap_ms: Arc::default(),
        audit_start,
    };
    let cluster = Cluster { args, api };
    let mut report = ScenarioReport::default();
    let outcome = suite(&cluster, &evidence, &mut report).await;
    if outcome.is_err() {
        cluster.print_evidence().await;
    }
    if let Some(path) = &cluster.args.table {
        let page = format!("{TABLE_HEAD}{}{GUARANTEES}", report.markdown());
        std::fs::write(path, page)?;
    }
    let printed = report.print();
    outcome.and(printed)
}

async fn suite(cluster: &Cluster, evidence: &Evidence, report: &mut ScenarioReport) -> Result<()> {
    report.scenario("apply_brings_three_ready_members", scenarios::apply(cluster)).await?;
    report.scenario("etcdctl_from_a_pod_reaches_the_services", scenarios::etcdctl(cluster)).await?;
    let gap = evidence.gap_ms.clone();
    let watcher = follow::each_line(
        cluster.api.clone(),
        cluster.args.namespace.clone(),
        cluster::WRITER.to_owned(),
        move |line| {
            let progress: Option<serde_json::Value> = serde_json::from_str(line).ok();
            let reported_gap = progress.and_then(|p| p["gapMs"].as_u64());
            gap.fetch_max(reported_gap.unwrap_or_default(), Ordering::SeqCst);
        },
    );
    let (mut failed, mut delays) = (None, Delays::default());
    for row in cluster.args.selection.of(scenarios::TABLE) {
        if !cluster.args.all && !row.is_required {
            continue;
        }
        if row.needs_plugin && cluster.args.plugin.is_none() {
            report.left_out(row.name, "needs --plugin");
            continue;
        }
        if row.needs_helm && cluster.args.helm.is_none() {
            report.left_out(row.name, "needs --helm");
            continue;
        }
        if row.needs_docker && !cluster.args.docker {
            report.left_out(row.name, "needs --docker");
            continue;
        }
        if let Err(error) = one(cluster, evidence, report, row, &mut delays).await {
            if !cluster.args.all {
                return Err(error);
            }
            cluster.print_evidence().await;
            failed = Some(error);
            scenarios::recover(cluster).await?;
        }
    }
    watcher.abort();
    // Every check runs, even if an earlier one has failed.
    let mut keep = |shown: Result<()>| failed = failed.take().or(shown.err());
    keep(report.scenario("nothing_acknowledged_is_lost", scenarios::writer_verdict(cluster)).await);
    keep(report.scenario("status_tells_the_truth_within_ten_seconds", async { check_delays(&delays) }).await);
    if !cluster.args.selection.is_partial() {
        keep(report.scenario("events_and_columns_tell_the_story", scenarios::story(cluster)).await);
    }
    keep(report.scenario("deletion_ends", scenarios::deletion(cluster)).await);
    keep(audit_checks::prove(cluster, evidence, report).await);
    failed.map_or(Ok(()), Err)
}

/// Runs a scenario. Afterward, the members must be healthy, no acknowledged write may be lost, and every outage must
/// have been reported in the status.
async fn one(
    cluster: &Cluster,
    evidence: &Evidence,
    report: &mut ScenarioReport,
    row: &scenarios::Scenario,
    delays: &mut Delays,
) -> Result<()> {
    evidence.gap_ms.store(0, Ordering::SeqCst);
    evidence.truth.take();
    evidence.writes.take();
    let outcome = report
        .scenario(row.name, async {
            let remark = (row.run)(cluster).await?;
            cluster.ready(cluster.wanted().await?).await?;
            cluster.nothing_lost().await?;
            let writes = evidence.writes.take();
            false_status::check(&writes, &[])?;
            eprintln!("    the status agrees with all {} samples of the writers' progress", writes.len());
            Ok(remark)
        })
        .await;
    tokio::time::sleep(LOG_DELAY).await;
    let lags = evidence.truth.take();
    report.measured(evidence.gap_ms.load(Ordering::SeqCst), lags.worst());
    // Ignore the status delays of scenarios that stop the operator or the API server, because the status cannot be
    // updated during that time.
    if !row.is_blind {
        delays.merge(&lags);
    }
    outcome
}

/// Checks that the status reflected each change within ten seconds.
fn check_delays(delays: &Delays) -> Result<String> {
    const LIMIT_MS: u64 = 10_000;
    ensure!(delays.worst() <= LIMIT_MS, "worst delays: {}", delays.shown());
    Ok(format!("worst: {}", delays.shown()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The report rows that every run has in addition to the scenarios in the table.
    const FRAME: [&str; 9] = [
        "apply_brings_three_ready_members",
        "etcdctl_from_a_pod_reaches_the_services",
        "nothing_acknowledged_is_lost",
        "status_tells_the_truth_within_ten_seconds",
        "events_and_columns_tell_the_story",
        "deletion_ends",
        "no_leader_is_disrupted_before_it_handed_over",
        "no_two_members_are_taken_down_at_once",
        "granted_rights_match_the_used_ones",
    ];

    #[test]
    fn documented_guarantees_cite_existing_scenarios_and_files() {
        let names = || GUARANTEES.split('`').skip(1).step_by(2);
        let is_known = |name: &str| {
            let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../");
            FRAME.contains(&name)
                || scenarios::TABLE.iter().any(|row| row.name == name)
                || (name.contains('/') && std::path::Path::new(file).join(name).exists())
        };
        let unknown: Vec<_> = names().filter(|name| !is_known(name)).collect();
        assert!(names().count() > 50 && unknown.is_empty(), "{unknown:?}");
    }
}
