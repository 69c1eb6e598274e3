//! Finds out whether timelines and backups that were written at the same time belong to one cluster or to two copies of
//! it.
//!
//! A clone of the volumes goes unnoticed in these cases:
//!
//! - Only one of the two has run an archiver since they parted, and the other has stored no backup that contradicts
//!   that archive.
//! - The clone's archiver starts while the archive ends before the cloned state, and the original's archiver is stopped
//!   or cannot upload. The clone then continues the original's timeline, until the original stores a backup or its
//!   archiver returns.
//! - The original's archiver has returned, but has stored no base snapshot, and has fallen silent again.
//! - The two archivers take turns, and neither stores anything while the other runs. Once the later one has stored a
//!   base snapshot, its timeline counts as the successor.

use std::collections::BTreeSet;

use jiff::Timestamp;
use quorate_archive::{
    ArchiveEvidence, ArchiveListing, ArchiveName, BackupComparison, LogSegment, LoggedBackup, TimelineSpan,
};
use quorate_proto::quorate::v1::LogMark;

use super::folder::ArchiveFolder;
use crate::error::FailureReason::{AccessDenied, Corrupt};
use crate::error::Result;
use crate::inventory::{Inventory, StoredBackup};

/// Bounds the requests if many objects are unreadable.
const ATTEMPTS_MAX: usize = 8;
/// The number of objects that are read to compare the newest backups. Older backups are compared only with the names.
const COMPARED_OBJECTS_MAX: usize = 3;

fn logged(StoredBackup { manifest, .. }: &StoredBackup) -> Option<LoggedBackup> {
    let (at, revision) = (manifest.position?, manifest.revision);
    Some(LoggedBackup {
        name: manifest.name.clone(),
        began_us: manifest.created_at.as_microsecond().try_into().ok()?,
        mark: LogMark { index: at.index, term: at.term, revision, state_hash: at.state_hash, ..LogMark::default() },
    })
}

impl ArchiveFolder {
    /// Returns what a restore must know about the archive before it reads the objects that it needs.
    pub async fn evidence(&self) -> Result<ArchiveEvidence> {
        self.evidence_beside(&self.backups().await?).await
    }

    pub(crate) async fn evidence_beside(&self, backups: &Inventory) -> Result<ArchiveEvidence> {
        let listing = self.summary().await?;
        let conflicts = self.conflicts(&listing).await?;
        let foreign_backups = self.foreign_backups(&listing, backups).await?;
        Ok(ArchiveEvidence { listing, unreadable: Vec::new(), conflicts, foreign_backups })
    }

    /// Returns the backups of the same history.
    pub async fn backups(&self) -> Result<Inventory> {
        self.repository.inventory_of(&[self.history]).await
    }

    /// Returns the value of [`ArchiveEvidence::foreign_backups`], newest backup first.
    pub async fn foreign_backups(&self, listing: &ArchiveListing, all: &Inventory) -> Result<Vec<(u64, LoggedBackup)>> {
        let (mut foreign, mut reads) = (Vec::new(), 0);
        for backup in Vec::from_iter(all.of_history(self.history).rev().filter_map(logged)) {
            for comparison in listing.compare_backup(&backup) {
                match comparison {
                    BackupComparison::Foreign(timeline) => foreign.push((timeline, backup.clone())),
                    BackupComparison::DependsOn(name) if reads < COMPARED_OBJECTS_MAX => {
                        reads += 1;
                        match self.link(name).await {
                            Ok(link) if link.excludes(backup.mark) => foreign.push((name.timeline, backup.clone())),
                            Err(error) if !error.is_unreadable_object() => return Err(error),
                            // An unreadable archive must not prevent the restore of a backup.
                            Ok(_) | Err(_) => {}
                        }
                    }
                    BackupComparison::DependsOn(_) => {}
                }
            }
        }
        Ok(foreign)
    }

    /// Returns the value of [`ArchiveEvidence::conflicts`].
    pub async fn conflicts(&self, listing: &ArchiveListing) -> Result<Vec<[u64; 2]>> {
        let mut conflicts = Vec::new();
        for [earlier, later] in listing.concurrent_timelines() {
            if !self.hold_one_log(listing, earlier, later).await? {
                conflicts.push([earlier.number(), later.number()]);
            }
        }
        Ok(conflicts)
    }

    async fn hold_one_log(&self, listing: &ArchiveListing, earlier: TimelineSpan, later: TimelineSpan) -> Result<bool> {
        if Some(earlier.last.index) < later.first.first_index() {
            // There is nothing to compare. The names look the same if the archiver's clock stepped back during a gap,
            // so the storage's clock decides.
            let (ended, began) = (self.stored_at(earlier.last).await?, self.stored_at(later.first).await?);
            return Ok(ended.zip(began).is_some_and(|(ended, began)| ended <= began));
        }
        // Two logs never agree again once they differ, so the last common entry that can be read decides.
        let numbers = [earlier.number(), later.number()];
        let of = |timeline| listing.links().filter(move |name| name.timeline == timeline);
        let ends: BTreeSet<_> = numbers.into_iter().flat_map(of).map(|name| name.index).collect();
        let is_common = |index: &u64| numbers.iter().all(|timeline| of(*timeline).any(|name| name.touches(*index)));
        let last = earlier.last.index.min(later.last.index);
        let common: Vec<_> = ends.range(..=last).rev().copied().filter(is_common).take(ATTEMPTS_MAX).collect();
        let mut denial = None;
        for index in common {
            match (self.log_at(listing, numbers[0], index).await, self.log_at(listing, numbers[1], index).await) {
                (Ok(one), Ok(other)) => return Ok(!one.contradicts(&other)),
                (Err(error), _) | (_, Err(error)) if !error.is_unreadable_object() => return Err(error),
                (Err(error), _) | (_, Err(error)) if error.reason == AccessDenied => denial = Some(error),
                _ => {}
            }
        }
        // An old overlap may have expired in part, be in cold storage or have a lost key. Unlike a denial, that lasts,
        // and must not leave the archive ambiguous.
        denial.map_or_else(|| Ok(listing.names_fit_one_log([earlier, later])), Err)
    }

    async fn stored_at(&self, name: ArchiveName) -> Result<Option<Timestamp>> {
        Ok(self.list_range(name, |other| *other > name).await?.into_values().next_back())
    }

    /// Reads an object of a timeline that has the state at `index`, preferably with the entry that led to it. A base is
    /// returned as a segment without entries.
    pub async fn log_at(&self, listing: &ArchiveListing, timeline: u64, index: u64) -> Result<LogSegment> {
        let mut names = Vec::new();
        for name in Vec::from_iter(listing.links().filter(|name| name.timeline == timeline && name.touches(index))) {
            names.extend(self.expand(*name).await?.into_iter().filter(|name| name.touches(index)));
        }
        names.sort_by_key(|name| (name.is_idle_stamp(), name.first_index()));
        let mut failure = None;
        for name in names.into_iter().take(ATTEMPTS_MAX) {
            match self.link(name).await {
                Err(error) if error.is_unreadable_object() => drop(failure.get_or_insert(error)),
                read => return read,
            }
        }
        Err(failure.unwrap_or_else(|| Corrupt.error(format!("timeline {timeline} lacks log entry {index}"))))
    }
}
