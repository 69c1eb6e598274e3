//! Restore: a backup becomes the state in one step, and a new [incarnation](crate::history) begins.
//!
//! A new member starts from [`crate::Machine::restored`]. A running cluster receives the backup through the log in
//! parts, which stay invisible in the catalog until one entry installs them all. The parts belong to a lease, so an
//! interrupted upload changes nothing and disappears when the lease expires.

mod codec;
mod image;
mod install;

use bytes::Bytes;

use crate::catalog::Table;
use crate::cluster_version::Feature;
use crate::error::StateError;
use crate::history::{DATASET_ID, RESTORED_UPLOAD, RestoreStamp};
use crate::machine::State;
use crate::response::Response;
use crate::store::Store;
use crate::version::VERSION_OVERHEAD_BYTES;

pub use image::{ImageSource, RestoreImage, is_portable_setting};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoreCommand {
    /// Sets the [dataset ID](crate::Catalog::dataset_id) unless there is one.
    Identify { dataset_id: u64 },
    /// Stores an encoded [`RestoreImage`] under the lease `upload`. Part 0 discards the parts of other uploads.
    Stage { upload: i64, number: u64, part: Bytes },
    /// Installs parts `0..parts`, which together have `keys` keys. A repeat succeeds and changes nothing.
    Install { upload: i64, parts: u64, keys: u64, plan: RestorePlan },
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RestorePlan {
    pub source: ImageSource,
    pub stamp: RestoreStamp,
    /// The least distance of the new revision from the backup's. `Some(0)` continues directly after the backup.
    pub bump: Option<u64>,
    /// Whether the cluster may have keys. Those that are not in the backup remain.
    pub overwrite: bool,
}

/// Why a backup was not installed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RestoreRefusal {
    NotEmpty,
    TransactionsOpen,
    Incomplete,
    Invalid,
}

impl RestoreRefusal {
    pub fn message(self) -> &'static str {
        match self {
            RestoreRefusal::NotEmpty => {
                "restore: the cluster has keys: restore into a new cluster, or use --overwrite to replace the keys that are in the backup"
            }
            RestoreRefusal::TransactionsOpen => {
                "restore: the cluster has open cross-cluster transactions: wait for them to finish, or resolve them with quorate-tx"
            }
            RestoreRefusal::Incomplete => {
                "restore: the upload is incomplete because it expired or another restore began: run the restore again"
            }
            RestoreRefusal::Invalid => {
                "restore: the backup has inconsistent keys, leases, settings or transactions, or the revision would exceed 2^62: use another backup or a lower --bump-revision"
            }
        }
    }
}

impl From<RestoreRefusal> for StateError {
    fn from(refusal: RestoreRefusal) -> StateError {
        StateError::Restore(refusal)
    }
}

impl RestoreCommand {
    pub(crate) fn growth(&self) -> u64 {
        match self {
            RestoreCommand::Identify { .. } => 0,
            RestoreCommand::Stage { part, .. } => part.len() as u64 + VERSION_OVERHEAD_BYTES,
            // The keys and values were counted when they were staged.
            RestoreCommand::Install { keys, .. } => keys.saturating_mul(VERSION_OVERHEAD_BYTES),
        }
    }
}

fn part_key(upload: i64, number: u64) -> Vec<u8> {
    [upload.to_be_bytes(), number.to_be_bytes()].concat()
}

impl<S: Store> State<S> {
    pub(crate) fn restore(&mut self, command: &RestoreCommand) -> Result<Response, StateError> {
        self.require(Feature::Restore)?;
        match command {
            RestoreCommand::Identify { dataset_id } => {
                self.set_history_number(DATASET_ID, self.catalog.dataset_id().unwrap_or(*dataset_id));
            }
            RestoreCommand::Stage { upload, number, part } => self.stage(*upload, *number, part)?,
            RestoreCommand::Install { upload, parts, keys, plan } => {
                if !self.catalog.has_installed(*upload) {
                    self.install(self.staged(*upload, *parts, *keys)?, plan)?;
                    self.set_history_number(RESTORED_UPLOAD, upload.cast_unsigned());
                }
            }
        }
        Ok(Response::Nothing { revision: self.revision })
    }

    fn stage(&mut self, upload: i64, number: u64, part: &[u8]) -> Result<(), RestoreRefusal> {
        self.leases.get(upload).filter(|lease| !self.catalog.is_inherited(*lease)).ok_or(RestoreRefusal::Incomplete)?;
        if number == 0 {
            self.remove_entries(Table::RestoreParts, |key| !key.starts_with(&upload.to_be_bytes()));
        }
        self.set_entry(Table::RestoreParts, &part_key(upload, number), Some(Bytes::copy_from_slice(part)));
        Ok(())
    }

    fn staged(&self, upload: i64, parts: u64, keys: u64) -> Result<RestoreImage, RestoreRefusal> {
        let mut image = RestoreImage::default();
        for number in 0..parts.max(1) {
            let part = self.catalog.get(Table::RestoreParts, &part_key(upload, number));
            let part = RestoreImage::decode(part.ok_or(RestoreRefusal::Incomplete)?.clone());
            image.append(part.map_err(|_| RestoreRefusal::Invalid)?);
        }
        if image.keys.len() as u64 == keys { Ok(image) } else { Err(RestoreRefusal::Incomplete) }
    }

    pub(crate) fn discard_upload(&mut self, lease: i64) {
        self.remove_entries(Table::RestoreParts, |key| key.starts_with(&lease.to_be_bytes()));
    }

    fn remove_entries(&mut self, table: Table, matches: impl Fn(&[u8]) -> bool) {
        let catalog = self.catalog.clone();
        for (key, _) in catalog.scan(table, b"").filter(|(key, _)| matches(key)) {
            self.set_entry(table, key, None);
        }
    }
}
