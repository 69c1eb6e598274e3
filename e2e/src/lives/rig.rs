//! Three machines whose processes, data directories, addresses and links the explorer controls.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use quorate_proto::admin::v1::admin_client::AdminClient;
use quorate_proto::admin::v1::{ActivateRequest, StatusRequest};
use quorate_testbed::{LOOPBACK, MemberPorts, TcpProxy, TestbedMember, copy_directory, initial_cluster, program};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::chaos::members::channel;
use crate::poll;

pub const MEMBERS: usize = 3;
const ACTIVATION_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlagStyle {
    /// The first member lists only itself. Each later member lists its predecessors and joins them.
    Kubeadm,
    /// Like `Kubeadm` until the cluster has grown. `kubeadm upgrade` then leaves every member with a list of only
    /// itself.
    UpgradedKubeadm,
    /// Every member lists all three, and would start a new cluster.
    Static,
    /// Like `Kubeadm`, with a token, an activation of the first member, and join URLs for the others.
    Operator,
}

pub struct LifeRig {
    pub style: FlagStyle,
    pub members: Vec<TestbedMember>,
    /// The copies of each member's data directory, oldest first.
    pub copies: [Vec<PathBuf>; MEMBERS],
    /// The peers reach each member through its relay. Every relay has an IP address of its own, by which a partition
    /// recognizes callers.
    relays: Vec<TcpProxy>,
    /// Whether the operator has replaced its first member, whose successor joins like any other.
    is_seed_replaced: bool,
    pub has_grown: bool,
    log_marks: [u64; MEMBERS],
    /// The second byte of the relays' addresses, which keeps concurrent runs apart.
    network: u8,
    numbers_used: u8,
    dir: TempDir,
}

impl LifeRig {
    pub async fn new(node: &Path, style: FlagStyle, seed: u64) -> Result<LifeRig> {
        let dir = tempfile::tempdir()?;
        let member = |at| TestbedMember::new(node, dir.path(), &format!("m{at}"), LOOPBACK, MemberPorts::free());
        let mut rig = LifeRig {
            style,
            members: (0..MEMBERS).map(member).collect(),
            copies: Default::default(),
            relays: Vec::new(),
            is_seed_replaced: false,
            has_grown: false,
            log_marks: [0; MEMBERS],
            network: u8::try_from(1 + seed % 250)?,
            numbers_used: 0,
            dir,
        };
        for at in 0..MEMBERS {
            let relay = rig.new_relay(at).await?;
            rig.relays.push(relay);
        }
        Ok(rig)
    }

    async fn new_relay(&mut self, at: usize) -> Result<TcpProxy> {
        self.numbers_used += 1;
        let (host, port) = (Ipv4Addr::new(127, self.network, 0, self.numbers_used), self.members[at].ports.peer);
        let relay = TcpProxy::start_routed(host.into(), move || vec![port]).await?;
        self.members[at].peer_url = relay.url();
        Ok(relay)
    }

    /// Starts or restarts a member with its usual flags.
    pub fn start(&mut self, at: usize) -> Result<()> {
        self.start_with(at, &[])
    }

    /// Like [`LifeRig::start`], with flags that override the usual ones.
    pub fn start_with(&mut self, at: usize, extra: &[String]) -> Result<()> {
        let is_upgraded = self.style == FlagStyle::UpgradedKubeadm && self.has_grown;
        let is_first = is_upgraded || (at == 0 && !self.is_seed_replaced);
        let listed = if self.style == FlagStyle::Static || (at == 0 && !is_first) { MEMBERS } else { at + 1 };
        let mut flags = vec!["--log-segment-bytes=1048576".to_owned()];
        if self.style != FlagStyle::Static && !is_first {
            flags.push("--initial-cluster-state=existing".to_owned());
        }
        if self.style == FlagStyle::Operator {
            let all: Vec<&str> = self.members.iter().map(|member| member.peer_url.as_str()).collect();
            flags.push("--initial-cluster-token=lives".to_owned());
            flags.push(if is_first {
                "--await-activation".to_owned()
            } else {
                format!("--join-urls={}", all.join(","))
            });
        }
        let initial = initial_cluster(&self.members[if is_upgraded { at } else { 0 }..listed]);
        let member = &mut self.members[at];
        member.kill();
        member.set_flags(&initial, flags.iter().chain(extra));
        member.spawn(|command| command)
    }

    /// Starts a member with the flags that `member add` printed. Its next restart has its usual flags again.
    pub fn rejoin(&mut self, at: usize, printed: &[String]) -> Result<()> {
        self.is_seed_replaced |= at == 0 && self.style == FlagStyle::Operator;
        // The member listens behind its relay.
        let flags: Vec<String> = printed.iter().filter(|flag| !flag.starts_with("--listen-")).cloned().collect();
        self.start_with(at, &flags)
    }

    /// Restarts the processes that have exited, with the flags that they had.
    pub fn supervise(&mut self) -> Result<()> {
        for member in &mut self.members {
            if member.try_ended()?.is_some() {
                member.spawn(|command| command)?;
            }
        }
        Ok(())
    }

    pub async fn activate(&self) -> Result<()> {
        if self.style != FlagStyle::Operator {
            return Ok(());
        }
        poll::until("the activation", ACTIVATION_LIMIT, Duration::from_millis(50), async || {
            let mut admin = AdminClient::new(channel(&self.members[0].admin_url, ACTIVATION_LIMIT).await?);
            let cluster_id = admin.status(StatusRequest {}).await?.into_inner().cluster_id;
            Ok(admin.activate(ActivateRequest { cluster_id }).await.map(drop)?)
        })
        .await
    }

    pub fn signal(&self, at: usize, signal: Signal) {
        // The process may have just exited.
        let _ = self.members[at].signal(signal);
    }

    /// Cuts the links between one member and the others, or restores all links.
    pub fn isolate(&self, member: Option<usize>) {
        for (at, relay) in self.relays.iter().enumerate() {
            let caller = |cut: usize| if cut == at { String::new() } else { self.members[cut].peer_url.clone() };
            relay.cut_callers(member.map(caller).into_iter().collect());
        }
    }

    pub async fn move_address(&mut self, at: usize) -> Result<()> {
        self.relays[at] = self.new_relay(at).await?;
        self.start(at)
    }

    /// Copies a member's data directory while the member is frozen, as a volume snapshot does.
    pub fn copy(&mut self, at: usize) -> Result<()> {
        self.numbers_used += 1;
        let copy = self.dir.path().join(format!("copy-{}-of-m{at}", self.numbers_used));
        self.signal(at, Signal::STOP);
        std::thread::sleep(Duration::from_millis(20));
        let copied = copy_directory(&self.members[at].data_dir, &copy);
        self.signal(at, Signal::CONT);
        self.copies[at].push(copy);
        Ok(copied?)
    }

    /// Kills a member, and replaces its data directory with a copy or with nothing.
    pub fn replace_directory(&mut self, at: usize, copy: Option<&Path>) -> Result<()> {
        self.members[at].kill();
        self.mark_log(at);
        std::fs::remove_dir_all(&self.members[at].data_dir)?;
        Ok(copy.map_or(Ok(()), |copy| copy_directory(copy, &self.members[at].data_dir))?)
    }

    pub fn mark_log(&mut self, at: usize) {
        self.log_marks[at] = self.members[at].log_bytes();
    }

    pub fn log_since_mark(&self, at: usize) -> String {
        self.members[at].log_since(self.log_marks[at])
    }

    /// Keeps the logs and data directories for inspection, and returns where they are.
    pub fn keep_files(&mut self) -> &Path {
        self.dir.disable_cleanup(true);
        self.dir.path()
    }

    /// Returns whether the command succeeded, and its output or error.
    pub async fn quoratectl(&self, via: usize, command: &str) -> Result<(bool, String)> {
        let mut process = tokio::process::Command::new(program("quoratectl"));
        let output =
            process.args(["--endpoints", &self.members[via].client_url]).args(command.split(' ')).output().await?;
        let text = if output.status.success() { &output.stdout } else { &output.stderr };
        Ok((output.status.success(), String::from_utf8_lossy(text).trim().to_owned()))
    }
}
