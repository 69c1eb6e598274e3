//! Commands that change users and roles. They do not change the store revision.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::codec::AuthField;
use super::store::{AuthHeader, HEADER, ROLE, TOKEN_KEY, USER};
use super::{AuthError, AuthStore, KeyPermission, PasswordHash, ROOT, UserRecord};
use crate::catalog::Table;
use crate::cluster_version::Feature;
use crate::command::KeyRange;
use crate::error::StateError;
use crate::machine::State;
use crate::response::Response;
use crate::store::Store;

const NAME_BYTES_MAX: usize = 1_024;
/// Replaces the quota, which must not keep an administrator from logging in to free space.
const STORE_BYTES_MAX: u64 = 16 << 20;
/// Each start of a member adds at most one key. Tokens of a dropped key need a new login.
const TOKEN_KEYS_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuthCommand {
    Enable,
    Disable,
    AddUser {
        user: Bytes,
        password: Option<PasswordHash>,
    },
    DeleteUser {
        user: Bytes,
    },
    SetPassword {
        user: Bytes,
        password: PasswordHash,
    },
    GrantRole {
        user: Bytes,
        role: Bytes,
    },
    RevokeRole {
        user: Bytes,
        role: Bytes,
    },
    AddRole {
        role: Bytes,
    },
    DeleteRole {
        role: Bytes,
    },
    GrantPermission {
        role: Bytes,
        permission: KeyPermission,
    },
    RevokePermission {
        role: Bytes,
        range: KeyRange,
    },
    /// Publishes the key that verifies the tokens of one member process.
    AddTokenKey {
        public_key: Bytes,
    },
}

fn ensure(holds: bool, otherwise: AuthError) -> Result<(), AuthError> {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl AuthStore {
    fn existing_user(&self, name: &[u8]) -> Result<UserRecord, AuthError> {
        self.user(name).cloned().ok_or(AuthError::UserNotFound)
    }

    fn existing_role(&self, name: &[u8]) -> Result<Vec<KeyPermission>, AuthError> {
        self.role(name).map(<[_]>::to_vec).ok_or(AuthError::RoleNotFound)
    }

    fn check_change(&self, command: &AuthCommand) -> Result<(), AuthError> {
        let has_room = ensure(self.size_bytes < STORE_BYTES_MAX, AuthError::StoreFull);
        let keeps_root = |is_root: bool| ensure(!(self.is_enabled() && is_root), AuthError::InvalidManagement);
        match command {
            AuthCommand::Enable => {
                let root = self.user(ROOT).ok_or(AuthError::RootUserMissing)?;
                ensure(root.roles.contains(ROOT), AuthError::RootRoleMissing)
            }
            AuthCommand::AddUser { user, .. } => {
                ensure(!user.is_empty(), AuthError::UserEmpty)?;
                ensure(user.len() <= NAME_BYTES_MAX, AuthError::NameTooLong)?;
                ensure(self.user(user).is_none(), AuthError::UserExists).and(has_room)
            }
            AuthCommand::AddRole { role } => {
                ensure(!role.is_empty(), AuthError::RoleEmpty)?;
                ensure(role.len() <= NAME_BYTES_MAX, AuthError::NameTooLong)?;
                ensure(self.role(role).is_none(), AuthError::RoleExists).and(has_room)
            }
            AuthCommand::GrantRole { user, role } => {
                self.existing_user(user)?;
                ensure(role == ROOT || self.role(role).is_some(), AuthError::RoleNotFound).and(has_room)
            }
            AuthCommand::GrantPermission { permission: KeyPermission { range, .. }, .. } => {
                ensure(!range.key.is_empty() && !range.is_empty(), AuthError::InvalidManagement).and(has_room)
            }
            AuthCommand::DeleteUser { user } => keeps_root(user == ROOT).and(self.existing_user(user).map(drop)),
            AuthCommand::DeleteRole { role } => keeps_root(role == ROOT).and(self.existing_role(role).map(drop)),
            AuthCommand::RevokeRole { user, role } => keeps_root(user == ROOT && role == ROOT),
            AuthCommand::Disable
            | AuthCommand::SetPassword { .. }
            | AuthCommand::RevokePermission { .. }
            | AuthCommand::AddTokenKey { .. } => Ok(()),
        }
    }
}

impl<S: Store> State<S> {
    pub(crate) fn manage_auth(&mut self, command: &AuthCommand) -> Result<Response, StateError> {
        self.require(Feature::Authentication)?;
        let before = self.catalog.auth().clone();
        before.check_change(command)?;
        if let Some(header) = self.change_auth(&before, command)? {
            self.put_auth(HEADER, b"", &header);
        }
        Ok(Response::Nothing { revision: self.revision })
    }

    /// Returns the new header if it changes.
    fn change_auth(&mut self, before: &AuthStore, command: &AuthCommand) -> Result<Option<AuthHeader>, AuthError> {
        let revision = before.revision() + 1;
        match command {
            AuthCommand::Enable => return Ok(Some(AuthHeader { is_enabled: true, ..before.header })),
            AuthCommand::Disable => {
                return Ok(before.is_enabled().then_some(AuthHeader {
                    is_enabled: false,
                    revision,
                    tokens_from: revision,
                }));
            }
            AuthCommand::AddTokenKey { public_key } => {
                self.add_token_key(before, public_key);
                return Ok(None);
            }
            AuthCommand::AddUser { user, password } => {
                let record = UserRecord { password: password.clone(), roles: BTreeSet::new(), tokens_from: revision };
                self.put_auth(USER, user, &record);
            }
            AuthCommand::DeleteUser { user } => self.remove_auth(USER, user),
            AuthCommand::SetPassword { user, password } => {
                let record = before.existing_user(user)?;
                // As in etcd, a user without a password never gets one.
                let password = record.password.map(|_| password.clone());
                self.put_auth(USER, user, &UserRecord { password, tokens_from: revision, roles: record.roles });
            }
            AuthCommand::GrantRole { user, role } => {
                let mut record = before.existing_user(user)?;
                if !record.roles.insert(role.clone()) {
                    return Ok(None);
                }
                self.put_auth(USER, user, &record);
            }
            AuthCommand::RevokeRole { user, role } => self.revoke_role(user, role)?,
            AuthCommand::AddRole { role } => self.put_auth(ROLE, role, &Vec::new()),
            AuthCommand::DeleteRole { role } => {
                self.remove_auth(ROLE, role);
                let mut holders = before.users.iter().filter(|(_, user)| user.roles.contains(role));
                holders.try_for_each(|(user, _)| self.revoke_role(user, role))?;
            }
            AuthCommand::GrantPermission { role, permission } => {
                let mut permissions = before.existing_role(role)?;
                permissions.retain(|known| known.range != permission.range);
                let position = permissions.partition_point(|known| known.range.key <= permission.range.key);
                permissions.insert(position, permission.clone());
                self.put_auth(ROLE, role, &permissions);
            }
            AuthCommand::RevokePermission { role, range } => {
                let mut permissions = before.existing_role(role)?;
                ensure(permissions.iter().any(|known| known.range == *range), AuthError::PermissionNotGranted)?;
                permissions.retain(|known| known.range != *range);
                self.put_auth(ROLE, role, &permissions);
            }
        }
        Ok(Some(AuthHeader { revision, ..before.header }))
    }

    fn revoke_role(&mut self, user: &[u8], role: &[u8]) -> Result<(), AuthError> {
        let mut record = self.catalog.auth().existing_user(user)?;
        ensure(record.roles.remove(role), AuthError::RoleNotGranted)?;
        self.put_auth(USER, user, &record);
        Ok(())
    }

    fn add_token_key(&mut self, before: &AuthStore, public_key: &Bytes) {
        if before.token_key_index(public_key).is_some() {
            return;
        }
        if let Some((oldest, _)) = before.token_keys.get_min().filter(|_| before.token_keys.len() >= TOKEN_KEYS_MAX) {
            self.remove_auth(TOKEN_KEY, oldest);
        }
        self.put_auth(TOKEN_KEY, &self.applied_index.to_be_bytes(), public_key);
    }

    pub(super) fn put_auth(&mut self, kind: u8, name: &[u8], value: &impl AuthField) {
        self.set_entry(Table::Auth, &[&[kind], name].concat(), Some(value.to_bytes()));
    }

    fn remove_auth(&mut self, kind: u8, name: &[u8]) {
        self.set_entry(Table::Auth, &[&[kind], name].concat(), None);
    }
}
