//! Starts, replaces and inspects the members of the large-store benchmark.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::{MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, StatusResponse};
use quorate_testbed::{LOOPBACK, MemberPorts, TestbedMember, initial_cluster};

use super::writer::count_keys;
use crate::bench::cluster::{peak_rss_bytes, reset_peak_rss};
use crate::members::{channel, status};
use crate::poll::until;

/// A generous timeout for each step, intended only to detect hangs.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(3_600);
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct LargeCluster {
    pub members: Vec<TestbedMember>,
    program: PathBuf,
    dir: PathBuf,
    flags: Vec<String>,
}

impl LargeCluster {
    /// Creates a cluster that has no members yet. Members will store their data under `dir`.
    pub fn new(program: PathBuf, dir: &Path, flags: Vec<String>) -> LargeCluster {
        LargeCluster { members: Vec::new(), program, dir: dir.to_owned(), flags }
    }

    fn member(&self, name: &str) -> TestbedMember {
        TestbedMember::new(&self.program, &self.dir, name, LOOPBACK, MemberPorts::free())
    }

    fn spawn(&mut self, at: usize, extra: &[String]) -> Result<()> {
        let initial = initial_cluster(&self.members);
        self.members[at].set_flags(&initial, self.flags.iter().chain(extra));
        self.members[at].spawn(|command| command)
    }

    /// Kills all members and deletes their data.
    pub fn destroy(&mut self) -> Result<()> {
        for mut member in std::mem::take(&mut self.members) {
            member.kill();
            std::fs::remove_dir_all(&member.data_dir)?;
        }
        Ok(())
    }

    /// Starts a new cluster. Each member's name is `prefix` followed by a number.
    pub async fn bootstrap(&mut self, prefix: &str, size: usize, extra: &[String]) -> Result<()> {
        self.members = (0..size).map(|number| self.member(&format!("{prefix}{number}"))).collect();
        (0..size).try_for_each(|at| self.spawn(at, extra))?;
        for at in 0..size {
            self.await_current(at).await?;
        }
        Ok(())
    }

    /// Waits until the member serves a linearizable read, which means that it has caught up.
    pub async fn await_current(&mut self, at: usize) -> Result<()> {
        let member = &mut self.members[at];
        let probe = async || -> Result<bool> {
            if member.try_ended()?.is_some() {
                return Ok(false);
            }
            count_keys(&member.client_url, "a".to_owned(), "b".to_owned()).await.map(|_| true)
        };
        let is_running = until("a member to catch up", STEP_TIMEOUT, POLL_INTERVAL, probe).await?;
        ensure!(is_running, "{} exited:\n{}", member.name, member.log_tail(10));
        Ok(())
    }

    /// Returns the index of the leader in `members`, and the leader's status.
    pub async fn leader(&self) -> Result<(usize, StatusResponse)> {
        let probe = async || -> Result<(usize, StatusResponse)> {
            for (at, member) in self.members.iter().enumerate() {
                let Ok(found) = status(&member.client_url).await else { continue };
                if member_id(&found) == found.leader {
                    return Ok((at, found));
                }
            }
            bail!("no member is the leader")
        };
        until("a leader", CALL_TIMEOUT, POLL_INTERVAL, probe).await
    }

    /// Removes the member at index `at`, and adds a new member as a learner by calling the member at index `via`.
    /// Returns once the new member is a voter.
    pub async fn replace(&mut self, at: usize, via: usize) -> Result<()> {
        let mut client = ClusterClient::new(channel(&self.members[via].client_url, CALL_TIMEOUT).await?);
        let id = member_id(&status(&self.members[at].client_url).await?);
        client.member_remove(MemberRemoveRequest { id }).await?;
        let new = self.member("replacement");
        // Keep the removed member's data until the end of the run, because deleting it would stall the disk that the
        // other members use.
        self.members[at] = new;
        let add = MemberAddRequest { peer_ur_ls: vec![self.members[at].peer_url.clone()], is_learner: true };
        let id = client.member_add(add).await?.into_inner().member.context("no member was added")?.id;
        self.spawn(at, &["--initial-cluster-state=existing".to_owned()])?;
        let promote = async || -> Result<()> {
            client.member_promote(MemberPromoteRequest { id }).await?;
            Ok(())
        };
        until("the learner to catch up", STEP_TIMEOUT, POLL_INTERVAL, promote).await?;
        self.await_current(at).await
    }

    fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(|member| member.pid().ok()).collect()
    }

    pub fn reset_peak_memory(&self) -> Result<()> {
        self.pids().into_iter().try_for_each(reset_peak_rss)
    }

    /// The highest resident memory of any member since the last [`LargeCluster::reset_peak_memory`], or since the
    /// member started.
    pub fn peak_memory_bytes(&self) -> Result<u64> {
        self.pids().iter().try_fold(0, |highest: u64, pid| Ok(highest.max(peak_rss_bytes(*pid)?)))
    }

    /// Whether any member has an open file whose path contains `part`.
    pub fn has_open_file(&self, part: &str) -> bool {
        let descriptors = self.pids().into_iter().filter_map(|pid| std::fs::read_dir(format!("/proc/{pid}/fd")).ok());
        let mut paths = descriptors.flatten().filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
        paths.any(|path| path.to_string_lossy().contains(part))
    }

    /// Waits until no member is writing a checkpoint or deleting an old checkpoint.
    pub async fn await_checkpoints(&self) -> Result<()> {
        let probe = async || -> Result<()> {
            ensure!(!self.has_open_file("checkpoint.tmp") && !self.has_open_file("(deleted)"), "a member is busy");
            Ok(())
        };
        until("checkpoints to finish", STEP_TIMEOUT, POLL_INTERVAL, probe).await
    }

    /// Returns the log index of each member's newest full checkpoint. The index is read from the name of the
    /// checkpoint's directory.
    pub fn full_checkpoints(&self) -> Vec<Option<u64>> {
        let newest = |member: &TestbedMember| {
            let entries = std::fs::read_dir(member.data_dir.join("snap")).ok()?;
            entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u64>().ok()).max()
        };
        self.members.iter().map(newest).collect()
    }
}

fn member_id(status: &StatusResponse) -> u64 {
    status.header.as_ref().map_or(0, |header| header.member_id)
}
