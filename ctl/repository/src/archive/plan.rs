//! Reads the objects of a [`ReplayPlan`], for restores, verification and undo alike.

use std::collections::{BTreeSet, VecDeque};

use futures::{StreamExt, TryStreamExt, stream};
use quorate_archive::{ArchiveListing, ArchiveName, BaseLoader, BasePart, LogReplay, LogSegment, ReplayPlan};
use quorate_proto::quorate::v1::LogMark;
use quorate_state::Machine;
use tokio::task::JoinHandle;

use super::folder::ArchiveFolder;
use crate::error::FailureReason::Failed;
use crate::error::{RepositoryError, Result};
use crate::store::CONCURRENCY;
use crate::system::blocking;

/// Downloads the segments of a plan in order. An unusable segment is skipped if others have its entries.
pub(super) struct PlannedSegments {
    folder: ArchiveFolder,
    /// The segments and runs whose download has not begun, by their first index.
    pending: BTreeSet<(Option<u64>, ArchiveName)>,
    /// Each download is a task, so that its request does not time out while an earlier segment is being applied.
    downloads: VecDeque<(ArchiveName, JoinHandle<Result<LogSegment>>)>,
    base_index: u64,
    /// The last object up to which the log has been returned without a gap.
    reached: ArchiveName,
    pub unusable: Vec<(ArchiveName, RepositoryError)>,
}

impl PlannedSegments {
    pub fn new(folder: &ArchiveFolder, plan: &ReplayPlan) -> PlannedSegments {
        PlannedSegments {
            folder: folder.clone(),
            pending: plan.segments.iter().map(|name| (name.first_index(), *name)).collect(),
            downloads: VecDeque::new(),
            base_index: plan.base.index,
            reached: plan.base,
            unusable: Vec::new(),
        }
    }

    /// Returns `None` at the end of the plan, or if an unusable segment leaves a gap.
    pub async fn next(&mut self) -> Result<Option<(ArchiveName, LogSegment)>> {
        loop {
            self.start_downloads().await?;
            let continues = |(name, _): &mut (ArchiveName, _)| name.first_index() <= Some(self.reached.index);
            let Some((name, download)) = self.downloads.pop_front_if(continues) else { return Ok(None) };
            match download.await.map_err(|error| Failed.error(error.to_string()))? {
                Ok(segment) => {
                    self.reached = self.reached.max(name);
                    return Ok(Some((name, segment)));
                }
                Err(error) if error.is_unreadable_object() => self.unusable.push((name, error)),
                Err(error) => return Err(error),
            }
        }
    }

    async fn start_downloads(&mut self) -> Result<()> {
        while self.downloads.len() < CONCURRENCY
            && let Some((_, name)) = self.pending.pop_first()
        {
            if name.is_run() {
                let segments = self.folder.expand(name).await?.into_iter().filter(|name| name.index > self.base_index);
                self.pending.extend(segments.map(|name| (name.first_index(), name)));
            } else {
                let folder = self.folder.clone();
                self.downloads.push_back((name, tokio::spawn(async move { folder.segment(name).await })));
            }
        }
        Ok(())
    }

    /// Waits for the remaining downloads, so that the damage that they find is recorded. Fails if the segments that
    /// were returned end before `index`.
    pub async fn finish(&mut self, index: u64) -> Result<()> {
        while let Some((name, download)) = self.downloads.pop_front() {
            let error = download.await.ok().and_then(Result::err).filter(RepositoryError::is_unreadable_object);
            self.unusable.extend(error.map(|error| (name, error)));
        }
        let revision = self.reached.revision;
        match self.unusable.iter().find(|(name, _)| name.index > self.reached.index) {
            _ if self.reached.index >= index => Ok(()),
            Some((_, error)) => {
                Err(error.clone().about(format!("the archive is readable only up to revision {revision}")))
            }
            None => Err(quorate_archive::ArchiveError::Gap { revision }.into()),
        }
    }

    /// Applies segments until the replay is done or the segments end.
    pub async fn apply(&mut self, listing: &ArchiveListing, mut replay: LogReplay) -> Result<LogReplay> {
        while !replay.is_done()
            && let Some((name, segment)) = self.next().await?
        {
            let applied = blocking(move || Ok(replay.push(&segment).map(|()| replay)?)).await;
            let applied = self.folder.noting_replay(name, applied).await;
            replay = applied.inspect_err(|error| self.unusable.push((name, error.clone())))?;
            if !replay.is_done() {
                self.folder.note_success(listing, name).await;
            }
        }
        Ok(replay)
    }
}

impl ArchiveFolder {
    /// Downloads a base, and checks its state against the hash that the cluster recorded.
    pub(super) async fn load_base(&self, listing: &ArchiveListing, name: ArchiveName) -> Result<(Machine, LogMark)> {
        let (manifest, mut loader) = (self.base(name).await?, BaseLoader::default());
        let mut parts = stream::iter(0..manifest.parts).map(|number| self.get(name.part(number))).buffered(2);
        while let Some(BasePart { chunks }) = parts.try_next().await? {
            let pushed = chunks.iter().try_for_each(|chunk| loader.push(chunk));
            self.noting_replay(name, pushed.map_err(Into::into)).await?;
        }
        let machine = self.noting_replay(name, blocking(move || Ok(loader.finish(&manifest.mark)?)).await).await?;
        self.note_success(listing, name).await;
        Ok((machine, manifest.mark))
    }
}
