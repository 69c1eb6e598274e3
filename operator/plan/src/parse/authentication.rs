//! Validates `spec.authentication` and lists of permissions.

use quorate_api::user::{ClusterAuthentication, DeclaredPermission, NamespaceGrant};

use super::pods::is_name;
use super::quota::QuotaLimits;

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
    let Some(ClusterAuthentication { enabled, grants, .. }) = authentication else { return };
    if !enabled && !grants.is_empty() {
        problems.push(
            "spec.authentication.grants cannot limit users while authentication is disabled; set enabled to true, or remove the grants"
                .to_owned(),
        );
    }
    for (index, grant) in grants.iter().enumerate() {
        let field = format!("spec.authentication.grants[{index}]");
        check_grant(&field, grant, problems);
        if grants[..index].iter().any(|earlier| earlier.namespace == grant.namespace) {
            problems.push(format!("{field}.namespace repeats {:?}; merge the two grants", grant.namespace));
        }
    }
}

pub(crate) fn check_grant(field: &str, grant: &NamespaceGrant, problems: &mut Vec<String>) {
    let NamespaceGrant { namespace, permissions, quota, max_users: _ } = grant;
    if !is_name(namespace) || namespace.contains('.') {
        problems.push(format!("{field}.namespace is {namespace:?}; use the name of one namespace, such as shop"));
    }
    check_permissions(&format!("{field}.permissions"), permissions, problems);
    if let Some(quota) = quota {
        QuotaLimits::of(&format!("{field}.quota"), quota, permissions, problems);
    }
}

pub(crate) fn check_permissions(field: &str, permissions: &[DeclaredPermission], problems: &mut Vec<String>) {
    for (index, DeclaredPermission { prefix, key, .. }) in permissions.iter().enumerate() {
        if prefix.is_some() == key.is_some() || key.as_deref() == Some("") {
            problems.push(format!("{field}[{index}] must have exactly one of prefix and a non-empty key"));
        }
    }
}
