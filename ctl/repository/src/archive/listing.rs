//! Lists the log archive in a bounded amount of memory, and confirms the result with a second listing.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use quorate_archive::{ArchiveError, ArchiveListing, ArchiveName, ArchiveObjectKind};

use super::folder::ArchiveFolder;
use crate::error::Result;
use crate::store::StoredObject;

/// The text that sorts directly before all names with this timeline, index and time.
fn before(name: ArchiveName) -> String {
    format!("{}-{:016}", name.sort_prefix(), name.time_us)
}

/// A position from which [`ArchiveFolder::list_range`] returns every object that ends at `index` or later.
pub(super) fn start_of(timeline: u64, index: u64) -> ArchiveName {
    ArchiveName { index, ..ArchiveName::registers(timeline, 0) }
}

impl ArchiveFolder {
    /// The number of most recent object names that a summarized listing keeps unmerged.
    pub(super) fn detailed_names(&self) -> usize {
        2 * self.repository.page_size
    }

    /// A listing whose size does not depend on the number of segments. See [`ArchiveListing::summarize`].
    pub async fn summary(&self) -> Result<ArchiveListing> {
        self.fold(&self.history.log_prefix(), None, |_, _| None).await
    }

    /// Lists `folder` twice, from the index of `from`, and returns a summary of the names that either listing has. The
    /// second listing skips the pages within a run of segments, in which the first has left no gap.
    ///
    /// `visit` gets each archive object once, and may return a name to add. It gets other objects from both listings.
    pub(super) async fn fold(
        &self,
        folder: &str,
        from: Option<ArchiveName>,
        mut visit: impl FnMut(Option<ArchiveName>, StoredObject) -> Option<ArchiveName>,
    ) -> Result<ArchiveListing> {
        let prefix = format!("{}/", self.history.log_prefix());
        let start = from.map(|name| format!("{prefix}{}", name.sort_prefix()));
        let (mut listing, mut added) = (ArchiveListing::default(), 0);
        for confirms in [false, true] {
            let (mut pages, mut last) = (self.repository.pages(folder, start.as_deref())?, None::<ArchiveName>);
            let mut skipped_to = None;
            while let Some(page) = pages.next_page().await? {
                for object in page {
                    let Some(name) = name_below(&prefix, &object.path) else {
                        visit(None, object);
                        continue;
                    };
                    // A record of damage follows its subject, and must be known before the subject is merged.
                    let is_new_position = last.replace(name).is_some_and(|last| last.time_us != name.time_us);
                    if added >= self.detailed_names() && is_new_position {
                        listing.summarize(self.detailed_names());
                        added = 0;
                    }
                    let is_listed = confirms && listing.cover(name).is_some();
                    // Among the recent copies of the registers, a later copy does not stand for an earlier one.
                    if !is_listed || name.kind == ArchiveObjectKind::Registers {
                        added += usize::from(listing.names.insert(name));
                    }
                    if !is_listed {
                        listing.names.extend(visit(Some(name), object));
                    }
                }
                let run = last.filter(|_| confirms).and_then(|last| listing.cover(last));
                // A service may ignore the start of a listing, so each run is skipped only once.
                if let Some(run) = run.filter(|run| run.is_run() && Some(*run) > skipped_to) {
                    pages = self.repository.pages(folder, Some(&format!("{prefix}{}", before(run))))?;
                    skipped_to = Some(run);
                }
            }
            listing.summarize(self.detailed_names());
        }
        Ok(listing)
    }

    /// Returns the objects from the position of `from`, with their modification times. The listing ends with the page
    /// on which `is_beyond` first holds.
    pub(super) async fn list_range(
        &self,
        from: ArchiveName,
        mut is_beyond: impl FnMut(&ArchiveName) -> bool,
    ) -> Result<BTreeMap<ArchiveName, Timestamp>> {
        let (folder, mut found, mut has_ended) = (self.history.log_prefix(), BTreeMap::new(), false);
        let (prefix, start) = (format!("{folder}/"), format!("{folder}/{}", before(from)));
        let mut pages = self.repository.pages(&folder, Some(&start))?;
        while !has_ended && let Some(page) = pages.next_page().await? {
            for object in page.into_iter().filter(|object| object.path > start) {
                match name_below(&prefix, &object.path) {
                    Some(name) if is_beyond(&name) => has_ended = true,
                    name => found.extend(name.zip(Some(object.modified))),
                }
            }
        }
        Ok(found)
    }

    /// Returns the first bases and segments of a timeline that end at `index` or later. Also returns the last timeline
    /// that the listing has shown.
    pub async fn links_from(&self, timeline: u64, index: u64) -> Result<(BTreeSet<ArchiveName>, u64)> {
        let (mut count, mut last_timeline) = (0, timeline);
        let is_beyond = |name: &ArchiveName| {
            count += usize::from(name.has_entries());
            last_timeline = last_timeline.max(name.first_index().map_or(0, |_| name.timeline));
            name.timeline > timeline || count > self.repository.page_size.div_ceil(2) + 1
        };
        let listed = self.list_range(start_of(timeline, index), is_beyond).await?;
        Ok((listed.into_keys().filter(|name| name.first_index().is_some()).collect(), last_timeline))
    }

    /// Returns the segments with entries that a run stands for, in order. Any other name is returned as it is.
    pub(super) async fn expand(&self, run: ArchiveName) -> Result<Vec<ArchiveName>> {
        let ArchiveObjectKind::Run { after, first_end } = run.kind else { return Ok(vec![run]) };
        let (mut segments, mut reached) = (BTreeSet::new(), after);
        for _ in 0..2 {
            let listed = self.list_range(start_of(run.timeline, first_end), |name| *name > run).await?;
            segments.extend(listed.into_keys().filter(ArchiveName::has_entries));
            reached = segments.iter().fold(reached, |index, name| if name.touches(index) { name.index } else { index });
            if reached == run.index {
                return Ok(segments.into_iter().collect());
            }
        }
        let revision = segments.iter().rfind(|name| name.index <= reached).map_or(0, |name| name.revision);
        Err(ArchiveError::Gap { revision }.into())
    }

    /// Returns the copies of the registers that a name in a summarized listing can stand for.
    pub(super) async fn expand_copies(&self, last: ArchiveName) -> Result<BTreeSet<ArchiveName>> {
        let from = ArchiveName { time_us: last.time_us - last.time_us % quorate_archive::REGISTERS_PERIOD_US, ..last };
        let mut copies = BTreeSet::from([last]);
        for _ in 0..2 {
            let listed = self.list_range(from, |name| *name > last).await?;
            copies.extend(listed.into_keys().filter(|name| name.kind == ArchiveObjectKind::Registers));
        }
        Ok(copies)
    }
}

/// Parses the path of an object that is directly in the folder `prefix`.
pub(super) fn name_below(prefix: &str, path: &str) -> Option<ArchiveName> {
    ArchiveName::parse(path.strip_prefix(prefix).filter(|name| !name.contains('/'))?)
}
