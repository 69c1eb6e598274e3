//! Finds damaged objects of the log archive from a listing.
//!
//! The names show a missing segment or base. They do not show a missing part of a base, or an object that was truncated
//! or overwritten. Objects never change, so the scanner reads only those whose size or time suggests that they have.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use quorate_archive::{ArchiveListing, ArchiveName, ArchiveObjectKind, timestamp};

use super::folder::ArchiveFolder;
use crate::error::FailureReason::{Corrupt, WrongKey};
use crate::error::{RepositoryError, Result};
use crate::manifest::HistoryId;
use crate::restore_points::HistoryWindow;
use crate::store::{Repository, StoredObject};

/// Of the objects that a scanner has neither written nor listed before, it reads those that were modified longest after
/// they were due. The limit matters in a repository that was copied, where that applies to all of them.
const UNKNOWN_OBJECTS_READ_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct LogScanner {
    /// The size and the modification time of each object in the previous listing.
    seen: ListedObjects,
    /// The number of parts of each base.
    parts: BTreeMap<ArchiveName, u64>,
    damaged: BTreeSet<ArchiveName>,
    /// Why a base of the last listing could not be decrypted.
    wrong_key: Option<RepositoryError>,
}

type ListedObjects = BTreeMap<ArchiveName, (u64, Timestamp)>;

impl LogScanner {
    /// The listing of `objects`, with a failure record for each damaged base and segment, and without damaged copies of
    /// the registers. `uploads` has the sizes of the objects that this process has stored since the previous scan.
    pub async fn scan(
        &mut self,
        folder: &ArchiveFolder,
        objects: &[StoredObject],
        uploads: &BTreeMap<ArchiveName, u64>,
    ) -> Result<ArchiveListing> {
        let prefix = folder.history.log_prefix();
        let named = |object: &StoredObject| {
            Some((ArchiveName::parse(object.path.strip_prefix(&prefix)?)?, (object.size, object.modified)))
        };
        let listed: ListedObjects = objects.iter().filter_map(named).collect();
        self.wrong_key = None;
        self.damaged.retain(|name| listed.contains_key(name));
        self.parts.retain(|base, _| listed.contains_key(base));
        for name in self.suspects(&listed, uploads) {
            if is_damaged(folder, name).await? {
                self.damaged.insert(base_of(name));
            }
        }
        for base in listed.keys().filter(|name| name.kind == ArchiveObjectKind::Base) {
            if !self.damaged.contains(base) && !self.has_all_parts(folder, *base, &listed).await? {
                self.damaged.insert(*base);
            }
        }
        let mut listing = ArchiveListing { names: listed.keys().copied().collect() };
        listing.names.retain(|name| name.kind != ArchiveObjectKind::Registers || !self.damaged.contains(name));
        listing.names.extend(self.damaged.iter().filter_map(|name| failure_of(*name)));
        self.seen = listed;
        Ok(listing)
    }

    /// Stores the failure records that the last listing lacked, so that other commands and later archivers know them.
    pub async fn record_failures(&self, folder: &ArchiveFolder) -> Result<()> {
        for name in &self.damaged {
            if let Some(failure) = failure_of(*name).filter(|failure| !self.seen.contains_key(failure)) {
                folder.repository.put(&folder.path(failure), format!("{name} is damaged").into()).await?;
            }
        }
        Ok(())
    }

    /// Fails if the key file no longer has the key of a base. That is not damage, because the key can be added again.
    pub fn ensure_decryptable(&self) -> Result<()> {
        self.wrong_key.clone().map_or(Ok(()), Err)
    }

    fn suspects(&self, listed: &ListedObjects, uploads: &BTreeMap<ArchiveName, u64>) -> Vec<ArchiveName> {
        let (mut changed, mut unknown) = (Vec::new(), Vec::new());
        for (name, &(size, modified)) in listed.iter().filter(|(name, _)| is_read_by_restore(name, listed)) {
            match (self.seen.get(name), uploads.get(name)) {
                (Some(seen), _) => changed.extend((*seen != (size, modified)).then_some(*name)),
                (None, Some(uploaded)) => changed.extend((*uploaded != size).then_some(*name)),
                (None, None) => {
                    // The manifest of a base is written after its parts.
                    let is_part = matches!(name.kind, ArchiveObjectKind::Part(_));
                    let due = if is_part { listed[&base_of(*name)].1 } else { timestamp(name.time_us) };
                    unknown.push((modified.duration_since(due), *name));
                }
            }
        }
        unknown.retain(|(delay, _)| *delay > SignedDuration::ZERO);
        unknown.sort_unstable();
        changed.extend(unknown.iter().rev().take(UNKNOWN_OBJECTS_READ_MAX).map(|(_, name)| *name));
        changed
    }

    async fn has_all_parts(
        &mut self,
        folder: &ArchiveFolder,
        base: ArchiveName,
        listed: &ListedObjects,
    ) -> Result<bool> {
        let count = match self.parts.get(&base) {
            Some(count) => *count,
            None => match folder.base(base).await {
                Ok(manifest) => manifest.parts,
                Err(error) if error.reason == Corrupt => return Ok(false),
                Err(error) if error.reason == WrongKey => {
                    self.wrong_key = Some(error);
                    return Ok(true);
                }
                Err(error) => return Err(error),
            },
        };
        self.parts.insert(base, count);
        for part in (0..count).map(|number| base.part(number)) {
            // A listing is not atomic, and can lack a part of a base that was stored meanwhile.
            if !listed.contains_key(&part) && is_damaged(folder, part).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn is_read_by_restore(name: &ArchiveName, listed: &ListedObjects) -> bool {
    !name.is_idle_stamp()
        && !matches!(name.kind, ArchiveObjectKind::Failure { .. })
        && listed.contains_key(&base_of(*name))
}

/// The base that a part belongs to. Any other name stands for itself.
fn base_of(name: ArchiveName) -> ArchiveName {
    match name.kind {
        ArchiveObjectKind::Part(_) => ArchiveName { kind: ArchiveObjectKind::Base, ..name },
        _ => name,
    }
}

/// The record that takes a damaged base or segment out of the reported windows.
fn failure_of(name: ArchiveName) -> Option<ArchiveName> {
    let base = match name.kind {
        ArchiveObjectKind::Base => name.index,
        ArchiveObjectKind::Segment { after } => after,
        ArchiveObjectKind::Part(_) | ArchiveObjectKind::Registers | ArchiveObjectKind::Failure { .. } => return None,
    };
    Some(ArchiveName { kind: ArchiveObjectKind::Failure { base }, ..name })
}

/// An object with another key has passed its checksum. During a key rotation, the next archiver writes such objects.
async fn is_damaged(folder: &ArchiveFolder, name: ArchiveName) -> Result<bool> {
    match folder.repository.get(&folder.path(name)).await {
        Err(error) if !matches!(error.reason, Corrupt | WrongKey) => Err(error),
        read => Ok(read.is_err_and(|error| error.reason == Corrupt)),
    }
}

impl Repository {
    /// The newest range of the log archive in which a scan finds no gap and no damage. It writes nothing.
    pub async fn scan_log(&self, history: HistoryId) -> Result<Option<HistoryWindow>> {
        let folder = ArchiveFolder { repository: self.clone(), history };
        let objects = self.list(&history.log_prefix()).await?;
        let mut scanner = LogScanner::default();
        let listing = scanner.scan(&folder, &objects, &BTreeMap::new()).await?;
        scanner.ensure_decryptable()?;
        Ok(listing.intact().windows().pop().map(|window| HistoryWindow::of_archive(history, window)))
    }
}
