//! Finds settings that contradict each other or have no effect. Earlier releases accepted them, so they are only
//! reported.

use quorate_api::{ConsistentClusterSpec, NetworkPolicyMode, TlsMode, units};

/// A smaller volume is almost certainly a size without its unit.
const VOLUME_BYTES_MIN: u64 = 16 << 20;

pub(super) fn of(spec: &ConsistentClusterSpec) -> Vec<String> {
    let ConsistentClusterSpec { consistency, network, options, storage, tls, .. } = spec;
    let level = consistency.serializable_reads.as_deref();
    let volume = units::size_bytes(&storage.size).unwrap_or(u64::MAX);
    let quota = options.quota_backend_bytes.as_deref().and_then(units::size_bytes);
    let has_sources = !network.allow_from.is_empty() || !network.monitoring_from.is_empty();
    [
        (
            consistency.follower_reads == Some(false) && level.is_some_and(|level| level != "linearizable"),
            "spec.consistency.serializableReads has no effect while followerReads is false",
        ),
        (
            level == Some("lease") && !options.lease_reads,
            "spec.consistency.serializableReads is lease, but spec.options.leaseReads is not set",
        ),
        (
            network.policy == Some(NetworkPolicyMode::Disabled) && has_sources,
            "spec.network.allowFrom and monitoringFrom restrict nothing while policy is Disabled",
        ),
        (
            tls.client.mode == Some(TlsMode::Disabled) && !tls.client.extra_names.is_empty(),
            "spec.tls.client.extraNames has no effect while mode is Disabled",
        ),
        (volume < VOLUME_BYTES_MIN, "spec.storage.size is less than 16Mi, so it probably lacks a unit such as Gi"),
        (
            quota.is_some_and(|quota| quota > volume),
            "spec.options.quotaBackendBytes exceeds spec.storage.size, so the volumes fill up before the quota is reached",
        ),
    ]
    .into_iter()
    .filter(|(applies, _)| *applies)
    .map(|(_, text)| format!("warning: {text}"))
    .collect()
}
