//! Converts `spec.options` into member flags, for both Kubernetes and local mode.

use quorate_api::{AuditLogScope, AutoCompactionMode, LogFormat, LogLevel, Options, units};
use quorate_plan::ValidatedCluster;

/// The environment variable that sets `--max-cluster-version`. Using the flag instead would change the pod templates of
/// existing clusters.
pub const MAX_CLUSTER_VERSION: &str = "QUORATE_MAX_CLUSTER_VERSION";

/// Returns the member flags for `spec.options`. An unset option produces no flag, so that the member's default applies.
pub fn of_options(cluster: &ValidatedCluster) -> Vec<String> {
    let Options {
        quota_backend_bytes: _,
        log_level,
        log_format,
        audit_log_level,
        audit_log_prefixes,
        slow_request_threshold,
        lease_reads,
        snapshot_count,
        snapshot_catchup_entries,
        max_request_bytes: _,
        max_txn_ops,
        max_batch_size,
        max_batch_delay,
        auto_compaction_mode,
        auto_compaction_retention,
    } = &cluster.options;
    let mode = auto_compaction_mode.map(|mode| match mode {
        AutoCompactionMode::Periodic => "periodic",
        AutoCompactionMode::Revision => "revision",
    });
    // Pass a plain `0` through unchanged, because it is a count rather than a duration.
    let retention = auto_compaction_retention
        .as_ref()
        .map(|kept| if kept == "0" { kept.clone() } else { units::portable_duration(kept) });
    let level = log_level.map(|level| match level {
        LogLevel::Error => "error",
        LogLevel::Warn => "warn",
        LogLevel::Info => "info",
        LogLevel::Debug => "debug",
        LogLevel::Trace => "trace",
    });
    let format = log_format.map(|format| match format {
        LogFormat::Text => "text",
        LogFormat::Json => "json",
    });
    let audit_level = audit_log_level.map(|level| match level {
        AuditLogScope::Admin => "admin",
        AuditLogScope::Writes => "writes",
        AuditLogScope::All => "all",
    });
    let slow = slow_request_threshold.as_deref().map(units::portable_duration);
    [
        cluster.quota_bytes.map(|bytes| format!("--quota-backend-bytes={bytes}")),
        cluster.max_request_bytes.map(|bytes| format!("--max-request-bytes={bytes}")),
        mode.map(|mode| format!("--auto-compaction-mode={mode}")),
        retention.map(|kept| format!("--auto-compaction-retention={kept}")),
        max_txn_ops.map(|count| format!("--max-txn-ops={count}")),
        max_batch_size.map(|count| format!("--max-batch-size={count}")),
        max_batch_delay.as_deref().map(units::portable_duration).map(|delay| format!("--max-batch-delay={delay}")),
        snapshot_count.map(|count| format!("--snapshot-count={count}")),
        snapshot_catchup_entries.map(|count| format!("--snapshot-catchup-entries={count}")),
        lease_reads.then(|| "--lease-reads".to_owned()),
        level.map(|level| format!("--log-level={level}")),
        format.map(|format| format!("--log-format={format}")),
        audit_level.map(|level| format!("--audit-log-level={level}")),
        (!audit_log_prefixes.is_empty()).then(|| format!("--audit-log-prefixes={}", audit_log_prefixes.join(","))),
        slow.map(|threshold| format!("--warning-unary-request-duration={threshold}")),
    ]
    .into_iter()
    .flatten()
    .collect()
}
