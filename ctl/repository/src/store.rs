//! Reads and writes whole objects. Writes are atomic, objects are checksummed and optionally encrypted, and every
//! request has a time limit.

mod deletion;
mod directory;
#[cfg(test)]
mod mock;
mod pages;
mod reads;
mod responses;
mod retry;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::envelope::Keyring;
use crate::error::FailureReason::{AccessDenied, BucketNotFound, InvalidConfiguration, WrongKey};
use crate::error::{RepositoryError, Result, is_absent};
use crate::history::HistoryId;
use crate::service::{RequestSigner, StorageService};

pub use deletion::RefusedDeletions;
pub(crate) use directory::directory_id;
pub use pages::LISTING_PAGE;
pub(crate) use reads::missing;
pub(crate) use responses::CheckedResponses;

/// The maximum number of concurrent requests for small objects.
pub(crate) const CONCURRENCY: usize = 8;
/// The size limit for reading one object, which bounds the memory that an unexpectedly large object can use. Larger
/// data is stored in [parts](crate::PartWriter).
const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// The backups and the archived log of one cluster. All paths are relative to its prefix.
#[derive(Clone, Debug)]
pub struct Repository {
    store: Arc<dyn ObjectStore>,
    extras: Arc<StorageExtras>,
    directory: Option<PathBuf>,
    /// The start of `prefix` that comes from the repository's URL.
    root: String,
    prefix: String,
    keys: Arc<Keyring>,
    timeout: Duration,
    /// Whether failed requests are retried. Operations on a directory are not.
    retries: bool,
    pub(crate) records_damage: bool,
    /// The number of names that are processed together, on which the size of a summarized listing depends.
    pub(crate) page_size: usize,
}

/// The clients that only some kinds of storage have, and what this process has learned about the storage.
#[derive(Default, Debug)]
pub(crate) struct StorageExtras {
    pub paged: Option<Arc<dyn pages::PagedStore>>,
    pub service: Option<StorageService>,
    /// An S3 client that sends a checksum with each upload. Object Lock requires that, but some services reject it.
    pub checksummed: Option<Arc<dyn ObjectStore>>,
    pub needs_checksums: AtomicBool,
    /// Whether a read has failed before decryption was attempted, so that the object's encryption key is unknown.
    pub has_failed_reads: AtomicBool,
    /// The device and inode that the repository's directory had when it was opened.
    pub directory_id: Option<(u64, u64)>,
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
        Repository {
            store,
            extras: Arc::default(),
            directory,
            root: prefix.clone(),
            prefix,
            keys: Arc::new(keys),
            timeout,
            retries: false,
            records_damage: true,
            page_size: LISTING_PAGE,
        }
    }

    pub(crate) fn with_extras(self, extras: StorageExtras) -> Repository {
        Repository { retries: self.directory.is_none(), extras: Arc::new(extras), ..self }
    }

    /// Returns this repository for a reader that must not write, and therefore does not record the damage that it
    /// finds.
    #[must_use]
    pub fn without_recording_damage(self) -> Repository {
        Repository { records_damage: false, ..self }
    }

    /// Lets a test exercise the handling of large archives with a small one.
    #[must_use]
    pub fn with_page_size(self, page_size: usize) -> Repository {
        Repository { page_size, ..self }
    }

    pub(crate) fn with_prefix(self, prefix: String) -> Repository {
        Repository { prefix, ..self }
    }

    /// Returns the repository that the URL names without `--prefix`.
    pub(crate) fn root(&self) -> Repository {
        self.clone().with_prefix(self.root.clone())
    }

    /// The value of `--prefix` that selects this repository.
    pub(crate) fn folder(&self) -> &str {
        self.prefix.strip_prefix(&self.root).unwrap_or(&self.prefix).trim_end_matches('/')
    }

    /// Returns the repository in the subfolder `name`.
    #[must_use]
    pub fn child(&self, name: &str) -> Repository {
        Repository { prefix: format!("{}{name}/", self.prefix), ..self.clone() }
    }

    /// Returns the repository in the sibling folder `name`.
    pub(crate) fn sibling(&self, name: &str) -> Repository {
        let end = self.prefix.trim_end_matches('/').rfind('/').map_or(0, |slash| slash + 1);
        Repository { prefix: format!("{}{name}/", &self.prefix[..end]), ..self.clone() }
    }

    pub(crate) fn encrypts(&self) -> bool {
        self.keys.encrypts()
    }

    pub(crate) fn keys(&self) -> &Keyring {
        &self.keys
    }

    /// Whether the object is known to be encrypted with an older key, or to be unencrypted although a key is
    /// configured.
    pub async fn has_older_key(&self, path: &str) -> bool {
        let current = Repository { keys: Arc::new(self.keys.current_key_only()), ..self.clone() };
        current.get(path).await.is_err_and(|error| error.reason == WrongKey)
    }

    pub(crate) fn has_failed_reads(&self) -> bool {
        self.extras.has_failed_reads.load(Ordering::Relaxed)
    }

    /// Stores an object durably. Readers see all of it or nothing.
    pub async fn put(&self, path: &str, payload: Bytes) -> Result<()> {
        let object = self.keys.seal(path, &payload);
        if object.len() as u64 > OBJECT_BYTES_MAX {
            return Err(InvalidConfiguration.error(format!("{path} exceeds {OBJECT_BYTES_MAX} bytes")));
        }
        if let Some(root) = &self.directory {
            self.on_disk(root, |_| Ok(())).await?;
        }
        let Err(error) = self.put_sealed(&self.locate(path)?, object.into()).await else { return Ok(()) };
        // Treat a denied upload as successful if the object already has this payload. A write-once bucket refuses the
        // retry of an upload that succeeded but whose response was late or lost.
        let is_stored = error.reason == AccessDenied && self.find_unconfirmed(path).await == Ok(Some(payload));
        if is_stored { Ok(()) } else { Err(error) }
    }

    async fn put_sealed(&self, location: &ObjectPath, object: Bytes) -> Result<()> {
        let StorageExtras { checksummed, needs_checksums, .. } = &*self.extras;
        let put = |store: &Arc<dyn ObjectStore>| {
            let (store, object) = (store.clone(), object.clone());
            async move {
                let upload = || async { Ok(store.put(location, object.clone().into()).await?) };
                self.request(object.len() as u64, upload).await.map(drop)
            }
        };
        let Some(checksummed) = checksummed else { return put(&self.store).await };
        if needs_checksums.load(Ordering::Relaxed) {
            return put(checksummed).await;
        }
        match put(&self.store).await {
            // Retry with a checksum. A bucket with Object Lock rejects an upload without a checksum with status 400.
            Err(error) if error.reason == InvalidConfiguration => {
                put(checksummed).await.inspect(|()| needs_checksums.store(true, Ordering::Relaxed))
            }
            result => result,
        }
    }

    /// All objects below a folder, sorted by path.
    pub async fn list(&self, folder: &str) -> Result<Vec<StoredObject>> {
        let (mut pages, mut objects) = (self.pages_of_size(folder, None, usize::MAX)?, Vec::new());
        while let Some(page) = pages.next_page().await? {
            objects.extend(page);
        }
        // A folder marker has the same path as an object of the folder's name. Keep the object, which is larger.
        objects.sort_unstable_by(|a, b| a.path.cmp(&b.path).then(b.size.cmp(&a.size)));
        objects.dedup_by(|a, b| a.path == b.path);
        Ok(objects)
    }

    /// The union of two listings, sorted by path. An object that is in both has the metadata of the later listing.
    pub async fn list_confirmed(&self, folder: &str) -> Result<Vec<StoredObject>> {
        let (mut earlier, mut objects) = (self.list(folder).await?, self.list(folder).await?);
        earlier.retain(|old| objects.binary_search_by(|new| new.path.cmp(&old.path)).is_err());
        objects.extend(earlier);
        objects.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(objects)
    }

    /// Returns the first matching path below `folder`, including deleted objects of which the bucket retains versions.
    /// Returns `None` if the storage cannot list versions or the credentials do not permit it.
    pub(crate) async fn find_version(&self, folder: &str, matches: fn(&str) -> bool) -> Result<Option<String>> {
        let Some(service) = &self.extras.service else { return Ok(None) };
        let (prefix, mut cursor) = (format!("{}/", self.locate(folder)?), Vec::new());
        let mut seen = HashSet::new();
        loop {
            let read = || async {
                let page = service.versions(prefix.trim_start_matches('/'), &cursor).await?;
                if seen.contains(&page.next) { Err(pages::endless_listing()) } else { Ok(page) }
            };
            let page = self.request(0, read).await?;
            let found = page.keys.iter().filter_map(|key| key.strip_prefix(&self.prefix)).find(|path| matches(path));
            if found.is_some() || page.next.is_empty() {
                return Ok(found.map(str::to_owned));
            }
            seen.insert(page.next.clone());
            cursor = page.next;
        }
    }

    /// Whether the bucket is known to keep versions of the objects in a folder that was deleted.
    pub async fn keeps_deleted_objects(&self, folder: &str) -> bool {
        self.find_version(folder, |_| true).await.is_ok_and(|found| found.is_some())
    }

    /// Returns the backup histories that have a folder in either of two listings, in ascending order.
    pub async fn histories(&self) -> Result<Vec<HistoryId>> {
        let names = [self.entries().await?, self.entries().await?];
        let mut histories: Vec<HistoryId> = names.iter().flatten().filter_map(|name| name.parse().ok()).collect();
        histories.sort_unstable();
        histories.dedup();
        // An Azure account with a hierarchical namespace keeps a folder after its last object is deleted.
        if self.extras.service.as_ref().is_some_and(|service| matches!(service.signer, RequestSigner::Azure { .. })) {
            for history in std::mem::take(&mut histories) {
                let first_page = self.pages_of_size(&history.to_string(), None, 1)?.next_page().await?;
                histories.extend(first_page.is_some_and(|objects| !objects.is_empty()).then_some(history));
            }
        }
        Ok(histories)
    }

    /// Fails if the repository is an empty directory that could be a mount point without its volume.
    pub(crate) async fn ensure_mounted(&self) -> Result<()> {
        let Some(root) = &self.directory else { return Ok(()) };
        if !self.on_disk(root, directory::may_lack_its_volume).await? {
            return Ok(());
        }
        Err(BucketNotFound.error(format!(
            "--repository {root:?} is empty, and no volume is mounted there: mount it, or, if the repository is new, \
             create any file in it"
        )))
    }

    /// Returns the names of the subfolders. For a directory, the result also has the names of files.
    pub(crate) async fn entries(&self) -> Result<Vec<String>> {
        let folders: Vec<String> = if let Some(root) = &self.directory {
            let prefix = self.prefix.clone();
            let children = self.on_disk(root, move |root| directory::children(root, &prefix)).await?;
            children.into_iter().map(|(path, _)| path).collect()
        } else {
            self.common_prefixes().await?
        };
        Ok(folders.iter().filter_map(|path| path.rsplit('/').next()).map(str::to_owned).collect())
    }

    fn relative(&self, object: StoredObject) -> Option<StoredObject> {
        Some(StoredObject { path: object.path.strip_prefix(&self.prefix)?.to_owned(), ..object })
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
        let (owned, opened) = (root.to_owned(), self.extras.directory_id);
        let checked = move || directory::ensure_not_unmounted(&owned, opened).and_then(|()| work(&owned));
        let work = async { tokio::task::spawn_blocking(checked).await? };
        let done = self.limited(async { work.await.map_err(|error| RepositoryError::of_storage(&error)) }).await;
        done.map_err(|error| error.about(root.display()))
    }
}

/// Returns `None` if the storage itself has answered that the object does not exist.
fn if_exists<T>(result: object_store::Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if is_absent(&error) => Ok(None),
        result => Ok(Some(result?)),
    }
}
