//! Keeps the old etcd in sync with Quorate, so that the migration can be reversed.
//!
//! etcd does not accept revision numbers from a client. It assigns the same numbers as Quorate only if it executes each Quorate
//! revision as one transaction and receives no other writes. A watch on etcd confirms every revision, so that a direct client write to
//! etcd is detected immediately.
//!
//! Only one process writes to etcd: the process that holds a dedicated etcd lease, the replay lease. Any other process only verifies
//! etcd's revisions, and takes over if that lease ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use quorate_client::Reason;
use quorate_follower::FollowReason;
use quorate_process::note;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest};
use quorate_proto::quorate::v1::ReplicaStatus;
use tonic::Code;

use crate::check::{Relation, relation};
use crate::compare::{Comparison, difference, diverged};
use crate::feed::{ChangeFeed, Revision};
use crate::follower::ENDED_LEASE_TTL;
use crate::guard::Guard;
use crate::migration::Migration;
use crate::recovery::{REPLAY_LEASE, release_replay_lease};
use crate::renewals::RenewalMonitor;
use crate::store::{ClusterConnection, ClusterKind, call};
use crate::{fence, lapsed, replay, snapshot, users};

const REPLAY_LEASE_TTL: i64 = 10;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct EtcdSync<'a> {
    migration: &'a Migration,
    quorate_feed: ChangeFeed,
    etcd_feed: ChangeFeed,
    /// The revisions that were read from Quorate, and that the watch on etcd has not confirmed yet.
    unconfirmed: VecDeque<Revision>,
    /// The newest revision that etcd is known to have.
    etcd_revision: i64,
    etcd_leases: BTreeSet<i64>,
    compact_revision: i64,
    /// Quorate's auth version when etcd was last seen to have the same users.
    auth_version: Option<u64>,
    monitor: Option<RenewalMonitor>,
    is_writer: bool,
    polled_at: Option<Instant>,
}

impl<'a> EtcdSync<'a> {
    /// Starts watching both clusters from etcd's current revision.
    pub async fn start(migration: &'a Migration, monitor: Option<RenewalMonitor>) -> Result<EtcdSync<'a>> {
        let (clusters, etcd) = (&migration.clusters, &migration.clusters.etcd);
        let revision = etcd.revision().await?;
        let latest = clusters.quorate.status().await?.revision;
        if revision > latest {
            return Err(diverged(revision, &format!("Quorate is only at revision {latest}")).into());
        }
        let is_unattended =
            !fence::fences(clusters).await?.is_empty() || etcd.lease(REPLAY_LEASE, false).await?.is_none();
        Ok(EtcdSync {
            migration,
            quorate_feed: ChangeFeed::open(&clusters.quorate, revision),
            etcd_feed: ChangeFeed::open(etcd, revision),
            unconfirmed: VecDeque::new(),
            etcd_revision: revision,
            etcd_leases: BTreeSet::new(),
            compact_revision: 0,
            auth_version: None,
            monitor: monitor.or_else(|| is_unattended.then(|| RenewalMonitor::start(clusters, true))),
            is_writer: false,
            polled_at: None,
        })
    }

    /// Compares every key. Call this before the first step, which changes etcd, so that a wrong endpoint causes no damage.
    pub async fn compare(&self) -> Result<()> {
        let (clusters, mut comparison) = (&self.migration.clusters, Comparison::new());
        while !comparison.is_done() {
            // Read each page at etcd's newest revision. Another process may be replaying writes to etcd, so an older revision could be
            // compacted during the comparison.
            let revision = clusters.etcd.revision().await?;
            if let Err(error) = comparison.next_page(clusters, revision).await
                && (error.reason != FollowReason::LogGap || clusters.etcd.revision().await? == revision)
            {
                return Err(error.into());
            }
        }
        note(&format!("compared all {} keys", comparison.compared));
        Ok(())
    }

    /// The last revision that is confirmed to be the same in both clusters.
    pub fn revision(&self) -> i64 {
        self.etcd_feed.position()
    }

    pub async fn has_current_users(&self) -> Result<bool> {
        Ok(self.auth_version == Some(self.migration.clusters.quorate.auth_version().await?))
    }

    /// Replays one batch. Returns Quorate's revision, or `None` if a move back has made etcd the primary.
    pub async fn step(&mut self, guard: &mut Guard) -> Result<Option<i64>> {
        let clusters = &self.migration.clusters;
        // Read etcd's revision before Quorate's. In this order, etcd can appear ahead only if a client has written to it directly.
        let etcd_revision = clusters.etcd.revision().await?;
        let status = clusters.quorate.status().await?;
        match relation(&status, clusters.etcd.cluster_id) {
            Relation::Following => return Ok(None),
            Relation::Occupied => bail!("the Quorate cluster is no longer the primary"),
            Relation::Promoted | Relation::Unrelated | Relation::Empty | Relation::MovingBack => {}
        }
        self.etcd_revision = self.etcd_revision.max(etcd_revision);
        let is_due = self.polled_at.is_none_or(|at| at.elapsed() >= POLL_INTERVAL);
        // Take over only after verifying all the revisions that etcd already has, because taking over lifts etcd's write fence.
        if is_due && !self.is_writer && self.revision() >= etcd_revision {
            self.take_over(guard).await?;
        }
        self.advance(status.revision.max(etcd_revision), status.revision).await?;
        if is_due {
            self.poll(&status).await?;
            self.polled_at = Some(Instant::now());
        }
        Ok(Some(status.revision))
    }

    pub async fn wait_for_changes(&mut self) {
        if self.unconfirmed.is_empty() {
            tokio::select! {
                _ = self.quorate_feed.wait(IDLE_INTERVAL) => {}
                _ = self.etcd_feed.wait(IDLE_INTERVAL) => {}
            }
        }
    }

    /// Replays the remaining revisions of the demoted Quorate cluster to etcd, up to `last`. etcd then has the same leases as Quorate,
    /// each at its full TTL.
    pub async fn finish(&mut self, last: i64) -> Result<()> {
        let etcd = &self.migration.clusters.etcd;
        while self.revision() < last {
            self.advance(last, last).await?;
        }
        self.copy_leases().await?;
        let leases = Vec::from_iter(self.etcd_leases.iter().copied());
        let (renewed, has_current_users, fences) =
            tokio::join!(etcd.renew(&leases), self.has_current_users(), fence::fences(&self.migration.clusters));
        renewed?;
        ensure!(has_current_users?, "Quorate's users changed during the pause: run the command again");
        ensure!(fences?.is_empty(), "etcd was fenced during the pause");
        let revision = etcd.revision().await?;
        if revision > last {
            self.advance(revision, last).await?;
        }
        ensure!(revision == last, "etcd is at revision {revision}, but Quorate ended at revision {last}");
        Ok(())
    }

    /// Becomes the process that writes to etcd, unless another process holds the replay lease.
    async fn take_over(&mut self, guard: &mut Guard) -> Result<()> {
        let (migration, clusters) = (self.migration, &self.migration.clusters);
        let fences = fence::fences(clusters).await?;
        if fences.is_empty() && clusters.etcd.lease(REPLAY_LEASE, false).await?.is_some() {
            return Ok(());
        }
        let monitor = self.monitor.get_or_insert_with(|| RenewalMonitor::start(clusters, true));
        if !fences.is_empty() {
            lapsed::revive_leases(&clusters.etcd, &migration.etcd_config).await?;
            migration.wait_for_clients_to_leave(monitor).await;
        }
        guard.start().await?;
        if !fences.is_empty() {
            fence::lift_all(&clusters.etcd, &fences).await?;
            // Revoke the replay lease of an earlier process explicitly, because that lease could not expire while etcd was fenced.
            release_replay_lease(&clusters.etcd).await?;
        }
        self.is_writer = grant(&clusters.etcd, REPLAY_LEASE, REPLAY_LEASE_TTL).await?;
        if self.is_writer {
            guard.announce_replay().await?;
        }
        Ok(())
    }

    /// Writes one batch of revisions to etcd, up to revision `target`, and confirms it. `latest` is an upper bound on Quorate's
    /// revision.
    async fn advance(&mut self, target: i64, latest: i64) -> Result<()> {
        if self.revision() >= target {
            return Ok(());
        }
        if self.unconfirmed.is_empty() && self.quorate_feed.position() < latest {
            self.unconfirmed.extend(self.quorate_feed.next_batch(latest).await?);
        }
        if self.is_writer {
            self.write_unconfirmed().await?;
        }
        if self.revision() >= self.etcd_revision && !self.etcd_feed.wait(IDLE_INTERVAL).await {
            return Ok(());
        }
        let last = self.unconfirmed.back().map_or(self.revision() + 1, |last| last.number);
        for found in self.etcd_feed.next_batch(last).await? {
            let expected = self.unconfirmed.pop_front().as_ref().map(replay::changed_keys).unwrap_or_default();
            if let Some(difference) = difference(&replay::changed_keys(&found), &expected) {
                let cause = "A client may have written to etcd, or a lease may have expired there";
                return Err(diverged(found.number, &format!("{difference}. {cause}")).into());
            }
        }
        Ok(())
    }

    async fn write_unconfirmed(&mut self) -> Result<()> {
        let etcd = &self.migration.clusters.etcd;
        let pending: Vec<Revision> =
            self.unconfirmed.iter().filter(|next| next.number > self.etcd_revision).cloned().collect();
        // If etcd has revisions that this process did not write, write nothing until those revisions are confirmed.
        if self.revision() < self.etcd_revision {
            return Ok(());
        }
        let named =
            pending.iter().flat_map(|revision| &revision.events).filter_map(|event| Some(event.kv.as_ref()?.lease));
        let missing: BTreeSet<i64> = named.filter(|id| *id != 0 && !self.etcd_leases.contains(id)).collect();
        if !missing.is_empty() {
            let (_, ttls) = self.migration.clusters.quorate.status_with_leases().await?;
            for id in missing {
                grant(etcd, id, ttls.get(&id).copied().unwrap_or(ENDED_LEASE_TTL)).await?;
                self.etcd_leases.insert(id);
            }
        }
        for revision in pending {
            let mut span = replay::deleted_span(&revision);
            if let Some(range) = span.clone() {
                let count = etcd.range_at(revision.number - 1, range).await?.count;
                span.take_if(|_| usize::try_from(count) != Ok(revision.events.len()));
            }
            let response = match call!(etcd, KvClient::txn, replay::transaction(&revision, span)) {
                Err(error) if error.reason() == Reason::LeaseNotFound => {
                    self.etcd_leases.clear();
                    return Err(ClusterKind::Etcd.unavailable(error).into());
                }
                Err(error) if !error.is_transient() && error.reason() != Reason::Unauthenticated => {
                    bail!(
                        "etcd refused revision {}: {error}. Check its quota, --max-request-bytes and --max-txn-ops",
                        revision.number
                    )
                }
                result => etcd.check(result)?,
            };
            self.etcd_revision = etcd.check_header(response.header)?.revision;
            if self.etcd_revision < revision.number {
                return Err(diverged(
                    revision.number,
                    "a key that this revision changes has an unexpected version in etcd",
                )
                .into());
            }
            if !response.succeeded || self.etcd_revision > revision.number {
                break;
            }
        }
        Ok(())
    }

    /// Copies the state that a watch does not deliver, such as users and leases.
    async fn poll(&mut self, status: &ReplicaStatus) -> Result<()> {
        let (etcd, quorate) = (&self.migration.clusters.etcd, &self.migration.clusters.quorate);
        let auth_version = quorate.auth_version().await?;
        if self.auth_version != Some(auth_version) {
            let wanted = snapshot::users(quorate).await?;
            let mut changes = users::changes(&snapshot::users(etcd).await?, &wanted);
            if self.is_writer && !changes.is_empty() {
                for command in changes {
                    users::apply(etcd, command).await?;
                }
                changes = users::changes(&snapshot::users(etcd).await?, &wanted);
                ensure!(
                    changes.is_empty(),
                    "etcd's users still differ from Quorate's after the copy. These changes remain: {changes:?}"
                );
            }
            if changes.is_empty() {
                self.auth_version = Some(auth_version);
            }
        }
        if !self.is_writer {
            return Ok(());
        }
        self.copy_leases().await?;
        let revision = status.compact_revision.min(self.revision());
        if revision > self.compact_revision {
            match call!(etcd, KvClient::compact, CompactionRequest { revision, physical: false }) {
                Err(error) if error.reason() == Reason::Compacted => {}
                result => etcd.check(result).map(drop)?,
            }
            self.compact_revision = revision;
        }
        Ok(())
    }

    async fn copy_leases(&mut self) -> Result<()> {
        let (etcd, quorate) = (&self.migration.clusters.etcd, &self.migration.clusters.quorate);
        // List etcd's leases before reading Quorate's status, so that the list cannot contain a lease that a client was granted after a
        // migration back to etcd.
        self.etcd_leases = etcd.lease_ids().await?;
        self.etcd_leases.remove(&REPLAY_LEASE);
        let (status, wanted) = quorate.status_with_leases().await?;
        if relation(&status, etcd.cluster_id) == Relation::Following {
            return Ok(());
        }
        let (missing, ended) = lease_changes(&self.etcd_leases, &wanted);
        for (id, ttl) in missing {
            grant(etcd, id, ttl).await?;
            self.etcd_leases.insert(id);
        }
        for id in ended {
            // Revoke the lease on etcd only after the replay has deleted its keys. Revoking a lease that still has keys would use up a
            // revision number and make etcd diverge from Quorate.
            if etcd.lease(id, true).await?.is_some_and(|lease| lease.keys.is_empty()) {
                match call!(etcd, LeaseClient::lease_revoke, LeaseRevokeRequest { id }) {
                    Err(error) if error.reason() == Reason::LeaseNotFound => {}
                    result => etcd.check(result).map(drop)?,
                }
                self.etcd_leases.remove(&id);
            }
        }
        Ok(())
    }
}

/// The leases to grant, with their TTLs, and the leases to revoke.
fn lease_changes(present: &BTreeSet<i64>, wanted: &BTreeMap<i64, i64>) -> (Vec<(i64, i64)>, Vec<i64>) {
    let missing = wanted.iter().filter(|(id, _)| !present.contains(id)).map(|(id, ttl)| (*id, *ttl));
    (missing.collect(), present.iter().filter(|id| !wanted.contains_key(id)).copied().collect())
}

/// Grants a lease with the given ID. Returns false if the lease already exists.
async fn grant(etcd: &ClusterConnection, id: i64, ttl: i64) -> Result<bool> {
    match call!(etcd, LeaseClient::lease_grant, LeaseGrantRequest { id, ttl }) {
        Err(error) if error.status().code() == Code::FailedPrecondition && error.reason() == Reason::Other => Ok(false),
        result => Ok(etcd.check(result).map(|_| true)?),
    }
}
