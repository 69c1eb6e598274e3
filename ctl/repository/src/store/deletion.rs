//! Deletes objects. A locked object does not prevent the deletion of others.

use std::fs;
use std::path::{Path, PathBuf};

use futures::{StreamExt, stream};
use object_store::ObjectStoreExt;

use super::directory;
use super::{CONCURRENCY, Repository, if_exists};
use crate::error::FailureReason::StorageUnreachable;
use crate::error::{RepositoryError, Result};

/// Deletion stops after this many refusals, which indicate that the whole bucket is locked. Further requests would only
/// add cost.
const REFUSALS_MAX: usize = 100;

/// The objects that the storage refused to delete, with the reasons.
#[derive(Default, Debug)]
pub struct RefusedDeletions(pub Vec<(String, RepositoryError)>);

impl RefusedDeletions {
    /// Fails with the first refusal, if there was any.
    pub fn ensure_none(&self) -> Result<()> {
        self.0.first().map_or(Ok(()), |(_, error)| Err(error.clone()))
    }
}

impl Repository {
    /// Succeeds if the object does not exist.
    pub async fn delete(&self, path: &str) -> Result<()> {
        let location = self.locate(path)?;
        if let Some(root) = &self.directory {
            let remove = move |root: &Path| directory::if_present(fs::remove_file(root.join(location.as_ref())));
            return self.on_disk(root, remove).await.map(drop);
        }
        self.request(0, || async { if_exists(self.store.delete(&location).await) }).await.map(drop)
    }

    /// Deletes the objects, and records each deletion that the storage refuses. Fails after an outage or too many
    /// refusals.
    pub async fn delete_each(&self, paths: Vec<String>, refused: &mut RefusedDeletions) -> Result<()> {
        let delete = |path: String| async move { self.delete(&path).await.map_err(|error| (path, error)) };
        let mut results = stream::iter(paths).map(delete).buffered(CONCURRENCY);
        while let Some(result) = results.next().await {
            match result {
                Err((_, error)) if error.reason == StorageUnreachable || refused.0.len() >= REFUSALS_MAX => {
                    return Err(error);
                }
                result => refused.0.extend(result.err()),
            }
        }
        Ok(())
    }

    /// Deletes the matching objects below `folder`. The listing stops once it has passed the path `last`.
    pub(crate) async fn delete_matching(
        &self,
        folder: &str,
        last: Option<&str>,
        matches: impl Fn(&str) -> bool,
        refused: &mut RefusedDeletions,
    ) -> Result<()> {
        let mut pages = self.pages(folder, None)?;
        while let Some(page) = pages.next_page().await? {
            let is_past_last = page.last().zip(last).is_some_and(|(object, last)| object.path.as_str() > last);
            let paths = page.into_iter().map(|object| object.path).filter(|path| matches(path)).collect();
            self.delete_each(paths, refused).await?;
            if is_past_last {
                break;
            }
        }
        Ok(())
    }

    /// Deletes all objects below a folder. If the storage refuses some, this fails after it has deleted the others.
    pub async fn delete_folder(&self, folder: &str) -> Result<()> {
        let mut refused = RefusedDeletions::default();
        self.delete_matching(folder, None, |_| true, &mut refused).await?;
        refused.ensure_none()?;
        let Some(root) = &self.directory else { return Ok(()) };
        let (base, folder) = (root.join(&self.prefix), PathBuf::from(folder));
        self.on_disk(&base, move |base| {
            directory::remove_empty(&base.join(&folder));
            // Remove the parent directories, and stop at the first directory that is not empty.
            let mut parents = folder.ancestors().skip(1).filter(|path| path.file_name().is_some());
            let _ = parents.try_for_each(|path| fs::remove_dir(base.join(path)));
            Ok(())
        })
        .await
    }
}
