//! The decoded form of the catalog's `Auth` table. The catalog updates it whenever an entry changes.

use bytes::Bytes;
use imbl::OrdMap;

use super::entry_bytes;
use super::key_intervals::KeyIntervals;
use crate::model::auth::{AuthHeader, AuthImage, FIRST_REVISION, KeyAccess, KeyPermission, UserRecord};
use crate::model::layout::StoredField;
use crate::model::quota::tenant_name;

/// The first byte of a key in the `Auth` table identifies the kind of entry. These constants are its possible values.
pub(crate) const HEADER: u8 = 0;

pub(crate) const USER: u8 = 1;

pub(crate) const ROLE: u8 = 2;

pub(crate) const TOKEN_KEY: u8 = 3;

#[derive(Clone, Debug)]
pub(crate) struct RoleRecord {
    pub permissions: Vec<KeyPermission>,
    pub readable: KeyIntervals,
    pub writable: KeyIntervals,
}

impl RoleRecord {
    fn new(permissions: Vec<KeyPermission>) -> RoleRecord {
        let all_except =
            |other| KeyIntervals::union(permissions.iter().filter(|one| one.access != other).map(|one| &one.range));
        RoleRecord { readable: all_except(KeyAccess::Write), writable: all_except(KeyAccess::Read), permissions }
    }
}

#[derive(Clone, Default, Debug)]
pub struct AuthStore {
    pub(crate) header: AuthHeader,
    pub(crate) users: OrdMap<Bytes, UserRecord>,
    pub(crate) roles: OrdMap<Bytes, RoleRecord>,
    /// The public keys that verify auth tokens. Each is stored under the big-endian index of the log entry that added
    /// it.
    pub(crate) token_keys: OrdMap<Bytes, Bytes>,
    pub(crate) size_bytes: u64,
    /// The part of `size_bytes` that the token keys take.
    pub(crate) token_key_bytes: u64,
}

impl AuthStore {
    pub fn is_enabled(&self) -> bool {
        self.header.is_enabled
    }

    /// Whether the cluster has ever had a user or a role.
    pub fn is_in_use(&self) -> bool {
        self.header.revision > FIRST_REVISION
    }

    /// The auth revision, which increases with every change. As in etcd, enabling authentication does not increase it.
    pub fn revision(&self) -> u64 {
        self.header.revision
    }

    pub fn user(&self, name: &[u8]) -> Option<&UserRecord> {
        self.users.get(name)
    }

    /// Whether the operator has created a newer login for the same tenant, and will therefore delete this one.
    pub fn is_replaced(&self, login: &Bytes) -> bool {
        let Some(own) = self.users.get(login) else { return false };
        let tenant = tenant_name(login);
        let mut related = self.users.range(tenant.clone()..).take_while(|(name, _)| name.starts_with(&tenant));
        tenant != login
            && related.any(|(name, user)| {
                *name != tenant && tenant_name(name) == tenant && user.tokens_from > own.tokens_from
            })
    }

    /// The users that belong to a [tenant](tenant_name).
    pub(crate) fn logins_of(&self, tenant: &[u8]) -> impl Iterator<Item = &UserRecord> {
        let users = self.users.range(Bytes::copy_from_slice(tenant)..);
        let related = users.take_while(move |(name, _)| name.starts_with(tenant));
        related.filter(move |(name, _)| tenant_name(name) == tenant).map(|(_, user)| user)
    }

    pub fn user_names(&self) -> impl Iterator<Item = &Bytes> {
        self.users.keys()
    }

    pub fn role(&self, name: &[u8]) -> Option<&[KeyPermission]> {
        self.roles.get(name).map(|role| &role.permissions[..])
    }

    pub fn role_names(&self) -> impl Iterator<Item = &Bytes> {
        self.roles.keys()
    }

    /// Returns the public key for verifying auth tokens that was added by the log entry at `index`.
    pub fn token_key(&self, index: u64) -> Option<&Bytes> {
        self.token_keys.get(&index.to_be_bytes()[..])
    }

    pub fn token_key_index(&self, public_key: &[u8]) -> Option<u64> {
        let (index, _) = self.token_keys.iter().find(|(_, known)| *known == public_key)?;
        index.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Updates the decoded form after one entry has changed. `key` does not include the table's prefix.
    pub(crate) fn update(&mut self, key: &Bytes, before: Option<&Bytes>, after: Option<&Bytes>) {
        fn decode<T: StoredField>(value: Option<&Bytes>) -> Option<T> {
            T::get(&mut value?.clone()).ok()
        }
        fn set<T: Clone>(map: &mut OrdMap<Bytes, T>, name: Bytes, value: Option<T>) {
            match value {
                Some(value) => map.insert(name, value),
                None => map.remove(&name),
            };
        }
        let bytes = |value: Option<&Bytes>| value.map_or(0, |value| entry_bytes(key, value));
        self.size_bytes = self.size_bytes + bytes(after) - bytes(before);
        match key.first().copied() {
            Some(HEADER) => self.header = decode(after).unwrap_or_default(),
            Some(USER) => set(&mut self.users, key.slice(1..), decode(after)),
            Some(ROLE) => set(&mut self.roles, key.slice(1..), decode(after).map(RoleRecord::new)),
            Some(TOKEN_KEY) => {
                self.token_key_bytes = self.token_key_bytes + bytes(after) - bytes(before);
                set(&mut self.token_keys, key.slice(1..), decode(after));
            }
            _ => {}
        }
    }

    pub fn image(&self) -> AuthImage {
        let users = self.users.iter().map(|(name, user)| (name.clone(), UserRecord { tokens_from: 0, ..user.clone() }));
        let roles = self.roles.iter().map(|(name, role)| (name.clone(), role.permissions.clone()));
        AuthImage { is_enabled: self.is_enabled(), users: users.collect(), roles: roles.collect() }
    }
}
