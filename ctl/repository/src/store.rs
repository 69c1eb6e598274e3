//! Whole objects: atomic, checksummed or encrypted, and with a time limit on every request.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::directory;
use crate::envelope::Keyring;
use crate::error::FailureReason::{Corrupt, InvalidConfiguration, StorageUnreachable};
use crate::error::{RepositoryError, Result};
use crate::manifest::HistoryId;

/// Concurrent requests for small objects.
pub(crate) const CONCURRENCY: usize = 8;
/// Bounds the memory that a foreign object can take. Larger data is stored in [parts](crate::PartWriter).
const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// The backups and the archived log of one cluster. All paths are relative to its prefix.
#[derive(Clone, Debug)]
pub struct Repository {
    store: Arc<dyn ObjectStore>,
    directory: Option<PathBuf>,
    prefix: String,
    keys: Arc<Keyring>,
    timeout: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredObject {
    pub path: String,
    /// The size in bytes, including the envelope.
    pub size: u64,
    /// The modification time, according to the storage service's clock.
    pub modified: Timestamp,
}

impl Repository {
    pub(crate) fn new(
        store: Arc<dyn ObjectStore>,
        directory: Option<PathBuf>,
        prefix: String,
        keys: Keyring,
        timeout: Duration,
    ) -> Repository {
        Repository { store, directory, prefix, keys: Arc::new(keys), timeout }
    }

    /// The repository in a folder of this one.
    #[must_use]
    pub fn child(&self, name: &str) -> Repository {
        Repository { prefix: format!("{}{name}/", self.prefix), ..self.clone() }
    }

    /// The repository in a folder next to this one.
    pub(crate) fn sibling(&self, name: &str) -> Repository {
        let end = self.prefix.trim_end_matches('/').rfind('/').map_or(0, |slash| slash + 1);
        Repository { prefix: format!("{}{name}/", &self.prefix[..end]), ..self.clone() }
    }

    pub(crate) fn encrypts(&self) -> bool {
        self.keys.encrypts()
    }

    /// Stores an object durably. Readers see all of it or nothing.
    pub async fn put(&self, path: &str, payload: Bytes) -> Result<()> {
        let object = self.keys.seal(path, &payload);
        if object.len() as u64 > OBJECT_BYTES_MAX {
            return Err(InvalidConfiguration.error(format!("{path} exceeds {OBJECT_BYTES_MAX} bytes")));
        }
        self.request(self.store.put(&self.locate(path)?, object.into())).await.map(drop)
    }

    /// Reads an object that must exist.
    pub async fn get(&self, path: &str) -> Result<Bytes> {
        self.find(path).await?.ok_or_else(|| Corrupt.error(format!("{path} is missing; use another backup")))
    }

    pub async fn find(&self, path: &str) -> Result<Option<Bytes>> {
        let location = self.locate(path)?;
        let read = async {
            match self.store.get(&location).await {
                Err(error) if is_absent(&error) => Ok(None),
                // Skip the download of an oversized object. The empty result fails the checksum.
                Ok(found) if found.meta.size > OBJECT_BYTES_MAX => Ok(Some(Bytes::new())),
                found => found?.bytes().await.map(Some),
            }
        };
        let object = self.request(read).await?;
        object.map(|object| self.keys.open(path, &object).map_err(|error| error.about(path))).transpose()
    }

    /// All objects below a folder, sorted by path.
    pub async fn list(&self, folder: &str) -> Result<Vec<StoredObject>> {
        let (location, mut objects) = (self.locate(folder)?, Vec::new());
        if let Some(root) = &self.directory {
            let folder = format!("{location}/").trim_start_matches('/').to_owned();
            objects = self.on_disk(root, move |root| directory::walk(root, &folder)).await?;
        } else {
            let mut listing = self.store.list(Some(&location));
            while let Some(meta) = self.request(listing.try_next()).await? {
                let modified = Timestamp::from_millisecond(meta.last_modified.timestamp_millis());
                objects.push(StoredObject {
                    path: meta.location.into(),
                    size: meta.size,
                    modified: modified.unwrap_or(Timestamp::MAX),
                });
            }
        }
        let relative = |object: StoredObject| {
            Some(StoredObject { path: object.path.strip_prefix(&self.prefix)?.to_owned(), ..object })
        };
        let mut objects: Vec<_> = objects.into_iter().filter_map(relative).collect();
        objects.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(objects)
    }

    /// The histories that have a folder, in ascending order.
    pub async fn histories(&self) -> Result<Vec<HistoryId>> {
        let folders: Vec<String> = if let Some(root) = &self.directory {
            let prefix = self.prefix.clone();
            let children = self.on_disk(root, move |root| directory::children(root, &prefix)).await?;
            children.into_iter().map(|(path, _)| path).collect()
        } else {
            let listing = self.request(self.store.list_with_delimiter(Some(&self.locate("")?))).await?;
            listing.common_prefixes.into_iter().map(String::from).collect()
        };
        let mut histories: Vec<_> = folders.iter().filter_map(|path| path.rsplit('/').next()?.parse().ok()).collect();
        histories.sort_unstable();
        Ok(histories)
    }

    /// Succeeds if the object does not exist.
    pub async fn delete(&self, path: &str) -> Result<()> {
        let location = self.locate(path)?;
        if let Some(root) = &self.directory {
            let remove = move |root: &Path| directory::if_present(fs::remove_file(root.join(location.as_ref())));
            return self.on_disk(root, remove).await.map(drop);
        }
        let delete =
            async { self.store.delete(&location).await.or_else(|e| if is_absent(&e) { Ok(()) } else { Err(e) }) };
        self.request(delete).await
    }

    /// Deletes all objects below a folder, and stops at the first failure.
    pub async fn delete_folder(&self, folder: &str) -> Result<()> {
        let objects = stream::iter(self.list(folder).await?).map(Ok);
        objects.try_for_each_concurrent(CONCURRENCY, |object| async move { self.delete(&object.path).await }).await?;
        let Some(root) = &self.directory else { return Ok(()) };
        let (base, folder) = (root.join(&self.prefix), PathBuf::from(folder));
        self.on_disk(&base, move |base| {
            // This ends at the first directory that is not empty.
            let _ = folder
                .ancestors()
                .filter(|path| path.file_name().is_some())
                .try_for_each(|path| fs::remove_dir(base.join(path)));
            Ok(())
        })
        .await
    }

    fn locate(&self, path: &str) -> Result<ObjectPath> {
        ObjectPath::parse(format!("{}{path}", self.prefix))
            .map_err(|error| InvalidConfiguration.error(error.to_string()))
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        root: &Path,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let owned = root.to_owned();
        let done = self.request(async { tokio::task::spawn_blocking(move || work(&owned)).await? }).await;
        done.map_err(|error| error.about(root.display()))
    }

    async fn request<T, E: std::error::Error + 'static>(
        &self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T> {
        match tokio::time::timeout(self.timeout, request).await {
            Ok(result) => result.map_err(|error| RepositoryError::of_storage(&error)),
            Err(_) => Err(StorageUnreachable.error(format!(
                "the storage did not complete a request within {:?}; check it, or raise --storage-timeout",
                self.timeout
            ))),
        }
    }
}

fn is_absent(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. })
        && !["NoSuchBucket", "ContainerNotFound"].iter().any(|code| error.to_string().contains(code))
}
