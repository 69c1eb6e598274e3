//! Typed access to the objects in the log archive of one backup history.

use std::sync::{Arc, OnceLock};

use prost::Message;
use quorate_archive::{
    ArchiveListing, ArchiveName, ArchiveObjectKind, BaseManifest, LogSegment, decode_object, encode_object,
};

use crate::envelope::overhead;
use crate::error::FailureReason::{AccessDenied, Corrupt};
use crate::error::{RepositoryError, Result};
use crate::history::HistoryId;
use crate::store::Repository;

#[derive(Clone, Debug)]
pub struct ArchiveFolder {
    pub repository: Repository,
    pub history: HistoryId,
    /// The error of the first object with wrong contents that was read through this value or a clone of it.
    pub(crate) first_damage: Arc<OnceLock<RepositoryError>>,
}

impl Repository {
    pub fn archive(&self, history: HistoryId) -> ArchiveFolder {
        ArchiveFolder { repository: self.clone(), history, first_damage: Arc::default() }
    }
}

impl ArchiveFolder {
    pub fn path(&self, name: ArchiveName) -> String {
        format!("{}/{name}", self.history.log_prefix())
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

    /// Reads an object, and records it if it is damaged or missing.
    pub async fn get<M: Message + Default>(&self, name: ArchiveName) -> Result<M> {
        self.noting_read(name, self.get_unrecorded(name).await).await
    }

    pub async fn get_unrecorded<M: Message + Default>(&self, name: ArchiveName) -> Result<M> {
        let path = self.path(name);
        decode_object(&self.repository.get(&path).await?).map_err(|error| RepositoryError::from(error).about(path))
    }

    pub async fn delete(&self, name: ArchiveName) -> Result<()> {
        self.repository.delete(&self.path(name)).await
    }

    pub async fn segment(&self, name: ArchiveName) -> Result<LogSegment> {
        let segment: LogSegment = self.get(name).await?;
        self.noting_read(name, segment.check(&name).map(|()| segment).map_err(Into::into)).await
    }

    pub async fn base(&self, name: ArchiveName) -> Result<BaseManifest> {
        let manifest: BaseManifest = self.get(name).await?;
        let matches = ArchiveName::base(name.timeline, &manifest.mark) == name;
        let differs = || Corrupt.error(format!("the contents of {name} do not match its name"));
        self.noting_read(name, matches.then_some(manifest).ok_or_else(differs)).await
    }

    /// Reads a segment, or the manifest of a base as a segment without entries.
    pub(super) async fn link(&self, name: ArchiveName) -> Result<LogSegment> {
        match name.kind {
            ArchiveObjectKind::Base => Ok(LogSegment::after(self.base(name).await?.mark)),
            _ => self.segment(name).await,
        }
    }

    /// Checks that a new restore window may begin. Fails if the existing archive probably cannot be continued only
    /// because of a wrong key file or missing permissions. `blocker` is the error from reading the end of the archive.
    pub async fn ensure_can_begin_window(
        &self,
        listing: &ArchiveListing,
        blocker: Option<&RepositoryError>,
    ) -> Result<()> {
        let inventory = self.repository.inventory().await?;
        if let Some(denied) = blocker.filter(|error| error.reason == AccessDenied && inventory.backups.is_empty())
            && let Some(base) = listing.bases().pop()
            && self.base(base).await.is_err_and(|error| error.reason != Corrupt)
        {
            return Err(denied.clone());
        }
        self.repository.check_key_of_newest_data(&inventory).await
    }
}
