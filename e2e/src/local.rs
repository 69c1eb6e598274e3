//! End-to-end test of local mode: starts three members, kills the leader, scales to five and back, and checks that no
//! write is lost.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType, PutRequest, RangeRequest};
use serde_json::Value;
use tokio::process::{Child, Command};

use crate::members::channel;
use crate::poll;
use crate::scenario::ScenarioReport;
use crate::write_loop::WriteLoop;
use crate::writer::{ClientTlsArgs, Writer, WriterArgs};

const READY_LIMIT: Duration = Duration::from_secs(90);
const STOP_LIMIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(200);

#[derive(Args, Debug, Clone)]
pub struct LocalSuiteArgs {
    /// Path of the quorate-operator binary
    #[arg(long)]
    operator: PathBuf,
    /// Path of the quorate-node binary
    #[arg(long)]
    node: PathBuf,
    /// Path of etcdctl. Without it, the scenario that uses it is left out
    #[arg(long)]
    etcdctl: Option<PathBuf>,
    /// The manifest to run; the test edits only a copy of this file
    #[arg(long)]
    manifest: PathBuf,
    /// Keep the working directory with its logs and data
    #[arg(long)]
    pub(crate) keep: bool,
}

/// A `quorate-operator local` process and its working directory.
pub(crate) struct LocalCluster {
    args: LocalSuiteArgs,
    dir: PathBuf,
    /// Extra flags for the operator.
    more: Vec<String>,
    child: Option<Child>,
}

pub async fn run(args: LocalSuiteArgs) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("quorate-e2e-{}", std::process::id()));
    let keep = args.keep;
    let mut local = LocalCluster::new(args, &dir, Vec::new())?;
    let mut report = ScenarioReport::default();
    let outcome = suite(&mut local, &mut report).await;
    if outcome.is_err() {
        eprintln!("the last lines of {}:", dir.join("operator.log").display());
        eprintln!("{}", local.log_tail(60));
    }
    local.stop().await?;
    let printed = report.print();
    if !keep && outcome.is_ok() {
        std::fs::remove_dir_all(&dir)?;
    }
    outcome.and(printed)
}

async fn suite(local: &mut LocalCluster, report: &mut ScenarioReport) -> Result<()> {
    report
        .scenario("up_brings_three_ready_members", async {
            local.start()?;
            local.ready(3).await
        })
        .await?;
    let tour = "etcdctl_puts_gets_watches_txns_and_lists_on_every_member";
    if local.args.etcdctl.is_some() {
        report.scenario(tour, etcdctl_tour(local)).await?;
    } else {
        report.left_out(tour, "needs --etcdctl");
    }
    let writer = Writer::start(local.writer_args()?)?;
    writer.workers.progress(100, READY_LIMIT).await?;
    report.scenario("leader_killed_writes_go_on", leader_killed(local, &writer.workers)).await?;
    report.scenario("scale_to_five_by_editing_the_manifest", scaled(local, &writer.workers, 5)).await?;
    report.scenario("scale_back_to_three", scaled(local, &writer.workers, 3)).await?;
    report.scenario("an_invalid_edit_is_shown_and_changes_nothing", invalid_edit(local, &writer.workers)).await?;
    report.scenario("nothing_acknowledged_is_lost", async { writer.stop_and_check().await?.check() }).await?;
    report.scenario("alarms_that_refuse_writes_appear_in_the_status", alarms_reported(local)).await?;
    report.scenario("interrupt_stops_cleanly_and_keeps_data", restarted(local)).await?;
    Ok(())
}

async fn etcdctl_tour(local: &LocalCluster) -> Result<String> {
    let endpoints = local.endpoints()?;
    for (n, endpoint) in endpoints.iter().enumerate() {
        let key = format!("tour/{n}");
        let expect = |text: String, what: &str| -> Result<()> {
            ensure!(text.contains(what), "etcdctl against {endpoint}: expected {what:?} in {text:?}");
            Ok(())
        };
        expect(local.etcdctl(endpoint, &["put", &key, "one"], None).await?, "OK")?;
        expect(local.etcdctl(endpoint, &["get", &key], None).await?, "one")?;
        // The transaction runs twice. The second run must see the first one's write and take the failure branch.
        let txn = format!("value(\"{key}\") = \"one\"\n\nput {key} two\n\nget {key}\n\n");
        local.etcdctl(endpoint, &["txn"], Some(&txn)).await?;
        expect(local.etcdctl(endpoint, &["get", &key, "--print-value-only"], None).await?, "two")?;
        expect(local.etcdctl(endpoint, &["txn"], Some(&txn)).await?, "FAILURE")?;
        let list = local.etcdctl(endpoint, &["member", "list"], None).await?;
        ensure!(list.lines().count() == 3, "etcdctl against {endpoint}: member list shows {list:?}, wanted 3 members");
        let limit = Duration::from_secs(30);
        let seen = poll::until("a watch to see its event", limit, POLL, async || watch(local, endpoint, &key).await);
        expect(seen.await?, "three")?;
        etcdctl_leases(local, endpoint).await.with_context(|| format!("etcdctl against {endpoint}"))?;
    }
    local.etcdctl(&endpoints.join(","), &["endpoint", "health"], None).await?;
    Ok(format!("{} members", endpoints.len()))
}

/// Tests a lease from grant to revocation, and then tests a lock and an election. The elected candidate resigns, so
/// that the test can be repeated on the next member.
async fn etcdctl_leases(local: &LocalCluster, endpoint: &str) -> Result<()> {
    let says = async |args: &[&str], what: &str| -> Result<String> {
        let text = local.etcdctl(endpoint, args, None).await?;
        ensure!(text.contains(what), "{args:?}: expected {what:?} in {text:?}");
        Ok(text)
    };
    let granted = says(&["lease", "grant", "100"], "granted with TTL(100s)").await?;
    let id = granted.split(' ').nth(1).context("the output has no lease ID")?;
    says(&["lease", "timetolive", id], "granted with TTL(100s), remaining(").await?;
    says(&["lease", "keep-alive", "--once", id], "keepalived with TTL(100)").await?;
    says(&["lease", "revoke", id], "revoked").await?;
    says(&["lock", "tour-lock", "--", "echo", "held"], "held").await?;
    let mut elected = local.etcdctl_start(endpoint, &["elect", "tour-election", "candidate"])?;
    heard(&mut elected, "candidate").await?;
    interrupt(&elected)?;
    let ended = tokio::time::timeout(STOP_LIMIT, elected.wait())
        .await
        .context("etcdctl elect did not exit after an interrupt")??;
    ensure!(ended.success(), "elect exited with {ended}");
    Ok(())
}

/// Checks that a watch on one member sees a put made through the last member.
async fn watch(local: &LocalCluster, endpoint: &str, key: &str) -> Result<String> {
    let mut watcher = local.etcdctl_start(endpoint, &["watch", key, "--rev=1"])?;
    let writer = local.endpoints()?.last().cloned().context("no endpoint")?;
    local.etcdctl(&writer, &["put", key, "three"], None).await?;
    heard(&mut watcher, "three").await
}

/// Reads the output of a running command until it contains `what`.
async fn heard(child: &mut Child, what: &str) -> Result<String> {
    let mut lines = tokio::io::BufReader::new(child.stdout.as_mut().context("etcdctl has no stdout")?);
    let mut text = String::new();
    let read = async {
        while !text.contains(what) {
            let length = tokio::io::AsyncBufReadExt::read_line(&mut lines, &mut text).await?;
            ensure!(length > 0, "etcdctl exited before it printed {what:?}: {text:?}");
        }
        Ok(())
    };
    tokio::time::timeout(Duration::from_secs(10), read).await.with_context(|| format!("no {what:?} within 10 s"))??;
    Ok(text)
}

/// Sends SIGINT.
fn interrupt(child: &Child) -> Result<()> {
    let raw = child.id().and_then(|id| i32::try_from(id).ok()).and_then(rustix::process::Pid::from_raw);
    Ok(rustix::process::kill_process(raw.context("the process has already exited")?, rustix::process::Signal::INT)?)
}

async fn leader_killed(local: &LocalCluster, writer: &WriteLoop) -> Result<String> {
    let (leader, term) =
        poll::until("a leader", READY_LIMIT, POLL, async || Ok((local.leader()?, local.term()?))).await?;
    let pid = local.member_pid(&leader)?;
    writer.take_gap_ms();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL)?;
    writer.progress(50, READY_LIMIT).await?;
    let gap = writer.take_gap_ms();
    // Poll, because the status file may still show the state from before the leader was killed.
    poll::until("a leader in a later term", READY_LIMIT, POLL, async || {
        let now = local.term()?;
        ensure!(now > term, "term {now}, was {term}");
        Ok(())
    })
    .await?;
    local.ready(3).await?;
    let now = poll::until("a leader", READY_LIMIT, POLL, async || local.leader()).await?;
    ensure!(
        now != leader || local.member_pid(&now)? != pid,
        "{leader} is still the leader, with the PID that was killed"
    );
    Ok(format!("{leader} killed, {now} leads, write gap {gap} ms"))
}

async fn scaled(local: &LocalCluster, writer: &WriteLoop, replicas: u64) -> Result<String> {
    writer.take_gap_ms();
    local.edit(&|line| line.trim_start().starts_with("replicas:").then(|| format!("  replicas: {replicas}")))?;
    local.ready(replicas).await?;
    writer.progress(20, READY_LIMIT).await?;
    Ok(format!("worst gap {} ms", writer.take_gap_ms()))
}

async fn invalid_edit(local: &LocalCluster, writer: &WriteLoop) -> Result<String> {
    let good = std::fs::read_to_string(local.manifest())?;
    local.edit(&|line| line.trim_start().starts_with("replicas:").then(|| "  replicas: 4000".to_owned()))?;
    let message = poll::until("the invalid edit to be reported", READY_LIMIT, POLL, async || {
        let log = std::fs::read_to_string(local.dir.join("operator.log"))?;
        let line = log.lines().rev().find(|l| l.contains("replicas") && l.contains("4000"));
        line.map(str::to_owned).context("no line in the operator's log names the invalid field and its value")
    })
    .await?;
    ensure!(
        local.status()?["replicas"] == 3,
        "the invalid edit changed status.replicas to {}",
        local.status()?["replicas"]
    );
    writer.progress(20, READY_LIMIT).await?;
    std::fs::write(local.manifest(), good)?;
    local.ready(3).await?;
    Ok(message.chars().take(100).collect())
}

async fn alarms_reported(local: &LocalCluster) -> Result<String> {
    let mut maintenance = MaintenanceClient::new(channel(&local.endpoints()?[0], STOP_LIMIT).await?);
    for (alarm, reason, message) in [
        (AlarmType::Nospace, "NoSpace", "WritesRefused: puts are refused"),
        (AlarmType::Corrupt, "CorruptAlarm", "WritesRefused: writes are refused: an administrator"),
    ] {
        let request = |action: AlarmAction| AlarmRequest { action: action.into(), member_id: 0, alarm: alarm.into() };
        maintenance.alarm(request(AlarmAction::Activate)).await?;
        poll::until(&format!("the reason {reason}"), READY_LIMIT, POLL, async || {
            let conditions = local.status()?["conditions"].clone();
            for (kind, status, reason) in
                [("Writable", "False", reason), ("Degraded", "True", reason), ("Ready", "False", "WritesRefused")]
            {
                let mut all = conditions.as_array().into_iter().flatten();
                ensure!(
                    all.any(|c| c["type"] == kind && c["status"] == status && c["reason"] == reason),
                    "{conditions}"
                );
            }
            ensure!(local.log_tail(20).contains(message), "the operator has not printed {message:?}");
            Ok(())
        })
        .await?;
        maintenance.alarm(request(AlarmAction::Deactivate)).await?;
        local.ready(3).await?;
    }
    Ok("NOSPACE and CORRUPT".to_owned())
}

async fn restarted(local: &mut LocalCluster) -> Result<String> {
    let kv = async |local: &LocalCluster| anyhow::Ok(KvClient::new(channel(&local.endpoints()?[0], STOP_LIMIT).await?));
    let put = PutRequest { key: "kept".into(), value: "over the restart".into(), ..Default::default() };
    poll::until("a put", READY_LIMIT, POLL, async || Ok(kv(local).await?.put(put.clone()).await?)).await?;
    local.stop().await?;
    ensure!(local.members_running() == 0, "members still run after the operator exited");
    local.start()?;
    local.ready(3).await?;
    let range = RangeRequest { key: put.key, ..Default::default() };
    let read =
        poll::until("a read", READY_LIMIT, POLL, async || Ok(kv(local).await?.range(range.clone()).await?)).await?;
    let kept = read.into_inner().kvs.pop().map(|kv| kv.value);
    ensure!(kept == Some(put.value), "after the restart the key has the value {kept:?}");
    Ok("data kept".to_owned())
}

impl LocalCluster {
    /// Creates the working directory and copies the manifest into it.
    pub(crate) fn new(args: LocalSuiteArgs, dir: &Path, more: Vec<String>) -> Result<LocalCluster> {
        std::fs::create_dir_all(dir)?;
        std::fs::copy(&args.manifest, dir.join("cluster.yaml")).context("cannot copy the manifest")?;
        Ok(LocalCluster { args, dir: dir.to_path_buf(), more, child: None })
    }

    fn manifest(&self) -> PathBuf {
        self.dir.join("cluster.yaml")
    }
    fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub(crate) fn start(&mut self) -> Result<()> {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.dir.join("operator.log"))?;
        let mut command = Command::new(&self.args.operator);
        command.arg("local").arg("-f").arg(self.manifest()).arg("--data-dir").arg(self.data());
        command.arg("--node-bin").arg(&self.args.node).args(&self.more).stdin(Stdio::null());
        command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        self.child = Some(command.spawn().context("cannot start quorate-operator")?);
        Ok(())
    }

    pub(crate) async fn stop(&mut self) -> Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        interrupt(&child)?;
        match tokio::time::timeout(STOP_LIMIT, child.wait()).await {
            Ok(status) => ensure!(status?.success(), "the operator did not exit cleanly after an interrupt"),
            Err(_) => bail!("the operator still runs {} s after an interrupt", STOP_LIMIT.as_secs()),
        }
        Ok(())
    }

    pub(crate) fn log_tail(&self, lines: usize) -> String {
        let log = std::fs::read_to_string(self.dir.join("operator.log")).unwrap_or_default();
        let all: Vec<_> = log.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }

    pub(crate) fn status(&self) -> Result<Value> {
        let text = std::fs::read_to_string(self.data().join("status.json")).context("no status yet")?;
        Ok(serde_json::from_str(&text)?)
    }

    pub(crate) fn leader(&self) -> Result<String> {
        self.status()?["leader"]["name"].as_str().map(str::to_owned).context("the status names no leader")
    }

    pub(crate) fn term(&self) -> Result<u64> {
        self.status()?["leader"]["term"].as_u64().context("the status names no leader")
    }

    /// Waits until the Ready condition is True and the cluster has `replicas` voters, all of them ready. Returns the
    /// leader's name.
    pub(crate) async fn ready(&self, replicas: u64) -> Result<String> {
        poll::until(&format!("{replicas} ready members"), READY_LIMIT, POLL, async || {
            let status = self.status()?;
            let ready = status["conditions"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|c| c["type"] == "Ready" && c["status"] == "True");
            let counts = (status["replicas"].as_u64(), status["readyReplicas"].as_u64());
            ensure!(
                ready && counts == (Some(replicas), Some(replicas)),
                "Ready={ready}, voters and ready members: {counts:?}"
            );
            // Take the leader from the status that was just checked, because a later read of the status may have no
            // leader.
            let leader = status["leader"]["name"].as_str().context("the status names no leader")?;
            Ok(format!("leader {leader}"))
        })
        .await
    }

    pub(crate) fn endpoints(&self) -> Result<Vec<String>> {
        let text = std::fs::read_to_string(self.data().join("endpoints")).context("no endpoints yet")?;
        Ok(text.trim().split(',').map(with_scheme).collect())
    }

    fn writer_args(&self) -> Result<WriterArgs> {
        Ok(WriterArgs {
            endpoints: self.endpoints()?,
            dir: self.dir.join("acks"),
            stop_file: self.dir.join("never"),
            seconds_max: 1800,
            workers: 4,
            pause_ms: 0,
            reconnect_every: 0,
            prefix: "writer/".to_owned(),
            tls: ClientTlsArgs::default(),
        })
    }

    /// Rewrites the manifest line by line. A line is kept if `change` returns `None`.
    pub(crate) fn edit(&self, change: &dyn Fn(&str) -> Option<String>) -> Result<()> {
        let text = std::fs::read_to_string(self.manifest())?;
        let lines: Vec<String> = text.lines().map(|l| change(l).unwrap_or_else(|| l.to_owned())).collect();
        Ok(std::fs::write(self.manifest(), lines.join("\n") + "\n")?)
    }

    /// Runs etcdctl with retries, because any call can fail during an election.
    pub(crate) async fn etcdctl(&self, endpoints: &str, args: &[&str], stdin: Option<&str>) -> Result<String> {
        let limit = Duration::from_secs(20);
        poll::until("etcdctl", limit, POLL, async || self.etcdctl_once(endpoints, args, stdin).await).await
    }

    fn etcdctl_command(&self) -> Result<Command> {
        Ok(Command::new(self.args.etcdctl.as_ref().context("this suite needs --etcdctl")?))
    }

    /// Starts a long-running etcdctl command.
    fn etcdctl_start(&self, endpoint: &str, args: &[&str]) -> Result<Child> {
        let mut command = self.etcdctl_command()?;
        command.arg("--endpoints").arg(endpoint).args(args).stdout(Stdio::piped()).kill_on_drop(true);
        command.spawn().context("cannot start etcdctl")
    }

    async fn etcdctl_once(&self, endpoints: &str, args: &[&str], stdin: Option<&str>) -> Result<String> {
        let mut command = self.etcdctl_command()?;
        command.arg("--endpoints").arg(endpoints).args(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("cannot start etcdctl")?;
        if let (Some(mut pipe), Some(text)) = (child.stdin.take(), stdin) {
            tokio::io::AsyncWriteExt::write_all(&mut pipe, text.as_bytes()).await?;
        }
        let output = tokio::time::timeout(Duration::from_secs(20), child.wait_with_output()).await;
        let output = output.with_context(|| format!("etcdctl {args:?} did not finish within 20 s"))??;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.success(), "etcdctl {args:?} failed: {text}{}", String::from_utf8_lossy(&output.stderr));
        Ok(text)
    }

    pub(crate) fn member_pid(&self, name: &str) -> Result<rustix::process::Pid> {
        let found = self
            .member_processes()
            .into_iter()
            .find(|(_, line)| line.iter().any(|word| word == name || word == &format!("--name={name}")));
        let (pid, _) = found.with_context(|| format!("no process of member {name}"))?;
        Ok(pid)
    }

    fn members_running(&self) -> usize {
        self.member_processes().len()
    }

    /// Finds the `quorate-node` processes that use this data directory.
    fn member_processes(&self) -> Vec<(rustix::process::Pid, Vec<String>)> {
        let mut found = crate::processes::that_mention(&self.data());
        // Under an emulator, the program is the second word.
        let is_member = |word: &String| Path::new(word).file_name() == self.args.node.file_name();
        found.retain(|(_, words)| words.iter().take(2).any(is_member));
        found
    }
}

fn with_scheme(endpoint: &str) -> String {
    if endpoint.starts_with("http") { endpoint.to_owned() } else { format!("http://{endpoint}") }
}
