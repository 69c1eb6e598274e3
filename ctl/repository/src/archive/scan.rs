//! Finds damaged objects of the log archive from a listing.
//!
//! Object names reveal a missing segment or base snapshot. They do not reveal a missing part of a base, or an object
//! that was truncated or overwritten. Objects are meant to be immutable, so the scanner reads only the objects whose
//! size or modification time suggests a change.
//!
//! The listing is processed page by page and summarized, so the scanner's memory does not depend on the size of the
//! archive.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use quorate_archive::{ArchiveListing, ArchiveName, ArchiveObjectKind, timestamp};

use super::folder::{ArchiveFolder, DETAILED_NAMES};
use crate::clock::Instant;
use crate::error::FailureReason::{Corrupt, WrongKey};
use crate::error::Result;
use crate::history::{HistoryId, HistoryWindow};
use crate::store::{Repository, StoredObject};

/// The maximum number of objects that one scan reads among those whose size was not recorded earlier. The scanner picks
/// the objects whose modification time is furthest after their expected upload time. The limit matters in a copied
/// repository, where every object has a late modification time.
const UNKNOWN_OBJECTS_READ_MAX: usize = 16;

/// Maps each object to its size and modification time. The objects are ordered by the time in their names.
type ListedObjects = BTreeMap<(u64, ArchiveName), (u64, Timestamp)>;

#[derive(Debug, Default)]
pub struct LogScanner {
    /// The most recent objects of the previous listing.
    recent: ListedObjects,
    /// A cutoff time. Earlier scans have already considered every object that was modified before it.
    checked_until: Option<Timestamp>,
    /// The number of parts of each base.
    parts: BTreeMap<ArchiveName, u64>,
    damaged: BTreeSet<ArchiveName>,
    /// The records of damaged ranges that are already stored in the repository.
    recorded: BTreeSet<ArchiveName>,
}

#[derive(Debug, Default)]
pub struct LogScan {
    /// A summarized listing of the log archive. Each damaged base snapshot or segment is marked by a failure record,
    /// and damaged copies of the registers are omitted.
    pub listing: ArchiveListing,
    /// The listed objects that belong to backups rather than to the log archive.
    pub backups: Vec<StoredObject>,
    /// The number of listed objects of the log archive.
    pub objects: usize,
}

/// The state of one pass over the pages of a listing.
#[derive(Default)]
struct ListingPass {
    scan: LogScan,
    recent: ListedObjects,
    newest: Option<Timestamp>,
    /// The modification time of each base.
    bases: BTreeMap<ArchiveName, Timestamp>,
    listed_parts: BTreeMap<ArchiveName, u64>,
    recorded: BTreeSet<ArchiveName>,
    still_damaged: BTreeSet<ArchiveName>,
    /// Objects whose size or modification time differs from the value that the scanner recorded earlier.
    changed: Vec<ArchiveName>,
    /// Objects whose size was not recorded earlier, ordered by how long after their expected upload time they were
    /// modified.
    late: BTreeSet<(SignedDuration, ArchiveName)>,
}

impl LogScanner {
    /// Lists the whole backup history, or only the part of the log archive that starts at the base `from`. `uploads`
    /// contains the sizes of the objects that this process has stored since the previous scan.
    pub async fn scan(
        &mut self,
        folder: &ArchiveFolder,
        from: Option<ArchiveName>,
        uploads: &BTreeMap<ArchiveName, u64>,
    ) -> Result<LogScan> {
        let (started, known_failures) = (Instant::now(), self.failures());
        let mut pass = self.list(folder, from, uploads).await?;
        let is_unlisted =
            |name: &ArchiveName| from.is_some_and(|from| (name.timeline, name.index) < (from.timeline, from.index));
        self.damaged.retain(|name| is_unlisted(name) || pass.still_damaged.contains(name));
        self.parts.retain(|base, _| is_unlisted(base) || pass.bases.contains_key(base));
        self.recorded.retain(is_unlisted);
        self.recorded.append(&mut pass.recorded);
        let known_damage = self.damaged.len();
        self.find_damage(folder, &pass).await?;
        // Advance `checked_until` only after a complete listing that found no new damage. After new damage, the next
        // scan must read more of the objects that have a late modification time.
        if from.is_none() && self.damaged.len() == known_damage {
            // Subtract a margin, because an object can be modified after the listing has passed it, and because
            // modification times are rounded to seconds.
            let margin = started.elapsed() + std::time::Duration::from_secs(1);
            self.checked_until = pass.newest.and_then(|newest| newest.checked_sub(margin).ok());
        }
        self.recent = pass.recent;
        let (mut scan, failures) = (pass.scan, self.failures());
        if scan.objects > DETAILED_NAMES && !failures.is_subset(&known_failures) {
            // List the archive again. The first pass did not know about the new damage, so its summary may have merged
            // damaged segments with intact segments.
            scan = self.list(folder, from, uploads).await?.scan;
        }
        scan.listing.names.retain(|name| match name.kind {
            ArchiveObjectKind::Registers => !self.damaged.contains(name),
            ArchiveObjectKind::Failure { .. } => failures.contains(name) || !known_failures.contains(name),
            _ => true,
        });
        scan.listing.names.extend(failures);
        Ok(scan)
    }

    /// Stores a failure record for each damaged object that has none yet, so that other commands and later archivers
    /// know about the damage.
    pub async fn record_failures(&self, folder: &ArchiveFolder) -> Result<()> {
        for name in &self.damaged {
            if let Some(failure) = failure_of(*name).filter(|failure| !self.recorded.contains(failure)) {
                folder.repository.put(&folder.path(failure), format!("{name} is damaged").into()).await?;
            }
        }
        Ok(())
    }

    fn failures(&self) -> BTreeSet<ArchiveName> {
        self.damaged.iter().filter_map(|name| failure_of(*name)).chain(self.recorded.iter().copied()).collect()
    }

    async fn list(
        &self,
        folder: &ArchiveFolder,
        from: Option<ArchiveName>,
        uploads: &BTreeMap<ArchiveName, u64>,
    ) -> Result<ListingPass> {
        let (prefix, mut pass) = (folder.history.log_prefix(), ListingPass::default());
        pass.scan.listing.names = self.failures();
        let after = from.map(|base| format!("{prefix}/{}", base.sort_prefix()));
        let mut pages = folder.repository.pages(&folder.history.to_string(), after.as_deref())?;
        while let Some(page) = pages.next_page().await? {
            pass.scan.listing.summarize(DETAILED_NAMES);
            for object in page {
                match object.path.strip_prefix(&prefix).map(ArchiveName::parse) {
                    Some(Some(name)) => self.note(&mut pass, name, &object, uploads.get(&name).copied()),
                    Some(None) => {}
                    None => pass.scan.backups.push(object),
                }
            }
        }
        pass.scan.listing.summarize(DETAILED_NAMES);
        Ok(pass)
    }

    fn note(&self, pass: &mut ListingPass, name: ArchiveName, object: &StoredObject, uploaded_size: Option<u64>) {
        let StoredObject { size, modified, .. } = *object;
        pass.scan.objects += 1;
        pass.scan.listing.names.insert(name);
        pass.newest = pass.newest.max(Some(modified));
        pass.recent.insert((name.time_us, name), (size, modified));
        if pass.recent.len() > DETAILED_NAMES {
            pass.recent.pop_first();
        }
        let mut due = Some(timestamp(name.time_us));
        match name.kind {
            ArchiveObjectKind::Base => drop(pass.bases.insert(name, modified)),
            ArchiveObjectKind::Part(_) => {
                *pass.listed_parts.entry(name.owner()).or_default() += 1;
                // A part is expected to be no newer than the manifest of its base snapshot, which is written last. The
                // manifest is listed before the parts, so its time is already known.
                due = pass.bases.get(&name.owner()).copied();
            }
            ArchiveObjectKind::Failure { .. } => {
                pass.recorded.insert(name);
                due = None;
            }
            ArchiveObjectKind::Segment { .. } | ArchiveObjectKind::Registers => {}
        }
        if self.damaged.contains(&name.owner()) {
            pass.still_damaged.extend((name == name.owner()).then_some(name));
            return;
        }
        // Skip the objects that a restore never reads: empty segments that only record idle time, failure records, and
        // parts whose base snapshot has no manifest.
        let Some(due) = due.filter(|_| !name.is_idle_stamp()) else { return };
        match (self.recent.get(&(name.time_us, name)), uploaded_size) {
            (Some(seen), _) => pass.changed.extend((*seen != (size, modified)).then_some(name)),
            (None, Some(uploaded)) => pass.changed.extend((uploaded != size).then_some(name)),
            (None, None) if modified > due && Some(modified) >= self.checked_until => {
                pass.late.insert((modified.duration_since(due), name));
                if pass.late.len() > UNKNOWN_OBJECTS_READ_MAX {
                    pass.late.pop_first();
                }
            }
            (None, None) => {}
        }
    }

    async fn find_damage(&mut self, folder: &ArchiveFolder, pass: &ListingPass) -> Result<()> {
        for name in pass.changed.iter().chain(pass.late.iter().map(|(_, name)| name)) {
            if let Err(error) = folder.repository.get(&folder.path(*name)).await
                && folder.repository.isolate(error).await?.reason == Corrupt
            {
                self.damaged.insert(name.owner());
            }
        }
        for base in pass.bases.keys() {
            let listed = pass.listed_parts.get(base).copied().unwrap_or_default();
            if !self.damaged.contains(base) && !self.has_all_parts(folder, *base, listed).await? {
                self.damaged.insert(*base);
            }
        }
        Ok(())
    }

    async fn has_all_parts(&mut self, folder: &ArchiveFolder, base: ArchiveName, listed: u64) -> Result<bool> {
        let count = match self.parts.get(&base) {
            Some(count) => *count,
            None => match folder.base(base).await {
                Ok(manifest) => manifest.parts,
                Err(error) if error.reason == Corrupt => return Ok(false),
                // An unreadable base does not count as damaged. Recording zero parts avoids reading it again in every
                // scan.
                Err(error) => folder.repository.isolate(error).await.map(|_| 0)?,
            },
        };
        self.parts.insert(base, count);
        if listed >= count {
            return Ok(true);
        }
        // Check each part directly before reporting the base snapshot as damaged. A listing is not atomic, so it can
        // miss a part that was uploaded while the listing was in progress.
        for number in 0..count {
            if !folder.contains(base.part(number)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the failure record that excludes a damaged base or segment from the reported windows.
fn failure_of(name: ArchiveName) -> Option<ArchiveName> {
    match name.kind {
        ArchiveObjectKind::Base => Some(ArchiveName::failure(name.index, name)),
        ArchiveObjectKind::Segment { after } => Some(ArchiveName::failure(after, name)),
        ArchiveObjectKind::Part(_) | ArchiveObjectKind::Registers | ArchiveObjectKind::Failure { .. } => None,
    }
}

impl Repository {
    /// Returns the newest range of the log archive that is readable and has no gap or damage. This function does not
    /// write to the repository.
    pub async fn scan_log(&self, history: HistoryId) -> Result<Option<HistoryWindow>> {
        let folder = ArchiveFolder { repository: self.clone(), history };
        let mut listing = LogScanner::default().scan(&folder, None, &BTreeMap::new()).await?.listing;
        let unreadable = folder.unreadable_ranges(&listing).await?;
        listing.names.extend(unreadable.records);
        match (listing.intact().windows().pop(), unreadable.cause) {
            (None, Some(error)) if error.reason == WrongKey => Err(error),
            (window, _) => Ok(window.map(|window| HistoryWindow::of_archive(history, window))),
        }
    }
}
