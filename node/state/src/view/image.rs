//! Builds the contents of a backup from a view.

use quorate_commit::{ClusterHistory, TransactionId};

use super::View;
use crate::model::kv::KeyRange;
use crate::model::restore::{ImageSource, RestoreImage, is_portable_setting};
use crate::storage::store::Store;

impl View {
    pub fn image_source(&self) -> ImageSource {
        let catalog = self.catalog();
        let dataset_id = catalog.dataset_id().unwrap_or_default();
        ImageSource { revision: self.revision(), incarnation: catalog.incarnation(), dataset_id }
    }

    /// Returns a copy of this state without the cross-cluster transactions that could still change its keys. Also
    /// returns the IDs of the prepared transactions that were removed. If `keeps_committed` is true, transactions that
    /// this cluster has already decided to commit are kept.
    pub fn without_unapplied_transactions(&self, keeps_committed: bool) -> (View, Vec<TransactionId>) {
        let mut state = self.state().clone();
        let discarded = state.discard_unapplied(keeps_committed);
        (View::of(state), discarded)
    }

    /// Returns the settings, quotas, transactions, users and roles as a restore image. `cluster` is the ID of this
    /// cluster.
    pub fn catalog_image(&self, cluster: u64) -> RestoreImage {
        let catalog = self.catalog();
        let settings = catalog.settings("").filter(|(name, _)| is_portable_setting(name));
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let own = ClusterHistory { cluster, incarnation: catalog.incarnation() };
        RestoreImage {
            settings: settings
                .chain(catalog.quota_settings())
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
            transactions: catalog.export_transactions(own).to_vec(),
            auth: catalog.auth().image().encode(),
            ..RestoreImage::default()
        }
    }

    /// Returns all the data that a restore needs. Keys and values are shared with this view.
    pub fn image(&self, cluster: u64) -> RestoreImage {
        RestoreImage {
            keys: self.state().store.scan(&KeyRange::all(), self.revision()).cloned().collect(),
            leases: self.leases().iter().map(|(id, lease)| (id, lease.ttl)).collect(),
            ..self.catalog_image(cluster)
        }
    }
}
