//! Stores the history and the changes of an etcd source with their original revisions, versions and lease IDs.
//!
//! etcd can change a key twice in one revision, but this store cannot. In that case only the last change of the key is
//! kept.
//!
//! A change holds one revision of etcd, with lease grants and ends, a compaction, and the users.
//! The replica checks that each event's version and create revision continue its own history before
//! it stores any of them. Lease and user changes have no revision, so the position is a counter.
//! Its `term` is a random number for each request, which keeps the requests of two followers from
//! interleaving.

use std::collections::BTreeMap;

use super::record::ensure;
use crate::model::auth::{AuthHeader, AuthImage, UserRecord};
use crate::model::cluster_version::ClusterVersion;
use crate::model::command::replica::{EtcdChange, EtcdEvent};
use crate::model::lease::{LEASE_BYTES, Lease, TTL_MAX};
use crate::model::replica::{EtcdHistory, FollowedSource, ReplicaHalt, ReplicaRefusal, SourceIdentity, SourcePosition};
use crate::model::response::Event;
use crate::model::version::{KeyValue, KeyValueFields};
use crate::storage::catalog::auth::{HEADER, ROLE, USER};
use crate::storage::state::{FIRST_REVISION, NEVER_COMPACTED, State};
use crate::storage::store::{Store, TreeStore};

/// The TTL in seconds for a lease whose real TTL is unknown. This happens if a key refers to a lease that ended on etcd
/// before the follower process could query its TTL.
const UNKNOWN_TTL: i64 = 60;

impl<S: Store> State<S> {
    pub(super) fn apply_etcd_change(
        &mut self,
        source: SourceIdentity,
        after: SourcePosition,
        term: u64,
        change: &EtcdChange,
    ) -> Result<Vec<Event>, ReplicaRefusal> {
        let (mut followed, index) = self.followed_at(source, after)?;
        ensure(followed.follows_etcd(), ReplicaRefusal::NotReplica)?;
        ensure(change.events.is_empty() || change.revision > self.revision, ReplicaRefusal::OtherPosition)?;
        let last_events = match self.check_etcd_events(change) {
            Ok(last_events) => last_events,
            Err((halt, problem)) => {
                followed.stop(halt, problem);
                self.store_followed(followed);
                return Ok(Vec::new());
            }
        };
        change.granted_leases.iter().for_each(|(id, ttl)| self.put_etcd_lease(*id, *ttl));
        let events = self.write_etcd_revision(change.revision, &last_events);
        for &id in &change.ended_leases {
            if self.leases.get(id).is_some() && self.leased_keys.of(id).next().is_none() {
                self.forget_lease(id);
            }
        }
        if (self.compact_revision.max(0) + 1..=self.revision).contains(&change.compact_revision) {
            self.compact_revision = change.compact_revision;
        }
        if let Some(users) = change.users.as_ref().filter(|_| change.auth_revision >= followed.auth_revision) {
            self.replace_users(users);
            followed.auth_revision = change.auth_revision;
        }
        if !change.events.is_empty() {
            self.clear_halt(&mut followed);
        }
        self.store_followed(FollowedSource { position: Some(SourcePosition { index, term }), ..followed });
        Ok(events)
    }

    /// Checks that the events continue the stored history. Returns the last event of each key, in the original order of
    /// the events.
    fn check_etcd_events<'a>(&self, change: &'a EtcdChange) -> Result<Vec<&'a EtcdEvent>, (ReplicaHalt, String)> {
        let (revision, next) = (change.revision, self.revision + 1);
        if !change.events.is_empty() && revision != next {
            let problem = format!(
                "etcd sent revision {revision}, but this replica needs revision {next}: seed the replica again"
            );
            return Err((ReplicaHalt::Gap, problem));
        }
        let mut last = BTreeMap::new();
        for (at, event) in change.events.iter().enumerate() {
            let before = match last.insert(&event.key, at).map(|earlier| &change.events[earlier]) {
                Some(earlier) => (earlier.version != 0).then_some((earlier.create_revision, earlier.version)),
                None => self.living(&event.key).map(|kv| (kv.create_revision(), kv.version())),
            };
            let expected = before.map_or((revision, 1), |(created, version)| (created, version.saturating_add(1)));
            let continues =
                if event.version == 0 { before.is_some() } else { (event.create_revision, event.version) == expected };
            if !continues || event.key.is_empty() {
                let (key, own) = (event.key[..event.key.len().min(256)].escape_ascii(), before.unwrap_or_default());
                let problem = format!(
                    "revision {revision} of etcd gives the key \"{key}\" version {} and create revision {}, which cannot follow this \
                     replica's version {} and create revision {}: seed it again",
                    event.version, event.create_revision, own.1, own.0
                );
                return Err((ReplicaHalt::Diverged, problem));
            }
        }
        Ok(change
            .events
            .iter()
            .enumerate()
            .filter(|(at, event)| last[&event.key] == *at)
            .map(|(_, event)| event)
            .collect())
    }

    fn write_etcd_revision(&mut self, revision: i64, changes: &[&EtcdEvent]) -> Vec<Event> {
        let mut events = Vec::new();
        for &EtcdEvent { key, value, create_revision, version, lease } in changes {
            self.revision = revision;
            let replaced = self.living(key).cloned();
            let sub_revision = u32::try_from(events.len()).expect("a revision has fewer than 2^32 changes");
            let mut new =
                KeyValueFields { key: &key[..], mod_revision: revision, sub_revision, ..KeyValueFields::default() };
            if *version != 0 {
                new.value = &value[..];
                (new.create_revision, new.version, new.lease) = (*create_revision, *version, *lease);
            } else if replaced.is_none() {
                continue;
            }
            let new = KeyValue::new(new);
            self.attach_to_etcd_lease(&new, replaced.as_ref().map_or(0, KeyValue::lease));
            events.push(Event { replaced: replaced.filter(|_| new.version() != 1), ..Event::of(&new) });
            self.append(new);
        }
        events
    }

    fn attach_to_etcd_lease(&mut self, kv: &KeyValue, lease_before: i64) {
        if self.leases.get(kv.lease()).is_none() {
            self.put_etcd_lease(kv.lease(), UNKNOWN_TTL);
        }
        self.leased_keys.move_key(kv.key(), lease_before, kv.lease());
    }

    /// Grants a lease or changes its TTL. The ID 0 stands for no lease, and is ignored.
    fn put_etcd_lease(&mut self, id: i64, ttl: i64) {
        if id == 0 {
            return;
        }
        let lease = Lease { ttl: ttl.clamp(1, TTL_MAX), granted_at: self.applied_index };
        self.hash = self.hash.wrapping_add(lease.hash(id));
        match self.leases.insert(id, lease) {
            Some(replaced) => self.hash = self.hash.wrapping_sub(replaced.hash(id)),
            None => self.size_bytes += LEASE_BYTES,
        }
    }

    /// Replaces the users and roles with those of the image. A token stays valid if its user's password is unchanged.
    pub(super) fn replace_users(&mut self, image: &AuthImage) {
        let own = self.catalog.auth().clone();
        if own.image() == *image {
            return;
        }
        let revision = own.revision() + 1;
        own.user_names().filter(|name| !image.users.contains_key(*name)).for_each(|name| self.remove_auth(USER, name));
        own.role_names().filter(|name| !image.roles.contains_key(*name)).for_each(|name| self.remove_auth(ROLE, name));
        for (name, user) in &image.users {
            let kept = own.user(name).filter(|known| known.password == user.password);
            let tokens_from = kept.map_or(revision, |known| known.tokens_from);
            self.put_auth(USER, name, &UserRecord { tokens_from, ..user.clone() });
        }
        image.roles.iter().for_each(|(name, permissions)| self.put_auth(ROLE, name, permissions));
        let tokens_from = if own.is_enabled() && !image.is_enabled { revision } else { own.header.tokens_from };
        self.put_auth(HEADER, b"", &AuthHeader { is_enabled: image.is_enabled, revision, tokens_from });
    }
}

impl State<TreeStore> {
    /// Builds a state from the contents of an etcd snapshot. A checkpoint of this state becomes the initial data of a
    /// replica of etcd.
    pub(crate) fn from_etcd(history: EtcdHistory) -> Result<State<TreeStore>, ReplicaRefusal> {
        let EtcdHistory { versions, revision, compact_revision, leases, auth, auth_revision } = history;
        let is_valid = |kv: &KeyValue| {
            let is_valid_put = kv.version() > 0 && (1..=kv.mod_revision()).contains(&kv.create_revision());
            !kv.key().is_empty() && kv.mod_revision() <= revision && (kv.is_tombstone() || is_valid_put)
        };
        let is_sound = revision >= FIRST_REVISION.max(compact_revision) && versions.iter().all(is_valid);
        ensure(is_sound, ReplicaRefusal::SeedInvalid)?;

        let mut state = State::<TreeStore>::new();
        (state.applied_index, state.cluster_version, state.revision) = (1, ClusterVersion::SUPPORTED, revision);
        state.compact_revision = if compact_revision > 0 { compact_revision } else { NEVER_COMPACTED };
        leases.into_iter().for_each(|(id, ttl)| state.put_etcd_lease(id, ttl));
        let versions = retained_versions(versions, state.compact_revision);
        for chain in versions.chunk_by(|a, b| a.key() == b.key()) {
            chain.iter().for_each(|version| state.account(version));
            chain.last().into_iter().for_each(|newest| state.attach_to_etcd_lease(newest, 0));
        }
        let changes = versions.iter().map(|version| version.at()).filter(|(main, _)| *main >= state.compact_revision);
        let pruned = changes.clone().filter(|(main, _)| *main == state.compact_revision).count();
        let first_change = changes.min();
        state.store = TreeStore::load(versions.into_iter(), first_change, pruned);
        state.replace_users(&auth);
        state.store_followed(FollowedSource { auth_revision, ..FollowedSource::default() });
        Ok(state)
    }
}

/// The versions that this store would hold after compacting at `compact_revision`, in the order of key and revision.
fn retained_versions(mut versions: Vec<KeyValue>, compact_revision: i64) -> Vec<KeyValue> {
    let by_key = |a: &KeyValue, b: &KeyValue| (a.key(), a.at()).cmp(&(b.key(), b.at()));
    versions.sort_by(by_key);
    let mut retained: Vec<KeyValue> = Vec::with_capacity(versions.len());
    let mut versions = versions.into_iter().peekable();
    while let Some(mut version) = versions.next() {
        let visible_until = version.mod_revision().max(compact_revision);
        if versions.peek().is_some_and(|next| next.key() == version.key() && next.mod_revision() <= visible_until) {
            continue;
        }
        if version.is_tombstone() {
            let deletes_retained =
                retained.last().is_some_and(|last| last.key() == version.key() && !last.is_tombstone());
            if !deletes_retained && version.mod_revision() != compact_revision {
                continue;
            }
            let (key, (mod_revision, sub_revision)) = (version.key(), version.at());
            version = KeyValue::new(KeyValueFields { key, mod_revision, sub_revision, ..KeyValueFields::default() });
        }
        retained.push(version);
    }
    // Assign new sub-revisions so that each version has a unique position, regardless of the sub-revisions that the
    // caller gave.
    retained.sort_by_key(|version| version.at());
    for revision in retained.chunk_by_mut(|a, b| a.mod_revision() == b.mod_revision()) {
        for (sub_revision, version) in (0..).zip(revision).filter(|(sub, version)| version.sub_revision() != *sub) {
            *version = version.with_same_value(KeyValueFields { sub_revision, ..version.fields() });
        }
    }
    retained.sort_by(by_key);
    retained
}
