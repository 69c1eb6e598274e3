//! Changes of a cluster's role.
//!
//! Three rules ensure that two clusters are never both primaries of the same incarnation. First, a handover token
//! exists only after its cluster has stopped accepting writes. Second, the token names a single successor. Third, that
//! successor records in its own log whether it used or declined the token.
//!
//! # Switchover
//!
//! ```text
//! Primary ── Demote ──> Fenced ── Follow with the ticket ──> Replica
//!    ^                    │                                     │
//!    ├────── Resume ──────┘                                     │
//!    └────────────────────────── Promote ───────────────────────┘
//! ```
//!
//! 1. `Demote` is an entry of the primary's log. Every later entry that would change the data is
//!    refused when it is applied. A linearizable read or a lease renewal checks the role in the
//!    state that a quorum has confirmed.
//! 2. The token names the demotion, the final data hash and one successor. The replica derives the
//!    same token when it applies that entry.
//! 3. `Promote` succeeds only on that successor, at that data, and if its log has no record of
//!    using or declining the token.
//! 4. The promotion moves the data to the new log. Every lease counts as granted at the promotion,
//!    so the leader starts it at its full TTL. Pending writes are discarded. The old cluster joins
//!    the lineage of transaction IDs.
//! 5. The new primary publishes a *ticket* with the token, the promotion's position and the
//!    resulting hash. A cluster whose data stands at the token applies step 4 itself and follows
//!    from there, without a copy. The members of a replica that has applied a demotion retain their
//!    recent entries for this, as they do for an archiver.
//!
//! To cancel, the successor first commits `Decline`, and its receipt lets the fenced cluster
//! `Resume`. The successor's log orders `Decline` and `Promote`, so only one of them succeeds.
//!
//! A cutover from etcd has no token, because etcd cannot commit a demotion. The caller registers a
//! cutover number with the replica, fences etcd, and promotes with that number. Registering a new
//! number cancels a promotion that is still in flight, after which the caller can lift the fence.
//!
//! A failover restores the replica's own data in place, with the rules of any restore: a new
//! incarnation, a revision jump, and leases that cannot be renewed.

use bytes::Bytes;

use super::record::ensure;
use crate::model::command::replica::FollowRequest;
use crate::model::history::RestoreStamp;
use crate::model::kv::KeyRange;
use crate::model::layout::StoredField;
use crate::model::lease::Lease;
use crate::model::replica::{
    ClusterRole, DataCheck, FollowedSource, HandoverToken, RejoinTicket, ReplicaRefusal, ReplicaSourceKind,
    SourcePosition,
};
use crate::model::restore::{ImageSource, RestoreImage, RestorePlan, SourceLabel};
use crate::storage::catalog::Table;
use crate::storage::catalog::history::{DATASET_ID, ORIGIN, RESTORED_INDEX};
use crate::storage::catalog::transaction::coordinator::LINEAGE;
use crate::storage::catalog::transaction::lineage::PastHistory;
use crate::storage::state::State;
use crate::storage::store::Store;

/// The values that record whether a handover token was used or declined, stored under the token's nonce.
const USED: &[u8] = b"used";
const DECLINED: &[u8] = b"declined";

/// How a cluster begins to follow a source.
pub(super) enum FollowStart<'a> {
    /// The cluster needs no copy of the source. Its data equals the data that the source had immediately before the
    /// promotion that the ticket describes.
    Rejoin(&'a RejoinTicket),
    /// The cluster needs no copy of the etcd source, because it already has the same data.
    RejoinEtcd,
    AwaitSeed {
        discards_data: bool,
    },
}

impl<S: Store> State<S> {
    /// Whether a cluster can become a replica without losing data. The result is false for any cluster that was ever
    /// promoted, so that a follower process that is still running cannot turn the promoted cluster back into a replica.
    pub(crate) fn is_unused(&self) -> bool {
        self.store.count(&KeyRange::all(), self.revision) == 0
            && self.leases.is_empty()
            && !self.has_open_transactions()
            && self.catalog.recorded_origin().is_none()
    }

    fn has_open_transactions(&self) -> bool {
        self.catalog.open_transaction_count() + self.catalog.in_doubt_count() > 0
    }

    /// Decides how a cluster starts to follow a source. The cluster is either a primary, or its data is frozen by the
    /// demotion with the handover token `fence`. The result depends only on the data and the cluster version, so a
    /// replica can compute what the same request did on its source.
    pub(super) fn plan_follow<'a>(
        &self,
        fence: Option<HandoverToken>,
        request: &'a FollowRequest,
    ) -> Result<FollowStart<'a>, ReplicaRefusal> {
        if let (Some(token), Some(source)) = (fence, request.source) {
            let own = (ReplicaSourceKind::Quorate, self.catalog.incarnation(), self.catalog.dataset_id());
            let is_same_history = (source.kind, source.incarnation, Some(source.dataset_id)) == own;
            if let Some(ticket) = request.ticket.as_ref().filter(|ticket| is_same_history && ticket.token == token) {
                ensure(ticket.conditions.cluster_version <= self.cluster_version, ReplicaRefusal::SourceNewer)?;
                return Ok(FollowStart::Rejoin(ticket));
            }
            if source.kind == ReplicaSourceKind::Etcd && token.successor == 0 && request.etcd_revision != 0 {
                ensure(request.etcd_revision == self.revision, ReplicaRefusal::RevisionDiffers)?;
                return Ok(FollowStart::RejoinEtcd);
            }
        }
        match request.discard_revision {
            Some(revision) if revision == self.revision => Ok(FollowStart::AwaitSeed { discards_data: true }),
            Some(_) => Err(ReplicaRefusal::RevisionDiffers),
            None if fence.is_some() => Err(ReplicaRefusal::AwaitsPromotion),
            None if self.is_unused() => Ok(FollowStart::AwaitSeed { discards_data: false }),
            None => Err(ReplicaRefusal::NotEmpty),
        }
    }

    pub(super) fn follow(&mut self, request: &FollowRequest) -> Result<(), ReplicaRefusal> {
        let site = self.catalog.site();
        let start = match site.followed() {
            None => self.plan_follow(site.fence(), request)?,
            Some(own) if request.source.is_none() || own.source == request.source => return Ok(()),
            Some(own) if own.position.is_none() => {
                FollowStart::AwaitSeed { discards_data: own.discards_data || request.discard_revision.is_some() }
            }
            Some(own) => match self.plan_follow(own.fence.filter(|_| !own.has_diverged()), request) {
                // A replica with data switches to an unrelated source only if the request explicitly discards that
                // data.
                Ok(FollowStart::AwaitSeed { discards_data: false }) | Err(ReplicaRefusal::NotEmpty) => {
                    return Err(ReplicaRefusal::OtherSource);
                }
                start => start?,
            },
        };
        self.remove_entries(Table::SeedParts, |_| true);
        let mut followed = FollowedSource { source: request.source, name: request.name.clone(), ..Default::default() };
        match start {
            FollowStart::Rejoin(ticket) => {
                self.take_over(&ticket.token, ticket.position.index);
                (followed.position, followed.conditions) = (Some(ticket.position), ticket.conditions.clone());
                self.verify(&mut followed, DataCheck { revision: self.revision, data_hash: ticket.data_hash });
            }
            FollowStart::RejoinEtcd => {
                self.restart_leases(self.applied_index);
                followed.position = Some(SourcePosition { index: self.applied_index, term: 0 });
            }
            FollowStart::AwaitSeed { discards_data } => followed.discards_data = discards_data,
        }
        self.update_site(|site| {
            site.role = ClusterRole::Replica { followed };
            site.peer_cluster_id = request.source.map_or(0, |source| source.cluster_id);
            (site.ticket, site.promoted_at) = (None, None);
            if site.replica_id == 0 {
                site.replica_id = request.replica_id;
            }
        });
        Ok(())
    }

    pub(super) fn abandon_following(&mut self) -> Result<(), ReplicaRefusal> {
        let site = self.catalog.site();
        if site.is_primary() {
            return Ok(());
        }
        let was_unused = site.followed().is_some_and(|own| own.position.is_none() && !own.discards_data);
        ensure(was_unused, ReplicaRefusal::HasData)?;
        self.become_primary(None, None);
        self.update_site(|site| site.peer_cluster_id = 0);
        Ok(())
    }

    /// Makes the changes to the data that a demotion causes, and returns the handover token. A replica of the demoted
    /// cluster makes the same changes, and so derives the same token.
    pub(super) fn fence_data(
        &mut self,
        nonce: u64,
        successor: u64,
        cluster_id: u64,
    ) -> Result<HandoverToken, ReplicaRefusal> {
        // Refuse the demotion while cross-cluster transactions are open. The successor could not finish them, because
        // the participants know the coordinator by this cluster's ID.
        ensure(!self.has_open_transactions(), ReplicaRefusal::TransactionsOpen)?;
        self.set_history_number(DATASET_ID, self.catalog.dataset_id().unwrap_or(nonce));
        Ok(HandoverToken { nonce, successor, cluster_id, index: self.applied_index, data_hash: self.data_hash() })
    }

    pub(super) fn demote(
        &mut self,
        nonce: u64,
        successor: u64,
        cluster_id: u64,
        register_epoch: u64,
    ) -> Result<(), ReplicaRefusal> {
        match &self.catalog.site().role {
            ClusterRole::Primary => {}
            ClusterRole::Fenced { token } => {
                return ensure(token.successor == successor, ReplicaRefusal::OtherSuccessor);
            }
            ClusterRole::Replica { .. } => return Err(ReplicaRefusal::NotPrimary),
        }
        let (number, placement) = self.catalog.register_epoch().unwrap_or_default();
        ensure(number == register_epoch, ReplicaRefusal::DemotionOutdated)?;
        let placement = placement.to_vec();
        let token = self.fence_data(nonce, successor, cluster_id)?;
        // Start a new register epoch with the same contents. The new epoch number invalidates every duplicate of this
        // command, and any proposal in flight that would reopen the registers.
        self.begin_register_epoch(register_epoch, &placement)
            .expect("every cluster version with replicas supports registers");
        self.update_site(|site| site.role = ClusterRole::Fenced { token });
        Ok(())
    }

    pub(super) fn resume(&mut self, token: &HandoverToken) -> Result<(), ReplicaRefusal> {
        match &self.catalog.site().role {
            ClusterRole::Primary => return Ok(()),
            ClusterRole::Fenced { token: own } if own == token => {}
            _ => return Err(ReplicaRefusal::TokenNotCurrent),
        }
        let index = self.applied_index;
        self.restart_leases(index);
        self.update_site(|site| (site.role, site.primary_since) = (ClusterRole::Primary, index));
        Ok(())
    }

    fn token_fate(&self, token: &HandoverToken) -> Option<&[u8]> {
        self.catalog.get(Table::Site, &token.nonce.to_be_bytes()).map(|fate| &fate[..])
    }

    /// Checks that this cluster is the handover token's successor and has not yet used or declined the token.
    fn check_successor(&self, token: &HandoverToken) -> Result<(), ReplicaRefusal> {
        ensure(self.token_fate(token).is_none(), ReplicaRefusal::TokenSpent)?;
        ensure(token.successor == self.catalog.site().replica_id, ReplicaRefusal::OtherSuccessor)
    }

    pub(super) fn decline(&mut self, token: &HandoverToken) -> Result<(), ReplicaRefusal> {
        if self.token_fate(token) != Some(DECLINED) {
            self.check_successor(token)?;
            // A successor that is still demoted from an earlier switchover may also decline the token, because
            // otherwise both clusters would stay demoted. A cluster that was promoted by a failover may not decline the
            // token, because it has begun its own incarnation.
            let site = self.catalog.site();
            ensure(!site.is_primary() && site.promoted_at.is_none(), ReplicaRefusal::NotReplica)?;
            self.set_entry(Table::Site, &token.nonce.to_be_bytes(), Some(Bytes::from_static(DECLINED)));
        }
        Ok(())
    }

    pub(super) fn promote(&mut self, token: &HandoverToken) -> Result<(), ReplicaRefusal> {
        let site = self.catalog.site();
        if site.is_primary() && site.ticket.as_ref().is_some_and(|ticket| ticket.token == *token) {
            return Ok(());
        }
        self.check_successor(token)?;
        let followed = self.followed()?;
        ensure(!followed.has_diverged(), ReplicaRefusal::Diverged)?;
        ensure(
            followed.source.is_some_and(|source| source.cluster_id == token.cluster_id),
            ReplicaRefusal::OtherSource,
        )?;
        ensure(followed.position.is_some_and(|own| own.index >= token.index), ReplicaRefusal::TokenNotReached)?;
        ensure(followed.fence.is_some_and(|own| own.nonce == token.nonce), ReplicaRefusal::TokenNotCurrent)?;
        ensure(followed.fence == Some(*token) && self.data_hash() == token.data_hash, ReplicaRefusal::Diverged)?;

        self.take_over(token, self.applied_index);
        self.set_entry(Table::Site, &token.nonce.to_be_bytes(), Some(Bytes::from_static(USED)));
        let position = SourcePosition { index: self.applied_index, term: self.applied_term };
        let ticket =
            RejoinTicket { token: *token, position, conditions: self.own_conditions(), data_hash: self.data_hash() };
        self.become_primary(Some(ticket), None);
        Ok(())
    }

    pub(super) fn begin_cutover(&mut self, cutover: u64) -> Result<(), ReplicaRefusal> {
        let followed = self.followed()?;
        ensure(followed.follows_etcd(), ReplicaRefusal::NotReplica)?;
        self.store_followed(FollowedSource { cutover, ..followed });
        Ok(())
    }

    /// Checks that this replica may be promoted at `revision`, and returns its record of the source. Returns `None` if
    /// that promotion has already happened.
    fn promotable_at(&self, revision: i64) -> Result<Option<FollowedSource>, ReplicaRefusal> {
        let site = self.catalog.site();
        if site.is_primary() && site.promoted_at == Some(revision) {
            return Ok(None);
        }
        let followed = self.followed()?;
        ensure(followed.position.is_some() || followed.discards_data, ReplicaRefusal::NotSeeded)?;
        ensure(revision == self.revision, ReplicaRefusal::RevisionDiffers).map(|()| Some(followed))
    }

    pub(super) fn finish_cutover(&mut self, cutover: u64, revision: i64) -> Result<(), ReplicaRefusal> {
        let Some(followed) = self.promotable_at(revision)? else { return Ok(()) };
        let source = followed.source.filter(|_| followed.follows_etcd()).ok_or(ReplicaRefusal::NotReplica)?;
        ensure(followed.position.is_some(), ReplicaRefusal::NotSeeded)?;
        ensure(!followed.has_diverged(), ReplicaRefusal::Diverged)?;
        ensure(cutover != 0 && cutover == followed.cutover, ReplicaRefusal::CutoverCancelled)?;
        self.restart_leases(self.applied_index);
        self.record_origin(source.cluster_id);
        self.become_primary(None, Some(revision));
        Ok(())
    }

    /// Promotes the replica by restoring its own data into a new incarnation. A new incarnation is needed because the
    /// source may have acknowledged writes and granted locks that the replica has not received. If the replica is still
    /// waiting for a copy of the source to replace its old data, the old data is restored.
    pub(super) fn fail_over(&mut self, revision: i64, own_id: u64, stamp: RestoreStamp) -> Result<(), ReplicaRefusal> {
        let Some(followed) = self.promotable_at(revision)? else { return Ok(()) };
        let writer_id = followed.position.and(followed.source).map_or(own_id, |source| source.cluster_id);
        let name = format!("failover from {}", String::from_utf8_lossy(&followed.name));
        let image = RestoreImage {
            keys: self.store.scan(&KeyRange::all(), self.revision).cloned().collect(),
            leases: self.leases.iter().map(|(id, lease)| (id, lease.ttl)).collect(),
            transactions: self.catalog.export_transactions(self.catalog.own_history(writer_id)).to_vec(),
            label: Some(SourceLabel { name, time_us: followed.progress.complete_us }),
            ..RestoreImage::default()
        };
        let image_source = ImageSource { revision, incarnation: self.catalog.incarnation(), dataset_id: 0 };
        let mut restored = self.clone();
        restored.discard_pending_writes();
        // Clear the transaction tables first, because a restore is refused while the cluster has open transactions. The
        // restore image contains these transactions, so they are not lost.
        restored.import_transactions(&Bytes::new());
        let plan = RestorePlan { source: image_source, stamp, bump: None, overwrite: true };
        restored.install(image, &plan).map_err(|_| ReplicaRefusal::SeedInvalid)?;
        restored.record_origin(writer_id);
        restored.become_primary(None, Some(revision));
        *self = restored;
        Ok(())
    }

    fn become_primary(&mut self, ticket: Option<RejoinTicket>, promoted_at: Option<i64>) {
        self.remove_entries(Table::SeedParts, |_| true);
        let index = self.applied_index;
        self.update_site(|site| {
            (site.role, site.primary_since) = (ClusterRole::Primary, index);
            (site.ticket, site.promoted_at) = (ticket, promoted_at);
        });
    }

    /// Adapts the data to the successor's log at a promotion. The data contains indexes of the demoted cluster's log,
    /// which are converted here. `index` is the index of the promotion in the successor's log. The successor and each
    /// of its replicas apply this change to the same data, so they stay identical.
    fn take_over(&mut self, token: &HandoverToken, index: u64) {
        self.restart_leases(index);
        self.record_origin(token.cluster_id);
        // Transaction numbers derive from log indexes, so they must continue above those of the demoted cluster.
        let mut lineage = self.catalog.lineage();
        let history = self.catalog.own_history(token.cluster_id);
        lineage.push(PastHistory { history, last_number: self.catalog.transaction_number_at(token.index) });
        self.set_entry(Table::Transactions, &[LINEAGE], Some(lineage.to_bytes()));
    }

    fn record_origin(&mut self, cluster_id: u64) {
        self.set_history_number(ORIGIN, self.catalog.recorded_origin().unwrap_or(cluster_id));
    }

    /// Treats every lease as granted at `index`, so that the leader restarts the lease at its full TTL and earlier
    /// expiry commands no longer match. A lease from before a restore still cannot be renewed. Also discards the
    /// pending writes, because they refer to the old log and were never acknowledged.
    pub(super) fn restart_leases(&mut self, index: u64) {
        self.discard_pending_writes();
        self.remove_entries(Table::LeaseRemainders, |_| true);
        for (id, old) in self.leases.clone().iter() {
            let new = Lease { granted_at: if self.catalog.is_inherited(old) { 0 } else { index }, ..old };
            self.leases.insert(id, new);
            self.hash = self.hash.wrapping_sub(old.hash(id)).wrapping_add(new.hash(id));
        }
        if self.catalog.get(Table::History, RESTORED_INDEX).is_some() {
            self.set_history_number(RESTORED_INDEX, 0);
        }
    }

    fn discard_pending_writes(&mut self) {
        for (index, _) in self.catalog.clone().pending_writes(0) {
            self.take_pending(index);
        }
    }
}
