//! Validates `spec.authentication` and lists of permissions.

use quorate_api::user::{ClusterAuthentication, DeclaredPermission};

use super::pods::is_name;

pub(crate) fn check_authentication(authentication: Option<&ClusterAuthentication>, problems: &mut Vec<String>) {
    for (index, grant) in authentication.iter().flat_map(|spec| &spec.participants).enumerate() {
        let field = format!("spec.authentication.participants[{index}]");
        if grant.name.contains(['@', '*', '/', ' ']) {
            problems.push(format!("{field}.name is {:?}; use a name from status.participants", grant.name));
        }
        if let Some(user) = grant.user.as_ref().filter(|user| !is_name(user)) {
            problems.push(format!("{field}.user is {user:?}; name a ConsistentUser, or remove it to allow all"));
        }
        check_permissions(&format!("{field}.permissions"), &grant.permissions, problems);
    }
}

pub(crate) fn check_permissions(field: &str, permissions: &[DeclaredPermission], problems: &mut Vec<String>) {
    for (index, DeclaredPermission { prefix, key, .. }) in permissions.iter().enumerate() {
        if prefix.is_some() == key.is_some() || key.as_deref() == Some("") {
            problems.push(format!("{field}[{index}] must have exactly one of prefix and a non-empty key"));
        }
    }
}
