//! Builds `status.defaults`: the values of unset fields whose default depends on the age of the cluster.

use std::collections::BTreeMap;

use super::StatusFacts;
use crate::model::defaults::Defaults;
use crate::model::intent::{Intent, ValidatedCluster};
use crate::parse::quota::HISTORY_BYTES_MIN;

pub(super) fn in_effect(facts: &StatusFacts<'_>) -> BTreeMap<String, String> {
    match facts.input.intent {
        // The version of the defaults is known only from a complete observation.
        Intent::Run(cluster) if facts.input.observed.unread.is_empty() => of_cluster(cluster),
        _ => facts.input.previous.map(|previous| previous.defaults.clone()).unwrap_or_default(),
    }
}

fn of_cluster(cluster: &ValidatedCluster) -> BTreeMap<String, String> {
    let ValidatedCluster { requests, limits, network, tls, .. } = cluster;
    let switch = |is_enabled| if is_enabled { "Enabled" } else { "Disabled" };
    let (monitoring, history) = if cluster.defaults >= Defaults::V6 {
        (
            "Prometheus in this namespace and the operator's",
            format!("quota.bytes, at least {}Mi", HISTORY_BYTES_MIN >> 20),
        )
    } else {
        ("Prometheus in every namespace", "unlimited".to_owned())
    };
    let values = [
        ("spec.image", Some(cluster.image.as_str())),
        ("spec.tls.client.mode", Some(tls.client.goal.as_str())),
        ("spec.tls.peer.mode", Some(tls.peer.goal.as_str())),
        ("spec.network.policy", Some(switch(network.has_policy))),
        ("spec.network.endpointServices", Some(switch(network.has_endpoints))),
        ("spec.network.monitoringFrom", network.has_policy.then_some(monitoring)),
        // With a limit, the request equals that limit in every release.
        ("spec.resources.requests.cpu", limits.cpu.is_none().then(|| requests.cpu.as_deref().unwrap_or("0"))),
        ("spec.resources.requests.memory", limits.memory.is_none().then(|| requests.memory.as_deref().unwrap_or("0"))),
        (
            "spec.options.autoCompactionRetention",
            Some(cluster.options.auto_compaction_retention.as_deref().unwrap_or("0")),
        ),
        ("quota.historyBytes", cluster.authentication.is_some().then_some(history.as_str())),
    ];
    let is_unset = |path: &str| {
        let value = path.strip_prefix("spec").and_then(|field| cluster.json.pointer(&field.replace('.', "/")));
        value.is_none_or(|value| value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty))
    };
    let unset = values.into_iter().filter(|(path, _)| is_unset(path));
    unset.filter_map(|(path, value)| Some((path.to_owned(), value?.to_owned()))).collect()
}
