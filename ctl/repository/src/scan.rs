//! Finds missing and damaged backups from a listing, without downloading them.
//!
//! A manifest gives the number and the total size of its parts. The parts are written first and never change, so one
//! that is newer than the manifest has been overwritten or copied, and is read. Only verification finds damage that
//! changes neither a size nor a time.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use crate::error::FailureReason::Corrupt;
use crate::error::Result;
use crate::inventory::{BackupFolder, folders};
use crate::manifest::HistoryId;
use crate::store::{CONCURRENCY, Repository, StoredObject};

/// In a repository that was copied, any part can be newer than its manifest.
const REWRITTEN_PARTS_READ_MAX: usize = 2;

/// The names are part of the JSON output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub enum BackupState {
    Intact,
    Missing,
    Damaged,
}

/// Remembers its results, so that it sends no request about an upload whose objects have not changed.
#[derive(Debug, Default)]
pub(crate) struct BackupScanner {
    known: BTreeMap<String, (Vec<StoredObject>, BackupState)>,
}

impl BackupScanner {
    /// The state of each backup among `objects`, by name.
    pub async fn scan(
        &mut self,
        repository: &Repository,
        history: HistoryId,
        objects: &[StoredObject],
    ) -> Result<BTreeMap<String, BackupState>> {
        let mut uploads: Vec<_> = folders(history, objects).into_iter().filter(|f| f.manifest().is_some()).collect();
        // Of several uploads with one name, the last one counts. It is the one that a restore selects.
        uploads.sort_by_key(|upload| (upload.health.is_verified(), !upload.health.is_failed()));
        let known = &self.known;
        let examined = stream::iter(uploads).map(|upload| async move {
            match known.get(&upload.path).filter(|(objects, _)| *objects == upload.objects) {
                Some((_, state)) => Ok((*state, upload)),
                None => repository.examine(&upload).await.map(|state| (state, upload)),
            }
        });
        let examined: Vec<_> = examined.buffered(CONCURRENCY).try_collect().await?;
        let states = examined.iter().map(|(state, upload)| (upload.name.clone(), *state)).collect();
        self.known = examined.into_iter().map(|(state, upload)| (upload.path, (upload.objects, state))).collect();
        Ok(states)
    }
}

impl Repository {
    /// The states of these backups, in the same order. It takes one listing and one read of each manifest.
    pub async fn scan_backups(&self, history: HistoryId, names: &[&str]) -> Result<Vec<BackupState>> {
        let mut objects = self.list(&history.backups_prefix()).await?;
        objects.retain(|object| object.path.split('/').nth(2).is_some_and(|name| names.contains(&name)));
        let states = BackupScanner::default().scan(self, history, &objects).await?;
        Ok(names.iter().map(|name| states.get(*name).copied().unwrap_or(BackupState::Missing)).collect())
    }

    async fn examine(&self, upload: &BackupFolder) -> Result<BackupState> {
        let checked = async {
            if upload.health.is_failed() || !upload.has_all_parts(&self.manifest(upload).await?) {
                return Ok(BackupState::Damaged);
            }
            let committed = upload.manifest().map(|manifest| manifest.modified);
            let mut rewritten: Vec<_> = upload.parts().filter(|part| Some(part.modified) > committed).collect();
            rewritten.sort_by_key(|part| part.modified);
            for part in rewritten.iter().rev().take(REWRITTEN_PARTS_READ_MAX) {
                self.get(&part.path).await?;
            }
            Result::<_>::Ok(BackupState::Intact)
        };
        checked.await.or_else(|error| if error.reason == Corrupt { Ok(BackupState::Damaged) } else { Err(error) })
    }
}
