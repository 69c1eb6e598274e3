//! Tests the current build in a cluster whose version is below the floor.
//!
//! The old members run the previous release under a hold. They then announce and speak the older version.

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb::kv_client::KvClient;

use super::cluster::{MixedCluster, node};
use super::patterns::put;
use super::rolling::{RollingArgs, audit};
use super::{CURRENT_VERSION, OLD_VERSION, PREVIOUS_VERSION, contents, eventually};
use crate::members::Program;

const REMEDY: &str = "start the new one with its previous release again";

pub struct ClusterBelowFloor<'a> {
    cluster: MixedCluster,
    /// The previous release, held below the floor.
    old: Program,
    previous: &'a Program,
    current: &'a Program,
    /// The acknowledged keys, in ascending order.
    written: Vec<String>,
}

impl<'a> ClusterBelowFloor<'a> {
    pub async fn start(args: &RollingArgs, previous: &'a Program, current: &'a Program) -> Result<Self> {
        let old = node(&args.previous, &["--max-cluster-version", OLD_VERSION]);
        let cluster = MixedCluster::launch(args.work.join("below-floor"), 0, &[&old; 3]).await?;
        cluster.expect_version(OLD_VERSION).await?;
        Ok(ClusterBelowFloor { cluster, old, previous, current, written: Vec::new() })
    }

    /// Begins a rolling upgrade by mistake. The new member names the remedy, and can return to the old program.
    pub async fn upgrade_one_member(&mut self) -> Result<String> {
        self.write(0).await?;
        self.cluster.stop(0).await?;
        self.cluster.start(0, self.current)?;
        self.expect_refusal(0, 1).await?;
        self.write(1).await?;
        let (alone, serving) = (self.cluster.status(0).await?, self.cluster.status(1).await?);
        ensure!(!alone.ready && alone.last_index < serving.last_index, "the new member follows old ones: {alone:?}");
        self.cluster.roll(&[0], &self.old).await?;
        self.cluster.expect_version(OLD_VERSION).await?;
        self.expect_written(0).await
    }

    /// The previous release does not raise the version while a member is absent, so a new follower does not serve.
    pub async fn follow_a_previous_leader(&mut self) -> Result<String> {
        self.cluster.stop(2).await?;
        self.cluster.stop(0).await?;
        self.cluster.start(0, self.previous)?;
        self.write(0).await?;
        // The third member has missed that write, so it cannot be elected.
        self.cluster.stop(1).await?;
        self.cluster.start(2, self.current)?;
        self.write(0).await?;
        eventually("the new member to explain why it does not serve", async || {
            let (code, why) = self.cluster.http_get(2, "/readyz").await?;
            ensure!(code == 503 && why.contains(&format!("the cluster is at version {OLD_VERSION}")), "{code}: {why}");
            Ok(())
        })
        .await?;
        Ok(String::new())
    }

    /// Starts a majority with the current build after a kill. The third member returns with the old program first.
    pub async fn restart_without_one(mut self) -> Result<String> {
        self.cluster.members.end().await;
        for at in [0, 2] {
            self.cluster.start(at, self.current)?;
        }
        self.write(2).await?;
        let version = self.cluster.status(2).await?.cluster_version;
        ensure!(version == PREVIOUS_VERSION, "a write was served at cluster version {version}");
        self.cluster.start(1, &self.old)?;
        self.expect_refusal(2, 1).await?;
        ensure!(self.cluster.status(1).await?.cluster_version != PREVIOUS_VERSION, "the old member received entries");
        self.cluster.roll(&[1], self.current).await?;
        self.cluster.expect_version(CURRENT_VERSION).await?;
        audit(&self.cluster, 1).await?;
        let result = self.expect_written(1).await;
        self.cluster.members.end().await;
        result
    }

    async fn write(&mut self, at: usize) -> Result<()> {
        let key = format!("key-{}", self.written.len());
        let request = put(&key, "value");
        eventually(&key, async || Ok(KvClient::new(self.cluster.connect(at).await?).put(request.clone()).await?))
            .await?;
        self.written.push(key);
        Ok(())
    }

    async fn expect_written(&self, at: usize) -> Result<String> {
        let stored = contents::all_keys(&self.cluster.connect(at).await?, 0).await?;
        ensure!(stored.iter().map(|kv| &kv.key).eq(&self.written), "m{at} has {stored:?}, not {:?}", self.written);
        Ok(format!("{} keys", stored.len()))
    }

    /// Waits until member `new` reports the remedy as a finding, and member `old` has it in its log.
    async fn expect_refusal(&self, new: usize, old: usize) -> Result<()> {
        eventually("both members to name the remedy", async || {
            let findings = self.cluster.status(new).await?.findings;
            let is_reported =
                findings.iter().any(|found| found.reason == "PeerRejected" && found.remedy.contains(REMEDY));
            ensure!(is_reported, "m{new} reports {findings:?}");
            let member = &self.cluster.members.list[old];
            ensure!(member.log_tail(20).contains(REMEDY), "{}", member.log_tail(20));
            Ok(())
        })
        .await
    }
}
