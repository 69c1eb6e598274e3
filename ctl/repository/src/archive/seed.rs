//! Chooses and reads the base snapshot from which a replica cluster starts.

use std::ops::Range;

use bytes::Bytes;
use quorate_archive::{ArchiveName, BasePart, RestoreTarget};
use quorate_proto::quorate::v1::LogMark;

use super::folder::ArchiveFolder;
use crate::error::FailureReason::InvalidConfiguration;
use crate::error::{RepositoryError, Result};
use crate::history::HistoryId;
use crate::store::Repository;

/// A base snapshot whose parts have not been downloaded yet.
#[derive(Debug)]
pub struct ArchivedBase {
    pub history: HistoryId,
    pub mark: LogMark,
    folder: ArchiveFolder,
    name: ArchiveName,
    parts: Range<u64>,
    /// The bases to try if this one is unusable, best last.
    fallbacks: Vec<ArchiveName>,
}

fn no_archive() -> RepositoryError {
    InvalidConfiguration.error(
        "the repository has no archived log: check --repository and --prefix, and run `quoratectl backup archive` against the source cluster",
    )
}

impl Repository {
    /// Returns the newest base snapshot of the newest restore window that is no later than `time_us`. If there is none,
    /// returns the oldest base of that window. `history` defaults to the newest backup history in the repository.
    pub async fn archived_base(&self, history: Option<HistoryId>, time_us: u64) -> Result<ArchivedBase> {
        let points = self.restore_points().await?;
        let history = points.history(history)?.ok_or_else(no_archive)?;
        let archive = points.archives.get(&history).filter(|archive| !archive.listing.bases().is_empty());
        let assessment = archive.ok_or_else(no_archive)?.assess();
        let mut bases: Vec<_> = assessment.plans(RestoreTarget::Latest)?.map(|plan| plan.base).collect();
        let intact = assessment.usable.plans(RestoreTarget::Latest).into_iter().flatten();
        let intact: Vec<_> = intact.map(|plan| plan.base).collect();
        bases.sort_by_key(|base| (!intact.contains(base), base.time_us.saturating_sub(time_us)));
        bases.reverse();
        ArchivedBase::open(self.archive(history), bases, no_archive()).await
    }
}

impl ArchivedBase {
    async fn open(
        folder: ArchiveFolder,
        mut fallbacks: Vec<ArchiveName>,
        mut failure: RepositoryError,
    ) -> Result<ArchivedBase> {
        while let Some(name) = fallbacks.pop() {
            match folder.base(name).await {
                Err(error) if error.is_unreadable_object() => failure = error,
                read => {
                    let (history, manifest) = (folder.history, read?);
                    let (mark, parts) = (manifest.mark, 0..manifest.parts);
                    return Ok(ArchivedBase { history, mark, folder, name, parts, fallbacks });
                }
            }
        }
        Err(failure)
    }

    /// Returns this base if all of its parts can be read, and otherwise the next best one. The parts are read ahead of
    /// their use, because a follower cannot change the base in the middle of a copy.
    pub async fn or_fallback(mut self) -> Result<ArchivedBase> {
        while !self.fallbacks.is_empty() {
            match self.folder.read_back(self.name).await {
                Err(error) if error.is_unreadable_object() => {
                    self = ArchivedBase::open(self.folder, self.fallbacks, error).await?
                }
                read => return read.map(|()| self),
            }
        }
        Ok(self)
    }

    /// Downloads the next part and returns its checkpoint chunks, concatenated. Returns `None` after the last part.
    pub async fn next_part(&mut self) -> Result<Option<Bytes>> {
        let Some(number) = self.parts.next() else { return Ok(None) };
        let BasePart { chunks } = self.folder.get(self.name.part(number)).await?;
        Ok(Some(chunks.concat().into()))
    }
}
