//! Restore: a backup becomes the state in one step, and a new [incarnation](crate::history) begins.
//!
//! A new member starts from [`crate::Machine::restored`]. A running cluster receives the backup through the log in
//! parts, which stay invisible in the catalog until one entry installs them all. The parts belong to a lease, so an
//! interrupted upload changes nothing and disappears when the lease expires.

mod codec;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::history::RestoreStamp;
use super::version::{KeyValue, VERSION_OVERHEAD_BYTES};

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

/// The position of a backup in the history it was taken from.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ImageSource {
    pub revision: i64,
    /// 0 if the backup does not record it.
    pub incarnation: u64,
    /// See [`crate::Catalog::dataset_id`]. 0 if the backup does not record it.
    pub dataset_id: u64,
}

/// The contents of a backup without older versions of keys, or one part of them.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RestoreImage {
    pub keys: Vec<Arc<KeyValue>>,
    /// TTLs in seconds, by lease ID.
    pub leases: BTreeMap<i64, i64>,
    pub settings: BTreeMap<Bytes, Bytes>,
    /// From [`crate::Catalog::export_transactions`]. The parts of an image are concatenated.
    pub transactions: Vec<u8>,
    /// From [`crate::auth::AuthImage::encode`], concatenated in the same way.
    pub auth: Vec<u8>,
}

/// Whether a setting still applies to a cluster with other members. `transactions` only marks a shutdown in progress.
pub fn is_portable_setting(name: &str) -> bool {
    !name.starts_with("failure-domain/") && !name.starts_with("registers-lost/") && name != "transactions"
}

impl RestoreImage {
    pub fn append(&mut self, part: RestoreImage) {
        self.keys.extend(part.keys);
        self.leases.extend(part.leases);
        self.settings.extend(part.settings);
        self.transactions.extend(part.transactions);
        self.auth.extend(part.auth);
    }
}
