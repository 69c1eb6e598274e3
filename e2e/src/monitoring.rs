//! Tests the chart's alert rules and dashboards against a real Prometheus that scrapes a cluster in local mode.
//!
//! Runs the rules' unit tests, then a scenario that populates every metric. Each dashboard query must then return a
//! series, and each metric in an alert rule must exist. An empty result would make a dashboard misleading.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::local::{LocalCluster, LocalSuiteArgs};
use crate::poll;
use crate::scenario::ScenarioReport;

const LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(500);
/// The values that this test substitutes for Grafana's template variables.
const VARIABLES: [(&str, &str); 4] =
    [("$namespace", ".*"), ("$cluster", ".*"), ("$instance", ".*"), ("$__range", "10m")];
/// Metrics that a cluster in local mode does not export, because it has no certificates, scheduled backups, replicas,
/// volume claims, nodes or `ConsistentUser`s.
const NOT_LOCAL: [&str; 6] = [
    "quorate_tls_certificate_not_after_seconds",
    "quorate_operator_backup_",
    "quorate_operator_replica_",
    "quorate_operator_member_claim_deleted",
    "quorate_operator_quorum_tolerates_nodes",
    "quorate_operator_user_unenforced",
];

#[derive(Args, Debug, Clone)]
pub struct MonitoringArgs {
    #[command(flatten)]
    local: LocalSuiteArgs,
    /// Path of prometheus
    #[arg(long)]
    prometheus: PathBuf,
    /// Path of promtool
    #[arg(long)]
    promtool: PathBuf,
    /// Path of the Helm chart that contains the alert rules and dashboards
    #[arg(long)]
    chart: PathBuf,
}

/// A running Prometheus; killed when it goes out of scope.
struct Prometheus {
    port: u16,
    _child: Child,
}

pub async fn run(args: MonitoringArgs) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("quorate-monitoring-{}", std::process::id()));
    let operator_port = quorate_testbed::free_port();
    let more = vec!["--listen-metrics".to_owned(), format!("127.0.0.1:{operator_port}")];
    let mut local = LocalCluster::new(args.local.clone(), &dir, more)?;
    let mut report = ScenarioReport::default();
    let outcome = suite(&args, &mut local, &dir, operator_port, &mut report).await;
    if outcome.is_err() {
        eprintln!("the last lines of the operator's log:\n{}", local.log_tail(40));
    }
    local.stop().await?;
    let printed = report.print();
    if !args.local.keep && outcome.is_ok() {
        std::fs::remove_dir_all(&dir)?;
    }
    outcome.and(printed)
}

async fn suite(
    args: &MonitoringArgs,
    local: &mut LocalCluster,
    dir: &Path,
    operator_port: u16,
    report: &mut ScenarioReport,
) -> Result<()> {
    report.scenario("unit_tests_of_the_alert_rules", rules_tested(args)).await?;
    local.start()?;
    local.ready(3).await?;
    let prometheus = Prometheus::start(args, local, dir, operator_port)?;
    report.scenario("every_target_is_scraped", prometheus.scrapes_all(4)).await?;
    report.scenario("a_story_that_every_metric_is_part_of", story(local, &prometheus)).await?;
    report.scenario("every_dashboard_query_returns_a_series", dashboards(args, &prometheus)).await?;
    report.scenario("every_alert_rule_is_sound_and_its_metrics_exist", alerts(args, &prometheus)).await?;
    Ok(())
}

async fn rules_tested(args: &MonitoringArgs) -> Result<String> {
    let rules = args.chart.join("rules");
    for (verb, file) in [("check", "quorate.yaml"), ("test", "tests.yaml")] {
        let output = Command::new(&args.promtool).args([verb, "rules", file]).current_dir(&rules).output().await;
        let output = output.with_context(|| format!("cannot start {}", args.promtool.display()))?;
        let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "promtool {verb} rules {file}: {text}");
    }
    Ok(String::new())
}

/// Populates the metrics by causing a failover, a hung member, a scale-out, a scale-in, and a change that is blocked by
/// `spec.paused`.
async fn story(local: &LocalCluster, prometheus: &Prometheus) -> Result<String> {
    let endpoints = local.endpoints()?.join(",");
    for n in 0..20 {
        local.etcdctl(&endpoints, &["put", &format!("key/{n}"), "value"], None).await?;
    }
    let (term, former_leader) = (local.term()?, local.leader()?);
    kill_process(local.member_pid(&former_leader)?, Signal::KILL)?;
    poll::until("a leader in a later term", LIMIT, POLL, async || {
        ensure!(local.term()? > term, "still term {term}");
        Ok(())
    })
    .await?;
    local.ready(3).await?;
    hang_until_scraped(local.member_pid(&former_leader)?, prometheus).await?;
    local.ready(3).await?;
    replicas(local, 4)?;
    local.ready(4).await?;
    replicas(local, 3)?;
    local.ready(3).await?;
    local.edit(&|line| line.starts_with("spec:").then(|| "spec:\n  paused: true".to_owned()))?;
    replicas(local, 5)?;
    poll::until("the pause to block", LIMIT, POLL, async || {
        let conditions = local.status()?["conditions"].clone();
        let paused = conditions.as_array().into_iter().flatten().any(|c| c["reason"] == "Paused");
        ensure!(paused, "no condition says Paused: {conditions}");
        Ok(())
    })
    .await?;
    Ok(format!("{} leads", local.leader()?))
}

/// Makes the operator wait for a member until Prometheus has recorded the wait. Every other wait in the story can end
/// between two scrapes.
async fn hang_until_scraped(member: Pid, prometheus: &Prometheus) -> Result<()> {
    kill_process(member, Signal::STOP)?;
    let scraped = poll::until("a scrape that shows the wait for a hung member", LIMIT, POLL, async || {
        ensure!(!prometheus.query("quorate_operator_step_waiting == 1").await?.is_empty(), "no series");
        let found = prometheus.query(r#"cluster:quorate_finding:max{name="orders",reason="MemberDown"}"#).await?;
        ensure!(!found.is_empty(), "no finding");
        Ok(())
    })
    .await;
    kill_process(member, Signal::CONT)?;
    scraped
}

fn replicas(local: &LocalCluster, count: u32) -> Result<()> {
    local.edit(&|line| line.trim_start().starts_with("replicas:").then(|| format!("  replicas: {count}")))
}

async fn dashboards(args: &MonitoringArgs, prometheus: &Prometheus) -> Result<String> {
    let mut queries = BTreeSet::new();
    for entry in std::fs::read_dir(args.chart.join("dashboards"))? {
        let path = entry?.path();
        let board: Value = serde_json::from_slice(&std::fs::read(&path)?)
            .with_context(|| format!("{} is not JSON", path.display()))?;
        ensure!(board["uid"].is_string(), "{} has no uid, so links to it are not stable", path.display());
        collect(&board, "expr", &mut queries);
        let variables = board["templating"]["list"].as_array().into_iter().flatten();
        // Check the metric in each `label_values(metric, label)` too.
        let asked = variables.filter_map(|v| v["definition"].as_str()?.strip_prefix("label_values("));
        queries.extend(asked.filter_map(|text| Some(text.rsplit_once(',')?.0.to_owned())));
    }
    ensure!(queries.len() > 20, "only {} queries were found", queries.len());
    for query in &queries {
        let asked = VARIABLES.iter().fold(query.clone(), |text, (name, value)| text.replace(name, value));
        ensure!(!asked.contains('$'), "unknown variable in {query}");
        poll::until(&format!("a series for {query}"), LIMIT, POLL, async || {
            let found = prometheus.query(&asked).await?;
            ensure!(!found.is_empty(), "no series");
            Ok(())
        })
        .await?;
    }
    Ok(format!("{} queries", queries.len()))
}

fn collect(value: &Value, key: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            found.extend(fields.get(key).and_then(Value::as_str).map(str::to_owned));
            fields.values().for_each(|inner| collect(inner, key, found));
        }
        Value::Array(items) => items.iter().for_each(|inner| collect(inner, key, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

async fn alerts(args: &MonitoringArgs, prometheus: &Prometheus) -> Result<String> {
    let (loaded, names) = poll::until("every rule to be evaluated", LIMIT, POLL, async || {
        let answer = prometheus.get("/api/v1/rules").await?;
        let groups = answer["data"]["groups"].as_array().cloned().unwrap_or_default();
        let rules: Vec<Value> = groups.iter().filter_map(|g| g["rules"].as_array().cloned()).flatten().collect();
        ensure!(!rules.is_empty(), "no rule is loaded");
        let mut names = BTreeSet::new();
        for rule in &rules {
            ensure!(rule["health"] == "ok", "{} is {}: {}", rule["name"], rule["health"], rule["lastError"]);
            names.extend(metric_names(rule["query"].as_str().unwrap_or_default()));
        }
        Ok((rules.len(), names))
    })
    .await?;
    let written = std::fs::read_to_string(args.chart.join("rules/quorate.yaml"))?.matches(" expr:").count();
    ensure!(loaded == written, "{written} rules are defined, but {loaded} were loaded");
    for name in names.iter().filter(|name| !NOT_LOCAL.iter().any(|prefix| name.starts_with(prefix))) {
        // Search the last 30 minutes, because some series exist only while their condition holds. Poll, because a new
        // series may not have been scraped yet.
        poll::until(&format!("the metric {name}, used by an alert rule"), LIMIT, POLL, async || {
            let seen = prometheus.query(&format!("last_over_time({name}[30m])")).await?;
            ensure!(!seen.is_empty(), "no target exports it");
            Ok(())
        })
        .await?;
    }
    Ok(format!("{loaded} rules, {} metrics", names.len()))
}

/// Extracts Quorate's metric names from an expression. Skips `quorate_dev_*`, which are labels that Prometheus derives
/// from pod labels.
fn metric_names(expression: &str) -> Vec<String> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let words = expression.split(|c: char| !is_word(c));
    let ours = words.filter(|word| word.starts_with("quorate_") && !word.starts_with("quorate_dev_"));
    ours.map(str::to_owned).collect()
}

impl Prometheus {
    fn start(args: &MonitoringArgs, local: &LocalCluster, dir: &Path, operator_port: u16) -> Result<Prometheus> {
        let port = quorate_testbed::free_port();
        let strip = |url: String| url.trim_start_matches("http://").to_owned();
        let members: Vec<String> = local.endpoints()?.into_iter().map(strip).collect();
        let rules = args.chart.canonicalize()?.join("rules/quorate.yaml");
        let config = json!({
            "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
            "rule_files": [rules],
            "scrape_configs": [
                {"job_name": "operator", "honor_labels": true,
                 "static_configs": [{"targets": [format!("127.0.0.1:{operator_port}")]}]},
                // Add the labels that the PodMonitor would set.
                {"job_name": "members", "static_configs": [
                    {"targets": members, "labels": {"namespace": "default", "quorate_dev_cluster": "orders"}},
                ]},
            ],
        });
        // Write the configuration as JSON, which is valid YAML.
        let file = dir.join("prometheus.yaml");
        std::fs::write(&file, serde_json::to_vec_pretty(&config)?)?;
        let log = std::fs::File::create(dir.join("prometheus.log"))?;
        let mut command = Command::new(&args.prometheus);
        command.arg(format!("--config.file={}", file.display()));
        command.arg(format!("--storage.tsdb.path={}", dir.join("prometheus").display()));
        command.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        let child = command.spawn().with_context(|| format!("cannot start {}", args.prometheus.display()))?;
        Ok(Prometheus { port, _child: child })
    }

    async fn scrapes_all(&self, targets: usize) -> Result<String> {
        poll::until("every target to be up", LIMIT, POLL, async || {
            let up = self.query("up == 1").await?;
            ensure!(up.len() == targets, "{} of {targets} targets are up", up.len());
            Ok(format!("{targets} targets"))
        })
        .await
    }

    async fn query(&self, expression: &str) -> Result<Vec<Value>> {
        let answer = self.get(&format!("/api/v1/query?query={}", encoded(expression))).await?;
        ensure!(answer["status"] == "success", "{expression}: {}", answer["error"]);
        Ok(answer["data"]["result"].as_array().cloned().unwrap_or_default())
    }

    async fn get(&self, path: &str) -> Result<Value> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await.context("prometheus does not listen")?;
        // With HTTP/1.0, the response is not chunked and ends when the connection closes.
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).await?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        let text = String::from_utf8_lossy(&answer);
        let Some((_, body)) = text.split_once("\r\n\r\n") else { bail!("GET {path}: no answer") };
        serde_json::from_str(body).with_context(|| format!("GET {path}: {body}"))
    }
}

fn encoded(text: &str) -> String {
    let byte = |b: u8| {
        if b.is_ascii_alphanumeric() { char::from(b).to_string() } else { format!("%{b:02X}") }
    };
    text.bytes().map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_names_are_extracted_from_expressions() {
        let found =
            metric_names("max by (quorate_dev_x) (quorate_a{x=~\"b|c\"}) > 0.9 * quorate_b_total and quorate_b_total");
        assert_eq!(found, ["quorate_a", "quorate_b_total", "quorate_b_total"]);
        assert_eq!(encoded("a{b=\"c\"}"), "a%7Bb%3D%22c%22%7D");
    }
}
