//! Turns the flags of `recover` into a backup location, and finds the repository that holds a cluster's backups.

use anyhow::{Context, Result};
use clap::Args;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use quorate_api::backup::{
    BackupPhase, BackupSettings, ConsistentBackup, ConsistentScheduledBackup, PointInTimeWindow,
};
use quorate_api::{BackupLocation, units};
use quorate_process::note;

use crate::connect::{Connection, explain};

#[derive(Args, Debug, Clone, Default)]
pub(super) struct SourceArgs {
    /// Recover the latest state from the cluster's scheduled backups, even if a volume survives
    #[arg(long)]
    from_backup: bool,
    /// Recover the state at this time from the scheduled backups, such as 2026-03-01T14:05:00Z
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with_all = ["to_revision", "backup_name"])]
    to_time: Option<String>,
    /// Recover the state at this revision from the scheduled backups
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..), conflicts_with = "backup_name")]
    to_revision: Option<i64>,
    /// Recover the backup with this name from the repository. The name is in status.backupName of the ConsistentBackup
    #[arg(long, value_name = "NAME")]
    backup_name: Option<String>,
    /// Consider only this backup history in the repository
    #[arg(long)]
    history: Option<String>,
    /// Use the repository of this ConsistentScheduledBackup [default: the repository that has the requested state, or
    /// else the repository with the latest data]
    #[arg(long, value_name = "NAME")]
    schedule: Option<String>,
    /// Recover from a backup file on this PersistentVolumeClaim
    #[arg(
        long,
        value_name = "CLAIM",
        conflicts_with_all = ["from_backup", "to_time", "to_revision", "backup_name", "history", "schedule"]
    )]
    backup_claim: Option<String>,
    /// File or directory within that volume [default: the newest backup in its root]
    #[arg(long, value_name = "PATH", requires = "backup_claim")]
    backup_path: Option<String>,
}

fn time(text: &str) -> Result<String, String> {
    let remedy = || "write a time with its offset, such as 2026-03-01T14:05:00Z".to_owned();
    units::unix_ms(text).map(|_| text.to_owned()).ok_or_else(remedy)
}

/// A repository to which a schedule or a single backup has written.
struct KnownRepository {
    /// The name of the schedule, or `None` for a one-off backup.
    schedule: Option<String>,
    settings: BackupSettings,
    window: Option<PointInTimeWindow>,
    /// The name of a backup that is known to exist in the repository.
    backup_name: Option<String>,
    /// The time of the most recent data in the repository.
    latest_ms: Option<u64>,
}

impl KnownRepository {
    fn of_schedule(schedule: ConsistentScheduledBackup) -> KnownRepository {
        let name = schedule.name_any();
        let status = schedule.status.unwrap_or_default();
        let backup_ms = status.last_verified_backup.as_ref().and_then(|backup| units::unix_ms(&backup.time));
        let archive_ms = status.window.as_ref().and_then(|window| units::unix_ms(&window.to_time));
        KnownRepository {
            schedule: Some(name),
            settings: schedule.spec.settings,
            window: status.window,
            backup_name: status.last_verified_backup.map(|backup| backup.backup_name),
            latest_ms: backup_ms.max(archive_ms),
        }
    }

    /// Returns the backup's repository if the backup has completed and is not known to be lost.
    fn of_backup(backup: ConsistentBackup) -> Option<KnownRepository> {
        let created = backup.creation_timestamp();
        let status = backup.status.filter(|status| status.phase == BackupPhase::Completed)?;
        status.last_check.is_none_or(|check| !check.is_lost()).then_some(KnownRepository {
            schedule: None,
            settings: backup.spec.settings,
            window: None,
            backup_name: status.backup_name,
            latest_ms: created.map(|time| time.0.as_millisecond().cast_unsigned()),
        })
    }

    fn location(&self) -> BackupLocation {
        BackupLocation {
            repository: Some(Box::new(self.settings.repository.clone())),
            resources: self.settings.resources.clone().map(Box::new),
            scratch_volume: self.settings.scratch_volume.clone(),
            ..BackupLocation::default()
        }
    }
}

async fn known_repositories(connection: &Connection) -> Result<Vec<KnownRepository>> {
    let (client, namespace, all) = (&connection.client, &connection.namespace, ListParams::default());
    let schedules = Api::<ConsistentScheduledBackup>::namespaced(client.clone(), namespace).list(&all).await;
    let schedules = schedules.map_err(|e| explain(&e, "list ConsistentScheduledBackups"))?;
    let backups = Api::<ConsistentBackup>::namespaced(client.clone(), namespace).list(&all).await;
    let backups = backups.map_err(|e| explain(&e, "list ConsistentBackups"))?;
    let singles = backups.into_iter().filter_map(KnownRepository::of_backup);
    Ok(singles.chain(schedules.into_iter().map(KnownRepository::of_schedule)).collect())
}

/// Returns the repository to recover from if no volume survives. If the repositories cannot be listed, this only prints
/// a warning, because a recovery from a volume must not depend on them.
pub(super) async fn fallback(connection: &Connection, cluster: &str) -> Option<BackupLocation> {
    let known = known_repositories(connection).await;
    let known = known
        .inspect_err(|error| {
            note(&format!("warning: scheduled backups cannot be listed, so the recovery will not use them: {error}"))
        })
        .ok()?;
    SourceArgs::default().choose(&known, cluster).map(KnownRepository::location)
}

impl SourceArgs {
    /// The backup that the flags select, or None if they select none. `existing` is the backup of the request in
    /// progress.
    pub(super) async fn backup(
        &self,
        connection: &Connection,
        cluster: &str,
        existing: Option<&BackupLocation>,
    ) -> Result<Option<BackupLocation>> {
        if let Some(claim) = &self.backup_claim {
            return Ok(Some(BackupLocation::on_claim(claim.clone(), self.backup_path.clone().unwrap_or_default())));
        }
        if !self.selects_state() && self.history.is_none() && self.schedule.is_none() {
            return Ok(None);
        }
        if let Some(existing) = existing.filter(|existing| existing.repository.is_some() && self.schedule.is_none()) {
            return Ok(Some(self.narrowed(existing.clone())));
        }
        let known = known_repositories(connection).await?;
        let chosen = self.choose(&known, cluster).with_context(|| match &self.schedule {
            Some(name) => format!("--schedule {name}: no schedule of this name backs up {cluster}; see `kubectl get qcsb`"),
            None => format!(
                "no ConsistentScheduledBackup or ConsistentBackup in namespace {} backs up {cluster}; apply the schedule again, or apply \
                 a ConsistentRecovery with spec.backup.repository",
                connection.namespace
            ),
        })?;
        Ok(Some(self.narrowed(chosen.location())))
    }

    fn selects_state(&self) -> bool {
        self.from_backup || self.to_time.is_some() || self.to_revision.is_some() || self.backup_name.is_some()
    }

    /// Applies the flags to a backup location. If only `--history` is given, the location keeps its backup name,
    /// revision or time.
    fn narrowed(&self, mut location: BackupLocation) -> BackupLocation {
        if self.selects_state() {
            (location.to_time, location.to_revision) = (self.to_time.clone(), self.to_revision);
            location.backup_name.clone_from(&self.backup_name);
        }
        location.history = self.history.clone().or(location.history);
        location
    }

    /// Chooses the repository to recover from. A repository that is known to have the requested backup, revision or
    /// time is preferred. Among equal candidates, the repository with the latest data is chosen. The repository of a
    /// schedule without a status is also a candidate, because the user may have recreated a lost schedule.
    fn choose<'a>(&self, known: &'a [KnownRepository], cluster: &str) -> Option<&'a KnownRepository> {
        let is_candidate = |known: &&KnownRepository| {
            known.settings.cluster_names().any(|name| name == cluster)
                && (self.schedule.is_none() || self.schedule == known.schedule)
        };
        known.iter().filter(is_candidate).max_by_key(|known| (self.has_target(known), known.latest_ms))
    }

    fn has_target(&self, known: &KnownRepository) -> bool {
        let in_window = |window: &PointInTimeWindow| {
            let times = units::unix_ms(&window.from_time)..=units::unix_ms(&window.to_time);
            self.to_revision.is_some_and(|revision| (window.from_revision..=window.to_revision).contains(&revision))
                || self.to_time.as_deref().is_some_and(|time| times.contains(&units::unix_ms(time)))
        };
        known.window.as_ref().is_some_and(in_window)
            || (self.backup_name.is_some() && self.backup_name == known.backup_name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn schedule(name: &str, clusters: [&str; 2], status: Value) -> KnownRepository {
        let repository = json!({"url": format!("s3://{name}")});
        let spec = json!({"clusterName": clusters[0], "togetherWith": [clusters[1]], "schedule": "@daily", "repository": repository});
        KnownRepository::of_schedule(
            from_value(json!({"metadata": {"name": name}, "spec": spec, "status": status})).unwrap(),
        )
    }

    /// Builds the status of a schedule whose restore window spans revisions `from` to `to`, and the days `from` to `to`
    /// of March 2026.
    fn window(from: i64, to: i64) -> Value {
        let day = |day: i64| format!("2026-03-{day:02}T00:00:00Z");
        json!({"observedGeneration": 1, "window": {"fromRevision": from, "fromTime": day(from), "toRevision": to, "toTime": day(to)}})
    }

    #[test]
    fn recovery_prefers_the_schedule_that_covers_the_restore_target_and_then_the_latest_data() {
        let known = [
            schedule("long", ["orders", "stock"], window(1, 20)),
            schedule("recent", ["orders", "stock"], window(10, 21)),
            schedule("reapplied", ["orders", "billing"], Value::Null),
            schedule("unrelated", ["users", "sessions"], window(1, 30)),
        ];
        let chosen =
            |args: SourceArgs, cluster| args.choose(&known, cluster).and_then(|known| known.schedule.as_deref());
        let plain = SourceArgs::default;
        assert_eq!(chosen(plain(), "orders"), Some("recent"));
        assert_eq!(chosen(plain(), "billing"), Some("reapplied"));
        assert_eq!(chosen(plain(), "missing"), None);
        assert_eq!(chosen(SourceArgs { to_revision: Some(5), ..plain() }, "stock"), Some("long"));
        assert_eq!(
            chosen(SourceArgs { to_time: Some("2026-03-05T01:00:00+01:00".into()), ..plain() }, "orders"),
            Some("long")
        );
        assert_eq!(chosen(SourceArgs { schedule: Some("long".into()), ..plain() }, "orders"), Some("long"));
        assert_eq!(chosen(SourceArgs { schedule: Some("unrelated".into()), ..plain() }, "orders"), None);
    }

    #[test]
    fn a_new_restore_target_replaces_the_old_one_but_selecting_a_backup_history_keeps_it() {
        let old = BackupLocation { to_revision: Some(7), ..BackupLocation::default() };
        let latest = SourceArgs { from_backup: true, ..SourceArgs::default() }.narrowed(old.clone());
        assert_eq!(latest, BackupLocation::default());
        let in_history = SourceArgs { history: Some("h".into()), ..SourceArgs::default() }.narrowed(old);
        assert_eq!((in_history.to_revision, in_history.history.as_deref()), (Some(7), Some("h")));
    }
}
