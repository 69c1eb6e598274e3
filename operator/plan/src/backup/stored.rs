//! A completed backup, and the result of the last check that it is still in the repository.

use quorate_api::ConditionStatus;
use quorate_api::backup::{
    ANNOTATION_SOURCE_HASH, BackupCheck, BackupPhase, ConsistentBackup, ConsistentBackupStatus, READY,
    ScheduledBackupStatus, VerifiedBackup,
};
use quorate_api::units::{duration_ms, rfc3339, unix_ms};

use super::conditions::ConditionWriter;
use super::run::{backup_name, created_ms, verified_message};
use crate::model::backup::BackupProblem;

#[derive(Debug, Clone)]
pub(super) struct CheckedBackup {
    pub backup: VerifiedBackup,
    pub check: BackupCheck,
}

impl CheckedBackup {
    /// Returns the backup that a resource describes, or `None` if the backup has not completed.
    pub fn of_resource(resource: &ConsistentBackup) -> Option<CheckedBackup> {
        let status = resource.status.as_ref().filter(|status| status.phase == BackupPhase::Completed)?;
        let source_hash = resource.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION_SOURCE_HASH));
        let backup = VerifiedBackup {
            backup_name: backup_name(resource),
            time: rfc3339(created_ms(resource)),
            clusters: status.clusters.clone(),
            source_hash: source_hash.cloned().unwrap_or_default(),
        };
        let verified_at = status.completion_time.as_ref().unwrap_or(&backup.time);
        Some(CheckedBackup { check: status.last_check.clone().unwrap_or_else(|| intact(verified_at)), backup })
    }

    /// Returns the newest backup of a schedule. It stays in the schedule's status even if its ConsistentBackup has been
    /// deleted.
    pub fn of_schedule(status: &ScheduledBackupStatus) -> Option<CheckedBackup> {
        let backup = status.lost_backup.clone().or_else(|| status.last_verified_backup.clone())?;
        Some(CheckedBackup { check: status.last_check.clone().unwrap_or_else(|| intact(&backup.time)), backup })
    }

    pub fn started_ms(&self) -> u64 {
        unix_ms(&self.backup.time).unwrap_or_default()
    }

    pub fn checked_ms(&self) -> u64 {
        unix_ms(&self.check.time).unwrap_or_default()
    }

    /// Whether the retention policy of a later backup in `folder` allows this backup to be deleted.
    pub fn is_expired(&self, folder: &[ConsistentBackup], now_ms: u64) -> bool {
        // A Job applies its retention policy before it exits, so a backup that is still running may already have
        // deleted this backup. The status of a running backup lists no backup history yet, so it matches any history.
        let has_same_history = |status: &ConsistentBackupStatus| {
            status.clusters.iter().all(|theirs| self.backup.clusters.iter().any(|own| own.history == theirs.history))
        };
        let later = folder.iter().filter(|other| {
            created_ms(other) > self.started_ms()
                && matches!(other.phase(), BackupPhase::Running | BackupPhase::Completed)
        });
        let age_ms_at = |other: &ConsistentBackup| {
            let completed_ms = other.status.as_ref().and_then(|status| unix_ms(status.completion_time.as_ref()?));
            completed_ms.unwrap_or(now_ms).saturating_sub(self.started_ms())
        };
        let removes_history = |other: &ConsistentBackup| {
            let retention = other.spec.settings.retention.as_ref();
            let keep_ms = retention.and_then(|retention| duration_ms(retention.keep_histories_for.as_deref()?));
            let mut theirs = other.status.iter().flat_map(|status| &status.clusters);
            theirs.any(|theirs| self.backup.clusters.iter().any(|own| is_related(&own.history, &theirs.history)))
                && keep_ms.is_some_and(|keep_ms| age_ms_at(other) > keep_ms)
        };
        if later.clone().any(removes_history) {
            return true;
        }
        let successors = later.filter(|other| other.status.as_ref().is_some_and(has_same_history));
        successors.zip(1..).any(|(other, count)| {
            let Some(retention) = &other.spec.settings.retention else { return false };
            let age_ms = age_ms_at(other);
            let keep_for_ms = retention.keep_for.as_deref().and_then(duration_ms);
            (retention.keep.is_some() || keep_for_ms.is_some())
                && retention.keep.is_none_or(|keep| count >= keep)
                && keep_for_ms.is_none_or(|keep_for_ms| age_ms > keep_for_ms)
        })
    }
}

/// Whether two different backup histories have the same dataset ID, which is the first field of a history's name.
fn is_related(history: &str, other: &str) -> bool {
    history != other && history.split_once('-').map(|(id, _)| id) == other.split_once('-').map(|(id, _)| id)
}

fn intact(time: &str) -> BackupCheck {
    BackupCheck { time: time.to_owned(), reason: BackupCheck::INTACT.to_owned(), message: None }
}

/// Returns the problem that a repository check found, or `None` if the backup was intact.
pub(super) fn check_problem(check: &BackupCheck) -> Option<BackupProblem> {
    (check.reason != BackupCheck::INTACT)
        .then(|| BackupProblem::new(&check.reason, check.message.clone().unwrap_or_default()))
}

/// Stores the result of a repository check in a completed backup's status, and derives the condition Ready from that
/// result.
pub(super) fn record_check(resource: &mut ConsistentBackup, check: BackupCheck, now_ms: u64) {
    let (name, generation) = (backup_name(resource), resource.metadata.generation);
    let status = resource.status.get_or_insert_default();
    let writer = ConditionWriter { previous: &status.conditions, generation, now_ms };
    let was_intact = status.conditions.first().is_some_and(|ready| ready.status == ConditionStatus::True);
    let ready = match check_problem(&check) {
        Some(problem) if check.is_lost() => Some(writer.write(READY, Err(problem))),
        Some(problem) => Some(writer.unknown(READY, problem)),
        None if was_intact => None,
        None => Some(writer.write(READY, Ok(("Verified", verified_message(&name, &status.warnings))))),
    };
    if let Some(ready) = ready {
        status.conditions = vec![ready];
    }
    status.last_check = Some(check);
}

/// Sets `lastVerifiedBackup`, `lostBackup` and `lastCheck` from their previous values and the schedule's `backups`.
pub(super) fn update_last_backup(status: &mut ScheduledBackupStatus, backups: &[ConsistentBackup]) {
    let resources = || backups.iter().filter_map(CheckedBackup::of_resource);
    let known = CheckedBackup::of_schedule(status).into_iter().chain(resources());
    let Some(newest) = known.max_by_key(|known| (known.started_ms(), known.checked_ms())) else { return };
    (status.last_verified_backup, status.lost_backup) = if newest.check.is_lost() {
        let earlier = resources().rfind(|other| !other.check.is_lost() && other.started_ms() < newest.started_ms());
        (earlier.map(|earlier| earlier.backup), Some(newest.backup))
    } else {
        (Some(newest.backup), None)
    };
    status.last_check = Some(newest.check);
}
