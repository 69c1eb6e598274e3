//! Reads and stores the record of the cluster's role, and compares a replica's data with the data of its source.

use bytes::Bytes;

use crate::model::cluster_version::Feature;
use crate::model::command::replica::FollowerReport;
use crate::model::hash;
use crate::model::layout::StoredField;
use crate::model::replica::{
    ApplyConditions, ClusterRole, ClusterSite, DataCheck, FollowedSource, ReplicaHalt, ReplicaRefusal, SourceIdentity,
    SourcePosition, SourceProgress,
};
use crate::storage::catalog::Table;
use crate::storage::catalog::site::SITE_KEY;
use crate::storage::state::State;
use crate::storage::store::Store;

/// A recorded time that is further in the future than this came from a wrong clock, and would hide replication lag.
const CLOCK_ERROR_US: u64 = 5_000_000;

pub(super) fn ensure(holds: bool, otherwise: ReplicaRefusal) -> Result<(), ReplicaRefusal> {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl FollowedSource {
    pub(super) fn stop(&mut self, halt: ReplicaHalt, problem: String) {
        (self.halt, self.problem) = (Some(halt), problem.into());
    }
}

impl<S: Store> State<S> {
    /// The hash of the part of the state that replicas copy. It is never 0, because 0 means an unknown hash.
    pub(crate) fn data_hash(&self) -> u64 {
        let (first, first_sub) = self.store.first_change().unwrap_or_default();
        let numbers = [
            self.hash.wrapping_sub(self.catalog.site_hash()),
            self.revision.cast_unsigned(),
            self.compact_revision.cast_unsigned(),
            first.cast_unsigned(),
            u64::from(first_sub),
            self.store.pruned_changes() as u64,
        ];
        hash::of_numbers(&numbers).max(1)
    }

    pub(super) fn own_conditions(&self) -> ApplyConditions {
        ApplyConditions {
            cluster_version: self.cluster_version,
            no_space_alarms: self.alarms.clone(),
            corrupt_alarms: self.catalog.corrupt_alarms().collect(),
            register_epoch: self.catalog.register_epoch().map_or(0, |(number, _)| number),
        }
    }

    pub(super) fn update_site(&mut self, update: impl FnOnce(&mut ClusterSite)) {
        let mut site = self.catalog.site().clone();
        update(&mut site);
        self.set_entry(Table::Site, SITE_KEY, Some(site.to_bytes()));
    }

    pub(super) fn store_followed(&mut self, mut followed: FollowedSource) {
        // If replication has halted for a new reason, discard any copy of the source whose upload began earlier. The
        // new problem may need an administrator's decision.
        if followed.halt.is_some() && self.catalog.site().followed().is_some_and(|stored| stored.halt != followed.halt)
        {
            self.discard_seed_parts(&mut followed);
        }
        self.update_site(|site| site.role = ClusterRole::Replica { followed });
    }

    /// Returns a copy of what this replica records about its source. To change the record, modify the copy and pass it
    /// to [`State::store_followed`].
    pub(super) fn followed(&self) -> Result<FollowedSource, ReplicaRefusal> {
        self.catalog.site().followed().cloned().ok_or(ReplicaRefusal::NotReplica)
    }

    pub(super) fn followed_of(&self, source: SourceIdentity) -> Result<FollowedSource, ReplicaRefusal> {
        let followed = self.followed()?;
        ensure(followed.source == Some(source), ReplicaRefusal::OtherSource).map(|()| followed)
    }

    /// Checks that the replica is at the expected position in the source's log, so that commands from a duplicate or
    /// outdated follower process have no effect. Returns the record of the source and the next index.
    pub(super) fn followed_at(
        &self,
        source: SourceIdentity,
        position: SourcePosition,
    ) -> Result<(FollowedSource, u64), ReplicaRefusal> {
        let followed = self.followed_of(source)?;
        ensure(!followed.has_diverged(), ReplicaRefusal::Diverged)?;
        ensure(followed.position == Some(position), ReplicaRefusal::OtherPosition)?;
        Ok((followed, position.index.checked_add(1).ok_or(ReplicaRefusal::OtherPosition)?))
    }

    pub(super) fn discard_seed_parts(&mut self, followed: &mut FollowedSource) {
        if followed.upload.id != 0 {
            self.remove_entries(Table::SeedParts, |_| true);
            (followed.upload.id, followed.upload.bytes) = (0, 0);
        }
    }

    /// Records that replication works again. Also discards any copy of the source that was being uploaded to recover
    /// from the interruption.
    pub(super) fn clear_halt(&mut self, followed: &mut FollowedSource) {
        if followed.halt.take().is_some() {
            self.discard_seed_parts(followed);
        }
        followed.problem = Bytes::new();
    }

    /// Stops replication if the replica's revision or data hash differs from what the source had at the same log
    /// position.
    pub(super) fn verify(&self, followed: &mut FollowedSource, DataCheck { revision, data_hash }: DataCheck) {
        let (own_revision, own_hash) = (self.revision, self.data_hash());
        if revision != own_revision || (data_hash != 0 && data_hash != own_hash) {
            let index = followed.position.unwrap_or_default().index;
            let problem = format!(
                "at log entry {index}, the source has revision {revision} with hash {data_hash:x}, but this replica has revision \
                 {own_revision} with hash {own_hash:x}: seed it again"
            );
            followed.stop(ReplicaHalt::Diverged, problem);
        }
    }

    pub(super) fn record_report(&mut self, report: &FollowerReport) -> Result<(), ReplicaRefusal> {
        let mut followed = self.followed()?;
        ensure(!followed.has_diverged(), ReplicaRefusal::Diverged)?;
        let is_current =
            report.position.is_some() && (report.source, report.position) == (followed.source, followed.position);
        let has_reached_source = report.progress.source_revision > 0;
        ensure(is_current || (report.halt.is_none() && !has_reached_source), ReplicaRefusal::OtherPosition)?;
        if is_current && has_reached_source {
            let is_in_future =
                followed.progress.complete_us > report.progress.contact_us.saturating_add(CLOCK_ERROR_US);
            if is_in_future && self.require(Feature::CorrectedClocks).is_ok() {
                followed.progress.complete_us = 0;
            }
            // Limit `complete_us` to the time of the last contact with the source. Otherwise a follower process whose
            // clock is ahead could hide later replication lag.
            let complete_us =
                report.progress.complete_us.min(report.progress.contact_us).max(followed.progress.complete_us);
            followed.progress = SourceProgress { complete_us, ..report.progress };
        }
        let is_in_step = report.check.is_some() || report.progress.source_revision <= self.revision;
        if report.halt.is_some() {
            (followed.halt, followed.problem) = (report.halt, report.problem.clone());
        } else if has_reached_source && is_in_step && report.problem.is_empty() {
            self.clear_halt(&mut followed);
        } else if followed.halt.is_none() {
            followed.problem = report.problem.clone();
        }
        if let Some(check) = report.check.filter(|_| is_current) {
            self.verify(&mut followed, check);
        }
        self.store_followed(followed);
        Ok(())
    }
}
