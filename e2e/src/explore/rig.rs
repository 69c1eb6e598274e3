//! The machines of one run, whose processes, data directories, addresses and links an explorer controls.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::Result;
use quorate_testbed::faults::{PeerRelays, ShiftedClock, SyscallTracer};
use quorate_testbed::{LOOPBACK, MemberPorts, TestbedMember, copy_directory, free_port, program};
use rustix::process::Signal;
use tempfile::TempDir;

/// How the members reach each other.
#[derive(Clone, Copy, Debug)]
pub enum PeerRouting {
    Direct,
    Relayed,
    /// Every relay has an IP address of its own with this second byte, which keeps concurrent runs apart.
    RelayedInNetwork(u8),
}

pub struct ExplorerRig {
    /// Declared before `members`, because a traced process cannot be reaped until its tracer has ended.
    pub tracer: Option<SyscallTracer>,
    pub members: Vec<TestbedMember>,
    pub relays: PeerRelays,
    /// Empty if the members use the clock of the machine.
    pub clocks: Vec<ShiftedClock>,
    pub dir: TempDir,
    routing: PeerRouting,
    log_marks: Vec<u64>,
    numbers_used: u8,
}

pub async fn quoratectl(connection: &[String], command: &str) -> Result<Output> {
    let mut process = tokio::process::Command::new(program("quoratectl"));
    process.args(connection).arg("--command-timeout=10s").args(command.split(' '));
    Ok(process.stdin(Stdio::null()).kill_on_drop(true).output().await?)
}

impl ExplorerRig {
    pub async fn new(node: &Path, size: usize, routing: PeerRouting) -> Result<ExplorerRig> {
        let dir = tempfile::tempdir()?;
        let member = |at| TestbedMember::new(node, dir.path(), &format!("m{at}"), LOOPBACK, MemberPorts::free());
        let (members, relays, log_marks) = ((0..size).map(member).collect(), PeerRelays::default(), vec![0; size]);
        let mut rig =
            ExplorerRig { tracer: None, members, relays, clocks: Vec::new(), dir, routing, log_marks, numbers_used: 0 };
        for at in 0..size {
            rig.change_address(at).await?;
        }
        Ok(rig)
    }

    /// Gives a member another peer address from its next start.
    pub async fn change_address(&mut self, at: usize) -> Result<()> {
        self.numbers_used += 1;
        let member = &mut self.members[at];
        let host = match self.routing {
            PeerRouting::Direct => {
                member.ports.peer = free_port();
                member.set_peer_address((Ipv4Addr::LOCALHOST, member.ports.peer).into());
                return Ok(());
            }
            PeerRouting::Relayed => Ipv4Addr::LOCALHOST,
            PeerRouting::RelayedInNetwork(network) => Ipv4Addr::new(127, network, 0, self.numbers_used),
        };
        self.relays.insert(at, member, host).await
    }

    /// Starts or restarts a member.
    pub fn start(&mut self, at: usize, initial_cluster: &str, flags: Vec<String>) -> Result<()> {
        self.members[at].kill();
        self.members[at].set_flags(initial_cluster, ["--log-segment-bytes=1048576".to_owned()].iter().chain(&flags));
        self.spawn(at)
    }

    fn spawn(&mut self, at: usize) -> Result<()> {
        self.members[at].spawn(|command| command.envs(self.clocks.get(at).map(ShiftedClock::env).unwrap_or_default()))
    }

    /// Restarts the processes that have exited, with the flags that they had.
    pub fn supervise(&mut self) -> Result<()> {
        for at in 0..self.members.len() {
            if self.members[at].try_ended()?.is_some() {
                self.spawn(at)?;
            }
        }
        Ok(())
    }

    pub fn signal(&self, at: usize, signal: Signal) {
        // The process may have just exited.
        let _ = self.members[at].signal(signal);
    }

    /// Copies a member's data directory while the member is frozen, as a volume snapshot does.
    pub fn copy(&mut self, at: usize) -> Result<PathBuf> {
        self.numbers_used += 1;
        let copy = self.dir.path().join(format!("copy-{}-of-m{at}", self.numbers_used));
        self.signal(at, Signal::STOP);
        std::thread::sleep(Duration::from_millis(20));
        let copied = copy_directory(&self.members[at].data_dir, &copy);
        self.signal(at, Signal::CONT);
        Ok(copied.map(|()| copy)?)
    }

    /// Kills a member, and replaces its data directory with a copy or with nothing.
    pub fn replace_directory(&mut self, at: usize, copy: Option<&Path>) -> Result<()> {
        self.members[at].kill();
        self.mark_log(at);
        if self.members[at].data_dir.exists() {
            std::fs::remove_dir_all(&self.members[at].data_dir)?;
        }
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
        let output = quoratectl(&[format!("--endpoints={}", self.members[via].client_url)], command).await?;
        let text = if output.status.success() { &output.stdout } else { &output.stderr };
        Ok((output.status.success(), String::from_utf8_lossy(text).trim().to_owned()))
    }
}
