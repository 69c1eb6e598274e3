//! Tests an upgrade with authentication enabled, including restores and alarms while members run
//! different releases.
//!
//! These operations interrupt other clients, so they run on a separate cluster.

use std::path::Path;

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{alarm_request::AlarmAction, maintenance_client::MaintenanceClient};
use tonic::Code;

use super::cluster::MixedCluster;
use super::rolling::{RollingArgs, audit};
use super::{CURRENT_VERSION, PREVIOUS_VERSION, contents, eventually, lease_owners, origins, users};
use crate::members::Program;

const USER: &str = "shop";
const ALLOWED_KEY: &str = "shop/key";
/// `NEW` is the index of the member that is upgraded first. `OLD` is the index of the member that is upgraded last.
const NEW: usize = 0;
const OLD: usize = 2;

pub struct AuthenticatedUpgrade<'a> {
    cluster: MixedCluster,
    old: &'a Program,
    new: &'a Program,
    /// Directory with the current tools.
    programs: &'a Path,
}

impl<'a> AuthenticatedUpgrade<'a> {
    /// Enables authentication under the previous release, and upgrades one member.
    pub async fn start(args: &'a RollingArgs, old: &'a Program, new: &'a Program) -> Result<Self> {
        let mut cluster = MixedCluster::launch(args.work.join("authenticated"), 0, &[old; 3]).await?;
        cluster.expect_version(PREVIOUS_VERSION).await?;
        let root = cluster.connect_as_root(OLD).await?;
        for name in [users::ROOT, USER] {
            users::add(&root, name, true).await?;
        }
        users::enable(&root).await?;
        cluster.roll(&[NEW], new).await?;
        Ok(AuthenticatedUpgrade { cluster, old, new, programs: &args.programs })
    }

    pub async fn permissions(&self) -> Result<String> {
        for (leader, follower) in [(NEW, OLD), (OLD, NEW)] {
            self.cluster.elect(leader).await?;
            let (root, token) = (self.cluster.connect_as_root(follower).await?, self.login(follower).await?);
            self.expect_everywhere(&token, ALLOWED_KEY, Code::Ok).await?;
            self.expect_everywhere(&token, "other/key", Code::PermissionDenied).await?;
            users::revoke(&root, USER).await?;
            self.expect_everywhere(&token, ALLOWED_KEY, Code::PermissionDenied).await?;
            users::grant(&root, USER).await?;
            users::reset_password(&root, USER).await?;
            self.expect_everywhere(&token, ALLOWED_KEY, Code::Unauthenticated).await?;
            audit(&self.cluster, leader).await?;
        }
        Ok(String::new())
    }

    pub async fn restores(&self) -> Result<String> {
        let file = self.cluster.dir.join("backup.db");
        let saved = contents::of_cluster(&self.cluster).await?;
        self.cluster.backup(self.programs, &["save"], &file).await?;
        for (leader, follower) in [(NEW, OLD), (OLD, NEW)] {
            self.cluster.elect(leader).await?;
            users::remove(&self.cluster.connect_as_root(leader).await?, USER).await?;
            let token = users::login(&self.cluster.connect(follower).await?, users::ROOT).await?;
            let before = self.cluster.status(leader).await?.revision;
            self.cluster.backup(self.programs, &["restore", "--overwrite", "--add-users"], &file).await?;
            ensure!(
                contents::of_cluster(&self.cluster).await? == saved,
                "the restored keys or users differ from those that were backed up"
            );
            ensure!(self.cluster.status(leader).await?.revision > before, "the restore did not raise the revision");
            self.expect_everywhere(&token, ALLOWED_KEY, Code::Unauthenticated).await?;
            self.expect_everywhere(&self.login(leader).await?, ALLOWED_KEY, Code::Ok).await?;
            audit(&self.cluster, leader).await?;
        }
        Ok(String::new())
    }

    pub async fn corruption_alarm(&self) -> Result<String> {
        let token = self.login(OLD).await?;
        for (raises, disarms) in [(NEW, OLD), (OLD, NEW)] {
            set_corruption_alarm(&self.cluster, raises, AlarmAction::Activate).await?;
            self.expect_everywhere(&token, ALLOWED_KEY, Code::DataLoss).await?;
            set_corruption_alarm(&self.cluster, disarms, AlarmAction::Deactivate).await?;
            self.expect_everywhere(&token, ALLOWED_KEY, Code::Ok).await?;
        }
        Ok(String::new())
    }

    /// Checks that all members have one founding ID, and that they name the administrator of a write through either
    /// release.
    pub async fn origins(&self) -> Result<String> {
        let expected = self.founding_id(OLD).await?;
        for (writer, reader, key) in [(NEW, OLD, "named/by-new"), (OLD, NEW, "named/by-old")] {
            origins::put_as_administrator(&self.cluster.connect_as_root(writer).await?, key).await?;
            origins::expect_administrator(&self.cluster.connect_as_root(reader).await?, key).await?;
            ensure!(self.founding_id(reader).await? == expected, "m{reader} has another founding ID than m{OLD}");
        }
        Ok(format!("founding ID {expected}"))
    }

    /// Checks that each release protects a session that a user has claimed through the other.
    pub async fn lease_owners(&self) -> Result<String> {
        const OTHER_USER: &str = "blog";
        users::add(&self.cluster.connect_as_root(NEW).await?, OTHER_USER, true).await?;
        for (writer, other, lease) in [(NEW, OLD, 0x1001), (OLD, NEW, 0x1002)] {
            let (admin, client) = (self.cluster.connect_as_root(writer).await?, self.cluster.connect(writer).await?);
            lease_owners::claim_session(&admin, &client, lease, USER).await?;
            self.cluster.catch_up(other).await?;
            lease_owners::expect_protected_from(&self.cluster.connect(other).await?, lease, OTHER_USER).await?;
        }
        audit(&self.cluster, OLD).await?;
        Ok(String::new())
    }

    async fn founding_id(&self, at: usize) -> Result<String> {
        eventually("a founding ID", async || origins::founding_id(&self.cluster.connect_as_root(at).await?).await).await
    }

    /// Checks that an auth token issued by the current build survives a rollback, and that a token issued by the
    /// previous release survives the whole upgrade.
    pub async fn roll_back_and_upgrade(mut self) -> Result<String> {
        let token = self.login(NEW).await?;
        self.cluster.roll(&[NEW], self.old).await?;
        self.expect_everywhere(&token, ALLOWED_KEY, Code::Ok).await?;
        let (token, before) = (self.login(OLD).await?, contents::of_cluster(&self.cluster).await?);
        self.cluster.roll(&[0, 1, 2], self.new).await?;
        self.cluster.expect_version(CURRENT_VERSION).await?;
        self.expect_everywhere(&token, ALLOWED_KEY, Code::Ok).await?;
        ensure!(contents::of_cluster(&self.cluster).await? == before, "the upgrade changed keys or users");
        audit(&self.cluster, OLD).await?;
        self.cluster.members.end().await;
        Ok(String::new())
    }

    async fn login(&self, at: usize) -> Result<String> {
        eventually("a login", async || users::login(&self.cluster.connect(at).await?, USER).await).await
    }

    async fn expect_everywhere(&self, token: &str, key: &str, expected: Code) -> Result<()> {
        for at in 0..3 {
            self.cluster.catch_up(at).await?;
            users::expect_put(&self.cluster.connect(at).await?, token, key, expected).await?;
        }
        Ok(())
    }
}

/// Raises or disarms the CORRUPT alarm of the first member, through the member `at`.
pub async fn set_corruption_alarm(cluster: &MixedCluster, at: usize, action: AlarmAction) -> Result<()> {
    let member_id = cluster.status(0).await?.member_id;
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm: pb::AlarmType::Corrupt.into() };
    let alarms = MaintenanceClient::new(cluster.connect_as_root(at).await?).alarm(request).await?.into_inner().alarms;
    ensure!(alarms.len() == 1, "{action:?} returned the alarms {alarms:?}");
    Ok(())
}
