//! The migration from etcd to Quorate, and the `migrate check` command.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use quorate_follower::{FollowReason, FollowerProgress, ReplicaCall};
use quorate_process::{note, size};
use quorate_proto::etcdserverpb::AuthUserListRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::quorate::v1::ReplicaPromoteRequest;
use quorate_proto::quorate::v1::replica_promote_request::Proof;
use quorate_proto::quorate::v1::replica_status::Halt;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::check::{Checked, Relation, check, ensure_can_replace, not_empty};
use crate::compare::Comparison;
use crate::fence::{self, CorruptAlarms, EtcdFence};
use crate::follower::EtcdFollower;
use crate::guard::Guard;
use crate::migration::{Migration, MigrationResult, ProgressNotes};
use crate::recovery::{MigrationStep, REPLAY_LEASE, settle_promotion};
use crate::renewals::RenewalMonitor;
use crate::store;
use crate::store::{ClusterKind, call};
use crate::switch::switch_clients;

const COPY_ATTEMPTS: usize = 5;
/// Before etcd is fenced, the migration repeatedly compares the keys that were written since the previous comparison. It fences etcd
/// once a comparison covers at most this many keys, or after [`ROUNDS_MAX`] comparisons.
const ROUND_KEYS_MAX: usize = 100;
const ROUNDS_MAX: usize = 10;

#[derive(Debug)]
struct Promotion {
    revision: i64,
    /// The instant at which writes were paused for the cutover.
    paused_at: Instant,
    auth_version: u64,
}

impl Migration {
    pub async fn check(&self) -> Result<MigrationResult> {
        let checked = check(&self.clusters).await?;
        self.ensure_can_copy(&checked).await?;
        let Checked { etcd_version, etcd_bytes, .. } = checked;
        Ok(MigrationResult {
            text: format!("etcd {etcd_version} with {} of data can be migrated.", size(etcd_bytes.unsigned_abs())),
            fields: json!({"etcd_version": etcd_version, "etcd_bytes": etcd_bytes}),
        })
    }

    async fn ensure_can_copy(&self, Checked { relation, status, etcd_bytes, .. }: &Checked) -> Result<()> {
        let (etcd, quorate) = (&self.clusters.etcd, &self.clusters.quorate);
        match relation {
            Relation::Empty | Relation::Following => {}
            Relation::Occupied if self.options.reseed => {}
            Relation::Occupied => {
                bail!("the Quorate cluster is a replica of another source: use a new cluster, or pass --reseed")
            }
            Relation::Unrelated => return Err(not_empty().into()),
            Relation::Promoted => bail!("the Quorate cluster has already taken over from this etcd"),
            Relation::MovingBack => bail!("a move back to etcd is unfinished: run `migrate back` or `migrate abort`"),
        }
        if status.position.is_some() && !self.options.reseed {
            ensure!(status.halt() != Halt::Diverged, "{}. Pass --reseed to copy etcd again", status.problem);
            let compacted = etcd.compact_revision(status.revision, etcd.revision().await?).await?;
            ensure!(
                compacted <= status.revision + 1,
                "etcd has compacted its history up to revision {compacted}, but the earlier copy ends at revision {}. Pass --reseed to \
                 copy etcd again",
                status.revision
            );
        }
        if *relation == Relation::Empty {
            ensure_can_replace(&self.clusters, status).await?;
            let users = quorate.check(call!(quorate, AuthClient::user_list, AuthUserListRequest {}))?.users;
            if !users.is_empty() {
                note(&format!("warning: the copy replaces Quorate's users ({}) with etcd's", users.join(", ")));
            }
        }
        let quota = quorate.member_status().await?.db_size_quota;
        if quota > 0 && *etcd_bytes > quota {
            // This is only a warning, because the two sizes include different overheads. The quota is enforced when the copy is
            // installed.
            note(&format!("warning: etcd has {etcd_bytes} bytes of data, and Quorate's quota is only {quota} bytes"));
        }
        Ok(())
    }

    pub async fn move_forward(&self, guard: &mut Guard) -> Result<MigrationResult> {
        let clusters = &self.clusters;
        let checked = check(clusters).await?;
        let (mut report, mut monitor);
        if checked.relation == Relation::Promoted {
            if fence::fences(clusters).await?.is_empty() {
                let is_replayed = clusters.etcd.lease(REPLAY_LEASE, false).await?.is_some();
                ensure!(
                    is_replayed,
                    "Quorate has taken over from this etcd, but etcd is not fenced: stop etcd, or run `migrate sync` to compare the clusters"
                );
                return Ok(MigrationResult::new("Quorate is already the primary, and etcd is being kept in sync."));
            }
            guard.has_moved = true;
            monitor = RenewalMonitor::start(clusters, self.options.sync);
            switch_clients(self.options.switch_command.as_deref(), ClusterKind::Quorate).await?;
            report = MigrationResult::new("Quorate is already the primary.");
        } else {
            if checked.relation == Relation::Following && fence::cancel_cutovers(clusters).await? {
                note("lifted the write fence that an earlier migration attempt had left on etcd");
            }
            self.ensure_can_copy(&checked).await?;
            note(&format!("copying {} from etcd {}", size(checked.etcd_bytes.unsigned_abs()), checked.etcd_version));
            let Promotion { revision, paused_at, auth_version } = Box::pin(self.copy_and_promote(guard)).await?;
            monitor = RenewalMonitor::start(clusters, self.options.sync);
            report = self.complete(guard, ClusterKind::Quorate, revision, paused_at).await?;
            // Check whether etcd's users changed during the migration, because the write fence does not prevent that. Ignore errors,
            // because `--switch-command` may have stopped etcd.
            if clusters
                .etcd
                .with_timeout(Duration::from_secs(1))
                .auth_version()
                .await
                .is_ok_and(|now| now != auth_version)
            {
                note("warning: users or roles were changed on etcd during the move: repeat that change on Quorate");
            }
        }
        // Renew all leases in Quorate once. A client may have renewed a lease on etcd after the promotion but before the renewal
        // monitor first read its TTL, and the monitor would miss that renewal.
        if let Ok((_, leases)) = clusters.quorate.status_with_leases().await {
            let _ = clusters.quorate.renew(&Vec::from_iter(leases.into_keys())).await;
        }
        if self.options.sync {
            (self.print)(report)?;
            return Box::pin(self.keep_in_step(guard, Some(monitor), checked.relation != Relation::Promoted)).await;
        }
        self.wait_for_clients_to_leave(&mut monitor).await;
        report.text += "etcd is fenced, but still serves reads: stop etcd, or run `migrate sync` so that you can migrate back later.";
        Ok(report)
    }

    async fn copy_and_promote(&self, guard: &mut Guard) -> Result<Promotion> {
        let (clusters, progress) = (&self.clusters, FollowerProgress::new(Duration::ZERO));
        let mut attempt = 1;
        let mut follower = loop {
            let error = match self.copy(&progress).await {
                Ok(follower) => break follower,
                Err(error) => error,
            };
            let needs_copy = matches!(error.reason, FollowReason::LogGap | FollowReason::Diverged);
            ensure!(self.options.reseed || !needs_copy, "{}. Pass --reseed to copy etcd again", error.message);
            if attempt == COPY_ATTEMPTS || !(needs_copy || error.is_transient()) {
                return Err(error.into());
            }
            note(&format!("retrying: {}", error.message));
            attempt += 1;
            sleep(Duration::from_secs(1)).await;
        };
        // Start the guard process only after the copy, because the guard logs in to Quorate as a user that is copied from etcd.
        guard.start().await?;
        follower.refresh().await?;
        for _ in 0..ROUNDS_MAX {
            follower.step().await?;
            if follower.compare_written().await? <= ROUND_KEYS_MAX {
                break;
            }
        }

        let cutover = fence::new_cutover(&clusters.quorate).await?;
        guard.announce(MigrationStep::Fencing(cutover)).await?;
        let (own, paused_at) = (EtcdFence::new(clusters.quorate.cluster_id, cutover), Instant::now());
        let drain = async {
            own.raise(&clusters.etcd).await?;
            // If two migrations to different clusters run concurrently, at least one of them sees the other's fence here.
            CorruptAlarms::read(&clusters.etcd).await?.ensure_only_fences_for(clusters.quorate.cluster_id)?;
            follower.finish().await
        };
        let revision = timeout(self.options.max_pause, drain).await.map_err(|_| self.pause_exceeded())??;
        guard.announce(MigrationStep::Promoting(cutover)).await?;
        let promote = ReplicaPromoteRequest { proof: Some(Proof::EtcdRevision(revision)), cutover };
        if let Err(error) =
            clusters.quorate.with_timeout(self.options.max_pause).send(ReplicaCall::Promote(promote)).await
            && settle_promotion(clusters, cutover).await?.is_none()
        {
            return Err(error.into());
        }
        Ok(Promotion { revision, paused_at, auth_version: follower.auth_version() })
    }

    /// Copies etcd's data and compares every key, while etcd continues to serve clients.
    async fn copy<'a>(&'a self, progress: &'a FollowerProgress) -> store::Result<EtcdFollower<'a>> {
        let mut follower = EtcdFollower::start(&self.clusters, self.options.reseed, progress).await?;
        note(&format!("following etcd from revision {}", progress.status().revision.max(follower.revision())));
        follower.step().await?;
        follower.record_written();
        let (mut comparison, mut notes) = (Comparison::new(), ProgressNotes::every(Duration::from_secs(2)));
        while !comparison.is_done() {
            follower.step().await?;
            follower.compare_page(&mut comparison).await?;
            notes.note(|| format!("at revision {}, compared {} keys so far", follower.revision(), comparison.compared));
        }
        note(&format!("compared all {} keys", comparison.compared));
        Ok(follower)
    }
}
