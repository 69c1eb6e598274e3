//! Finds missing and damaged backups from a listing, without downloading them.
//!
//! A manifest gives the number and the total size of its parts. The parts are written before the manifest and never
//! change. A part that is newer than its manifest was therefore overwritten or copied, and the scan reads it. Damage
//! that changes neither a size nor a time is found only by verification.
//!
//! An unreadable object is not damaged. Cold storage, a lost key and a denied read can all end, so
//! they are never recorded in the repository.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use crate::clock::Instant;
use crate::error::FailureReason::{ColdStorage, Corrupt, WrongKey};
use crate::error::Result;
use crate::history::HistoryId;
use crate::inventory::{BackupFolder, folders};
use crate::store::{CONCURRENCY, Repository, StoredObject};

/// The maximum number of parts newer than their manifest that a scan reads. In a copied repository, every part can be
/// newer.
const REWRITTEN_PARTS_READ_MAX: usize = 2;
/// An unusable backup can become usable without a change in the listing, so it is read again after this time.
const UNREADABLE_RETRY: Duration = Duration::from_hours(1);

/// The state of a backup. The variant names are part of the JSON output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub enum BackupState {
    Intact,
    Missing,
    Damaged,
    /// The backup may be intact, but it is in cold storage, its key is lost, or access to it is denied.
    Unreadable,
}

/// Scans backups and caches the results, so that it sends no request for an upload whose objects have not changed.
#[derive(Debug, Default)]
pub struct BackupScanner {
    known: BTreeMap<String, (Vec<StoredObject>, Result<BackupState>, Instant)>,
}

impl BackupScanner {
    /// Returns the state of each backup among `objects`, by name. Fails if no backup can be read with the key file and
    /// the credentials.
    pub async fn scan(
        &mut self,
        repository: &Repository,
        history: HistoryId,
        objects: &[StoredObject],
    ) -> Result<BTreeMap<String, BackupState>> {
        let mut uploads = folders(history, objects);
        // If several uploads have the same name, report the upload with the best verification result, because a restore
        // would select it. That upload sorts last.
        uploads.sort_by_key(|upload| (upload.health.is_verified(), !upload.health.is_failed()));
        let known = &self.known;
        let examined = stream::iter(uploads).map(|upload| async move {
            let cached = known.get(&upload.path).filter(|(objects, state, read_at)| {
                *objects == upload.objects
                    && match state {
                        Ok(BackupState::Intact) => true,
                        // A denial or an outage can end at any moment.
                        Err(error) if !matches!(error.reason, ColdStorage | WrongKey) => false,
                        _ => read_at.elapsed() < UNREADABLE_RETRY,
                    }
            });
            let (state, read_at) = match cached {
                Some((_, state, read_at)) => (state.clone(), *read_at),
                None => (repository.isolate(|| repository.examine(&upload)).await?, Instant::now()),
            };
            Result::<_>::Ok((upload, state, read_at))
        });
        let mut examined: Vec<_> = examined.buffered(CONCURRENCY).try_collect().await?;
        examined.retain(|(_, state, _)| *state != Ok(BackupState::Missing));
        let errors: Vec<_> = examined.iter().filter_map(|(_, state, _)| state.as_ref().err()).collect();
        if let Some(error) = errors.iter().find(|error| errors.len() == examined.len() && error.reason != ColdStorage) {
            return Err((*error).clone());
        }
        let named = examined.iter().map(|(upload, state, _)| (upload.name.clone(), state.clone()));
        let states = named.map(|(name, state)| (name, state.unwrap_or(BackupState::Unreadable))).collect();
        let remember = |(upload, state, read_at): (BackupFolder, _, _)| (upload.path, (upload.objects, state, read_at));
        self.known = examined.into_iter().map(remember).collect();
        Ok(states)
    }
}

impl Repository {
    /// Returns the states of the backups in `names`, in the same order. This takes two listings, and one read of each
    /// manifest.
    pub async fn scan_backups(&self, history: HistoryId, names: &[&str]) -> Result<Vec<BackupState>> {
        let mut objects = self.list_confirmed(&history.backups_prefix()).await?;
        objects.retain(|object| object.path.split('/').nth(2).is_some_and(|name| names.contains(&name)));
        let states = BackupScanner::default().scan(self, history, &objects).await?;
        Ok(names.iter().map(|name| states.get(*name).copied().unwrap_or(BackupState::Missing)).collect())
    }

    async fn examine(&self, upload: &BackupFolder) -> Result<BackupState> {
        let checked = async {
            let Some(manifest) = self.find_manifest(upload).await? else { return Ok(BackupState::Missing) };
            if upload.health.is_failed() || !upload.is_complete(&manifest) {
                return Ok(BackupState::Damaged);
            }
            let committed = upload.manifest().map(|manifest| manifest.modified);
            let mut rewritten: Vec<_> = upload.parts().filter(|part| Some(part.modified) > committed).collect();
            rewritten.sort_by_key(|part| part.modified);
            for part in rewritten.iter().rev().take(REWRITTEN_PARTS_READ_MAX) {
                self.noting_backup_damage(&manifest, self.get(&part.path).await).await?;
            }
            Result::<_>::Ok(BackupState::Intact)
        };
        checked.await.or_else(|error| if error.reason == Corrupt { Ok(BackupState::Damaged) } else { Err(error) })
    }
}
