//! Keeps the old etcd in sync with Quorate, so that the migration can be reversed.
//!
//! etcd does not accept revision numbers from a client. It assigns the same numbers as Quorate only if it executes each
//! Quorate revision as one transaction and receives no other writes. A watch on etcd confirms every revision, so that a
//! direct client write to etcd is detected immediately.
//!
//! Only the process that has a claim on etcd writes there. Any other process only verifies etcd's revisions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use quorate_client::Reason;
use quorate_follower::{FollowError, FollowReason};
use quorate_process::note;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{CompactionRequest, RangeRequest};
use quorate_proto::quorate::v1::ReplicaStatus;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_state::auth::AuthImage;
use quorate_units::counted;

use crate::compare::{Comparison, difference, diverged};
use crate::feed::{ChangeFeed, Revision};
use crate::follower::ENDED_LEASE_TTL;
use crate::marks::REPLAY_LEASE;
use crate::store::{ClusterKind, Clusters, SideErrors, call};
use crate::{replay, snapshot, users};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct EtcdSync<'a> {
    clusters: &'a Clusters,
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
    /// Quorate's users, if copying them can end this process's login to etcd.
    held_users: Option<AuthImage>,
    pub is_writer: bool,
    polled_at: Option<Instant>,
}

impl<'a> EtcdSync<'a> {
    /// Starts watching both clusters from etcd's current revision.
    pub async fn start(clusters: &'a Clusters) -> Result<EtcdSync<'a>> {
        let etcd = &clusters.etcd;
        let revision = etcd.revision().await?;
        let latest = clusters.quorate.status().await?.revision;
        if revision > latest {
            return Err(diverged(revision, &format!("Quorate is only at revision {latest}")).into());
        }
        Ok(EtcdSync {
            clusters,
            quorate_feed: ChangeFeed::open(&clusters.quorate, revision),
            etcd_feed: ChangeFeed::open(etcd, revision),
            unconfirmed: VecDeque::new(),
            etcd_revision: revision,
            etcd_leases: BTreeSet::new(),
            compact_revision: 0,
            auth_version: None,
            held_users: None,
            is_writer: false,
            polled_at: None,
        })
    }

    /// Compares every key. Call this before the first step, which changes etcd, so that a wrong endpoint causes no
    /// damage.
    pub async fn compare(&self) -> Result<()> {
        let (clusters, mut comparison) = (self.clusters, Comparison::new());
        while !comparison.is_done() {
            // Read each page at etcd's newest revision. Another process may be replaying writes to etcd, so an older
            // revision could be compacted during the comparison.
            let revision = clusters.etcd.revision().await?;
            if let Err(error) = comparison.next_page(clusters, revision).await
                && (error.reason != FollowReason::LogGap || clusters.etcd.revision().await? == revision)
            {
                return Err(error.into());
            }
        }
        note(&format!("compared all {}", counted(comparison.compared, "key")));
        Ok(())
    }

    /// The last revision that is confirmed to be the same in both clusters.
    pub fn revision(&self) -> i64 {
        self.etcd_feed.position()
    }

    pub async fn has_current_users(&self) -> Result<bool> {
        Ok(self.auth_version == Some(self.clusters.quorate.auth_version().await?))
    }

    pub fn needs_fence(&self) -> bool {
        self.held_users.is_some()
    }

    /// Replays or verifies one batch. Returns the revision that Quorate had before, or `None` if Quorate has become a
    /// replica.
    pub async fn step(&mut self) -> Result<Option<i64>> {
        // Read etcd's revision before Quorate's. In this order, etcd can appear ahead only if a client has written to
        // it directly.
        let etcd_revision = self.clusters.etcd.revision().await?;
        let status = self.clusters.quorate.status().await?;
        if status.role() == Role::Replica {
            return Ok(None);
        }
        self.etcd_revision = self.etcd_revision.max(etcd_revision);
        self.advance(status.revision.max(etcd_revision), status.revision).await?;
        if self.polled_at.is_none_or(|at| at.elapsed() >= POLL_INTERVAL) {
            self.poll(&status).await?;
            self.polled_at = Some(Instant::now());
        }
        Ok(Some(status.revision))
    }

    /// Compares the users of both clusters, and copies them if `may_copy` is set. It holds back changes that can end
    /// the login.
    pub async fn copy_users(&mut self, may_copy: bool) -> Result<()> {
        let Clusters { etcd, quorate } = self.clusters;
        let auth_version = quorate.auth_version().await?;
        if self.auth_version == Some(auth_version) {
            return Ok(());
        }
        let (wanted, present) = (snapshot::users(quorate).await?, snapshot::users(etcd).await?);
        let changes = users::changes(&present, &wanted);
        self.held_users = users::can_end_login(&present, &changes).then(|| wanted.clone());
        if !changes.is_empty() {
            if !may_copy || self.needs_fence() {
                return Ok(());
            }
            for command in changes {
                users::apply(etcd, command).await?;
            }
            let remaining = users::changes(&snapshot::users(etcd).await?, &wanted).len();
            ensure!(
                remaining == 0,
                "etcd's users still differ from Quorate's after the copy, by {}",
                counted(remaining, "change")
            );
        }
        self.auth_version = Some(auth_version);
        Ok(())
    }

    /// Copies the users that [`EtcdSync::copy_users`] has held back. etcd must be fenced.
    pub async fn copy_held_users(&mut self) -> Result<(), FollowError> {
        let (etcd, Some(wanted)) = (&self.clusters.etcd, &self.held_users) else { return Ok(()) };
        for command in users::changes(&snapshot::users(etcd).await?, wanted) {
            users::apply(etcd, command).await?;
        }
        self.held_users = None;
        Ok(())
    }

    pub async fn wait_for_changes(&mut self) {
        if self.unconfirmed.is_empty() {
            tokio::select! {
                _ = self.quorate_feed.wait(IDLE_INTERVAL) => {}
                _ = self.etcd_feed.wait(IDLE_INTERVAL) => {}
            }
        }
    }

    /// Replays the remaining revisions of the demoted Quorate cluster to etcd, up to `last`. etcd then has the same
    /// leases as Quorate, each at its full TTL.
    pub async fn finish(&mut self, last: i64) -> Result<()> {
        let etcd = &self.clusters.etcd;
        while self.revision() < last {
            self.advance(last, last).await?;
        }
        self.copy_leases().await?;
        let leases = Vec::from_iter(self.etcd_leases.iter().copied());
        let (renewed, has_current_users) = tokio::join!(etcd.renew(&leases), self.has_current_users());
        renewed?;
        ensure!(has_current_users?, "Quorate's users changed during the pause: run the command again");
        let revision = etcd.revision().await?;
        if revision > last {
            self.advance(revision, last).await?;
        }
        ensure!(revision == last, "etcd is at revision {revision}, but Quorate ended at revision {last}");
        Ok(())
    }

    /// Writes one batch of revisions to etcd, up to revision `target`, and confirms it. `latest` is an upper bound on
    /// Quorate's revision.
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
                let cause = self.cause_of(&found).await;
                return Err(diverged(found.number, &format!("{difference}. {cause}")).into());
            }
        }
        Ok(())
    }

    /// Explains a revision of etcd that Quorate does not have.
    async fn cause_of(&self, stray: &Revision) -> String {
        let deleted = replay::changed_keys(stray).into_iter().next().filter(|kv| kv.version == 0).unwrap_or_default();
        let request = RangeRequest { key: deleted.key, keys_only: true, ..RangeRequest::default() };
        let before = self.clusters.etcd.range_at(stray.number - 1, request).await.unwrap_or_default();
        match before.kvs.first().map(|kv| kv.lease) {
            Some(id) if id != 0 && matches!(self.clusters.etcd.lease(id, false).await, Ok(None)) => {
                format!("Lease {id:x} has ended on etcd, which happens if nothing renews it there for its whole TTL")
            }
            _ => "A client may have written to etcd".to_owned(),
        }
    }

    async fn write_unconfirmed(&mut self) -> Result<()> {
        let etcd = &self.clusters.etcd;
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
            let (_, ttls) = self.clusters.quorate.status_with_leases().await?;
            for id in missing {
                etcd.grant(id, ttls.get(&id).copied().unwrap_or(ENDED_LEASE_TTL)).await?;
                self.etcd_leases.insert(id);
            }
        }
        for revision in pending {
            let response = match replay::write(etcd, &revision).await? {
                Err(error) if error.reason() == Reason::LeaseNotFound => {
                    self.etcd_leases.clear();
                    return Err(ClusterKind::Etcd.unavailable(error).into());
                }
                Err(error)
                    if !error.is_transient()
                        && !matches!(error.reason(), Reason::Unauthenticated | Reason::NoSpace) =>
                {
                    bail!("etcd refused revision {}: {error}", revision.number)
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
        let etcd = &self.clusters.etcd;
        self.copy_users(self.is_writer).await?;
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
        let (etcd, quorate) = (&self.clusters.etcd, &self.clusters.quorate);
        // List etcd's leases before reading Quorate's status, so that the list cannot contain a lease that a client was
        // granted after a migration back to etcd.
        self.etcd_leases = etcd.lease_ids().await?;
        self.etcd_leases.remove(&REPLAY_LEASE);
        let (status, wanted) = quorate.status_with_leases().await?;
        if status.role() == Role::Replica {
            return Ok(());
        }
        let (missing, ended) = lease_changes(&self.etcd_leases, &wanted);
        for (id, ttl) in missing {
            etcd.grant(id, ttl).await?;
            self.etcd_leases.insert(id);
        }
        for id in ended {
            // Revoke the lease on etcd only after the replay has deleted its keys. Revoking a lease that still has keys
            // would use up a revision number and make etcd diverge from Quorate.
            if etcd.lease(id, true).await?.is_some_and(|lease| lease.keys.is_empty()) {
                etcd.revoke(id).await?;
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
