//! Interprets the records of damage in a listing.
//!
//! A record names one object. If the listing does not have that object, the record stands for all bases and segments in
//! its range of the log. Releases before 0.7 stored such a record after a failed replay.

use std::collections::BTreeSet;

use super::{ArchiveListing, LogChain};
use crate::name::{ArchiveName, ArchiveObjectKind};
use crate::target::RestoreTarget;

fn is_in_range(name: &ArchiveName, record: &ArchiveName) -> bool {
    let ArchiveObjectKind::Failure { base } = record.kind else { return false };
    let ends_in_range = (name.index, name.time_us) <= (record.index, record.time_us);
    name.timeline == record.timeline
        && match name.kind {
            ArchiveObjectKind::Base => name.index >= base && ends_in_range,
            ArchiveObjectKind::Segment { .. } => name.index > base && ends_in_range,
            ArchiveObjectKind::Run { first_end, .. } => {
                name.index > base && (ends_in_range || first_end.max(base + 1) <= record.index)
            }
            ArchiveObjectKind::Part(_) | ArchiveObjectKind::Registers | ArchiveObjectKind::Failure { .. } => false,
        }
}

impl LogChain {
    /// Returns the first revision of this chain that the `usable` chains of its timeline do not reach.
    fn first_unusable_revision(&self, usable: &[LogChain]) -> Option<i64> {
        let own = usable.iter().filter(|chain| chain.end.timeline == self.end.timeline);
        let mut revision = self.links[0].revision;
        let contains = |chain: &&LogChain, revision| chain.window().contains(RestoreTarget::Revision(revision));
        while let Some(chain) = own.clone().find(|chain| contains(chain, revision)) {
            revision = chain.end.revision.checked_add(1)?;
        }
        (revision <= self.end.revision).then_some(revision)
    }
}

impl ArchiveListing {
    /// The records of damage.
    pub fn records(&self) -> Vec<ArchiveName> {
        self.names.iter().copied().filter(|name| name.subject().is_some()).collect()
    }

    fn affected_by(&self, record: ArchiveName) -> Vec<ArchiveName> {
        match record.subject().filter(|subject| self.names.contains(subject)) {
            Some(subject) => vec![subject],
            None => self.names.iter().copied().filter(|name| is_in_range(name, &record)).collect(),
        }
    }

    /// Returns the records that are wrong, given that a replay of all windows could use everything but `unusable`. Such
    /// a replay does not reach the segments between an unusable one and the next base.
    pub fn refuted_records(&self, unusable: impl Iterator<Item = ArchiveName>) -> Vec<ArchiveName> {
        let found: Vec<_> = unusable.map(ArchiveName::damage_record).collect();
        let objects = self.names.iter().filter(|name| name.subject().is_none());
        let usable = ArchiveListing { names: objects.chain(&found).copied().collect() }.intact();
        let mut passed: BTreeSet<_> = usable.names.iter().copied().filter(|name| !name.has_entries()).collect();
        passed.extend(usable.chains().iter().flat_map(|chain| chain.plan_from(chain.links[0]).segments));
        let mut records = self.records();
        records.retain(|record| {
            !found.contains(record) && self.affected_by(*record).iter().all(|name| passed.contains(name))
        });
        records
    }

    /// Returns the listing without the objects that are recorded as damaged. Reports use the result. A restore tries
    /// all objects, because a damaged one may have been recovered since.
    #[must_use]
    pub fn intact(&self) -> ArchiveListing {
        let mut names = self.names.clone();
        for name in self.records().into_iter().flat_map(|record| self.affected_by(record)) {
            names.remove(&name);
        }
        ArchiveListing { names }
    }

    /// Returns those `usable` objects of this listing that a restore by revision would read.
    ///
    /// If a rollback has put a revision into two windows, a restore reads only the later one, even if that is damaged.
    /// The earlier window therefore ends before the first such revision.
    #[must_use]
    pub fn reachable(&self, usable: &ArchiveListing) -> ArchiveListing {
        let (chains, concurrent) = (self.chains(), self.concurrent_timelines());
        let (usable_chains, mut reachable) = (usable.chains(), usable.clone());
        for (position, later) in chains.iter().enumerate() {
            let Some(unusable) = later.first_unusable_revision(&usable_chains) else { continue };
            let is_replaced = |earlier: &&LogChain| {
                earlier.links[0].revision <= later.end.revision && !earlier.has_log_of(later, &concurrent)
            };
            let replaced = chains[..position].iter().filter(is_replaced).flat_map(|earlier| &earlier.links);
            for name in replaced.filter(|name| name.revision >= unusable) {
                reachable.names.remove(name);
            }
        }
        reachable
    }

    /// Whether the listing records damage that ends at or after `time_us`.
    pub fn has_failed_since(&self, time_us: u64) -> bool {
        self.records().iter().any(|record| record.time_us >= time_us)
    }
}
