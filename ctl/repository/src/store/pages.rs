//! Listings that are read page by page, so that their memory does not depend on the number of objects.

use std::path::{Path, PathBuf};

use futures::TryStreamExt;
use futures::stream::BoxStream;
use jiff::Timestamp;
use object_store::ObjectMeta;

use super::directory;
use super::{Repository, StoredObject};
use crate::error::Result;

/// The number of names that an object store returns for one listing request.
pub const LISTING_PAGE: usize = 1_000;
/// The page size for a repository in a directory. It is larger than for an object store, because each page requires a
/// pass over all names.
const DIRECTORY_PAGE: usize = 10_000;

pub(crate) struct ObjectPages<'a> {
    repository: &'a Repository,
    size: usize,
    /// `None` after the last page.
    source: Option<PageSource>,
}

enum PageSource {
    Directory { root: PathBuf, folder: String, after: String },
    Service(BoxStream<'static, object_store::Result<ObjectMeta>>),
}

impl Repository {
    /// The objects below `folder` whose paths sort after `after`, in ascending order.
    pub(crate) fn pages(&self, folder: &str, after: Option<&str>) -> Result<ObjectPages<'_>> {
        self.pages_of_size(folder, after, if self.directory.is_some() { DIRECTORY_PAGE } else { LISTING_PAGE })
    }

    pub(super) fn pages_of_size(&self, folder: &str, after: Option<&str>, size: usize) -> Result<ObjectPages<'_>> {
        let (location, after) = (self.locate(folder)?, after.map(|path| self.locate(path)).transpose()?);
        let source = match (&self.directory, after) {
            (Some(root), after) => PageSource::Directory {
                root: root.clone(),
                folder: format!("{location}/").trim_start_matches('/').to_owned(),
                after: after.map(String::from).unwrap_or_default(),
            },
            (None, Some(after)) => PageSource::Service(self.store.list_with_offset(Some(&location), &after)),
            (None, None) => PageSource::Service(self.store.list(Some(&location))),
        };
        Ok(ObjectPages { repository: self, size, source: Some(source) })
    }
}

impl ObjectPages<'_> {
    pub async fn next_page(&mut self) -> Result<Option<Vec<StoredObject>>> {
        let (repository, size, mut objects) = (self.repository, self.size, Vec::new());
        match self.source.take() {
            None => return Ok(None),
            Some(PageSource::Directory { root, folder, after }) => {
                let listed = folder.clone();
                let read = move |root: &Path| directory::page(root, &listed, &after, size);
                let (page, next) = repository.on_disk(&root, read).await?;
                objects = page;
                self.source = next.map(|after| PageSource::Directory { root, folder, after });
            }
            Some(PageSource::Service(mut listing)) => {
                while let Some(meta) = repository.request(listing.try_next()).await? {
                    let modified = Timestamp::from_millisecond(meta.last_modified.timestamp_millis());
                    let modified = modified.unwrap_or(Timestamp::MAX);
                    objects.push(StoredObject { path: meta.location.into(), size: meta.size, modified });
                    if objects.len() == size {
                        self.source = Some(PageSource::Service(listing));
                        break;
                    }
                }
            }
        }
        Ok(Some(objects.into_iter().filter_map(|object| repository.relative(object)).collect()))
    }
}
