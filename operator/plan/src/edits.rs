//! Judges an edit of the spec against the running cluster. An edit that would make writes fail is held, and the last accepted spec stays
//! in effect. The edit is judged again in every pass, so it proceeds as soon as it is safe.
//!
//! Only what the edit makes worse counts. A cluster that is already full therefore accepts the edit that repairs it.

use quorate_member::ReplicationPolicy;
use quorate_member::replication::FAILURE_DOMAIN;
use quorate_member::sizing::ClusterVersion;

use crate::model::intent::{HeldEdit, Intent, ValidatedCluster};
use crate::model::member_report::ConfigMember;
use crate::model::observation::Observation;
use crate::parse::parse_cluster_version;
use crate::topology::domain_of;
use crate::view::{ClusterView, ConfirmedLeader};

/// The data may fill at most this part of a lowered bound, so that it can still grow during the rolling update.
const FILL_PERCENT_MAX: u64 = 90;

impl Intent {
    /// Applies the defaults, and returns to the last accepted spec if the edit is unsafe. `observed` must have the members' reports.
    /// Calling this function again does not change the result.
    #[must_use]
    pub fn judged(&self, observed: &Observation) -> Intent {
        match self {
            Intent::Run(cluster) => Intent::Run(judged(cluster, observed)),
            other @ (Intent::Delete(_) | Intent::Refused(_)) => other.clone(),
        }
    }
}

pub(crate) fn judged(edit: &ValidatedCluster, observed: &Observation) -> ValidatedCluster {
    let view = ClusterView::new(observed);
    let held = edit.previous.as_deref().filter(|before| before.replicas > 0 && edit.replicas > 0).and_then(|before| {
        let why = outgrown_bound(before, edit, observed).or_else(|| unmet_policy(before, edit, &view))?;
        Some(ValidatedCluster { held: Some(HeldEdit::Unsafe(why)), ..before.clone() })
    });
    held.unwrap_or_else(|| edit.clone()).with_defaults(observed)
}

/// Returns the spec for `status.lastValidSpec`. An edit that may be unsafe is not recorded while no leader can show that it is safe, so
/// that it is judged once a leader is back.
pub(crate) fn accepted<'a>(cluster: &'a ValidatedCluster, view: &ClusterView<'_>) -> &'a str {
    let may_be_unsafe = |before: &&ValidatedCluster| {
        let is_running = before.replicas > 0 && cluster.replicas > 0 && view.observed.objects.bootstrapped.is_some();
        let affects_policy = before.settings != cluster.settings
            || before.domains != cluster.domains
            || cluster.replicas < before.replicas;
        is_running && (affects_policy || lowered_bounds(before, cluster, view.observed).next().is_some())
    };
    let is_judged = view.leader.is_some_and(|leader| leader.report.alarms.is_some());
    &cluster.previous.as_deref().filter(|_| !is_judged).filter(may_be_unsafe).unwrap_or(cluster).json
}

/// A field of the spec, its value, and how many bytes of data it allows.
type DataBound = (&'static str, String, u64);

/// Returns the bounds on the data, as the members derive them.
fn data_bounds(cluster: &ValidatedCluster, volume_bytes: u64, version: ClusterVersion) -> [DataBound; 3] {
    let sizing = cluster.sizing(volume_bytes, version);
    let quota = cluster.options.quota_backend_bytes.clone().unwrap_or_default();
    [
        ("spec.options.quotaBackendBytes", quota, cluster.quota_bytes.unwrap_or(u64::MAX)),
        ("spec.resources.limits.memory", cluster.limits.memory.clone().unwrap_or_default(), sizing.data_by_memory),
        ("spec.storage.size", cluster.storage.size.clone(), sizing.data_by_volume),
    ]
}

fn lowered_bounds(
    before: &ValidatedCluster,
    edit: &ValidatedCluster,
    observed: &Observation,
) -> impl Iterator<Item = DataBound> {
    // Use the real capacity, because withdrawing an expansion that has not happened shrinks nothing.
    let capacity = observed.volumes.iter().filter_map(|volume| volume.capacity_bytes).max().unwrap_or(u64::MAX);
    // Without a report, assume the version at which a limit allows the most, so that no lowering is overlooked.
    let reported = observed.reports.iter().filter_map(|report| parse_cluster_version(&report.cluster_version)).max();
    let version = reported.map_or(ClusterVersion::SUPPORTED, |(major, minor)| ClusterVersion::new(major, minor));
    let old = data_bounds(before, before.storage.size_bytes.min(capacity), version);
    let new = data_bounds(edit, edit.storage.size_bytes, version);
    old.into_iter().zip(new).filter_map(|(old, new)| (new.2 < old.2).then_some(new))
}

fn outgrown_bound(before: &ValidatedCluster, edit: &ValidatedCluster, observed: &Observation) -> Option<String> {
    let size = observed.reports.iter().filter_map(|report| Some(report.alarms.as_ref()?.size_bytes)).max()?;
    // An increase that has not reached every member can be withdrawn. The margin covers the members' rounding.
    let quotas = observed.reports.iter().filter_map(|report| Some(report.alarms.as_ref()?.quota_bytes));
    let in_force = quotas.filter(|bytes| *bytes > 0).min().map_or(u64::MAX, |bytes| bytes - bytes / 100);
    let mut lowered = lowered_bounds(before, edit, observed).filter(|(.., bytes)| *bytes < in_force);
    let (field, value, bytes) = lowered.find(|(.., bytes)| size > bytes / 100 * FILL_PERCENT_MAX)?;
    Some(format!(
        "{field} of {value} allows {} Mi of data, and the data uses {} Mi; raise it, or delete keys and compact until the data uses at \
         most {FILL_PERCENT_MAX}% of that",
        bytes >> 20,
        size >> 20
    ))
}

fn unmet_policy(before: &ValidatedCluster, edit: &ValidatedCluster, view: &ClusterView<'_>) -> Option<String> {
    let leader = view.leader?;
    policy_shortfall(edit, view, leader).filter(|_| policy_shortfall(before, view, leader).is_none())
}

/// Explains why writes would wait for failure domains that have no voter.
fn policy_shortfall(cluster: &ValidatedCluster, view: &ClusterView<'_>, leader: ConfirmedLeader<'_>) -> Option<String> {
    let waits = cluster.settings.get("on-unavailable").is_none_or(|then| then == "block");
    let policy: ReplicationPolicy = cluster.settings.get("synchronous").filter(|_| waits)?.parse().ok()?;
    let domain = |voter: &ConfigMember| {
        let pod = view.records.get(voter.name.as_str()).and_then(|record| record.pod.as_ref());
        let known = pod.and_then(|pod| cluster.domains.iter().find_map(|key| domain_of(pod, *key)));
        let applied = leader.report.settings.as_ref().filter(|_| !cluster.domains.is_empty());
        let kept = applied.and_then(|applied| applied.get(&format!("{FAILURE_DOMAIN}{}", voter.id)));
        known.or(kept.map(String::as_str)).unwrap_or(&voter.name).to_owned()
    };
    let domains: std::collections::BTreeSet<String> = leader.voters().map(domain).collect();
    let domains: Vec<&str> = domains.iter().map(String::as_str).collect();
    let (found, needed) = policy.domains_found_and_needed(&domains)?;
    // A scale-in empties a domain only when each has a single voter, but it may then choose any of them.
    let remaining = found.saturating_sub(domains.len().saturating_sub(cluster.replicas));
    (remaining < needed).then(|| {
        format!(
            "spec.replication.synchronous is {policy}, but with spec.replicas {} only {remaining} of these failure domains are sure to \
             have a voter (the voters are in {}); change the policy, add voters first, or set onUnavailable to Degrade",
            cluster.replicas,
            domains.join(", ")
        )
    })
}
