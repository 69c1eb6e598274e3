//! Typed access to the archived objects of one history.

use prost::Message;
use quorate_archive::{
    ArchiveListing, ArchiveName, ArchiveObjectKind, BaseManifest, LogSegment, decode_object, encode_object,
};

use crate::envelope::overhead;
use crate::error::FailureReason::{Corrupt, WrongKey};
use crate::error::{RepositoryError, Result};
use crate::manifest::HistoryId;
use crate::store::Repository;

#[derive(Clone)]
pub(super) struct ArchiveFolder {
    pub repository: Repository,
    pub history: HistoryId,
}

impl Repository {
    /// Fails if the newest base of any history has another encryption key.
    pub(crate) async fn check_archive_key(&self) -> Result<()> {
        for history in self.histories().await? {
            let folder = ArchiveFolder { repository: self.clone(), history };
            if let Some(base) =
                folder.list().await?.names.into_iter().rfind(|name| name.kind == ArchiveObjectKind::Base)
                && let Err(error) = folder.base(base).await
                && error.reason == WrongKey
            {
                return Err(error);
            }
        }
        Ok(())
    }
}

impl ArchiveFolder {
    pub fn path(&self, name: ArchiveName) -> String {
        format!("{}/{name}", self.history.log_prefix())
    }

    pub async fn list(&self) -> Result<ArchiveListing> {
        self.repository.archive_listing(self.history).await
    }

    /// Returns the size of the stored object.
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
}
