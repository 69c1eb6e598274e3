//! Decides whether an object that currently exceeds a ResourceQuota would fit after the objects that it replaces are
//! deleted. No I/O.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use quorate_api::units;
use quorate_plan::host::ComputeAmounts;

/// Parses a Kubernetes quantity, in the format that the API server writes, into thousandths of its unit.
fn millis(quantity: &str) -> Option<u128> {
    match quantity.strip_suffix('m') {
        Some(millis) => millis.parse().ok(),
        None => Some(u128::from(units::quantity_bytes(quantity)?) * 1_000),
    }
}

/// Parses a list of resource amounts, such as `pods=1,requests.cpu=100m`.
fn amounts(list: &str) -> Option<BTreeMap<&str, u128>> {
    let pairs = list.trim().split(',').map(|pair| pair.split_once('='));
    pairs.map(|pair| Some((pair?.0, millis(pair?.1)?))).collect()
}

/// Whether `message` is a ResourceQuota rejection that would no longer apply after resources are released. `freed`
/// returns the released amount of each resource, in thousandths.
pub(super) fn fits_after(message: &str, freed: impl Fn(&str) -> u128) -> bool {
    let fits = || {
        let (_, rest) = message.split_once("exceeded quota: ")?.1.split_once(", requested: ")?;
        let (requested, rest) = rest.split_once(", used: ")?;
        let (used, limited) = rest.split_once(", limited: ")?;
        let (requested, used, limited) = (amounts(requested)?, amounts(used)?, amounts(limited)?);
        let each = requested.iter().map(|(resource, requested)| {
            Some(used.get(resource)?.saturating_sub(freed(resource)) + requested <= *limited.get(resource)?)
        });
        Some(each.collect::<Option<Vec<bool>>>()?.into_iter().all(|fits| fits))
    };
    fits().unwrap_or(false)
}

/// Returns what the scheduler reserves for the pod.
pub(super) fn requests(pod: &Pod) -> ComputeAmounts {
    let used = |resource, unit: u128| u64::try_from(usage(pod, resource) / unit).unwrap_or(u64::MAX);
    ComputeAmounts { cpu_millis: used("cpu", 1), memory_bytes: used("memory", 1_000) }
}

/// Returns how much of a quota resource, such as `limits.memory`, the pod uses, in thousandths.
pub(crate) fn usage(pod: &Pod, resource: &str) -> u128 {
    let has_ended =
        matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"));
    let (is_limit, name) = match resource {
        "count/pods" => return 1_000,
        _ if has_ended => return 0,
        "pods" => return 1_000,
        _ => match resource.strip_prefix("limits.") {
            Some(name) => (true, name),
            None => (false, resource.trim_start_matches("requests.")),
        },
    };
    let Some(spec) = &pod.spec else { return 0 };
    let amount = |container: &Container| {
        let resources = container.resources.as_ref()?;
        millis(&if is_limit { &resources.limits } else { &resources.requests }.as_ref()?.get(name)?.0)
    };
    // Sidecars run concurrently with the main containers. Other init containers run one at a time before them.
    let (sidecars, init): (Vec<&Container>, Vec<&Container>) =
        spec.init_containers.iter().flatten().partition(|c| c.restart_policy.as_deref() == Some("Always"));
    let running: u128 = spec.containers.iter().chain(sidecars).filter_map(amount).sum();
    let overhead = spec.overhead.as_ref().and_then(|overhead| millis(&overhead.get(name)?.0));
    running.max(init.into_iter().filter_map(amount).max().unwrap_or(0)) + overhead.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
