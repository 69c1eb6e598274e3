//! The actions that copy etcd's data and promote Quorate.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_follower::{FollowReason, ReplicaCall};
use quorate_process::note;
use quorate_proto::quorate::v1::ReplicaPromoteRequest;
use quorate_proto::quorate::v1::replica_promote_request::Proof;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_units::counted;
use tokio::time::sleep;

use crate::check::ensure_copy_fits;
use crate::compare::Comparison;
use crate::follower::EtcdFollower;
use crate::migration::{Migration, MigrationRun, ProgressNotes};
use crate::store;

const COPY_ATTEMPTS: usize = 5;
/// Before etcd is fenced, the migration repeatedly compares the keys that were written since the previous comparison.
/// It fences etcd once a comparison covers at most this many keys, or after [`ROUNDS_MAX`] comparisons.
const ROUND_KEYS_MAX: usize = 100;
const ROUNDS_MAX: usize = 10;

impl MigrationRun<'_> {
    pub async fn copy(&mut self, reseed: bool) -> Result<()> {
        note("copying etcd");
        let mut attempt = 1;
        let mut follower = loop {
            let error = match copy_and_compare(self.migration, reseed).await {
                Ok(follower) => break follower,
                Err(error) => error,
            };
            let needs_copy = matches!(error.reason, FollowReason::LogGap | FollowReason::Diverged);
            ensure!(reseed || !needs_copy, "{}. Pass --reseed to copy etcd again", error.message);
            if attempt == COPY_ATTEMPTS || !(needs_copy || error.is_transient()) {
                return Err(error.into());
            }
            note(&format!("retrying: {}", error.message));
            attempt += 1;
            sleep(Duration::from_secs(1)).await;
        };
        // Start the guard process only after the copy, because the guard logs in to Quorate as a user that is copied
        // from etcd.
        self.guard.start().await?;
        follower.refresh().await?;
        for _ in 0..ROUNDS_MAX {
            follower.step().await?;
            if follower.compare_written().await? <= ROUND_KEYS_MAX {
                break;
            }
        }
        self.follower = Some(follower);
        ensure_copy_fits(&self.migration.clusters.quorate).await
    }

    pub async fn drain(&mut self) -> Result<()> {
        self.last_revision = self.follower.as_mut().context("etcd has not been copied")?.finish().await?;
        Ok(())
    }

    pub async fn promote(&mut self) -> Result<()> {
        let quorate = &self.migration.clusters.quorate;
        let request = ReplicaPromoteRequest {
            proof: Some(Proof::EtcdRevision(self.last_revision)),
            cutover: self.attempt.cutover,
        };
        match quorate.with_timeout(self.migration.options.max_pause).send(ReplicaCall::Promote(request)).await {
            // The call may have taken effect despite the error.
            Err(error) if !quorate.status().await.is_ok_and(|status| status.role() == Role::Primary) => {
                Err(error.into())
            }
            _ => Ok(()),
        }
    }

    /// Covers what the fence does not stop on etcd: changes to users, and lease renewals. It ignores errors, because
    /// the switch command may have stopped etcd.
    pub async fn check_after_move(&mut self) {
        let clusters = &self.migration.clusters;
        if let Some(follower) = self.follower.take()
            && let Ok(now) = clusters.etcd.with_timeout(Duration::from_secs(1)).auth_version().await
            && now != follower.auth_version()
        {
            note("warning: users or roles were changed on etcd during the move: repeat that change on Quorate");
        }
        // A client may have renewed a lease on etcd after the promotion, but before the monitor first read its TTL.
        if let Ok((_, leases)) = clusters.quorate.status_with_leases().await {
            let _ = clusters.quorate.renew(&Vec::from_iter(leases.into_keys())).await;
        }
    }
}

/// Copies etcd's data and compares every key, while etcd continues to serve clients.
async fn copy_and_compare(migration: &Migration, reseed: bool) -> store::Result<EtcdFollower<'_>> {
    let Migration { clusters, progress, .. } = migration;
    let mut follower = EtcdFollower::start(clusters, reseed, progress).await?;
    note(&format!("following etcd from revision {}", progress.status().revision.max(follower.revision())));
    follower.step().await?;
    follower.record_written();
    let (mut comparison, mut notes) = (Comparison::new(), ProgressNotes::default());
    while !comparison.is_done() {
        follower.step().await?;
        follower.compare_page(&mut comparison).await?;
        let line =
            || format!("at revision {}, compared {} so far", follower.revision(), counted(comparison.compared, "key"));
        notes.note(Duration::from_secs(2), line);
    }
    note(&format!("compared all {}", counted(comparison.compared, "key")));
    Ok(follower)
}
