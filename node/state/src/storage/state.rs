//! The replicated state of a member as one value, with its running hash and size.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::catalog;
use super::catalog::{Catalog, Table};
use super::leases::{LeasedKeys, Leases};
use super::store::Store;
use crate::model::cluster_version::{ClusterVersion, Feature};
use crate::model::error::StateError;
use crate::model::hash;
use crate::model::version::KeyValue;

/// The compact revision of a store that was never compacted. As in etcd, it is below every revision that a client can
/// request.
pub const NEVER_COMPACTED: i64 = -1;

/// The revision of a store that has never been written to.
pub(crate) const FIRST_REVISION: i64 = 1;

/// The highest revision that a restore may choose. It leaves half of the revision range for later writes.
pub const BUMPED_REVISION_MAX: i64 = i64::MAX / 2;

/// The maximum number of raised alarms. It is larger than the number of members in any cluster, and limits how much
/// data is copied when a view is created.
pub const ALARMS_MAX: usize = 64;

/// The whole replicated state at one applied index.
///
/// # Invariants
/// - `hash` and `size_bytes` are the sums over every version in `store`, every lease and every entry of `catalog`.
/// - Every version above `compact_revision`, and per key the newest at or below it, is in `store`.
#[derive(Clone, Debug)]
pub(crate) struct State<S> {
    pub store: S,
    pub applied_index: u64,
    pub applied_term: u64,
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u64,
    pub size_bytes: u64,
    /// The version that every member supports.
    pub cluster_version: ClusterVersion,
    /// Members for which an administrator has raised the NOSPACE alarm.
    pub alarms: BTreeSet<u64>,
    pub leases: Leases,
    /// Empty in an overview while authentication is disabled.
    pub leased_keys: LeasedKeys,
    pub catalog: Catalog,
}

impl<S> State<S> {
    /// Fails unless the cluster version supports `feature`.
    pub(crate) fn require(&self, feature: Feature) -> Result<(), StateError> {
        if self.cluster_version >= feature.since() { Ok(()) } else { Err(StateError::NotAllMembersCan) }
    }
}

impl<S: Store> State<S> {
    pub fn new() -> State<S> {
        State {
            store: S::default(),
            applied_index: 0,
            applied_term: 0,
            revision: FIRST_REVISION,
            compact_revision: NEVER_COMPACTED,
            hash: 0,
            size_bytes: 0,
            cluster_version: ClusterVersion::default(),
            alarms: BTreeSet::new(),
            leases: Leases::default(),
            leased_keys: LeasedKeys::default(),
            catalog: Catalog::default(),
        }
    }

    pub fn append(&mut self, version: KeyValue) {
        self.account(&version);
        self.store.append(version);
    }

    pub fn account(&mut self, version: &KeyValue) {
        self.hash = self.hash.wrapping_add(hash::of_version(version));
        self.size_bytes += version.size_bytes();
    }

    /// The hash of all replicated state except the applied index. A log entry that has no effect therefore does not
    /// change the hash.
    pub fn whole_hash(&self) -> u64 {
        let first = self.store.first_change().unwrap_or_default();
        let version = u64::from(self.cluster_version.major) << 16 | u64::from(self.cluster_version.minor);
        let alarms: Vec<u64> = self.alarms.iter().copied().collect();
        hash::of_numbers(&[
            version,
            hash::of_numbers(&alarms),
            self.hash,
            self.revision.cast_unsigned(),
            self.compact_revision.cast_unsigned(),
            first.0.cast_unsigned(),
            u64::from(first.1),
            self.store.pruned_changes() as u64,
        ])
    }

    /// Whether compaction has marked changes for removal that have not been freed yet.
    pub fn compaction_pending(&self) -> bool {
        self.store.can_forget(self.compact_revision)
    }

    /// Sets a catalog entry, or removes it if `value` is `None`. Updates the hash and size.
    pub fn set_entry(&mut self, table: Table, key: &[u8], value: Option<Bytes>) {
        let added = value.clone();
        let (key, removed) = self.catalog.set(table, key, value);
        if let Some(value) = removed {
            self.hash = self.hash.wrapping_sub(hash::of_entry(&key, &value));
            self.size_bytes -= catalog::entry_bytes(&key, &value);
        }
        if let Some(value) = added {
            self.hash = self.hash.wrapping_add(hash::of_entry(&key, &value));
            self.size_bytes += catalog::entry_bytes(&key, &value);
        }
    }

    pub(crate) fn remove_entries(&mut self, table: Table, matches: impl Fn(&[u8]) -> bool) {
        let catalog = self.catalog.clone();
        for (key, _) in catalog.scan(table, b"").filter(|(key, _)| matches(key)) {
            self.set_entry(table, key, None);
        }
    }

    pub(crate) fn living(&self, key: &[u8]) -> Option<&KeyValue> {
        self.store.latest(key).filter(|version| !version.is_tombstone())
    }
}
