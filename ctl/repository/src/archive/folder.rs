//! Typed access to the objects in the log archive of one backup history.

use prost::Message;
use quorate_archive::{
    ArchiveListing, ArchiveName, BaseManifest, LogSegment, RestoreTarget, decode_object, encode_object,
};
use quorate_proto::quorate::v1::LogMark;

use crate::envelope::overhead;
use crate::error::FailureReason::{AccessDenied, Corrupt};
use crate::error::{RepositoryError, Result};
use crate::history::HistoryId;
use crate::store::Repository;

/// The number of most recent object names that a summarized listing keeps unmerged.
pub(super) const DETAILED_NAMES: usize = 2_000;

#[derive(Clone, Debug)]
pub struct ArchiveFolder {
    pub repository: Repository,
    pub history: HistoryId,
}

impl ArchiveFolder {
    pub fn path(&self, name: ArchiveName) -> String {
        format!("{}/{name}", self.history.log_prefix())
    }

    pub async fn list(&self) -> Result<ArchiveListing> {
        self.repository.archive_listing(self.history).await
    }

    /// A listing whose size does not depend on the number of segments. See [`ArchiveListing::summarize`].
    pub async fn summary(&self) -> Result<ArchiveListing> {
        let (mut pages, mut listing) =
            (self.repository.pages(&self.history.log_prefix(), None)?, ArchiveListing::default());
        while let Some(page) = pages.next_page().await? {
            listing.names.extend(page.iter().filter_map(|object| ArchiveName::parse(&object.path)));
            listing.summarize(DETAILED_NAMES);
        }
        Ok(listing)
    }

    pub async fn contains(&self, name: ArchiveName) -> Result<bool> {
        self.repository.contains(&self.path(name)).await
    }

    /// Uploads `message` under `name`, and returns the size of the stored object.
    pub async fn put(&self, name: ArchiveName, message: &impl Message) -> Result<u64> {
        let payload = encode_object(message);
        let size = payload.len() as u64 + overhead(self.repository.encrypts());
        self.repository.put(&self.path(name), payload).await.map(|()| size)
    }

    pub async fn get<M: Message + Default>(&self, name: ArchiveName) -> Result<M> {
        let path = self.path(name);
        decode_object(&self.repository.get(&path).await?).map_err(|error| RepositoryError::from(error).about(path))
    }

    pub async fn delete(&self, name: ArchiveName) -> Result<()> {
        self.repository.delete(&self.path(name)).await
    }

    pub async fn segment(&self, name: ArchiveName) -> Result<LogSegment> {
        let segment: LogSegment = self.get(name).await?;
        segment.check(&name)?;
        Ok(segment)
    }

    pub async fn base(&self, name: ArchiveName) -> Result<BaseManifest> {
        let manifest: BaseManifest = self.get(name).await?;
        let matches = ArchiveName::base(name.timeline, &manifest.mark) == name;
        matches
            .then_some(manifest)
            .ok_or_else(|| Corrupt.error(format!("the contents of {name} do not match its name")))
    }

    /// Checks that a new restore window may begin. Fails if the existing archive probably cannot be continued only
    /// because of a wrong key file or missing permissions. `obstacle` is the error from reading the end of the archive.
    pub async fn ensure_can_begin_window(
        &self,
        listing: &ArchiveListing,
        obstacle: Option<&RepositoryError>,
    ) -> Result<()> {
        let inventory = self.repository.inventory().await?;
        if let Some(denied) = obstacle.filter(|error| error.reason == AccessDenied && inventory.backups.is_empty())
            && let Some(base) = listing.bases().pop()
            && self.base(base).await.is_err_and(|error| error.reason != Corrupt)
        {
            return Err(denied.clone());
        }
        self.repository.check_key_of_newest_data(&inventory).await
    }

    /// Returns the last object and log mark of the newest restore window. Returns `None` if there is no window, or if a
    /// gap follows the window.
    pub async fn last_position(&self, listing: &ArchiveListing) -> Result<Option<(ArchiveName, LogMark)>> {
        let Some(plan) = listing.plans(RestoreTarget::Latest).ok().and_then(|mut plans| plans.next()) else {
            return Ok(None);
        };
        let mark = match plan.segments.iter().max() {
            Some(last) => self.segment(*last).await?.end(),
            None => self.base(plan.base).await?.mark,
        };
        Ok(Some((plan.end, LogMark { complete_us: plan.end.time_us, ..mark })))
    }
}
