//! Decides whether new objects may be written to a repository using a given encryption key file.
//!
//! If the key file cannot decrypt the newest data, it is probably wrong or outdated, and objects written with it would
//! be unreadable with the correct key file. Older data may be encrypted with a lost key, which must not prevent new
//! backups.

use jiff::Timestamp;

use crate::envelope::ALLOW_LOST_KEYS;
use crate::error::FailureReason::WrongKey;
use crate::error::Result;
use crate::inventory::Inventory;
use crate::store::Repository;

/// The time at which an object was written, and whether the keys in the key file can decrypt it.
pub(crate) type KeyEvidence = (Timestamp, Result<()>);

fn newest_is_readable(evidence: Vec<KeyEvidence>) -> Result<()> {
    let newest = evidence.into_iter().max_by_key(|(time, read)| (*time, read.is_ok()));
    newest.map_or(Ok(()), |(_, read)| read).map_err(|error| {
        WrongKey.error(format!("{error}; if that key is lost, add the line `{ALLOW_LOST_KEYS}` to the key file"))
    })
}

impl Inventory {
    fn key_evidence(&self) -> Vec<KeyEvidence> {
        let locked = self.unreadable.iter().filter(|(_, error)| error.reason == WrongKey);
        let locked = locked.map(|(folder, error)| (folder.stored_at(), Err(error.clone())));
        locked.chain(self.last_readable.map(|time| (time, Ok(())))).collect()
    }
}

impl Repository {
    /// Fails unless the key file can read the newest backup, or a log archive that is newer than that backup.
    pub async fn check_key(&self, inventory: &Inventory) -> Result<()> {
        if !inventory.backups.is_empty() && newest_is_readable(inventory.key_evidence()).is_ok() {
            return Ok(());
        }
        self.check_key_of_newest_data(inventory).await
    }

    /// Fails unless the key file can decrypt the newest object among all backups and log archives, or contains the
    /// `lost-keys` line.
    pub(crate) async fn check_key_of_newest_data(&self, inventory: &Inventory) -> Result<()> {
        if self.keys().allows_lost_keys() {
            return Ok(());
        }
        let mut evidence = inventory.key_evidence();
        for history in self.histories().await? {
            evidence.extend(self.archive_key_evidence(history).await?);
        }
        newest_is_readable(evidence)
    }
}
