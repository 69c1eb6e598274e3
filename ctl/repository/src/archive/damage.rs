//! Stores and removes the records of damaged archive objects.
//!
//! Every read through [`ArchiveFolder`] records the damage that it finds. The record changes what all commands report,
//! and makes a running archiver store a replacement. A later success removes it.
//!
//! A restore still tries a damaged object. A record ends by being deleted, so a bucket that refuses deletions keeps
//! reporting the damage.

use quorate_archive::{ArchiveListing, ArchiveName, ArchiveObjectKind, BasePart};
use quorate_proto::quorate::v1::ReadRegistersResponse;

use super::folder::ArchiveFolder;
use crate::error::FailureReason::Corrupt;
use crate::error::{RepositoryError, Result};
use crate::store::missing;

/// The contents of the record of an object whose bytes are wrong or missing. Reading the object can refute this record,
/// whereas any other record needs a replay.
fn failed_read(name: ArchiveName) -> String {
    format!("{} is damaged", name.owner())
}

impl ArchiveFolder {
    /// Passes on the result of reading an object, after recording any damage that it shows.
    pub(super) async fn noting_read<T>(&self, name: ArchiveName, read: Result<T>) -> Result<T> {
        let Err(error) = read else { return read };
        // A missing object may have expired since it was listed.
        if error.reason == Corrupt && error != missing(&self.path(name)) {
            self.first_damage.get_or_init(|| error.clone());
        }
        // The archiver deletes a segment without entries once it has stored the next one.
        Err(if name.is_idle_stamp() { error } else { self.record(name, failed_read(name), error).await })
    }

    /// Like [`ArchiveFolder::noting_read`], for the result of applying an object to a state machine.
    pub(super) async fn noting_replay<T>(&self, name: ArchiveName, applied: Result<T>) -> Result<T> {
        match applied {
            Err(error) => Err(self.record(name, error.message.clone(), error).await),
            applied => applied,
        }
    }

    async fn record(&self, name: ArchiveName, contents: String, error: RepositoryError) -> RepositoryError {
        let record = name.damage_record();
        if error.reason != Corrupt || !self.repository.records_damage || self.contains(record).await == Ok(true) {
            return error;
        }
        match self.repository.put(&self.path(record), contents.into()).await {
            Ok(()) => error,
            Err(cause) => Corrupt.error(format!("{error}; this damage cannot be recorded in the repository: {cause}")),
        }
    }

    /// Removes the record of an object that a restore has used successfully. A restore may lack the permission to
    /// delete, so a failure is ignored. `verify` reports it.
    pub(super) async fn note_success(&self, listing: &ArchiveListing, name: ArchiveName) {
        if listing.names.contains(&name.damage_record()) {
            let _ = self.delete(name.damage_record()).await;
        }
    }

    /// Reads an object, or all parts of a base, and checks the checksums.
    pub async fn read_back(&self, name: ArchiveName) -> Result<()> {
        match name.kind {
            ArchiveObjectKind::Base => {
                for number in 0..self.base(name).await?.parts {
                    self.get::<BasePart>(name.part(number)).await?;
                }
                Ok(())
            }
            ArchiveObjectKind::Registers => self.get::<ReadRegistersResponse>(name).await.map(drop),
            _ => self.segment(name).await.map(drop),
        }
    }

    /// Reads the objects again that are recorded as damaged, and removes the records of those that are intact now.
    pub async fn recheck_damage(&self, listing: &mut ArchiveListing) {
        for record in listing.records() {
            if let Some(name) = record.subject().filter(|name| listing.names.contains(name))
                && self.repository.find(&self.path(record)).await == Ok(Some(failed_read(name).into()))
                && self.read_back(name).await.is_ok()
                && self.delete(record).await.is_ok()
            {
                listing.names.remove(&record);
            }
        }
    }
}
