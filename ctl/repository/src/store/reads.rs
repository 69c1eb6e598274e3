//! Reads objects. An object counts as missing or damaged only if two reads agree.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use object_store::ObjectStoreExt;
use object_store::path::Path as ObjectPath;

use super::retry::record_progress;
use super::{OBJECT_BYTES_MAX, Repository, if_exists};
use crate::clock;
use crate::error::FailureReason::{ColdStorage, Corrupt, UnsupportedFormat, WrongKey};
use crate::error::{RepositoryError, Result, describe};

const CONFIRMATION_PAUSE: Duration = Duration::from_millis(100);

fn naming(error: RepositoryError, location: &ObjectPath) -> RepositoryError {
    if error.message.contains(location.as_ref()) { error } else { error.about(location) }
}

pub(crate) fn missing(path: &str) -> RepositoryError {
    Corrupt.error(format!("{path} is missing"))
}

/// Whether a read of the first byte failed only because the object is empty or the service ignores ranges.
fn is_range_error(error: &object_store::Error) -> bool {
    let text = describe(error);
    ["status code: 416", "Wanted range starting at", "non-partial response"].iter().any(|sign| text.contains(sign))
}

impl Repository {
    /// Reads an object that must exist.
    pub async fn get(&self, path: &str) -> Result<Bytes> {
        self.find(path).await?.ok_or_else(|| missing(path))
    }

    pub async fn find(&self, path: &str) -> Result<Option<Bytes>> {
        let (mut was_missing, mut was_damaged) = (false, false);
        loop {
            match self.find_unconfirmed(path).await {
                Ok(None) if !was_missing => was_missing = true,
                Err(error) if error.reason == Corrupt && !was_damaged => was_damaged = true,
                result => return result,
            }
            clock::sleep(CONFIRMATION_PAUSE).await;
        }
    }

    pub(super) async fn find_unconfirmed(&self, path: &str) -> Result<Option<Bytes>> {
        let location = self.locate(path)?;
        let object = self.read_sealed(&location).await.map_err(|error| {
            self.extras.has_failed_reads.store(true, Ordering::Relaxed);
            naming(error, &location)
        })?;
        object.map(|object| self.keys.open(path, &object).map_err(|error| error.about(path))).transpose()
    }

    async fn read_sealed(&self, location: &ObjectPath) -> Result<Option<Bytes>> {
        let read = || async {
            let Some(found) = if_exists(self.store.get(location).await)? else {
                return self.ensure_directory_exists().await.map(|()| None);
            };
            // Do not download an oversized object. Return empty data instead, which then fails the checksum test.
            if found.meta.size > OBJECT_BYTES_MAX {
                return Ok(Some(Bytes::new()));
            }
            record_progress(found.meta.size);
            Ok(Some(found.bytes().await?))
        };
        self.request(0, read).await
    }

    /// A file that is not found proves nothing if the repository's whole directory is gone.
    async fn ensure_directory_exists(&self) -> Result<()> {
        let Some(root) = &self.directory else { return Ok(()) };
        self.on_disk(root, |root| root.metadata().map(drop)).await
    }

    /// Whether the object exists. This also works for an object in cold storage.
    pub(crate) async fn contains(&self, path: &str) -> Result<bool> {
        let location = self.locate(path)?;
        let head = || async {
            // The response to HEAD has no body, so only a read can show what status 400, 404 or 409 means.
            let error = match self.store.head(&location).await {
                Ok(_) => return Ok(true),
                Err(object_store::Error::NotFound { .. }) => return Ok(false),
                Err(error) => RepositoryError::from(error),
            };
            if matches!(error.status(), Some(400 | 409)) { Ok(false) } else { Err(error) }
        };
        if self.request(0, head).await? {
            return Ok(true);
        }
        match self.probe(path).await {
            Err(error) if error.reason == Corrupt => Ok(false),
            Err(error) if error.reason != ColdStorage => Err(error),
            _ => Ok(true),
        }
    }

    /// Reads one byte of an object to check that the storage serves it. Fails with `Corrupt` if the object is missing.
    /// An empty object is not an error.
    pub(crate) async fn probe(&self, path: &str) -> Result<()> {
        let location = self.locate(path)?;
        if self.serves(&location).await? {
            return Ok(());
        }
        self.ensure_directory_exists().await?;
        clock::sleep(CONFIRMATION_PAUSE).await;
        if self.serves(&location).await? { Ok(()) } else { Err(missing(path)) }
    }

    async fn serves(&self, location: &ObjectPath) -> Result<bool> {
        let read = || async {
            match self.store.get_range(location, 0..1).await {
                Err(error) if is_range_error(&error) => Ok(true),
                result => Ok(if_exists(result)?.is_some()),
            }
        };
        self.request(0, read).await.map_err(|error| naming(error, location))
    }

    /// Runs `read`, and returns its result inside `Ok` unless the whole storage is failing or denies access. An outage
    /// or a denial counts as a property of the object only if it recurs after a listing has succeeded.
    pub(crate) async fn isolate<T, F: Future<Output = Result<T>>>(&self, read: impl Fn() -> F) -> Result<Result<T>> {
        match read().await {
            Err(error) if !matches!(error.reason, Corrupt | WrongKey | ColdStorage | UnsupportedFormat) => {
                self.entries().await?;
                Ok(read().await)
            }
            result => Ok(result),
        }
    }
}
