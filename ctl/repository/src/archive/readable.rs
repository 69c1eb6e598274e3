//! Finds the parts of an archive that are intact but cannot be read, because an encryption key is lost, the objects are
//! in cold storage, or access is denied.
//!
//! These conditions can be temporary, so they are never recorded in the repository. They usually affect all objects
//! from one period of time, so it is enough to read a few objects for each base snapshot.

use quorate_archive::{ArchiveListing, ArchiveName, ArchiveObjectKind, timestamp};

use super::folder::ArchiveFolder;
use crate::error::FailureReason::{Corrupt, WrongKey};
use crate::error::{RepositoryError, Result};
use crate::history::HistoryId;
use crate::keys::KeyEvidence;
use crate::restore_points::RestorePoints;
use crate::store::Repository;

/// The maximum number of segments to try that contain the same log entry. Concurrent archivers store overlapping
/// segments.
const OVERLAPPING_SEGMENTS_MAX: usize = 3;

#[derive(Default, Debug)]
pub struct UnreadableRanges {
    /// The unreadable ranges, expressed as the names of failed-replay records. Adding these names to a listing excludes
    /// the ranges from its restore windows.
    pub records: Vec<ArchiveName>,
    /// The read error for the last range in `records`.
    pub cause: Option<RepositoryError>,
}

impl UnreadableRanges {
    pub fn warning(&self, history: HistoryId) -> Option<String> {
        let (revision, cause) = (self.records.last()?.revision, self.cause.as_ref()?);
        Some(format!(
            "the log archive of {history} is unreadable at revision {revision}, which limits its window: {cause}"
        ))
    }
}

fn has_entries(name: &ArchiveName) -> bool {
    matches!(name.kind, ArchiveObjectKind::Segment { .. }) && !name.is_idle_stamp()
}

impl ArchiveFolder {
    /// Finds unreadable ranges by sampling. For each base snapshot, this reads the manifest, one byte of the data, and
    /// the segment that follows the base. It also reads the last segment of the archive.
    pub async fn unreadable_ranges(&self, listing: &ArchiveListing) -> Result<UnreadableRanges> {
        let mut found = UnreadableRanges::default();
        let mut exclude = |record: ArchiveName, error: RepositoryError| {
            found.records.push(record);
            found.cause = Some(error);
        };
        let last_segment = ArchiveName::newest(listing.names.iter().filter(|name| has_entries(name))).copied();
        for base in listing.bases() {
            let followers = listing.followers(base);
            let segments = followers.iter().copied().filter(has_entries);
            let starts_at_base =
                |name: &ArchiveName| matches!(name.kind, ArchiveObjectKind::Segment { after } if after <= base.index);
            let first: Vec<_> = segments.filter(starts_at_base).take(OVERLAPPING_SEGMENTS_MAX).collect();
            let last: Vec<_> = last_segment.into_iter().filter(|last| followers.contains(last)).collect();
            let of_base = match self.obstacle(self.base(base).await.map(drop)).await? {
                None => self.obstacle(self.repository.probe(&self.path(base.part(0))).await).await?,
                obstacle => obstacle,
            };
            let of_segments = match self.obstacle_of_all(&first).await? {
                None => self.obstacle_of_all(&last).await?,
                obstacle => obstacle,
            };
            match (of_base, of_segments.zip(followers.last())) {
                (_, Some((error, end))) => exclude(ArchiveName::failure(base.index, *end), error),
                (Some(error), None) => exclude(ArchiveName::failure(base.index, base), error),
                (None, None) => {}
            }
        }
        Ok(found)
    }

    /// Returns the reason why an object is unreadable. Damaged objects are ignored, because the scanner handles them. A
    /// storage outage is returned as an error.
    async fn obstacle(&self, read: Result<()>) -> Result<Option<RepositoryError>> {
        match read {
            Err(error) if error.reason != Corrupt => self.repository.isolate(error).await.map(Some),
            _ => Ok(None),
        }
    }

    /// If all of the segments in `names` are unreadable, returns the reason. Returns `None` if any of them can be read.
    async fn obstacle_of_all(&self, names: &[ArchiveName]) -> Result<Option<RepositoryError>> {
        let mut obstacle = None;
        for name in names {
            obstacle = self.obstacle(self.repository.get(&self.path(*name)).await.map(drop)).await?;
            if obstacle.is_none() {
                break;
            }
        }
        Ok(obstacle)
    }
}

impl Repository {
    /// Removes the unreadable ranges from the restore windows in `points`. If `only` is set, only that backup history
    /// is checked. Returns a warning for each history whose window became shorter.
    pub async fn exclude_unreadable(&self, points: &mut RestorePoints, only: Option<HistoryId>) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for (history, listing) in &mut points.listings {
            if only.is_none_or(|only| only == *history) {
                let folder = ArchiveFolder { repository: self.clone(), history: *history };
                let unreadable = folder.unreadable_ranges(listing).await?;
                warnings.extend(unreadable.warning(*history));
                listing.names.extend(unreadable.records);
            }
        }
        Ok(warnings)
    }

    /// Returns the older encryption keys that no backup or log archive needs, as 1-based positions in the key file.
    /// Call this after [`Repository::exclude_unreadable`] has read all backup histories. The result is empty if any
    /// read failed before it showed which key the object needs.
    pub async fn unused_keys(&self, points: &RestorePoints) -> Vec<usize> {
        if self.keys().unused().is_empty() {
            return Vec::new();
        }
        for (history, listing) in &points.listings {
            let folder = ArchiveFolder { repository: self.clone(), history: *history };
            let copies = || listing.names.iter().filter(|name| name.kind == ArchiveObjectKind::Registers);
            let ends = [copies().min_by_key(|name| name.time_us), copies().max_by_key(|name| name.time_us)];
            for copy in ends.into_iter().flatten() {
                // Read the object only so that the keyring records which key decrypts it.
                let _ = self.get(&folder.path(*copy)).await;
            }
        }
        if self.has_failed_reads() { Vec::new() } else { self.keys().unused() }
    }

    /// Whether the keys in the key file can decrypt the newest base and the newest segment of a backup history.
    pub(crate) async fn archive_key_evidence(&self, history: HistoryId) -> Result<Vec<KeyEvidence>> {
        let folder = ArchiveFolder { repository: self.clone(), history };
        let (listing, mut evidence) = (folder.summary().await?, Vec::new());
        let segment = ArchiveName::newest(listing.names.iter().filter(|name| has_entries(name))).copied();
        for name in ArchiveName::newest(&listing.bases()).copied().into_iter().chain(segment) {
            match self.get(&folder.path(name)).await {
                Err(error) if error.reason != WrongKey => drop(self.isolate(error).await?),
                read => evidence.push((timestamp(name.time_us), read.map(drop))),
            }
        }
        Ok(evidence)
    }
}
