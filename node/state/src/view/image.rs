//! Builds the contents of a backup from a view.

use quorate_patterns::{ClusterHistory, TransactionId};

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

    /// Returns this state without the cross-cluster transactions that could still change its keys, and the IDs of the prepared
    /// transactions that were removed. With `keeps_committed`, a transaction stays if this cluster has already decided to commit it.
    pub fn without_unapplied_transactions(&self, keeps_committed: bool) -> (View, Vec<TransactionId>) {
        let mut state = self.state().clone();
        let discarded = state.discard_unapplied(keeps_committed);
        (View::of(state), discarded)
    }

    /// The settings, quotas, transactions, users and roles of the cluster with this ID.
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
