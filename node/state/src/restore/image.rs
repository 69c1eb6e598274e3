//! What a restore carries into the new incarnation.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_patterns::ClusterHistory;

use crate::command::KeyRange;
use crate::lease::{LEASES_MAX, TTL_MAX};
use crate::machine::BUMPED_REVISION_MAX;
use crate::setting::{SETTING_BYTES_MAX, SETTINGS_MAX};
use crate::store::Store;
use crate::transaction::describe_transactions;
use crate::version::KeyValue;
use crate::view::View;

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

    /// Whether a cluster can have held this at `revision`. The keys must be sorted.
    pub(super) fn is_valid(&self, revision: i64) -> bool {
        let is_valid_key = |kv: &Arc<KeyValue>| {
            !kv.key.is_empty()
                && (1..=kv.mod_revision).contains(&kv.create_revision)
                && kv.mod_revision <= revision
                && (1..=BUMPED_REVISION_MAX).contains(&kv.version)
                && (kv.lease == 0 || self.leases.contains_key(&kv.lease))
        };
        let is_valid_setting =
            |(name, value): (&Bytes, &Bytes)| !name.is_empty() && name.len().max(value.len()) <= SETTING_BYTES_MAX;
        (1..=BUMPED_REVISION_MAX).contains(&revision)
            && self.keys.iter().all(is_valid_key)
            && self.keys.is_sorted_by(|a, b| a.key < b.key)
            && self.leases.len() <= LEASES_MAX
            && self.leases.iter().all(|(id, ttl)| *id != 0 && *ttl <= TTL_MAX)
            && self.settings.len() <= SETTINGS_MAX
            && self.settings.iter().all(is_valid_setting)
            && describe_transactions(&Bytes::copy_from_slice(&self.transactions)).is_ok()
    }
}

impl View {
    pub fn image_source(&self) -> ImageSource {
        let catalog = self.catalog();
        let dataset_id = catalog.dataset_id().unwrap_or_default();
        ImageSource { revision: self.revision(), incarnation: catalog.incarnation(), dataset_id }
    }

    /// The settings, transactions, users and roles of the cluster with this ID.
    pub fn catalog_image(&self, cluster: u64) -> RestoreImage {
        let catalog = self.catalog();
        let settings = catalog.settings("").filter(|(name, _)| is_portable_setting(name));
        let own = ClusterHistory { cluster, incarnation: catalog.incarnation() };
        RestoreImage {
            settings: settings.map(|(name, value)| (name.to_owned().into(), value.to_owned().into())).collect(),
            transactions: catalog.export_transactions(own).to_vec(),
            auth: catalog.auth().image().encode(),
            ..RestoreImage::default()
        }
    }

    /// Everything that a restore carries over. Keys and values are shared with this view.
    pub fn image(&self, cluster: u64) -> RestoreImage {
        RestoreImage {
            keys: self.state().store.scan(&KeyRange::all(), self.revision()).cloned().collect(),
            leases: self.leases().iter().map(|(id, lease)| (id, lease.ttl)).collect(),
            ..self.catalog_image(cluster)
        }
    }
}
