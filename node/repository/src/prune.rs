//! Removes backups.

use jiff::Timestamp;

use crate::error::FailureReason::{BackupNotFound, Corrupt, LastVerifiedBackup, StorageUnreachable};
use crate::error::{RepositoryError, Result};
use crate::inventory::Inventory;
use crate::manifest::{HistoryId, MANIFEST};
use crate::retention::{RetentionPolicy, abandoned};
use crate::store::Repository;

#[derive(Default, Debug)]
pub struct PruneOutcome {
    /// The names of the removed backups.
    pub backups: Vec<String>,
    /// The number of removed unfinished uploads.
    pub leftovers: usize,
    pub failures: Vec<RepositoryError>,
}

impl Repository {
    /// Applies the policy to one history and removes abandoned uploads. A locked backup does not stop the others.
    pub async fn prune(
        &self,
        inventory: &Inventory,
        history: HistoryId,
        policy: RetentionPolicy,
        dry_run: bool,
    ) -> PruneOutcome {
        let (now, mut outcome) = (Timestamp::now(), PruneOutcome::default());
        let mut folders = Vec::new();
        for backup in policy.expired(inventory, history, now) {
            folders.push((&backup.manifest.data.folder, Some(&backup.manifest.name)));
        }
        folders.extend(abandoned(inventory, now).into_iter().map(|folder| (&folder.path, None)));
        for (folder, name) in folders {
            match (if dry_run { Ok(()) } else { self.remove_upload(folder).await }, name) {
                (Ok(()), Some(name)) => outcome.backups.push(name.clone()),
                (Ok(()), None) => outcome.leftovers += 1,
                (Err(error), _) => {
                    let is_down = error.reason == StorageUnreachable;
                    outcome.failures.push(error.about(format!("cannot remove {folder}")));
                    if is_down {
                        break;
                    }
                }
            }
        }
        outcome
    }

    /// Deletes a backup by name, and tells whether it existed.
    pub async fn delete_backup(&self, name: &str, history: Option<HistoryId>, force: bool) -> Result<bool> {
        let inventory = self.inventory().await?;
        let mut folders = Vec::new();
        match inventory.named(name, history) {
            Ok(backup) => {
                let history = backup.manifest.history;
                if !force && inventory.last_verified(history).is_some_and(|last| last.manifest.name == name) {
                    return Err(LastVerifiedBackup.error(format!(
                        "{name} is the last verified backup of history {history}: create a newer one, or use --force"
                    )));
                }
                let namesakes = inventory.of_history(history).filter(|backup| backup.manifest.name == name);
                folders.extend(namesakes.map(|backup| &backup.manifest.data.folder));
            }
            Err(error) if matches!(error.reason, BackupNotFound | Corrupt) => {
                let others = inventory.unreadable.iter().map(|(folder, _)| folder).chain(&inventory.unfinished);
                let others =
                    others.filter(|folder| folder.name == name && history.is_none_or(|id| id == folder.history));
                folders.extend(others.map(|folder| &folder.path));
            }
            Err(error) => return Err(error),
        }
        for folder in &folders {
            self.remove_upload(folder).await?;
        }
        Ok(!folders.is_empty())
    }

    /// The manifest goes first, so that an interruption never leaves a listed backup without its data.
    pub(crate) async fn remove_upload(&self, folder: &str) -> Result<()> {
        self.delete(&format!("{folder}/{MANIFEST}")).await?;
        self.delete_folder(folder).await
    }
}
