//! Compares the RBAC permissions granted to the operator with the permissions that it actually used. This module does
//! no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::audit::AuditedRequest;

/// An RBAC permission: the API group, the resource or resource/subresource, and the verb.
pub type Right = (String, String, String);

/// Permissions that the suite cannot exercise and that may therefore stay unused. Each entry includes the reason.
pub const EXCUSED: [((&str, &str, &str), &str); 4] = [
    (
        ("discovery.k8s.io", "endpointslices/restricted", "create"),
        "required only on OpenShift, for an EndpointSlice that contains a pod address",
    ),
    (("", "secrets", "delete"), FOR_OWNERS),
    (("discovery.k8s.io", "endpointslices", "delete"), FOR_OWNERS),
    (("cert-manager.io", "certificates", "delete"), FOR_OWNERS),
];
/// A permission that only a run with `--all` exercises, because its scenario takes minutes.
pub const USED_WITH_ALL: ((&str, &str, &str), &str) = (("", "nodes", "list"), "needed only for a misplaced learner");
const FOR_OWNERS: &str = "checked by the owner-reference admission plugin when the operator changes an owner";

/// The permissions that the given Roles and ClusterRoles grant.
pub fn granted(roles: &[Value]) -> BTreeSet<Right> {
    let words = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(|v| v.as_str().map(str::to_owned)).collect()
    };
    let mut rights = BTreeSet::new();
    for rule in roles.iter().filter_map(|role| role["rules"].as_array()).flatten() {
        let (groups, resources, verbs) = (words(&rule["apiGroups"]), words(&rule["resources"]), words(&rule["verbs"]));
        for group in &groups {
            for resource in &resources {
                rights.extend(verbs.iter().map(|verb| (group.clone(), resource.clone(), verb.clone())));
            }
        }
        // Non-resource URLs, such as /metrics.
        for path in words(&rule["nonResourceURLs"]) {
            rights.extend(verbs.iter().map(|verb| (String::new(), path.clone(), verb.clone())));
        }
    }
    rights
}

/// Returns how often each permission was used, and the permissions that were denied.
pub fn used(requests: &[AuditedRequest]) -> (BTreeMap<Right, usize>, BTreeSet<Right>) {
    let (mut used, mut refused) = (BTreeMap::new(), BTreeSet::new());
    for request in requests {
        let AuditedRequest { group, resource, subresource, verb, .. } = request;
        let target = if subresource.is_empty() { resource.clone() } else { format!("{resource}/{subresource}") };
        let right = (group.clone(), target, verb.clone());
        // Record a 403 as a denied permission. Admission control can also return 403, but only for requests that RBAC
        // has allowed.
        if request.code == 403 {
            refused.insert(right.clone());
        }
        // A server-side apply that creates the object needs both `patch` and `create`, but is logged only as `patch`.
        if verb == "patch" && request.code == 201 {
            *used.entry((right.0.clone(), right.1.clone(), "create".to_owned())).or_default() += 1;
        }
        *used.entry(right).or_default() += 1;
    }
    (used, refused)
}

fn shown((group, resource, verb): &Right) -> String {
    let group = if group.is_empty() { "core" } else { group };
    format!("{verb} {resource} ({group})")
}

fn is_wild((group, resource, verb): &Right) -> bool {
    group == "*" || resource.contains('*') || verb == "*"
}

/// Lists the permissions that were granted and never used. Only a run of all required scenarios uses every permission.
pub fn unused(
    granted: &BTreeSet<Right>,
    used: &BTreeMap<Right, usize>,
    excused: &[((&str, &str, &str), &str)],
) -> Vec<String> {
    let is_excused =
        |(group, resource, verb): &Right| excused.iter().any(|((g, r, v), _)| g == group && r == resource && v == verb);
    let idle = granted.iter().filter(|r| !is_wild(r) && !used.contains_key(*r) && !is_excused(r));
    idle.map(|r| format!("granted and never used: {}", shown(r))).collect()
}

/// Lists the problems that any selection of scenarios can show: wildcards, missing permissions, and obsolete entries in
/// `excused`.
pub fn faults(
    granted: &BTreeSet<Right>,
    used: &BTreeMap<Right, usize>,
    excused: &[((&str, &str, &str), &str)],
) -> Vec<String> {
    let wild = granted.iter().filter(|r| is_wild(r)).map(|r| format!("granted with a wildcard: {}", shown(r)));
    let missing = used.keys().filter(|r| !granted.contains(*r)).map(|r| format!("used but not granted: {}", shown(r)));
    let needless = excused
        .iter()
        .filter(|((g, r, v), _)| !granted.contains(&((*g).to_owned(), (*r).to_owned(), (*v).to_owned())))
        .map(|((g, r, v), _)| format!("excused but not granted: {v} {r} ({g})"));
    wild.chain(missing).chain(needless).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn right(group: &str, resource: &str, verb: &str) -> Right {
        (group.to_owned(), resource.to_owned(), verb.to_owned())
    }

    #[test]
    fn rbac_rules_expand_to_individual_permissions() {
        let role = json!({"rules": [{"apiGroups": ["", "apps"], "resources": ["pods"], "verbs": ["get", "list"]}]});
        assert_eq!(granted(&[role]).len(), 4);
    }

    #[test]
    fn unused_missing_and_wildcard_permissions_are_reported_unless_exempt() {
        let granted = [("", "pods", "get"), ("", "pods", "delete"), ("", "pods", "*"), ("", "nodes", "get")];
        let granted = granted.map(|(g, r, v)| right(g, r, v)).into_iter().collect();
        let used = BTreeMap::from([(right("", "pods", "get"), 3), (right("apps", "deployments", "get"), 1)]);
        let excused = [(("", "nodes", "get"), "zones are off")];
        assert_eq!(
            faults(&granted, &used, &excused),
            ["granted with a wildcard: * pods (core)", "used but not granted: get deployments (apps)"]
        );
        assert_eq!(unused(&granted, &used, &excused), ["granted and never used: delete pods (core)"]);
        let needless = faults(&BTreeSet::new(), &BTreeMap::new(), &excused);
        assert_eq!(needless, ["excused but not granted: get nodes ()"]);
    }
}
