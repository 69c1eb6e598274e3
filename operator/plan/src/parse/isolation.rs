//! Finds the gaps in the isolation of a cluster's clients that only its owner can close.

use super::quota::{QuotaLimits, writes_under};
use crate::model::defaults::Defaults;
use crate::model::intent::ValidatedCluster;
use crate::model::observation::Observation;

/// Returns the warnings for the status. `cluster` must have its defaults.
pub(crate) fn isolation_warnings(cluster: &ValidatedCluster, observed: &Observation) -> Vec<String> {
    let (mut unlimited, mut overlapping) = (Vec::new(), Vec::new());
    for grant in cluster.grants() {
        let Some(quota) = &grant.quota else { continue };
        let quota = QuotaLimits::of("", quota, &grant.permissions, &mut Vec::new()).with_defaults(cluster.defaults);
        if quota.bytes_without_history().is_some() {
            unlimited.push(grant.namespace.as_str());
        }
        let others = cluster.grants().iter().filter(|other| other.namespace != grant.namespace);
        let mut permissions = others.flat_map(|other| &other.permissions);
        if permissions.any(|other| quota.enforced_prefixes().iter().any(|prefix| writes_under(other, prefix))) {
            overlapping.push(grant.namespace.as_str());
        }
    }
    let mut warnings = Vec::new();
    if cluster.has_revoked_logins && observed.authentication.is_some_and(|report| !report.enabled) {
        warnings.push(
            "warning: revoking a user may have no effect while authentication is disabled; give each application a \
             ConsistentUser, then set spec.authentication.enabled to true"
                .to_owned(),
        );
    }
    if cluster.defaults < Defaults::V6 && cluster.network.has_policy && cluster.network.monitoring_from.is_empty() {
        warnings.push(
            "warning: the NetworkPolicy admits pods labeled app.kubernetes.io/name=prometheus from every namespace; \
             name the namespace of your Prometheus in spec.network.monitoringFrom"
                .to_owned(),
        );
    }
    if !unlimited.is_empty() {
        warnings.push(format!(
            "warning: the quota of {} in spec.authentication.grants does not limit history, which can fill the \
             store; set quota.historyBytes, and spec.options.autoCompactionRetention if nothing compacts the cluster",
            unlimited.join(", ")
        ));
    }
    if !overlapping.is_empty() {
        warnings.push(format!(
            "warning: the quota of {} in spec.authentication.grants covers keys that another namespace may write, so \
             each can block the other's puts; list only unshared prefixes in quota.prefixes",
            overlapping.join(", ")
        ));
    }
    warnings
}
