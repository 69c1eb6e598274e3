//! Errors of authentication and authorization. Clients recognize etcd's by their text.

use crate::error::StateError;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AuthError {
    /// Also the answer to a request without credentials.
    UserEmpty,
    UserExists,
    UserNotFound,
    RoleEmpty,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    PermissionNotGiven,
    PermissionNotGranted,
    PermissionDenied,
    RootUserMissing,
    RootRoleMissing,
    InvalidManagement,
    InvalidToken,
    LoginFailed,
    NoPasswordUser,
    NameTooLong,
    StoreFull,
}

impl AuthError {
    pub fn message(self) -> &'static str {
        match self {
            AuthError::UserEmpty => "etcdserver: user name is empty",
            AuthError::UserExists => "etcdserver: user name already exists",
            AuthError::UserNotFound => "etcdserver: user name not found",
            AuthError::RoleEmpty => "etcdserver: role name is empty",
            AuthError::RoleExists => "etcdserver: role name already exists",
            AuthError::RoleNotFound => "etcdserver: role name not found",
            AuthError::RoleNotGranted => "etcdserver: role is not granted to the user",
            AuthError::PermissionNotGiven => "etcdserver: permission not given",
            AuthError::PermissionNotGranted => "etcdserver: permission is not granted to the role",
            AuthError::PermissionDenied => "etcdserver: permission denied",
            AuthError::RootUserMissing => "etcdserver: root user does not exist",
            AuthError::RootRoleMissing => "etcdserver: root user does not have root role",
            AuthError::InvalidManagement => "etcdserver: invalid auth management",
            AuthError::InvalidToken => "etcdserver: invalid auth token",
            AuthError::LoginFailed => "etcdserver: authentication failed, invalid user ID or password",
            AuthError::NoPasswordUser => "auth: authentication failed, password was given for no password user",
            AuthError::NameTooLong => "etcdserver: name is too long: use at most 1024 bytes",
            AuthError::StoreFull => "etcdserver: users and roles have reached their limit of 16 MiB: delete some first",
        }
    }
}

impl From<AuthError> for StateError {
    fn from(error: AuthError) -> StateError {
        StateError::Auth(error)
    }
}
