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
    /// The value of [`quorate_archive::ArchiveEvidence::unreadable`].
    pub records: Vec<ArchiveName>,
    /// The last object that could not be read, and the error.
    pub cause: Option<(ArchiveName, RepositoryError)>,
    /// The records of the damaged objects among those that were read.
    pub damage: Vec<ArchiveName>,
}

impl UnreadableRanges {
    pub fn warning(&self, history: HistoryId) -> Option<String> {
        let (revision, (_, cause)) = (self.records.last()?.revision, self.cause.as_ref()?);
        Some(format!(
            "the log archive of {history} is unreadable at revision {revision}, which limits its window: {cause}"
        ))
    }
}

impl ArchiveFolder {
    /// Finds unreadable ranges by sampling. For each base snapshot, this reads the manifest, one byte of the data, and
    /// the segment that follows the base. It also reads the last segment and the last copy of the registers.
    pub async fn unreadable_ranges(&self, listing: &ArchiveListing) -> Result<UnreadableRanges> {
        let mut found = UnreadableRanges::default();
        let is_segment = |name: &ArchiveName| name.has_entries() && !name.is_run();
        let last_segment = ArchiveName::newest(listing.names.iter().filter(|name| is_segment(name))).copied();
        for base in listing.bases() {
            let followers = listing.followers(base);
            let first = followers.iter().copied().filter(|name| is_segment(name) && name.touches(base.index));
            let first: Vec<_> = first.take(OVERLAPPING_SEGMENTS_MAX).collect();
            let last: Vec<_> = last_segment.into_iter().filter(|last| followers.contains(last)).collect();
            if self.are_unreadable(listing, &[base], &mut found).await? {
                found.records.push(base.damage_record());
            }
            if self.are_unreadable(listing, &first, &mut found).await?
                || self.are_unreadable(listing, &last, &mut found).await?
            {
                found.records.extend(followers.last().map(|end| ArchiveName::failure(base.index, *end)));
            }
        }
        if let Some(copy) = listing.windows().pop().and_then(|window| listing.registers_for(window.to_us))
            && self.are_unreadable(listing, &[copy], &mut found).await?
        {
            found.records.insert(0, copy.damage_record());
        }
        Ok(found)
    }

    /// Reads an object. Of a base, it reads the manifest and one byte of the data.
    pub async fn sample(&self, name: ArchiveName) -> Result<()> {
        if name.kind != ArchiveObjectKind::Base {
            return self.read_back(name).await;
        }
        self.base(name).await?;
        self.noting_read(name, self.repository.probe(&self.path(name.part(0))).await).await
    }

    /// Whether all of `names` are unreadable for a reason other than damage. A storage outage is returned as an error.
    async fn are_unreadable(
        &self,
        listing: &ArchiveListing,
        names: &[ArchiveName],
        found: &mut UnreadableRanges,
    ) -> Result<bool> {
        let mut cause = None;
        for name in names {
            if listing.names.contains(&name.damage_record()) {
                continue;
            }
            match self.repository.isolate(|| self.sample(*name)).await? {
                Ok(()) => return Ok(false),
                Err(error) if error.reason == Corrupt => found.damage.push(name.damage_record()),
                Err(error) => cause = Some((*name, error)),
            }
        }
        let are_unreadable = cause.is_some();
        found.cause = cause.or(found.cause.take());
        Ok(are_unreadable)
    }
}

impl Repository {
    /// Returns the older encryption keys that no backup or log archive needs, as 1-based positions in the key file.
    /// `points` must come from a [`Repository::survey`] of all backup histories. The result is empty if any
    /// read failed before it showed which key the object needs.
    pub async fn unused_keys(&self, points: &RestorePoints) -> Vec<usize> {
        if self.keys().unused().is_empty() {
            return Vec::new();
        }
        for (history, archive) in &points.archives {
            let folder = self.archive(*history);
            let copies = || archive.listing.names.iter().filter(|name| name.kind == ArchiveObjectKind::Registers);
            let ends = [copies().min_by_key(|name| name.time_us), copies().max_by_key(|name| name.time_us)];
            for copy in ends.into_iter().flatten() {
                // Read the object only so that the keyring records which key decrypts it.
                let _ = folder.read_back(*copy).await;
            }
        }
        if self.has_failed_reads() { Vec::new() } else { self.keys().unused() }
    }

    /// Whether the keys in the key file can decrypt the newest base and the newest segment of a backup history.
    pub(crate) async fn archive_key_evidence(&self, history: HistoryId) -> Result<Vec<KeyEvidence>> {
        let folder = self.archive(history);
        let (listing, mut evidence) = (folder.summary().await?, Vec::new());
        let segment =
            ArchiveName::newest(listing.names.iter().filter(|name| name.has_entries() && !name.is_run())).copied();
        for name in ArchiveName::newest(&listing.bases()).copied().into_iter().chain(segment) {
            match self.isolate(|| folder.link(name)).await? {
                Err(error) if error.reason != WrongKey => {}
                read => evidence.push((timestamp(name.time_us), read.map(drop))),
            }
        }
        Ok(evidence)
    }
}
