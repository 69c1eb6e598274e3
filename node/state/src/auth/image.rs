//! Users and roles in backups.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::codec::AuthField;
use super::store::{AuthHeader, HEADER, ROLE, USER};
use super::{AuthStore, KeyPermission, UserRecord};
use crate::codec::DecodeError;
use crate::machine::State;
use crate::store::Store;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AuthImage {
    pub is_enabled: bool,
    /// `tokens_from` is 0: no token survives a restore.
    pub users: BTreeMap<Bytes, UserRecord>,
    pub roles: BTreeMap<Bytes, Vec<KeyPermission>>,
}

impl AuthImage {
    pub fn is_empty(&self) -> bool {
        *self == AuthImage::default()
    }

    /// The value of [`crate::RestoreImage::auth`].
    pub fn encode(&self) -> Vec<u8> {
        if self.is_empty() { Vec::new() } else { self.to_bytes().into() }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<AuthImage, DecodeError> {
        let input = &mut Bytes::copy_from_slice(bytes);
        let image = if input.is_empty() { AuthImage::default() } else { AuthImage::get(input)? };
        if input.is_empty() { Ok(image) } else { Err(DecodeError::Trailing { left: input.len() }) }
    }
}

impl AuthStore {
    pub fn image(&self) -> AuthImage {
        let users = self.users.iter().map(|(name, user)| (name.clone(), UserRecord { tokens_from: 0, ..user.clone() }));
        let roles = self.roles.iter().map(|(name, role)| (name.clone(), role.permissions.clone()));
        AuthImage { is_enabled: self.is_enabled(), users: users.collect(), roles: roles.collect() }
    }
}

impl<S: Store> State<S> {
    /// Adds the users and roles of a backup and invalidates all tokens. If authentication is enabled here, existing names keep
    /// their definition, so that a restore neither brings back an old password nor locks out the administrator.
    pub(crate) fn import_auth(&mut self, image: &AuthImage) {
        let own = self.catalog.auth().clone();
        if image.is_empty() && !own.is_in_use() {
            return;
        }
        for (name, user) in image.users.iter().filter(|(name, _)| !own.is_enabled() || own.user(name).is_none()) {
            self.put_auth(USER, name, user);
        }
        for (name, role) in image.roles.iter().filter(|(name, _)| !own.is_enabled() || own.role(name).is_none()) {
            self.put_auth(ROLE, name, role);
        }
        // The incarnation derives from the clock, so it exceeds the auth revisions of the lost history.
        let revision = self.catalog.incarnation().max(own.revision() + 1);
        let is_enabled = own.is_enabled() || image.is_enabled;
        self.put_auth(HEADER, b"", &AuthHeader { is_enabled, revision, tokens_from: revision });
    }
}
