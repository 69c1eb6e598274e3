//! Counts changes by the user who made them. This module does no I/O.
//!
//! These names stand for special authors:
//!
//! - `k8s_NAME`: All logins of a `ConsistentUser`.
//! - `(admin port)`: All writes through the admin port. `NAME (admin port)` stands for those that
//!   the kubectl plugin made for one person.
//! - `(no user)`: All writes without authentication.
//! - `(transaction)`: A cross-cluster transaction. With authentication, each such write counts as
//!   another user.
//! - `(unknown)`: A user that is no longer known. Each write counts in the same way, and
//!   `--by-user` refuses a range that contains one.
//! - `(lease expiry)`: No user. `--by-user` includes the expiry of a key that the selected user
//!   wrote last.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::quorate::v1::RevisionChanges;
use quorate_proto::quorate::v1::revision_changes::Cause;
use quorate_state::quota::tenant_name;

const ADMIN_PORT: &[u8] = b"(admin port)";

/// The origin of a write.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum WriteOrigin {
    /// A user. All logins of a `ConsistentUser` are one user.
    User(Bytes),
    /// The admin port. The name includes the person for whom the client wrote, if it is known.
    AdminPort(Bytes),
    /// The commit of a cross-cluster transaction, which does not name the user that began it.
    Transaction,
    /// A request without authentication.
    NoUser,
    LeaseExpiry,
    #[default]
    Unknown,
}

impl WriteOrigin {
    pub fn new(cause: Cause, user: &Bytes) -> WriteOrigin {
        match cause {
            Cause::System if user.is_empty() => WriteOrigin::AdminPort(ADMIN_PORT.into()),
            Cause::System => WriteOrigin::AdminPort(Bytes::copy_from_slice(user)),
            // Copy the name, because a slice would keep its whole response in memory.
            _ if !user.is_empty() => WriteOrigin::User(Bytes::copy_from_slice(&tenant_name(user))),
            Cause::Transaction => WriteOrigin::Transaction,
            Cause::Request | Cause::LeaseRevoked => WriteOrigin::NoUser,
            Cause::LeaseExpired => WriteOrigin::LeaseExpiry,
            Cause::Unknown => WriteOrigin::Unknown,
        }
    }

    pub(crate) fn of(changes: &RevisionChanges) -> WriteOrigin {
        WriteOrigin::new(changes.cause(), &changes.user)
    }

    /// The name that a preview shows and `--by-user` accepts.
    pub fn name(&self) -> &[u8] {
        match self {
            WriteOrigin::User(name) | WriteOrigin::AdminPort(name) => name,
            WriteOrigin::Transaction => b"(transaction)",
            WriteOrigin::NoUser => b"(no user)",
            WriteOrigin::LeaseExpiry => b"(lease expiry)",
            WriteOrigin::Unknown => b"(unknown)",
        }
    }

    pub fn is_named(&self, name: &Bytes) -> bool {
        match self {
            WriteOrigin::AdminPort(own) => name == own || name == ADMIN_PORT,
            _ => self.name() == tenant_name(name),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ChangeCounts {
    pub created: usize,
    pub updated: usize,
    pub deleted: usize,
}

impl ChangeCounts {
    /// Counts one change of a key.
    pub(crate) fn add(&mut self, existed: bool, exists: bool) {
        match (existed, exists) {
            (_, false) => self.deleted += 1,
            (false, true) => self.created += 1,
            (true, true) => self.updated += 1,
        }
    }
}

pub type ChangesByOrigin = BTreeMap<WriteOrigin, ChangeCounts>;

/// The origins of a set of writes, each with the first and the last revision that it wrote.
#[derive(Clone, Default, Debug)]
pub struct WriteOrigins(BTreeMap<WriteOrigin, (i64, i64)>);

impl WriteOrigins {
    pub(crate) fn add(&mut self, origin: &WriteOrigin, revision: i64) {
        let (first, last) = self.0.entry(origin.clone()).or_insert((revision, revision));
        (*first, *last) = (revision.min(*first), revision.max(*last));
    }

    pub fn origins(&self) -> impl Iterator<Item = &WriteOrigin> {
        self.0.keys().filter(|origin| **origin != WriteOrigin::LeaseExpiry)
    }

    /// Whether the writes may come from more than one user. With authentication, each write whose user is not recorded
    /// may come from another user. Without it, such writes count as one user's.
    pub fn may_have_several_users(&self, has_authentication: bool) -> bool {
        let (mut users, mut has_nameless) = (0, false);
        for (origin, (first, last)) in &self.0 {
            match origin {
                WriteOrigin::User(_) | WriteOrigin::AdminPort(_) => users += 1,
                WriteOrigin::Transaction | WriteOrigin::Unknown if has_authentication => {
                    users += 1 + usize::from(first != last);
                }
                WriteOrigin::Transaction | WriteOrigin::Unknown | WriteOrigin::NoUser => has_nameless = true,
                WriteOrigin::LeaseExpiry => {}
            }
        }
        users + usize::from(has_nameless) > 1
    }
}

#[cfg(test)]
mod tests {
    use super::WriteOrigin::{LeaseExpiry, NoUser, Transaction, Unknown};
    use super::*;

    #[test]
    fn writes_without_a_recorded_user_count_separately_only_with_authentication() {
        let user = |name: &'static str| WriteOrigin::new(Cause::Request, &name.into());
        let admin = |name: &'static str| WriteOrigin::new(Cause::System, &name.into());
        for (origins, expected) in [
            (vec![user("a"), user("a"), LeaseExpiry], [false, false]),
            (vec![user("k8s_shop_0123abcd"), user("k8s_shop_4567abcd")], [false, false]),
            (vec![user("a"), user("b")], [true, true]),
            (vec![user("a"), admin("")], [true, true]),
            (vec![user("a"), admin("a (admin port)")], [true, true]),
            (vec![admin("a (admin port)"), admin("b (admin port)")], [true, true]),
            (vec![user("a"), Unknown], [true, true]),
            (vec![Unknown], [false, false]),
            (vec![Unknown, Unknown], [false, true]),
            (vec![NoUser, Transaction], [false, true]),
        ] {
            let mut writes = WriteOrigins::default();
            origins.iter().zip(2..).for_each(|(origin, revision)| writes.add(origin, revision));
            assert_eq!([false, true].map(|is_on| writes.may_have_several_users(is_on)), expected, "{origins:?}");
        }
    }
}
