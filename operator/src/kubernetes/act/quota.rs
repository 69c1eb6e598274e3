//! Decides whether an object that currently exceeds a ResourceQuota would fit after the objects that it replaces are
//! deleted. No I/O.

use std::collections::BTreeMap;

use crate::kubernetes::messages::quota_lists;
use crate::kubernetes::pod_usage::millis;

/// Parses a list of resource amounts, such as `pods=1,requests.cpu=100m`.
fn amounts(list: &str) -> Option<BTreeMap<&str, u128>> {
    let pairs = list.trim().split(',').map(|pair| pair.split_once('='));
    pairs.map(|pair| Some((pair?.0, millis(pair?.1)?))).collect()
}

/// Whether `message` is a ResourceQuota rejection that would no longer apply after resources are released. `freed`
/// returns the released amount of each resource, in thousandths.
pub(super) fn fits_after(message: &str, freed: impl Fn(&str) -> u128) -> bool {
    let fits = || {
        let lists = quota_lists(message)?;
        let requested = amounts(lists.requested)?;
        let used = amounts(lists.used)?;
        let limited = amounts(lists.limited)?;
        let each = requested.iter().map(|(resource, requested)| {
            Some(used.get(resource)?.saturating_sub(freed(resource)) + requested <= *limited.get(resource)?)
        });
        Some(each.collect::<Option<Vec<bool>>>()?.into_iter().all(|fits| fits))
    };
    fits().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;
    use crate::kubernetes::pod_usage::usage;

    #[test]
    fn new_pod_fits_the_quota_only_if_the_old_pod_frees_enough() {
        let resources = json!({"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": "1Gi"}});
        let old: Pod = serde_json::from_value(json!({"spec": {
            "containers": [{"name": "member", "resources": resources}],
            "initContainers": [
                {"name": "proxy", "restartPolicy": "Always", "resources": {"requests": {"cpu": "50m"}}},
                {"name": "setup", "resources": {"requests": {"cpu": "10m"}}},
            ],
        }}))
        .unwrap();
        for (amounts, expected) in [
            ("pods=1, used: pods=3, limited: pods=3", true),
            ("pods=1, used: pods=3, limited: pods=2", false),
            ("limits.memory=2Gi, used: limits.memory=3Gi, limited: limits.memory=4Gi", true),
            ("limits.memory=2Gi, used: limits.memory=4Gi, limited: limits.memory=4Gi", false),
            ("requests.cpu=700m, used: requests.cpu=450m, limited: requests.cpu=1", true),
            ("cpu=701m,pods=1, used: cpu=450m,pods=3, limited: cpu=1,pods=3", false),
            ("in another format", false),
        ] {
            let message = format!("pods \"orders-x-0\" is forbidden: exceeded quota: team, requested: {amounts}");
            assert_eq!(fits_after(&message, |resource| usage(&old, resource)), expected, "{amounts}");
        }
    }
}
