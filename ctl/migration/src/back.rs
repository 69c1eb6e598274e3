//! The commands `migrate sync`, which replays Quorate's writes to etcd, and `migrate back`, which makes etcd the primary again.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_follower::{FollowError, FollowReason, ReplicaCall};
use quorate_process::note;
use quorate_proto::quorate::v1::replica_demote_request::Successor;
use quorate_proto::quorate::v1::{ReplicaDemoteRequest, ReplicaFollowRequest};
use tokio::time::{sleep, timeout};

use crate::check::{Relation, check};
use crate::fence;
use crate::guard::Guard;
use crate::migration::{Migration, MigrationResult, ProgressNotes, is_transient};
use crate::recovery::{MigrationStep, Unfinished, open_etcd, settle_demotion};
use crate::renewals::RenewalMonitor;
use crate::store::ClusterKind;
use crate::switch::switch_clients;
use crate::sync::EtcdSync;

/// The number of revisions by which etcd may be behind when Quorate is demoted. It is small because writes are paused while this
/// backlog is replayed. After [`CATCH_UP_STEPS`] replay steps, the revisions that arrive during a step are no longer counted, so that a
/// high write rate cannot block the migration back to etcd.
const BACKLOG_MAX: i64 = 20;
const CATCH_UP_STEPS: usize = 100;
/// If the backlog exceeds this many revisions, the user is advised to reduce the write rate. etcd replays one revision at a time, so it
/// can be slower than Quorate.
const BACKLOG_HIGH: i64 = 5_000;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Adds recovery instructions to an error if the error means that etcd can no longer be kept in sync.
fn with_remedy(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(FollowError { reason: FollowReason::LogGap | FollowReason::Diverged, message }) => {
            anyhow::anyhow!(
                "{message}. To migrate back, restore a snapshot of Quorate into a new etcd, and use that etcd as the source"
            )
        }
        _ => error,
    }
}

impl Migration {
    /// Replays Quorate's writes to etcd until a migration back to etcd is committed or the replay fails. It first compares every key in
    /// both clusters, unless `is_compared` is true. The caller passes true directly after the migration, which has already made that
    /// comparison.
    pub async fn keep_in_step(
        &self,
        guard: &mut Guard,
        monitor: Option<RenewalMonitor>,
        is_compared: bool,
    ) -> Result<MigrationResult> {
        match check(&self.clusters).await?.relation {
            Relation::Promoted | Relation::Unrelated | Relation::MovingBack => {}
            Relation::Empty | Relation::Following | Relation::Occupied => {
                bail!("the Quorate cluster is empty or is not a primary, so etcd cannot follow it: run `migrate` first")
            }
        }
        let mut sync = EtcdSync::start(self, monitor).await.map_err(with_remedy)?;
        if !is_compared {
            sync.compare().await.map_err(with_remedy)?;
        }
        let mut notes = ProgressNotes::every(Duration::from_secs(30));
        while step(&mut sync, guard, &mut notes).await?.is_some() {
            sync.wait_for_changes().await;
        }
        guard.reduce_to(Unfinished::default()).await;
        Ok(MigrationResult::new("etcd is the primary again, so it is no longer synchronized from Quorate."))
    }

    pub async fn move_back(&self, guard: &mut Guard) -> Result<MigrationResult> {
        let (clusters, quorate) = (&self.clusters, &self.clusters.quorate);
        let checked = check(clusters).await?;
        let has_moved = match checked.relation {
            Relation::Promoted | Relation::Unrelated => false,
            Relation::MovingBack => settle_demotion(clusters).await?.is_some(),
            Relation::Following => true,
            Relation::Empty | Relation::Occupied => {
                bail!("the Quorate cluster is empty or is not a primary, so it cannot be migrated back")
            }
        };
        if has_moved {
            fence::cancel_cutovers(clusters).await?;
            open_etcd(clusters).await?;
            switch_clients(self.options.switch_command.as_deref(), ClusterKind::Etcd).await?;
            return Ok(MigrationResult::new("etcd is already the primary."));
        }
        let mut sync = EtcdSync::start(self, None).await.map_err(with_remedy)?;
        sync.compare().await.map_err(with_remedy)?;
        guard.start().await?;
        let mut notes = ProgressNotes::every(Duration::from_secs(2));
        for steps in 0.. {
            let backlog = step(&mut sync, guard, &mut notes)
                .await?
                .context("another command has already migrated back to etcd")?;
            if backlog <= BACKLOG_MAX && sync.has_current_users().await? && fence::fences(clusters).await?.is_empty() {
                // Measure the backlog again. A step that copies the users has to download snapshots, and Quorate may have moved far
                // ahead during that time.
                let current_backlog = quorate.status().await?.revision - sync.revision();
                if current_backlog <= BACKLOG_MAX || steps >= CATCH_UP_STEPS {
                    break;
                }
            }
            sync.wait_for_changes().await;
        }

        let primary_since = Some(quorate.status().await?.primary_since);
        guard.announce(MigrationStep::Demoting).await?;
        let paused_at = Instant::now();
        let demote = ReplicaDemoteRequest {
            successor: Some(Successor::Etcd(true)),
            leave_registers: self.options.leave_registers,
            primary_since,
        };
        let drain = async {
            let revision = quorate.send(ReplicaCall::Demote(demote)).await?.revision;
            sync.finish(revision).await.map(|()| revision)
        };
        let revision =
            timeout(self.options.max_pause, drain).await.map_err(|_| self.pause_exceeded())?.map_err(with_remedy)?;
        let attach = ReplicaFollowRequest {
            source: Some(clusters.etcd.as_source()),
            source_name: clusters.etcd.name.clone(),
            etcd_revision: revision,
            ..ReplicaFollowRequest::default()
        };
        let attached = quorate.send(ReplicaCall::Follow(attach)).await;
        // Check the cluster's status instead of the call's result, because the call may have taken effect despite an error.
        let has_moved = settle_demotion(clusters).await?.is_some();
        ensure!(
            has_moved,
            "Quorate was not attached to etcd: {}",
            attached.err().map(|error| error.message).unwrap_or_default()
        );
        // Stop renewing leases, because the clients now renew them on etcd.
        drop(sync);
        self.complete(guard, ClusterKind::Etcd, revision, paused_at).await
    }
}

/// Runs one replay step, and retries after transient errors. Returns how many revisions etcd is behind, or `None` if etcd is the
/// primary.
async fn step(sync: &mut EtcdSync<'_>, guard: &mut Guard, notes: &mut ProgressNotes) -> Result<Option<i64>> {
    loop {
        match Box::pin(sync.step(guard)).await {
            Ok(None) => return Ok(None),
            Ok(Some(latest)) => {
                let (revision, backlog) = (sync.revision(), (latest - sync.revision()).max(0));
                let remedy = if backlog > BACKLOG_HIGH {
                    ". If this lag does not decrease, reduce the rate of writes"
                } else {
                    ""
                };
                notes.note(|| format!("etcd is at revision {revision}, {backlog} behind Quorate{remedy}"));
                return Ok(Some(backlog));
            }
            Err(error) if is_transient(&error) => note(&format!("retrying: {error}")),
            Err(error) => return Err(with_remedy(error)),
        }
        sleep(RETRY_DELAY).await;
    }
}
