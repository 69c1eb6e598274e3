//! The decoded form of the catalog's `Auth` table. The catalog keeps it in step with the entries.

use bytes::Bytes;
use imbl::OrdMap;

use super::codec::AuthField;
use super::ranges::KeyIntervals;
use super::{KeyAccess, KeyPermission, UserRecord};
use crate::catalog::entry_bytes;

/// The first byte of an entry's key within the table.
pub(super) const HEADER: u8 = 0;
pub(super) const USER: u8 = 1;
pub(super) const ROLE: u8 = 2;
pub(super) const TOKEN_KEY: u8 = 3;

const FIRST_REVISION: u64 = 1;

#[derive(Clone, Copy, Debug)]
pub(super) struct AuthHeader {
    pub is_enabled: bool,
    pub revision: u64,
    /// The revision of the last restore or `Disable`. Older tokens are invalid.
    pub tokens_from: u64,
}

impl Default for AuthHeader {
    fn default() -> AuthHeader {
        AuthHeader { is_enabled: false, revision: FIRST_REVISION, tokens_from: FIRST_REVISION }
    }
}

#[derive(Clone, Debug)]
pub(super) struct RoleRecord {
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
    pub(super) header: AuthHeader,
    pub(super) users: OrdMap<Bytes, UserRecord>,
    pub(super) roles: OrdMap<Bytes, RoleRecord>,
    /// Public keys by the big-endian log index that added them.
    pub(super) token_keys: OrdMap<Bytes, Bytes>,
    pub(super) size_bytes: u64,
}

impl AuthStore {
    pub fn is_enabled(&self) -> bool {
        self.header.is_enabled
    }

    /// Whether the cluster has ever had a user or a role.
    pub fn is_in_use(&self) -> bool {
        self.header.revision > FIRST_REVISION
    }

    /// Rises with every change. As in etcd, enabling authentication does not count.
    pub fn revision(&self) -> u64 {
        self.header.revision
    }

    pub fn user(&self, name: &[u8]) -> Option<&UserRecord> {
        self.users.get(name)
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

    /// The public key that the log entry at `index` added.
    pub fn token_key(&self, index: u64) -> Option<&Bytes> {
        self.token_keys.get(&index.to_be_bytes()[..])
    }

    pub fn token_key_index(&self, public_key: &[u8]) -> Option<u64> {
        let (index, _) = self.token_keys.iter().find(|(_, known)| *known == public_key)?;
        index.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Follows the change of one entry. `key` is without the table's prefix.
    pub(crate) fn update(&mut self, key: &Bytes, before: Option<&Bytes>, after: Option<&Bytes>) {
        fn decode<T: AuthField>(value: Option<&Bytes>) -> Option<T> {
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
            Some(TOKEN_KEY) => set(&mut self.token_keys, key.slice(1..), decode(after)),
            _ => {}
        }
    }
}
