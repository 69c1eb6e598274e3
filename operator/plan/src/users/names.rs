//! The names under which a cluster knows a ConsistentUser.

/// The prefix of all managed names. Kubernetes names contain no underscore, so derived names are unambiguous.
pub(super) const PREFIX: &str = "k8s_";

/// Joins the namespace and the name of a user from another namespace. No Kubernetes name contains it.
const SEPARATOR: &str = "..";

/// The name of a user whose ConsistentUser is not in the cluster's namespace. With an empty `user`, it names the
/// namespace's quota.
pub(super) fn qualified(namespace: &str, user: &str) -> String {
    format!("{namespace}{SEPARATOR}{user}")
}

/// Returns the namespace in a name that [`qualified`] built.
pub(super) fn namespace_of(user: &str) -> Option<&str> {
    Some(user.split_once(SEPARATOR)?.0)
}

pub(super) fn role_name(user: &str) -> String {
    format!("{PREFIX}{user}")
}
