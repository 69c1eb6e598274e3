//! Users, roles and permissions, with etcd's semantics.
//!
//! A member authenticates a request and proposes its command together with the [`Caller`]. Permissions are checked when the
//! command is applied, so a revocation takes effect at one log index on every member. A cluster that has never had a user or
//! a role has no catalog entries for them, and its commands carry no caller.

mod codec;
mod error;
mod image;
mod manage;
mod ranges;
mod rights;
mod store;

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

use crate::command::{Command, KeyRange};

pub(crate) use codec::AuthField;
pub use error::AuthError;
pub use image::AuthImage;
pub use manage::AuthCommand;
pub use rights::Rights;
pub use store::AuthStore;

/// The role that permits everything, and the user who must have it.
pub const ROOT: &[u8] = b"root";

/// On whose behalf a request runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Caller {
    Anonymous,
    /// Presented a token that is malformed, expired or not from this cluster.
    InvalidToken,
    /// Logged in at this [auth revision](AuthStore::revision).
    Token {
        user: Bytes,
        revision: u64,
    },
    /// The common name of a verified client certificate.
    Certificate {
        user: Bytes,
    },
    /// The initiator of a cross-cluster transaction, as local roles.
    Delegated {
        roles: BTreeSet<Bytes>,
    },
    /// The member itself or a client of the admin port.
    System,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyAccess {
    Read,
    Write,
    ReadWrite,
}

impl KeyAccess {
    /// Accepts the numbers of etcd's `Permission.Type`, which the discriminants match.
    pub fn from_number(number: i32) -> Option<KeyAccess> {
        [KeyAccess::Read, KeyAccess::Write, KeyAccess::ReadWrite].into_iter().find(|access| *access as i32 == number)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyPermission {
    pub access: KeyAccess,
    pub range: KeyRange,
}

/// A bcrypt hash. An empty one matches no password.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash(pub Bytes);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UserRecord {
    /// `None` if the user was created without a password.
    pub password: Option<PasswordHash>,
    pub roles: BTreeSet<Bytes>,
    /// The auth revision that created the user or last set its password. Older tokens are invalid.
    pub tokens_from: u64,
}

impl Command {
    #[must_use]
    pub fn on_behalf_of(self, caller: Caller) -> Command {
        Command::As { caller, command: Box::new(self) }
    }

    pub fn without_caller(&self) -> &Command {
        if let Command::As { command, .. } = self { command } else { self }
    }
}
