//! Keeps a replica cluster in sync with etcd.
//!
//! A watch delivers only key changes, so the follower polls etcd for leases, users and compactions. All replication
//! state is stored in the replica cluster. A follower process can therefore stop at any moment, and several followers
//! can run at once.
//!
//! If one revision of etcd changes more than 14 MiB, the copy continues from a new snapshot. After
//! a migration, a follower stays idle until a move back.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures::{StreamExt, stream};
use quorate_follower::{FollowError, FollowReason, FollowReasonExt, FollowerProgress, ReplicaCall, upload_seed};
use quorate_process::{note, size};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::quorate::v1::replica_status::{Halt, Role};
use quorate_proto::quorate::v1::{EtcdChange, EtcdUsers, ReplicaApplyRequest, ReplicaStatus};

use crate::compare::{Comparison, compare_keys};
use crate::feed::{ChangeFeed, Revision};
use crate::limits::is_over_limit;
use crate::snapshot;
use crate::store::{ClusterKind, Clusters, Result, SideErrors};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two replication steps. It limits the rate of reads on etcd while changes keep arriving.
const STEP_INTERVAL: Duration = Duration::from_millis(10);
/// A revision must fit into one log entry of the replica. A revision above this size is copied as part of a new
/// snapshot instead.
const REVISION_BYTES_MAX: usize = 14 << 20;
const SNAPSHOT_ATTEMPTS: usize = 3;
/// An upload by another follower counts as abandoned if it makes no progress for this long.
const UPLOAD_OBSERVATION: Duration = Duration::from_secs(3);
/// The TTL for a lease that has already ended in etcd, but that a key being copied still refers to. The watch later
/// delivers the deletion of that key.
pub(crate) const ENDED_LEASE_TTL: i64 = 60;

/// The replica's response to a request with changes.
#[derive(Debug)]
enum Delivery {
    Accepted,
    /// The replica's position had changed, so the changes must be built again.
    Outdated,
    /// A change does not fit into a log entry.
    TooLarge(FollowError),
}

#[derive(Debug)]
pub(crate) struct EtcdFollower<'a> {
    clusters: &'a Clusters,
    progress: &'a FollowerProgress,
    feed: ChangeFeed,
    status: ReplicaStatus,
    /// The TTLs of the leases that the replica has.
    leases: BTreeMap<i64, i64>,
    source_revision: i64,
    polled_at: Option<Instant>,
    /// The keys that were written since they were last compared. `None` until [`EtcdFollower::record_written`] is
    /// called.
    written: Option<BTreeSet<Bytes>>,
}

impl<'a> EtcdFollower<'a> {
    /// Copies etcd's data if the replica is empty. With `reseed`, it also replaces the data of a replica that can no
    /// longer follow etcd.
    pub async fn start(
        clusters: &'a Clusters,
        reseed: bool,
        progress: &'a FollowerProgress,
    ) -> Result<EtcdFollower<'a>> {
        let Clusters { etcd, quorate } = clusters;
        let (source, mut status) = (etcd.as_source(), quorate.status().await?);
        let mut early_feed = None;
        if status.position.is_none() || (reseed && status.halt() != Halt::None) {
            progress.seeding();
            early_feed = Some(ChangeFeed::open(etcd, etcd.revision().await?));
            let chunks = stream::iter(snapshot::checkpoint(etcd).await?.map(Ok)).boxed();
            upload_seed(&quorate.client, source, status.position.is_some(), chunks).await?;
        }
        let leases;
        (status, leases) = quorate.status_with_leases().await?;
        let feed = early_feed.filter(|feed| feed.position() <= status.revision);
        let feed = feed.unwrap_or_else(|| ChangeFeed::open(etcd, status.revision));
        Ok(EtcdFollower {
            clusters,
            progress,
            feed,
            status,
            leases,
            source_revision: 0,
            polled_at: None,
            written: None,
        })
    }

    /// Returns the last etcd revision that the replica is known to have applied.
    pub fn revision(&self) -> i64 {
        self.feed.position()
    }

    /// Returns the version of etcd's users and roles that was last copied to the replica.
    pub fn auth_version(&self) -> u64 {
        self.status.auth_revision
    }

    /// Applies all writes that etcd has acknowledged so far. When a poll is due, it also copies etcd's leases, users
    /// and compactions.
    pub async fn step(&mut self) -> Result<()> {
        let is_due = self.polled_at.is_none_or(|at| at.elapsed() >= POLL_INTERVAL);
        let result = if is_due { self.poll(false).await } else { self.catch_up().await };
        self.record_halt(result).await
    }

    /// Like [`EtcdFollower::step`], but also reads the TTL of every lease again, because a lease ID may have been
    /// reused between two polls.
    pub async fn refresh(&mut self) -> Result<()> {
        let result = self.poll(true).await;
        self.record_halt(result).await
    }

    pub async fn wait_for_changes(&mut self) {
        tokio::time::sleep(STEP_INTERVAL).await;
        self.feed.wait(IDLE_INTERVAL).await;
    }

    pub async fn compare_page(&mut self, comparison: &mut Comparison) -> Result<()> {
        match comparison.next_page(self.clusters, self.revision()).await {
            // The revision was compacted. The next call reads the same page at a later revision.
            Err(error) if error.reason == FollowReason::LogGap => Ok(()),
            result => self.record_halt(result).await,
        }
    }

    /// Starts recording which keys are written, for [`EtcdFollower::compare_written`].
    pub fn record_written(&mut self) {
        self.written = Some(BTreeSet::new());
    }

    /// Compares, in both clusters, the keys that were written since the last call. Returns the number of those keys.
    pub async fn compare_written(&mut self) -> Result<usize> {
        let keys: Vec<Bytes> = self.written.iter().flatten().cloned().collect();
        let count = keys.len();
        let result = match compare_keys(self.clusters, self.revision(), keys).await {
            Err(error) if error.reason == FollowReason::LogGap => {
                Err(ClusterKind::Etcd.unavailable("a compaction interrupted the comparison"))
            }
            result => result,
        };
        self.record_halt(result).await?;
        self.record_written();
        Ok(count)
    }

    /// Copies the last changes of a fenced etcd, and verifies that the replica has everything. Returns the final
    /// revision.
    pub async fn finish(&mut self) -> Result<i64> {
        let Clusters { etcd, quorate } = self.clusters;
        (self.status, self.leases) = quorate.status_with_leases().await?;
        self.poll(false).await?;
        self.compare_written().await?;
        // Compare etcd's leases with a fresh list from the replica, because the replica does not drop a lease while the
        // lease still has keys.
        let (etcd_leases, (_, leases)) = tokio::try_join!(etcd.lease_ids(), quorate.status_with_leases())?;
        match etcd_leases.iter().find(|id| !leases.contains_key(id)) {
            Some(id) => Err(ClusterKind::Quorate.unavailable(format_args!("lease {id:x} has not been copied"))),
            None => Ok(self.revision()),
        }
    }

    async fn catch_up(&mut self) -> Result<()> {
        let (asked_at, asked_time) = (Instant::now(), SystemTime::now());
        let target = self.clusters.etcd.revision().await?;
        self.source_revision = target;
        if target < self.status.revision {
            return Err(FollowReason::Diverged.error(format!(
                "etcd is at revision {target}, below the replica's revision {}: etcd was restored or re-created",
                self.status.revision
            )));
        }
        let since_epoch = asked_time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        loop {
            let batch = if self.feed.position() < target { self.feed.next_batch(target).await? } else { Vec::new() };
            let is_last = self.feed.position() >= target;
            let complete_us = if is_last { u64::try_from(since_epoch.as_micros()).unwrap_or(0) } else { 0 };
            self.copy(batch, complete_us).await?;
            self.progress.following(self.status.revision, target, is_last.then_some(asked_at));
            if is_last {
                return Ok(());
            }
        }
    }

    async fn copy(&mut self, mut batch: Vec<Revision>, complete_us: u64) -> Result<()> {
        let puts = |batch: &[Revision]| {
            let events =
                batch.iter().flat_map(|revision| &revision.events).filter(|event| event.r#type() == EventType::Put);
            events.filter_map(|event| event.kv.as_ref()).map(|kv| (kv.key.clone(), kv.lease)).collect::<Vec<_>>()
        };
        if let Some(written) = &mut self.written {
            // Copy the keys, because a slice would keep its whole response in memory.
            written.extend(puts(&batch).iter().map(|(key, _)| Bytes::copy_from_slice(key)));
        }
        loop {
            // Another follower may have applied some of the revisions.
            batch.retain(|revision| revision.number > self.status.revision);
            if batch.first().is_some_and(|first| first.number != self.status.revision + 1) {
                return Err(
                    ClusterKind::Quorate.unavailable("another replication process has replaced the replica's data")
                );
            }
            if let Some(large) = batch.iter().find(|revision| revision.size_bytes() > REVISION_BYTES_MAX) {
                Box::pin(self.skip_by_snapshot(large)).await?;
                continue;
            }
            let named = puts(&batch).into_iter().map(|(_, lease)| lease);
            let new: BTreeSet<i64> = named.filter(|id| *id != 0 && !self.leases.contains_key(id)).collect();
            let found = self.clusters.etcd.leases(new.iter().copied().collect()).await?;
            let ttl = |id| found.get(&id).map_or(ENDED_LEASE_TTL, |lease| lease.granted_ttl);
            let granted: HashMap<i64, i64> = new.into_iter().map(|id| (id, ttl(id))).collect();
            let change = |revision: &Revision| EtcdChange { events: revision.events.clone(), ..EtcdChange::default() };
            let mut changes: Vec<EtcdChange> = batch.iter().map(change).collect();
            if let Some(first) = changes.first_mut() {
                first.granted_leases.clone_from(&granted);
            }
            match self.apply(changes, complete_us).await? {
                Delivery::Accepted => {
                    self.leases.extend(granted);
                    return Ok(());
                }
                Delivery::Outdated => {}
                Delivery::TooLarge(error) => {
                    let largest = batch.iter().max_by_key(|revision| revision.size_bytes()).ok_or(error)?;
                    Box::pin(self.skip_by_snapshot(largest)).await?;
                }
            }
        }
    }

    /// Brings the replica to `large` or a later revision by replacing its data with a new snapshot of etcd. The
    /// snapshot continues the replica's history, so this needs no permission to discard data.
    async fn skip_by_snapshot(&mut self, large: &Revision) -> Result<()> {
        let (Clusters { etcd, quorate }, number) = (self.clusters, large.number);
        let what = format!("revision {number} of etcd changes {}", size(large.size_bytes() as u64));
        note(&format!("{what}, which is too much for one log entry: copying a new snapshot of etcd"));
        self.progress.seeding();
        let mut failure = ClusterKind::Etcd.unavailable("the snapshot does not contain that revision");
        for _ in 0..SNAPSHOT_ATTEMPTS {
            let copy = async {
                let chunks = stream::iter(snapshot::checkpoint(etcd).await?.map(Ok)).boxed();
                let status = self.status_after_other_upload().await?;
                if status.revision < number && status.halt() != Halt::Diverged {
                    upload_seed(&quorate.client, etcd.as_source(), true, chunks).await?;
                }
                Ok(())
            };
            failure = copy.await.err().unwrap_or(failure);
            (self.status, self.leases) = quorate.status_with_leases().await?;
            if self.status.role() != Role::Replica || self.status.halt() == Halt::Diverged {
                return refusal(&self.status, false).map_or(Ok(()), Err);
            } else if self.status.revision >= number {
                return Ok(());
            }
        }
        Err(failure.reason.error(format!("{what} and needs a new snapshot, which failed: {}", failure.message)))
    }

    /// Waits while another follower uploads a snapshot, because a new upload would discard that one. Returns the
    /// replica's status.
    async fn status_after_other_upload(&self) -> Result<ReplicaStatus> {
        let mut staged_bytes = 0;
        loop {
            let status = self.clusters.quorate.status().await?;
            if [0, staged_bytes].contains(&status.staged_bytes) {
                return Ok(status);
            }
            staged_bytes = status.staged_bytes;
            tokio::time::sleep(UPLOAD_OBSERVATION).await;
        }
    }

    /// Applies pending changes, and then copies the leases, users and compactions, which a watch does not deliver.
    async fn poll(&mut self, rereads_ttls: bool) -> Result<()> {
        let etcd = &self.clusters.etcd;
        // Read the auth version before listing the leases. An etcd member lists leases from its local state, and this
        // call goes through etcd's Raft log, which brings the member up to date.
        let auth_revision = etcd.auth_version().await?;
        let listed = etcd.lease_ids().await?;
        let ended_leases: Vec<i64> = self.leases.keys().filter(|id| !listed.contains(id)).copied().collect();
        // Catch up again, so that the replica deletes the keys of the ended leases. etcd has already deleted those
        // keys, so this call includes the deletions.
        self.catch_up().await?;
        let unread = listed.into_iter().filter(|id| rereads_ttls || !self.leases.contains_key(id));
        let ttls = etcd.leases(unread.collect()).await?.into_iter().map(|(id, lease)| (id, lease.granted_ttl));
        let granted_leases: HashMap<i64, i64> = ttls.filter(|(id, ttl)| self.leases.get(id) != Some(ttl)).collect();
        let compacted = etcd.compact_revision(self.status.compact_revision, self.revision()).await?;
        let compact_revision = if compacted > self.status.compact_revision { compacted } else { 0 };
        let mut change = EtcdChange { granted_leases, ended_leases, compact_revision, ..EtcdChange::default() };
        if auth_revision > self.status.auth_revision {
            change.users = Some(EtcdUsers { image: snapshot::users(etcd).await?.encode().into(), auth_revision });
        }
        if change != EtcdChange::default() {
            loop {
                match self.apply(vec![change.clone()], 0).await? {
                    Delivery::Accepted => break,
                    Delivery::Outdated => {}
                    Delivery::TooLarge(error) => {
                        return Err(error
                            .reason
                            .error(format!("cannot copy etcd's users and leases: {}", error.message)));
                    }
                }
            }
            self.leases.extend(change.granted_leases);
            for id in &change.ended_leases {
                self.leases.remove(id);
            }
        }
        self.polled_at = Some(Instant::now());
        Ok(())
    }

    fn request(&self) -> ReplicaApplyRequest {
        ReplicaApplyRequest {
            source: Some(self.clusters.etcd.as_source()),
            after: self.status.position,
            source_revision: self.source_revision,
            ..ReplicaApplyRequest::default()
        }
    }

    /// Sends changes to the replica.
    async fn apply(&mut self, changes: Vec<EtcdChange>, complete_us: u64) -> Result<Delivery> {
        let (quorate, request) =
            (&self.clusters.quorate, ReplicaApplyRequest { changes, complete_us, ..self.request() });
        let after = request.after;
        let response = match ReplicaCall::Apply(request).send(&quorate.client).await {
            Ok(response) => response,
            Err(error) if is_over_limit(&error) => return Ok(Delivery::TooLarge(ClusterKind::Quorate.error(&error))),
            Err(error) => {
                let error = ClusterKind::Quorate.error(&error);
                if !error.is_transient() {
                    // Ignore a failure to record the error, because the caller needs the original error.
                    let report = ReplicaApplyRequest { problem: error.message.clone(), ..self.request() };
                    let _ = quorate.send(ReplicaCall::Apply(report)).await;
                }
                return Err(error);
            }
        };
        self.status = response.status.unwrap_or_default();
        if response.accepted {
            return Ok(Delivery::Accepted);
        }
        refusal(&self.status, self.status.position != after).map_or(Ok(Delivery::Outdated), Err)
    }

    /// Records a log gap or a divergence in the replica's status, so that it is still reported after this process
    /// exits.
    async fn record_halt(&self, result: Result<()>) -> Result<()> {
        let Err(error) = result else { return Ok(()) };
        let halt = match error.reason {
            FollowReason::LogGap => Halt::Gap,
            FollowReason::Diverged => Halt::Diverged,
            _ => return Err(error),
        };
        let request = ReplicaApplyRequest { halt: halt.into(), problem: error.message.clone(), ..self.request() };
        // Ignore a failure to record the error, because the caller needs the original error.
        let _ = self.clusters.quorate.send(ReplicaCall::Apply(request)).await;
        Err(error)
    }
}

/// Returns the error that explains why the replica did not accept changes. Returns `None` if the only reason is that
/// another follower applied changes first.
fn refusal(status: &ReplicaStatus, has_moved: bool) -> Option<FollowError> {
    match (status.role(), status.halt()) {
        (Role::Primary | Role::Fenced, _) => {
            Some(ClusterKind::Quorate.unavailable("the cluster is no longer a replica"))
        }
        (_, Halt::Diverged) => Some(FollowReason::Diverged.error(&status.problem)),
        _ if has_moved && status.position.is_some() => None,
        (_, Halt::Gap) => Some(FollowReason::LogGap.error(&status.problem)),
        _ => {
            Some(ClusterKind::Quorate.unavailable(format_args!("the replica refused the changes. {}", status.problem)))
        }
    }
}
