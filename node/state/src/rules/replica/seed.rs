//! Stores an uploaded checkpoint of the source cluster in the catalog, and then installs it as the replica's data in
//! one atomic step.
//!
//! A seed is a checkpoint of the source. For etcd, the follower builds one with
//! `Machine::from_etcd`, including the older versions. The parts are stored in the catalog, and one
//! entry verifies and installs them while it keeps the site's part. Until then the old data is
//! unchanged, so a reseed needs memory for the old data, the parts and the new data.
//!
//! A seed that continues the replica's history lets watchers catch up from the new history. Any
//! other seed cancels them as compacted.

use bytes::Bytes;

use super::record::ensure;
use crate::model::cluster_version::Feature;
use crate::model::replica::{
    FollowedSource, ReplicaHalt, ReplicaRefusal, ReplicaSourceKind, SeedUpload, SourceIdentity, SourcePosition,
};
use crate::storage::catalog::Table;
use crate::storage::catalog::site::SITE_ENTRIES;
use crate::storage::state::{BUMPED_REVISION_MAX, FIRST_REVISION, State};
use crate::storage::store::{Store, TreeStore};

/// A function that decodes and verifies a checkpoint that was split into parts at arbitrary offsets.
pub(crate) type SeedLoader = fn(&[Bytes]) -> Option<State<TreeStore>>;

/// The highest revision and log index that a copy of the source may have, so that both can still increase without
/// overflowing.
const COUNTER_MAX: i64 = BUMPED_REVISION_MAX + BUMPED_REVISION_MAX / 2;

impl<S: Store> State<S> {
    fn followed_for_seed(&self, source: SourceIdentity, reseed: bool) -> Result<FollowedSource, ReplicaRefusal> {
        let followed = self.followed_of(source)?;
        ensure(reseed || followed.position.is_none(), ReplicaRefusal::AlreadySeeded).map(|()| followed)
    }

    pub(super) fn stage_seed(
        &mut self,
        source: SourceIdentity,
        upload: u64,
        number: u64,
        reseed: bool,
        part: &[u8],
    ) -> Result<(), ReplicaRefusal> {
        let mut followed = self.followed_for_seed(source, reseed)?;
        let is_open = upload == followed.upload.id;
        ensure(
            upload != 0 && upload != followed.upload.installed && (is_open || number == 0),
            ReplicaRefusal::SeedIncomplete,
        )?;
        if !is_open {
            self.discard_seed_parts(&mut followed);
        }
        let replaced = self.catalog.get(Table::SeedParts, &number.to_be_bytes()).map_or(0, Bytes::len);
        (followed.upload.id, followed.upload.bytes) =
            (upload, followed.upload.bytes + part.len() as u64 - replaced as u64);
        self.set_entry(Table::SeedParts, &number.to_be_bytes(), Some(Bytes::copy_from_slice(part)));
        self.store_followed(followed);
        Ok(())
    }

    pub(super) fn install_seed(
        &mut self,
        source: SourceIdentity,
        upload: u64,
        parts: u64,
        reseed: bool,
        load: SeedLoader,
    ) -> Result<(), ReplicaRefusal> {
        if upload != 0 && self.followed_of(source)?.upload.installed == upload {
            return Ok(());
        }
        let before = self.followed_for_seed(source, reseed)?;
        ensure(upload != 0 && upload == before.upload.id, ReplicaRefusal::SeedIncomplete)?;
        let parts: Option<Vec<Bytes>> =
            (0..parts).map(|number| self.catalog.get(Table::SeedParts, &number.to_be_bytes()).cloned()).collect();
        let seed = load(&parts.ok_or(ReplicaRefusal::SeedIncomplete)?).ok_or(ReplicaRefusal::SeedInvalid)?;
        let mut followed = self.describe_seed(source, &seed)?;
        let continues_history = match (before.position, followed.position) {
            _ if matches!(before.halt, Some(ReplicaHalt::Diverged | ReplicaHalt::SourceChanged)) => false,
            (Some(own), Some(new)) => {
                ensure(new.index >= own.index && seed.revision >= self.revision, ReplicaRefusal::SeedTooOld)?;
                true
            }
            _ => {
                // The revision must not decrease even if the cluster has no keys, because the cluster may have issued
                // its revisions as fencing tokens.
                ensure(before.discards_data || seed.revision >= self.revision, ReplicaRefusal::SeedTooOld)?;
                self.revision == FIRST_REVISION
            }
        };
        let keeps_auth = seed.catalog.auth().is_enabled() || !self.catalog.auth().is_enabled();
        ensure(keeps_auth || before.discards_data || before.position.is_some(), ReplicaRefusal::SeedDisablesAuth)?;

        self.replace_data(seed, source.kind);
        (followed.name, followed.upload) = (before.name, SeedUpload { installed: upload, ..SeedUpload::default() });
        self.store_followed(followed);
        self.update_site(|site| site.replaced_histories += u64::from(!continues_history));
        Ok(())
    }

    /// Checks that the uploaded copy is a state of the source, and returns the replica's record as it will be after
    /// installing the copy.
    fn describe_seed(&self, source: SourceIdentity, seed: &State<TreeStore>) -> Result<FollowedSource, ReplicaRefusal> {
        let is_sound = (FIRST_REVISION..=COUNTER_MAX).contains(&seed.revision)
            && seed.applied_index <= COUNTER_MAX.cast_unsigned()
            && seed.compact_revision <= seed.revision
            && seed.store.versions(None).all(|version| version.mod_revision() <= seed.revision);
        ensure(is_sound, ReplicaRefusal::SeedInvalid)?;
        let (site, followed) = (seed.catalog.site(), FollowedSource { source: Some(source), ..Default::default() });
        if source.kind == ReplicaSourceKind::Etcd {
            let converted = site.followed().filter(|converted| converted.source.is_none());
            let auth_revision = converted.ok_or(ReplicaRefusal::SeedInvalid)?.auth_revision;
            // Use this cluster's applied index as the position in the etcd source. It is higher than every earlier
            // position, because each log entry advances the position by at most one.
            let position = Some(SourcePosition { index: self.applied_index, term: 0 });
            return Ok(FollowedSource { position, auth_revision, ..followed });
        }
        ensure(seed.require(Feature::Replicas).is_ok(), ReplicaRefusal::SourceTooOld)?;
        ensure(seed.cluster_version <= self.cluster_version, ReplicaRefusal::SourceNewer)?;
        ensure(site.followed().is_none(), ReplicaRefusal::SeedOfReplica)?;
        let history = (seed.catalog.incarnation(), seed.catalog.dataset_id());
        ensure(history == (source.incarnation, Some(source.dataset_id)), ReplicaRefusal::SeedInvalid)?;
        let position = Some(SourcePosition { index: seed.applied_index, term: seed.applied_term });
        Ok(FollowedSource { position, conditions: seed.own_conditions(), fence: site.fence(), ..followed })
    }

    /// Replaces the data with the source's copy. The cluster-local state is kept, except for the uploaded parts.
    fn replace_data(&mut self, mut seed: State<TreeStore>, kind: ReplicaSourceKind) {
        // Merge etcd's users into this cluster's table instead of replacing the table, so that a token stays valid if
        // its user's password is unchanged.
        let etcd_users = (kind == ReplicaSourceKind::Etcd).then(|| seed.catalog.auth().image());
        let whole_auth_table = etcd_users.as_ref().map(|_| (Table::Auth, &b""[..]));
        for (table, prefix) in SITE_ENTRIES.into_iter().chain(whole_auth_table) {
            seed.remove_entries(table, |key| key.starts_with(prefix));
            let own = self.catalog.scan(table, prefix).take_while(|(key, _)| key.starts_with(prefix));
            for (key, value) in own.filter(|_| table != Table::SeedParts) {
                seed.set_entry(table, key, Some(value.clone()));
            }
        }
        let State { store, revision, compact_revision, hash, size_bytes, leases, leased_keys, catalog, .. } = seed;
        self.store = S::load(store.versions(None).cloned(), store.first_change(), store.pruned_changes());
        (self.revision, self.compact_revision) = (revision, compact_revision);
        (self.hash, self.size_bytes, self.catalog) = (hash, size_bytes, catalog);
        (self.leases, self.leased_keys) = (leases, leased_keys);
        etcd_users.iter().for_each(|users| self.replace_users(users));
    }
}
