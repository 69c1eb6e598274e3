//! Replaces the state with an image. Every check comes before the first change.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{RestoreImage, RestorePlan, RestoreRefusal};
use crate::auth::AuthImage;
use crate::catalog::{Table, entry_bytes};
use crate::cluster_version::ClusterVersion;
use crate::command::KeyRange;
use crate::error::StateError;
use crate::hash;
use crate::history::{DATASET_ID, INCARNATION, RESTORED_INDEX, RESTORED_REVISION};
use crate::lease::{LEASE_BYTES, Lease, Leases};
use crate::machine::{BUMPED_REVISION_MAX, Machine, State};
use crate::store::Store;
use crate::version::KeyValue;

impl Machine {
    /// The state of a new cluster whose first log entry, of `term`, installed the image.
    ///
    /// # Errors
    /// [`RestoreRefusal::Invalid`].
    pub fn restored(image: RestoreImage, plan: &RestorePlan, term: u64) -> Result<Machine, StateError> {
        let mut state = State::new();
        (state.applied_index, state.applied_term, state.cluster_version) = (1, term, ClusterVersion::SPOKEN);
        state.install(image, plan)?;
        Ok(Machine::of(state))
    }
}

impl RestorePlan {
    /// The revision at which the cluster continues, given the highest one that it or the backup has used.
    fn revision_after(&self, used: i64) -> Option<i64> {
        // A watch that has seen `used` resumes at the next revision, which must be compacted too.
        let least = used.unsigned_abs() + 2;
        let revision = match self.bump {
            Some(0) => least,
            bump => self.stamp.above(least).max(least.saturating_add(bump.unwrap_or_default())),
        };
        i64::try_from(revision).ok().filter(|revision| *revision <= BUMPED_REVISION_MAX)
    }
}

impl<S: Store> State<S> {
    pub(super) fn install(&mut self, mut image: RestoreImage, plan: &RestorePlan) -> Result<(), RestoreRefusal> {
        if !plan.overwrite && self.store.count(&KeyRange::all(), self.revision) > 0 {
            return Err(RestoreRefusal::NotEmpty);
        }
        if self.catalog.open_transaction_count() + self.catalog.in_doubt_count() > 0 {
            return Err(RestoreRefusal::TransactionsOpen);
        }
        image.keys.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        let incarnation = plan.stamp.above(plan.source.incarnation.max(self.catalog.incarnation()));
        if !image.is_valid(plan.source.revision) || i64::try_from(incarnation).is_err() {
            return Err(RestoreRefusal::Invalid);
        }
        let auth = AuthImage::decode(&image.auth).map_err(|_| RestoreRefusal::Invalid)?;
        let used = self.merge_own_keys(&mut image, plan.source.revision.max(self.revision));
        let revision = plan.revision_after(used).ok_or(RestoreRefusal::Invalid)?;

        (self.revision, self.compact_revision) = (revision, revision);
        for table in [Table::RestoreParts, Table::Sessions, Table::LeaseRemainders] {
            self.remove_entries(table, |_| true);
        }
        self.replace_keys(image.keys, &image.leases);
        for (name, value) in image.settings {
            if self.catalog.get(Table::Settings, &name).is_none() {
                self.set_entry(Table::Settings, &name, Some(value));
            }
        }
        self.set_history_number(INCARNATION, incarnation);
        self.set_history_number(RESTORED_INDEX, self.applied_index);
        self.set_history_number(RESTORED_REVISION, revision.cast_unsigned());
        if plan.source.dataset_id != 0 {
            self.set_history_number(DATASET_ID, plan.source.dataset_id);
        }
        self.import_auth(&auth);
        self.import_transactions(&image.transactions.into());
        self.expire_client_ids(plan.stamp.unix_us / 1_000);
        Ok(())
    }

    /// Adds the keys and leases that the image does not replace, and returns the highest revision in use.
    ///
    /// Two histories can give the same create revision to two contenders for one lock. This cluster's leased keys
    /// therefore queue behind the backup's, in their previous order.
    fn merge_own_keys(&self, image: &mut RestoreImage, mut used: i64) -> i64 {
        let is_kept = |kv: &&Arc<KeyValue>| image.keys.binary_search_by(|saved| saved.key.cmp(&kv.key)).is_err();
        let mut kept: Vec<_> = self.store.scan(&KeyRange::all(), self.revision).filter(is_kept).cloned().collect();
        if image.keys.iter().any(|kv| kv.lease != 0) {
            kept.sort_by_key(|kv| kv.create_revision);
            for kv in kept.iter_mut().filter(|kv| kv.lease != 0).map(Arc::make_mut) {
                used += 1;
                (kv.create_revision, kv.mod_revision) = (used, used);
            }
        }
        image.keys.append(&mut kept);
        image.keys.sort_by(|a, b| a.key.cmp(&b.key));
        for (id, lease) in self.leases.iter() {
            image.leases.entry(id).and_modify(|ttl| *ttl = lease.ttl.max(*ttl)).or_insert(lease.ttl);
        }
        used
    }

    /// Rebuilds the store, the leases, the hash and the size. The keys are sorted.
    fn replace_keys(&mut self, mut keys: Vec<Arc<KeyValue>>, leases: &BTreeMap<i64, i64>) {
        (self.hash, self.size_bytes, self.leases) = (0, 0, Leases::default());
        for (key, value) in self.catalog.entries() {
            self.hash = self.hash.wrapping_add(hash::of_entry(key, value));
            self.size_bytes += entry_bytes(key, value);
        }
        for (&id, &ttl) in leases {
            let lease = Lease { ttl: ttl.max(1), granted_at: self.applied_index };
            self.leases.insert(id, lease);
            self.hash = self.hash.wrapping_add(lease.hash(id));
            self.size_bytes += LEASE_BYTES;
        }
        for (position, kv) in (0..).zip(&mut keys) {
            // Backup files need a distinct (revision, sub-revision) for each version.
            Arc::make_mut(kv).sub_revision = position;
            self.account(kv);
            self.leases.move_key(&kv.key, 0, kv.lease);
        }
        self.store = S::load(keys.into_iter(), None, 0);
    }
}
