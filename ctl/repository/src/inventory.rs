//! Reads which backups a repository has.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;

use crate::envelope::overhead;
use crate::error::FailureReason::{
    AccessDenied, BackupNotFound, Corrupt, InvalidConfiguration, NoBackup, StorageUnreachable, WrongKey,
};
use crate::error::{RepositoryError, Result};
use crate::history::{HistoryId, HistoryWindow};
use crate::manifest::{BackupManifest, MANIFEST};
use crate::store::{CONCURRENCY, Repository, StoredObject};

#[derive(Clone, Default, Debug)]
pub struct Inventory {
    /// The backups, grouped by backup history and ordered from oldest to newest within each history.
    pub backups: Vec<StoredBackup>,
    /// Backups whose manifest cannot be read: it is damaged, has a newer format, is in cold storage or is encrypted
    /// with an unknown key, or access to it is denied.
    pub(crate) unreadable: Vec<(BackupFolder, RepositoryError)>,
    /// The folders that have no manifest. They belong to uploads or deletions that are still running or were
    /// interrupted.
    pub(crate) unfinished: Vec<BackupFolder>,
    /// The folders of the backups that lack a part or have a part of the wrong size.
    pub(crate) incomplete: BTreeSet<String>,
    /// The newest modification time of any listed object. The storage service's clock is at least this late.
    pub(crate) modified: Timestamp,
    /// When the newest readable manifest was stored.
    pub(crate) last_readable: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredBackup {
    pub manifest: BackupManifest,
    pub health: BackupHealth,
}

/// The result of a backup's latest verification. Each result is stored as a new object, because a locked bucket refuses
/// changes to existing objects.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum BackupHealth {
    #[default]
    Unverified,
    Verified(Timestamp),
    Failed(Timestamp),
}

/// The folder of one upload of a backup: `HISTORY/backups/NAME/NONCE`.
#[derive(Clone, Default, Debug)]
pub(crate) struct BackupFolder {
    pub path: String,
    pub history: HistoryId,
    pub name: String,
    pub modified: Timestamp,
    pub health: BackupHealth,
    pub objects: Vec<StoredObject>,
}

impl BackupFolder {
    pub fn manifest(&self) -> Option<&StoredObject> {
        self.objects.iter().find(|object| file_name(&object.path) == MANIFEST)
    }

    /// When the backup was completed. A later verification does not change this time.
    pub fn stored_at(&self) -> Timestamp {
        self.manifest().map_or(self.modified, |manifest| manifest.modified)
    }

    pub fn parts(&self) -> impl Iterator<Item = &StoredObject> {
        let number = |object: &StoredObject| file_name(&object.path).strip_prefix("part-")?.parse::<u64>().ok();
        self.objects.iter().filter(move |object| number(object).is_some())
    }

    pub fn has_all_parts(&self, BackupManifest { data, encrypted, .. }: &BackupManifest) -> bool {
        let stored: u64 = self.parts().map(|part| part.size).sum();
        self.parts().count() as u64 == data.count && stored == data.bytes + data.count * overhead(*encrypted)
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

impl BackupHealth {
    pub fn is_verified(self) -> bool {
        matches!(self, BackupHealth::Verified(_))
    }

    pub fn is_failed(self) -> bool {
        matches!(self, BackupHealth::Failed(_))
    }

    pub fn checked_at(self) -> Option<Timestamp> {
        match self {
            BackupHealth::Unverified => None,
            BackupHealth::Verified(time) | BackupHealth::Failed(time) => Some(time),
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            BackupHealth::Unverified => "unverified",
            BackupHealth::Verified(_) => "verified",
            BackupHealth::Failed(_) => "failed",
        }
    }

    pub(crate) fn marker(self) -> String {
        format!("{}-{}", self.label(), self.checked_at().unwrap_or_default().as_millisecond())
    }

    fn of_marker(file: &str) -> Option<BackupHealth> {
        let time = Timestamp::from_millisecond(file.split_once('-')?.1.parse().ok()?).ok()?;
        [BackupHealth::Verified(time), BackupHealth::Failed(time)].into_iter().find(|health| health.marker() == file)
    }
}

impl StoredBackup {
    /// The window that contains only this backup.
    pub(crate) fn window(&self) -> HistoryWindow {
        let (history, revision, time) = (self.manifest.history, self.manifest.revision, self.manifest.created_at);
        HistoryWindow { history, from_revision: revision, from_time: time, to_revision: revision, to_time: time }
    }
}

impl Inventory {
    pub fn warnings(&self) -> Vec<String> {
        let warning = |(BackupFolder { name, history, .. }, error): &(BackupFolder, RepositoryError)| {
            format!("backup {name} is unreadable, in history {history}: {error}")
        };
        self.unreadable.iter().map(warning).collect()
    }

    /// Returns the error if backups exist but none of them can be read with this key file and these credentials.
    pub fn access_failure(&self) -> Option<RepositoryError> {
        let mut errors = self.unreadable.iter().map(|(_, error)| error).filter(|_| self.backups.is_empty());
        errors.find(|error| matches!(error.reason, AccessDenied | WrongKey)).cloned()
    }

    /// Whether the listing has all parts of the backup, with the right total size.
    pub fn is_complete(&self, backup: &StoredBackup) -> bool {
        !self.incomplete.contains(&backup.manifest.data.folder)
    }

    /// Returns a copy of this inventory in which every incomplete backup is marked as having failed verification.
    #[must_use]
    pub fn with_incomplete_failed(&self) -> Inventory {
        let mut inventory = self.clone();
        for backup in inventory.backups.iter_mut().filter(|backup| !self.is_complete(backup)) {
            backup.health = BackupHealth::Failed(self.modified);
        }
        inventory
    }

    /// Sorts the backups. Within a backup history with a known ID, they are ordered by revision, which is correct even
    /// if a clock was wrong.
    pub(crate) fn sort(&mut self) {
        self.backups.sort_by_key(|StoredBackup { manifest, .. }| {
            (manifest.history, (manifest.history.dataset_id != 0).then_some(manifest.revision), manifest.created_at)
        });
    }
}

impl Repository {
    /// Reads every manifest. An unreadable manifest affects only its own backup.
    pub async fn inventory(&self) -> Result<Inventory> {
        let mut inventory = Inventory::default();
        for history in self.histories().await? {
            let folders = folders(history, &self.list(&history.backups_prefix()).await?);
            let reads = stream::iter(folders).map(|folder| async move {
                match if folder.manifest().is_some() { self.manifest(&folder).await.map(Some) } else { Ok(None) } {
                    Err(error) => self.isolate(error).await.map(|error| (folder, Err(error))),
                    manifest => Ok((folder, manifest)),
                }
            });
            for (folder, manifest) in reads.buffered(CONCURRENCY).try_collect::<Vec<_>>().await? {
                inventory.modified = inventory.modified.max(folder.modified);
                match manifest {
                    Ok(Some(manifest)) => {
                        inventory.last_readable = inventory.last_readable.max(Some(folder.stored_at()));
                        inventory.incomplete.extend((!folder.has_all_parts(&manifest)).then_some(folder.path));
                        inventory.backups.push(StoredBackup { manifest, health: folder.health });
                    }
                    Ok(None) => inventory.unfinished.push(folder),
                    Err(error) => inventory.unreadable.push((folder, error)),
                }
            }
        }
        inventory.sort();
        Ok(inventory)
    }

    /// Reads the inventory before an upload. Fails if the key file does not match the keys that the repository's data
    /// is encrypted with.
    pub async fn inventory_for_upload(&self) -> Result<Inventory> {
        let inventory = self.inventory().await?;
        self.check_key(&inventory).await?;
        Ok(inventory)
    }

    /// Reads the manifest of a backup. A manifest that is listed but not found is reported as unreadable, because
    /// treating it as an unfinished upload would let pruning remove the backup.
    pub(crate) async fn manifest(&self, folder: &BackupFolder) -> Result<BackupManifest> {
        let bytes = self.get(&format!("{}/{MANIFEST}", folder.path)).await?;
        let manifest = BackupManifest::decode(&bytes)?;
        if (&manifest.data.folder, manifest.history) != (&folder.path, folder.history) {
            return Err(Corrupt.error("the manifest belongs to a different backup folder"));
        }
        Ok(manifest)
    }

    /// Returns the error that explains why nothing restorable was found. No other function returns [`NoBackup`].
    pub async fn explain_absence(&self) -> RepositoryError {
        let objects = match self.list("").await {
            Ok(objects) => objects,
            Err(error) => return error,
        };
        if let Some(object) = objects.iter().find(|object| is_trace_of_backup(&object.path)) {
            return BackupNotFound.error(format!(
                "the repository has no usable backup, but it contains {}: check --repository and --prefix",
                object.path
            ));
        }
        if let Err(error) = self.ensure_no_hidden_backup().await.and(self.ensure_no_partner_has_cut().await) {
            return error;
        }
        // Any web page parses as an empty listing, so confirm that the endpoint is object storage by reading a
        // nonexistent object. A denial also counts as confirmation, because S3 denies this read if listing is allowed
        // only below a prefix.
        match self.find("absent").await {
            Err(error) if error.reason == StorageUnreachable => error,
            Ok(None) | Err(RepositoryError { reason: AccessDenied, .. }) => {
                NoBackup.error(self.describe_empty_folder().await)
            }
            _ => {
                InvalidConfiguration.error("the endpoint does not behave like object storage: check --storage-endpoint")
            }
        }
    }

    /// Fails if a versioned bucket still has versions of deleted backups. Those backups can be recovered, so the
    /// repository must not count as empty.
    async fn ensure_no_hidden_backup(&self) -> Result<()> {
        self.find_version("", is_trace_of_backup).await?.map_or(Ok(()), |path| {
            Err(BackupNotFound.error(format!(
                "the backups were deleted, but the bucket still has a version of {path}: remove the delete markers to \
                 recover them, or use another prefix to start empty"
            )))
        })
    }
}

/// Whether the object at `path` shows that data was backed up at or below this prefix. The objects of an unfinished
/// upload do not count.
fn is_trace_of_backup(path: &str) -> bool {
    let file = file_name(path);
    let is_in_history = path.split('/').any(|folder| folder.parse::<HistoryId>().is_ok());
    let is_unfinished = file.starts_with("part-") || file.contains('#');
    file == MANIFEST || file.ends_with(".db") || (is_in_history && !is_unfinished)
}

/// Groups backup objects by upload, and ignores all other objects.
pub(crate) fn folders(history: HistoryId, objects: &[StoredObject]) -> Vec<BackupFolder> {
    let mut folders = BTreeMap::new();
    for object in objects {
        let [_, "backups", name, nonce, file] = object.path.split('/').collect::<Vec<_>>()[..] else { continue };
        let folder = folders.entry((name, nonce)).or_insert_with(|| {
            let path = format!("{}/{name}/{nonce}", history.backups_prefix());
            BackupFolder { path, history, name: name.to_owned(), ..BackupFolder::default() }
        });
        folder.objects.push(object.clone());
        folder.modified = folder.modified.max(object.modified);
        if let Some(health) = BackupHealth::of_marker(file).filter(|new| new.checked_at() > folder.health.checked_at())
        {
            folder.health = health;
        }
    }
    folders.into_values().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use object_store::memory::InMemory;

    use super::*;
    use crate::envelope::Keyring;

    #[tokio::test]
    async fn a_listed_manifest_that_is_not_found_counts_as_unreadable() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join(HistoryId::default().backups_prefix()).join("nightly/1");
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(MANIFEST), "").unwrap();
        // The repository lists the directory but reads from an empty in-memory store, so every listed object is
        // reported as not found.
        let (store, listed) = (Arc::new(InMemory::new()), Some(dir.path().to_owned()));
        let repository = Repository::new(store, listed, String::new(), Keyring::default(), Duration::from_secs(60));
        let inventory = repository.inventory().await.unwrap();
        assert!(inventory.unfinished.is_empty());
        assert_eq!(inventory.ensure_readable_since(Timestamp::MIN, None).unwrap_err().reason, Corrupt);
    }
}
