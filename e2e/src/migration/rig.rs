//! The environment of a migration test: an etcd cluster, a Quorate cluster, and a proxy that routes clients to either
//! of them.

use std::fs::File;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_client::{Client, ClientConfig, Txn};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_testbed::faults::TcpProxy;
use quorate_testbed::{LOOPBACK, MemberPorts, Testbed, TestbedMember, initial_cluster, program};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::MigrationArgs;
use crate::{poll, processes};

/// A generous timeout that only detects hangs.
pub const HANG_LIMIT: Duration = Duration::from_secs(180);
pub const POLL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct MigrationRig {
    pub etcd: Vec<TestbedMember>,
    pub quorate: Testbed,
    /// The proxy that clients connect to. It initially routes to etcd.
    pub address: TcpProxy,
    /// The proxy through which `quoratectl` reaches Quorate.
    pub to_quorate: TcpProxy,
    etcdctl: PathBuf,
    logs: AtomicUsize,
}

pub async fn connect(url: &str) -> Result<Client> {
    Ok(Client::connect(ClientConfig { endpoints: vec![url.to_owned()], ..ClientConfig::default() }).await?)
}

/// Sends a transaction once, as a plain etcd client would, without a Quorate request ID.
pub async fn transact(client: &Client, request: impl Into<TxnRequest>) -> Result<()> {
    KvClient::new(client.connection()).txn(request.into()).await?;
    Ok(())
}

/// Starts a proxy that follows the file `route`, which lists ports separated by spaces.
pub async fn start_proxy(route: PathBuf) -> Result<TcpProxy> {
    let ports = move || {
        let text = std::fs::read_to_string(&route).unwrap_or_default();
        text.split_whitespace().filter_map(|port| port.parse().ok()).collect()
    };
    Ok(TcpProxy::start_routed(LOOPBACK.parse()?, ports).await?)
}

impl Drop for MigrationRig {
    fn drop(&mut self) {
        processes::kill_all_that_mention(self.quorate.dir());
    }
}

impl MigrationRig {
    pub async fn start(args: &MigrationArgs, etcd_size: usize, quorate_size: usize) -> Result<MigrationRig> {
        let quorate = Testbed::start(quorate_size, &["--bcrypt-cost=4"]);
        let dir = quorate.dir();
        let member = |n| TestbedMember::new(&args.etcd, dir, &format!("etcd{n}"), LOOPBACK, MemberPorts::free());
        let mut etcd: Vec<TestbedMember> = (0..etcd_size).map(member).collect();
        let initial = initial_cluster(&etcd);
        for member in &mut etcd {
            member.serves_admin = false;
            member.set_flags(&initial, ["--bcrypt-cost=4", "--log-level=error"]);
            member.start();
        }
        let ports = |members: &[TestbedMember]| {
            members.iter().map(|member| member.ports.client.to_string()).collect::<Vec<_>>()
        };
        for (route, members) in [("to-etcd", &etcd), ("to-quorate", &quorate.members), ("address", &etcd)] {
            std::fs::write(dir.join(route), ports(members).join(" "))?;
        }
        let address = start_proxy(dir.join("address")).await?;
        let to_quorate = start_proxy(dir.join("to-quorate")).await?;
        let rig = MigrationRig {
            etcd,
            quorate,
            address,
            to_quorate,
            etcdctl: args.etcdctl.clone(),
            logs: AtomicUsize::new(0),
        };
        rig.wait_for_etcd().await?;
        Ok(rig)
    }

    pub async fn wait_for_etcd(&self) -> Result<()> {
        poll::until("etcd", HANG_LIMIT, POLL, async || Ok(connect(self.etcd_url()).await?.get("k").await.map(drop)?))
            .await
    }

    pub fn etcd_url(&self) -> &str {
        &self.etcd[0].client_url
    }

    pub fn quorate_url(&self) -> &str {
        &self.quorate.members[0].client_url
    }

    /// Writes keys with 256-byte values, a hundred in each revision.
    pub async fn fill(&self, url: &str, prefix: &str, count: usize) -> Result<()> {
        let client = connect(url).await?;
        for first in (0..count).step_by(100) {
            let puts = (first..count.min(first + 100))
                .fold(Txn::new(), |txn, n| txn.put(format!("{prefix}{n:07}"), [b'v'; 256]));
            transact(&client, puts).await?;
        }
        Ok(())
    }

    pub fn switch_command(&self) -> String {
        format!("cd '{}' && cp to-$QUORATE_MIGRATE_TO next.$$ && mv next.$$ address", self.quorate.dir().display())
    }

    /// Starts `quoratectl` with Quorate as its cluster and etcd as its source.
    pub fn quoratectl(&self, words: &[&str]) -> Result<LoggedProcess> {
        let source: Vec<&str> = self.etcd.iter().map(|member| member.client_url.as_str()).collect();
        let mut command = Command::new(program("quoratectl"));
        command.env("ETCDCTL_ENDPOINTS", self.to_quorate.url()).env("QUORATE_SOURCE_ENDPOINTS", source.join(","));
        self.spawn(command.args(words))
    }

    /// Starts `quoratectl migrate` with the arguments `words`. Adds default flags that switch the proxy and set time
    /// limits for a slow machine, unless `words` already contains those flags.
    pub fn migrate(&self, words: &[&str]) -> Result<LoggedProcess> {
        let switch = self.switch_command();
        let defaults = [["--switch-command", switch.as_str()], ["--max-pause", "60s"], ["--drain-timeout", "0s"]];
        let defaults = defaults.iter().filter(|[flag, _]| !words.contains(flag)).flatten();
        self.quoratectl(&["migrate"].iter().chain(words).chain(defaults).copied().collect::<Vec<_>>())
    }

    pub fn start_etcdctl(&self, url: &str, words: &[&str]) -> Result<LoggedProcess> {
        self.spawn(
            Command::new(&self.etcdctl)
                .args(["--endpoints", url, "--command-timeout=60s", "--dial-timeout=60s"])
                .args(words),
        )
    }

    /// Runs etcdctl with the space-separated arguments in `line`, and returns its output.
    pub async fn etcdctl(&self, url: &str, line: &str) -> Result<String> {
        self.start_etcdctl(url, &line.split(' ').collect::<Vec<_>>())?.exits_with(0, "").await
    }

    pub fn spawn(&self, command: &mut Command) -> Result<LoggedProcess> {
        let name = format!("process-{}.log", self.logs.fetch_add(1, Ordering::Relaxed));
        LoggedProcess::spawn(command, self.quorate.dir().join(name))
    }
}

/// A process whose output goes to a file. Dropping this value kills the process.
#[derive(Debug)]
pub struct LoggedProcess {
    child: Child,
    log: PathBuf,
    name: String,
}

impl LoggedProcess {
    pub fn spawn(command: &mut Command, log: PathBuf) -> Result<LoggedProcess> {
        let file = File::options().create(true).append(true).open(&log)?;
        let name = format!("{:?}", command.as_std().get_args().take(6).collect::<Vec<_>>());
        let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).kill_on_drop(true).spawn();
        Ok(LoggedProcess { child: child.with_context(|| format!("cannot start {name}"))?, log, name })
    }

    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("the process has exited")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Kills the children of this process, but not the process itself.
    pub fn kill_children(&self) -> Result<()> {
        for thread in std::fs::read_dir(format!("/proc/{}/task", self.child.id().context("the process has exited")?))? {
            let children = std::fs::read_to_string(thread?.path().join("children")).unwrap_or_default();
            for pid in children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
                kill_process(pid, Signal::KILL)?;
            }
        }
        Ok(())
    }

    pub async fn wait(&mut self) -> Result<ExitStatus> {
        let status = tokio::time::timeout(HANG_LIMIT, self.child.wait()).await;
        Ok(status.with_context(|| format!("{} does not exit:\n{}", self.name, self.output()))??)
    }

    /// Waits for the process to exit, checks that its exit status is `code` and that its output contains `text`, and
    /// returns the output.
    pub async fn exits_with(mut self, code: i32, text: &str) -> Result<String> {
        let (status, output) = (self.wait().await?, self.output());
        let is_expected = status.code() == Some(code) && output.contains(text);
        ensure!(
            is_expected,
            "{} should exit with {code} and print {text:?}, but ended with {status}:\n{output}",
            self.name
        );
        Ok(output)
    }

    pub async fn prints(&mut self, text: &str) -> Result<()> {
        let has_stopped = async || {
            ensure!(self.output().contains(text) || !self.is_running(), "{} has printed:\n{}", self.name, self.tail());
            Ok(())
        };
        poll::until(text, HANG_LIMIT, POLL, has_stopped).await?;
        ensure!(self.output().contains(text), "{} exited without printing {text:?}:\n{}", self.name, self.tail());
        Ok(())
    }

    fn tail(&self) -> String {
        let output = self.output();
        let lines: Vec<&str> = output.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}
