//! The names under which a cluster knows a ConsistentUser.

/// The prefix of all managed names. Kubernetes names contain no underscore, so derived names are unambiguous.
pub(super) const PREFIX: &str = "k8s_";

pub(super) fn role_name(user: &str) -> String {
    format!("{PREFIX}{user}")
}
