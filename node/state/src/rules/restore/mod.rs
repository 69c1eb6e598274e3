//! Applies restore commands: stages the parts of an upload, then installs them.

mod install;

use bytes::Bytes;

use crate::model::cluster_version::Feature;
use crate::model::error::{RestoreRefusal, StateError};
use crate::model::lease::TTL_MAX;
use crate::model::response::Response;
use crate::model::restore::{RestoreCommand, RestoreImage};
use crate::storage::catalog::Table;
use crate::storage::catalog::history::{DATASET_ID, FOUNDING_ID, RESTORED_UPLOAD};
use crate::storage::state::State;
use crate::storage::store::Store;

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
            RestoreCommand::SetFoundingId { founding_id } => {
                self.require(Feature::FoundingIds)?;
                self.set_history_number(FOUNDING_ID, self.catalog.founding_id().unwrap_or(*founding_id));
            }
            RestoreCommand::Open { upload, ttl } => self.open_upload(*upload, *ttl)?,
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

    fn open_upload(&mut self, upload: i64, ttl: i64) -> Result<(), StateError> {
        self.require(Feature::RecordedRestores)?;
        if upload == 0 || ttl > TTL_MAX {
            return Err(RestoreRefusal::Invalid.into());
        }
        if self.leases.get(upload).is_none() {
            self.grant(upload, ttl)?;
        }
        Ok(())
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
}
