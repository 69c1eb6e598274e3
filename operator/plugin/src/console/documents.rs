//! Converts Kubernetes objects to the console's JSON documents, without I/O. Specs are omitted, because they can
//! contain environment variables and the locations of credentials.

use k8s_openapi::api::core::v1::Event;
use kube::ResourceExt;
use quorate_api::backup::{BackupCheck, BackupPhase, ConsistentBackup, ConsistentScheduledBackup, READY};
use quorate_api::{ConsistentCluster, units};
use quorate_console::{ConsoleEndpoint, ConsoleEvent};
use serde_json::{Value, json};

use crate::details::at_ms;

pub(super) fn cluster_id(cluster: &ConsistentCluster) -> String {
    format!("{}/{}", cluster.namespace().unwrap_or_default(), cluster.name_any())
}

pub(super) fn summary(cluster: &ConsistentCluster) -> Value {
    let status = cluster.status.as_ref().filter(|status| status.is_written());
    // Use the operator's renew time, which advances even while no member responds.
    let renewed = status.and_then(|status| status.operator.as_ref()).map(|operator| operator.renew_time.as_str());
    let written = renewed.or_else(|| status?.last_observed_time.as_deref());
    json!({
        "id": cluster_id(cluster),
        "name": cluster.name_any(),
        "namespace": cluster.namespace(),
        "generation": cluster.metadata.generation,
        "status": status,
        "statusTimeMs": written.and_then(units::unix_ms),
    })
}

pub(super) fn cluster(cluster: &ConsistentCluster) -> Value {
    let members = cluster.status.iter().flat_map(|status| &status.members);
    let endpoints =
        members.map(|member| ConsoleEndpoint { id: member.name.clone(), member_id: None, accepts_calls: true });
    let mut document = summary(cluster);
    document["endpoints"] = endpoints.map(|endpoint| endpoint.json()).collect();
    document
}

pub(super) fn events(events: &[Event]) -> Value {
    let convert = |event: &Event| {
        Some(ConsoleEvent {
            time_ms: at_ms(event)?,
            reason: event.reason.clone().unwrap_or_default(),
            message: event.message.clone().unwrap_or_default(),
            is_warning: event.type_.as_deref() == Some("Warning"),
        })
    };
    events.iter().filter_map(convert).map(|event| event.json()).collect()
}

pub(super) fn backups(cluster: &str, schedules: &[ConsistentScheduledBackup], backups: &[ConsistentBackup]) -> Value {
    let schedules =
        schedules.iter().filter(|schedule| schedule.spec.settings.cluster_names().any(|name| name == cluster));
    let backups = backups.iter().filter(|backup| backup.spec.settings.cluster_names().any(|name| name == cluster));
    let describe = |schedule: &ConsistentScheduledBackup| {
        let spec = &schedule.spec;
        json!({"name": schedule.name_any(), "schedule": spec.schedule, "isSuspended": spec.suspend, "status": schedule.status})
    };
    json!({
        "schedules": schedules.clone().map(describe).collect::<Value>(),
        "windows": schedules.filter_map(|schedule| schedule.status.as_ref()?.window.as_ref()).collect::<Vec<_>>(),
        "backups": backups.map(|backup| backup_row(cluster, backup)).collect::<Value>(),
    })
}

/// Converts a backup to a JSON row with the same fields as `quoratectl backup list`.
fn backup_row(cluster: &str, backup: &ConsistentBackup) -> Value {
    let status = backup.status.clone().unwrap_or_default();
    let stored = status.clusters.iter().find(|stored| stored.name == cluster);
    let state = match (status.phase, &status.last_check) {
        (BackupPhase::Completed, Some(check)) if check.reason == BackupCheck::EXPIRED => "expired",
        (BackupPhase::Completed, Some(check)) if check.is_lost() => "lost",
        (BackupPhase::Completed, Some(check)) if check.reason != BackupCheck::INTACT => "unchecked",
        (BackupPhase::Completed, _) => "verified",
        (BackupPhase::Pending, _) => "pending",
        (BackupPhase::Running, _) => "running",
        (BackupPhase::Failed, _) => "failed",
    };
    let ready = status.conditions.iter().find(|condition| condition.kind == READY).filter(|_| state != "verified");
    json!({
        "name": status.backup_name.clone().unwrap_or_else(|| backup.name_any()),
        "createdAt": backup.creation_timestamp().map(|time| time.0.to_string()),
        "status": state,
        "message": ready.map(|condition| &condition.message),
        "revision": stored.map(|stored| stored.revision),
        "keys": stored.map(|stored| stored.keys),
        "sizeBytes": stored.map(|stored| stored.size_bytes),
    })
}

#[cfg(test)]
mod tests {
    use quorate_api::backup::{BackupSettings, ConsistentBackupSpec, ConsistentBackupStatus};

    use super::*;

    fn backup(cluster: &str, check: &str) -> ConsistentBackup {
        let settings = BackupSettings { cluster_name: cluster.to_owned(), ..BackupSettings::default() };
        let last_check = Some(BackupCheck { reason: check.to_owned(), ..BackupCheck::default() });
        let status = ConsistentBackupStatus { phase: BackupPhase::Completed, last_check, ..Default::default() };
        ConsistentBackup { status: Some(status), ..ConsistentBackup::new(check, ConsistentBackupSpec { settings }) }
    }

    #[test]
    fn a_completed_backup_is_shown_as_verified_only_while_it_exists_in_the_repository() {
        let checks = [BackupCheck::INTACT, BackupCheck::MISSING, BackupCheck::UNREADABLE, BackupCheck::EXPIRED];
        let mut all = checks.map(|check| backup("orders", check)).to_vec();
        all.push(backup("other", BackupCheck::INTACT));
        let document = backups("orders", &[], &all);
        let states: Vec<_> = document["backups"].as_array().unwrap().iter().map(|row| row["status"].clone()).collect();
        assert_eq!(states, ["verified", "lost", "unchecked", "expired"]);
    }
}
