//! Restoring a backup. The backup replaces the state in one atomic step, which begins a new
//! [incarnation](crate::history).
//!
//! A new member starts from [`crate::Machine::restored`]. A running cluster instead receives the backup in parts
//! through the log. The parts are stored in the catalog and stay invisible until one entry installs them all. They are
//! attached to a lease, so an interrupted upload changes nothing and disappears when the lease expires.
//!
//! A restore installs a state instead of replaying puts, because a replay would change the create
//! revisions that order lock queues. It continues far above the backup's revision and marks older
//! revisions as compacted, or watchers would wait for revisions of the lost cluster.
//!
//! A restore also ends the target's own leases. A lock holder whose lease stayed alive would
//! continue on data that has changed, and a lease does not show whether it guards a lock.
//!
//! Participants are renamed instead of flagged, so that a member of any release finds no
//! participant in a copy. Each is confirmed separately, because pointing one name at a copy says
//! nothing about the others.

mod codec;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::history::RestoreStamp;
use super::lease::LEASE_BYTES;
use super::version::{KeyValue, VERSION_OVERHEAD_BYTES};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoreCommand {
    /// Sets the [dataset ID](crate::Catalog::dataset_id) unless the cluster already has one.
    Identify { dataset_id: u64 },
    /// Sets the [founding ID](crate::Catalog::founding_id) unless the cluster already has one.
    SetFoundingId { founding_id: u64 },
    /// Grants the lease with the ID `upload`, unless that lease exists. Unlike an ordinary grant, this command is
    /// permitted while the CORRUPT alarm is raised.
    Open { upload: i64, ttl: i64 },
    /// Stores an encoded [`RestoreImage`] under the lease `upload`. Part 0 discards the parts of other uploads.
    Stage { upload: i64, number: u64, part: Bytes },
    /// Installs parts `0..parts`, which together have `keys` keys. Repeating the command succeeds and changes nothing.
    Install { upload: i64, parts: u64, keys: u64, plan: RestorePlan },
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RestorePlan {
    pub source: ImageSource,
    pub stamp: RestoreStamp,
    /// The minimum amount by which the restored revision exceeds the backup's revision. With `Some(0)`, the cluster
    /// continues directly after the backup's revision.
    pub bump: Option<u64>,
    /// Whether the cluster may already have keys. Existing keys that are not in the backup are kept.
    pub overwrite: bool,
}

impl RestoreCommand {
    pub(crate) fn growth(&self) -> u64 {
        match self {
            RestoreCommand::Identify { .. } | RestoreCommand::SetFoundingId { .. } => 0,
            RestoreCommand::Open { .. } => LEASE_BYTES,
            RestoreCommand::Stage { part, .. } => part.len() as u64 + VERSION_OVERHEAD_BYTES,
            // Count only the overhead per key, because the keys and values were counted when their parts were uploaded.
            RestoreCommand::Install { keys, .. } => keys.saturating_mul(VERSION_OVERHEAD_BYTES),
        }
    }
}

/// The revision, incarnation and dataset of the cluster at the time of the backup.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ImageSource {
    pub revision: i64,
    /// The incarnation of the backed-up cluster, or 0 if the backup does not record it.
    pub incarnation: u64,
    /// See [`crate::Catalog::dataset_id`]. 0 if the backup does not record it.
    pub dataset_id: u64,
}

/// Describes a backup to the administrators of the restored cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SourceLabel {
    /// The name of the file, backup or log archive that was restored.
    pub name: String,
    /// The time that the backup represents, in Unix microseconds. 0 if it is unknown.
    pub time_us: u64,
}

/// The record of the latest restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastRestore {
    pub label: SourceLabel,
    /// The revision of the backup.
    pub source_revision: i64,
    /// The number of keys in the backup.
    pub keys: u64,
    /// When the backup was installed, in Unix microseconds.
    pub time_us: u64,
}

/// The contents of a backup, or one part of those contents. It includes only the newest version of each key.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RestoreImage {
    pub keys: Vec<KeyValue>,
    /// TTLs in seconds, by lease ID.
    pub leases: BTreeMap<i64, i64>,
    pub settings: BTreeMap<Bytes, Bytes>,
    /// The transactions, from [`crate::Catalog::export_transactions`]. If the image has several parts, their bytes are
    /// concatenated.
    pub transactions: Vec<u8>,
    /// The users and roles, from [`crate::auth::AuthImage::encode`]. If the image has several parts, their bytes are
    /// concatenated.
    pub auth: Vec<u8>,
    /// The description of the backup.
    pub label: Option<SourceLabel>,
}

/// `participant/NAME`: the client URLs of another cluster that takes part in transactions.
pub const PARTICIPANT: &str = "participant/";
/// `unconfirmed-participant/NAME`: the client URLs of a participant that this cluster inherited from a backup. Members
/// send such a participant only read-only requests.
pub const UNCONFIRMED_PARTICIPANT: &str = "unconfirmed-participant/";
/// `participant-tls/NAME`: the cluster name and CAs that authenticate that participant's members.
pub const PARTICIPANT_TLS: &str = "participant-tls/";
/// `participant-secret/NAME`: a shared secret with which the two clusters authenticate each other. It is never
/// displayed.
pub const PARTICIPANT_SECRET: &str = "participant-secret/";

/// Whether a setting decides which clusters are trusted. Such a setting can be changed only through the admin port.
pub fn is_trust_setting(name: &str) -> bool {
    name.starts_with(PARTICIPANT_TLS) || name.starts_with(PARTICIPANT_SECRET)
}

/// Renames each `participant/NAME` setting to `unconfirmed-participant/NAME`, so that a restored copy of a cluster
/// cannot write to the transaction participants of the original cluster.
pub fn unconfirm_participants(settings: &mut BTreeMap<Bytes, Bytes>) {
    let rename = |(name, value): (Bytes, Bytes)| match name.strip_prefix(PARTICIPANT.as_bytes()) {
        Some(participant) => ([UNCONFIRMED_PARTICIPANT.as_bytes(), participant].concat().into(), value),
        None => (name, value),
    };
    *settings = std::mem::take(settings).into_iter().map(rename).collect();
}

/// Returns the warning about the unconfirmed participants among these setting names, or `None` if there are none.
pub fn unconfirmed_warning<'a>(settings: impl Iterator<Item = &'a str>) -> Option<String> {
    let names: Vec<_> = settings.filter_map(|name| name.strip_prefix(UNCONFIRMED_PARTICIPANT)).collect();
    (!names.is_empty()).then(|| {
        format!(
            "cross-cluster transactions with {} are refused, because the addresses in the backup may belong to the original \
             clusters: confirm each with `quoratectl settings set {PARTICIPANT}NAME=URLS`",
            names.join(", ")
        )
    })
}

/// Whether a setting remains meaningful in a cluster with different members. The setting `transactions` is also
/// excluded, because it only marks a shutdown in progress.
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
        self.label = part.label.or(self.label.take());
    }
}
