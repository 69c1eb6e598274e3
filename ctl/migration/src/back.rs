//! The actions that keep etcd in step with Quorate, and that make etcd the primary again.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_cutover::{EtcdSite, MarkKind, etcd_full};
use quorate_follower::{FollowReason, ReplicaCall};
use quorate_process::note;
use quorate_proto::quorate::v1::replica_demote_request::Successor;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_proto::quorate::v1::{ReplicaDemoteRequest, ReplicaFollowRequest};

use crate::lapsed;
use crate::marks::REPLAY_LEASE;
use crate::migration::MigrationRun;
use crate::store::{ClusterConnection, Clusters};
use crate::sync::EtcdSync;

/// The number of revisions by which etcd may be behind when Quorate is demoted. It is small because writes are paused
/// while this backlog is replayed. After [`CATCH_UP_STEPS`] replay steps, the revisions that arrive during a step are
/// no longer counted, so that a high write rate cannot block the migration back to etcd.
const BACKLOG_MAX: i64 = 20;
const CATCH_UP_STEPS: usize = 100;
/// If the backlog exceeds this many revisions, the user is advised to reduce the write rate. etcd replays one revision
/// at a time, so it can be slower than Quorate.
const BACKLOG_HIGH: i64 = 1_000;
/// How long the replay continues before the marks on etcd are observed again.
const REPLAY_TIME: Duration = Duration::from_secs(1);
const NOT_COMPARED: &str = "the clusters have not been compared";

fn is_replayed(etcd: &EtcdSite) -> bool {
    etcd.has_replayer && !etcd.has(MarkKind::Fence)
}

impl MigrationRun<'_> {
    pub async fn compare(&mut self, etcd: &EtcdSite) -> Result<()> {
        if !is_replayed(etcd) {
            self.watch_leases(true);
        }
        // etcd 3.5 does not report its quota. The replay then fails instead.
        let member = self.migration.clusters.etcd.member_status().await?;
        ensure!(!etcd.is_full || member.db_size_quota <= 0 || member.db_size < member.db_size_quota, etcd_full());
        let sync = EtcdSync::start(&self.migration.clusters).await?;
        sync.compare().await?;
        self.sync = Some(sync);
        self.guard.start().await
    }

    pub async fn prepare_etcd(&mut self) -> Result<()> {
        self.watch_leases(true);
        lapsed::revive_leases(&self.migration.clusters.etcd, &self.migration.etcd_config).await?;
        if !self.is_drained {
            self.wait_for_renewals_to_end(true).await;
        }
        let sync = self.sync.as_mut().context(NOT_COMPARED)?;
        sync.copy_users(true).await?;
        (self.attempt.needs_fence, self.attempt.is_caught_up) = (sync.needs_fence(), false);
        Ok(())
    }

    pub async fn copy_logins(&mut self) -> Result<()> {
        note("fenced etcd to copy a change of its administrators");
        let (sync, config) = (self.sync.as_mut().context(NOT_COMPARED)?, &self.migration.etcd_config);
        let copied = async {
            sync.copy_held_users().await?;
            // Log in again, because a token can outlive its password.
            ClusterConnection::etcd(config).await?.roles().await
        };
        match copied.await {
            Err(error) if error.reason == FollowReason::AccessDenied => bail!(
                "etcd now has Quorate's users and passwords, and no longer accepts this command's login: run the command again, with \
                 the new credentials in --source-user"
            ),
            result => Ok(result.map(drop)?),
        }
    }

    /// Replays or verifies Quorate's writes until the next decision is due.
    pub async fn replay(&mut self, etcd: &EtcdSite, is_moving_back: bool) -> Result<()> {
        let (started, clusters) = (Instant::now(), &self.migration.clusters);
        if self.attempt.writes_to(etcd) {
            self.watch_leases(true);
            // If the renewal fails, the next decision takes the lease again.
            let _ = clusters.etcd.with_timeout(REPLAY_TIME).renew(&[REPLAY_LEASE]).await;
        } else if is_replayed(etcd) {
            // The other process would take the renewals of this one for a client's.
            self.monitor = None;
        }
        let sync = self.sync.as_mut().context(NOT_COMPARED)?;
        while let Some(before) = Box::pin(sync.step()).await? {
            self.replay_steps += 1;
            let (revision, latest) = (sync.revision(), clusters.quorate.status().await?.revision);
            let backlog = (latest - revision).max(0);
            let remedy =
                if backlog > BACKLOG_HIGH { ". If this lag does not decrease, reduce the rate of writes" } else { "" };
            let interval = Duration::from_secs(if is_moving_back { 2 } else { 30 });
            self.notes.note(interval, || format!("etcd is at revision {revision}, {backlog} behind Quorate{remedy}"));
            let target = if self.replay_steps > CATCH_UP_STEPS { before } else { latest };
            self.attempt.needs_fence = sync.needs_fence();
            self.attempt.is_caught_up =
                is_moving_back && target - revision <= BACKLOG_MAX && sync.has_current_users().await?;
            if self.attempt.is_caught_up || !is_replayed(etcd) || started.elapsed() >= REPLAY_TIME {
                break;
            }
            sync.wait_for_changes().await;
        }
        Ok(())
    }

    pub async fn demote(&mut self, primary_since: u64) -> Result<()> {
        let request = ReplicaDemoteRequest {
            successor: Some(Successor::Etcd(true)),
            leave_registers: self.migration.options.leave_registers,
            primary_since: Some(primary_since),
        };
        self.last_revision = self.migration.clusters.quorate.send(ReplicaCall::Demote(request)).await?.revision;
        Ok(())
    }

    pub async fn drain_back(&mut self) -> Result<()> {
        self.sync.as_mut().context(NOT_COMPARED)?.finish(self.last_revision).await
    }

    pub async fn hand_back(&mut self) -> Result<()> {
        let clusters @ Clusters { quorate, .. } = &self.migration.clusters;
        let request = ReplicaFollowRequest { etcd_revision: self.last_revision, ..clusters.follow_request() };
        match quorate.send(ReplicaCall::Follow(request)).await {
            // The call may have taken effect despite the error.
            Err(error) if !quorate.status().await.is_ok_and(|status| status.role() == Role::Replica) => {
                Err(error.into())
            }
            _ => Ok(()),
        }
    }
}
