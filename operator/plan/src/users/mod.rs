//! Decisions about ConsistentUsers. No password or key passes through here.
//!
//! A ConsistentUser is one role in the cluster, with one etcd user, called a *login*, for each generation of its credentials. A login's
//! password never changes. Rotation adds a login and deletes the old one later, which also revokes certificates.

mod catalog;
mod rotation;
mod spec;
mod status;

pub use catalog::{CatalogChange, RoleGrants, UserCatalog, login_name, user_of};
pub use rotation::{CredentialRecord, RetiredLogin, RotationCause};
pub use spec::ValidatedUser;
pub(crate) use spec::check_authentication;
pub use status::{UserProblem, user_status};
