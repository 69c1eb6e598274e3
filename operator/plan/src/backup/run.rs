//! The lifecycle of one ConsistentBackup. A backup always reaches `Completed` or `Failed` by its deadline.

use quorate_api::backup::{
    BackedUpCluster, BackupPhase, ConsistentBackup, ConsistentBackupStatus, LABEL_SCHEDULE_UID, READY,
};
use quorate_api::units;

use super::conditions::{ConditionWriter, VERIFIED, with_stalled};
use super::validate::{check_settings, deadline_ms};
use super::{short_hash, suffixed};
use crate::model::backup::{BackupOutput, BackupProblem};

/// The state of a backup's Job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "only one value of this type exists at a time")]
pub enum BackupJob {
    /// The Job does not exist. The value gives the reason.
    Absent(BackupProblem),
    /// The Job is running. The optional problem explains why its pod is blocked, or why an earlier attempt failed.
    Active(Option<BackupProblem>),
    Succeeded(BackupOutput),
    /// The Job has failed. The cause is unknown if its pods are gone.
    Failed(Option<BackupProblem>),
}

/// Returns the name of the Job and of the stored backup. A re-created resource gets a different name.
pub fn backup_name(backup: &ConsistentBackup) -> String {
    let meta = &backup.metadata;
    suffixed(meta.name.as_deref().unwrap_or_default(), &short_hash(meta.uid.as_deref().unwrap_or_default()))
}

pub(super) fn created_ms(backup: &ConsistentBackup) -> u64 {
    backup.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_millisecond().cast_unsigned())
}

/// The time until the deadline, which counts from the creation of the resource.
pub fn remaining_ms(backup: &ConsistentBackup, now_ms: u64) -> u64 {
    created_ms(backup).saturating_add(deadline_ms(&backup.spec.settings)).saturating_sub(now_ms)
}

/// Returns why a backup has failed or is blocked. Returns `None` for a completed backup, even if it was lost later.
pub(super) fn reported_problem(backup: &ConsistentBackup) -> Option<BackupProblem> {
    let status = backup.status.as_ref().filter(|status| status.phase != BackupPhase::Completed)?;
    BackupProblem::of(status.conditions.first()?)
}

pub(super) fn verified_message(name: &str, warnings: &[String]) -> String {
    [&[format!("backup {name} {VERIFIED}")], warnings].concat().join("; ")
}

/// Checks whether a backup that has no Job may start a Job. If not, returns the reason why the backup must fail.
pub fn start_refusal(backup: &ConsistentBackup, now_ms: u64) -> Option<BackupProblem> {
    let meta = &backup.metadata;
    let schedule = meta.labels.as_ref().and_then(|labels| labels.get(LABEL_SCHEDULE_UID));
    if backup.phase() == BackupPhase::Running {
        Some(BackupProblem::new("JobDeleted", format!("Job {} was deleted before it finished", backup_name(backup))))
    } else if schedule.is_some_and(|uid| meta.owner_references.iter().flatten().all(|owner| owner.uid != *uid)) {
        // This backup has a schedule's label but is not owned by that schedule. It was probably recreated by a tool
        // that restores a namespace, because such tools drop owner references and statuses. If every such
        // ConsistentBackup ran again, the retention policy would delete the original backups.
        Some(BackupProblem::new(
            "Orphaned",
            "this resource is a copy of an earlier scheduled backup, so the backup is not run again",
        ))
    } else if remaining_ms(backup, now_ms) == 0 {
        Some(expired(reported_problem(backup)))
    } else {
        check_settings(&backup.spec.settings).err()
    }
}

fn expired(cause: Option<BackupProblem>) -> BackupProblem {
    let cause = cause.map(|cause| format!("; {cause}")).unwrap_or_default();
    BackupProblem::new("DeadlineExceeded", format!("the backup did not finish within spec.deadline{cause}"))
}

pub fn backup_status(backup: &ConsistentBackup, job: BackupJob, now_ms: u64) -> ConsistentBackupStatus {
    let name = backup_name(backup);
    let mut status = backup.status.clone().unwrap_or_default();
    let (phase, outcome) = match job {
        BackupJob::Succeeded(output) => match verified_clusters(backup, &output) {
            Some(clusters) => {
                (status.clusters, status.warnings) = (clusters, output.warnings);
                (BackupPhase::Completed, Ok(("Verified", verified_message(&name, &status.warnings))))
            }
            None => {
                let message = format!("Job {name} did not report a verified backup of each cluster");
                (BackupPhase::Failed, Err(BackupProblem::new("VerificationFailed", message)))
            }
        },
        BackupJob::Absent(problem) => match start_refusal(backup, now_ms) {
            Some(refusal) => (BackupPhase::Failed, Err(refusal)),
            None => (BackupPhase::Pending, Err(problem)),
        },
        BackupJob::Active(cause) | BackupJob::Failed(cause) if remaining_ms(backup, now_ms) == 0 => {
            (BackupPhase::Failed, Err(expired(reported_problem(backup).or(cause))))
        }
        BackupJob::Active(cause) => {
            let running = || BackupProblem::in_progress(format!("see `kubectl logs job/{name}`"));
            (BackupPhase::Running, Err(cause.unwrap_or_else(running)))
        }
        BackupJob::Failed(cause) => {
            let deleted = || BackupProblem::new("Interrupted", format!("the pods of Job {name} were deleted"));
            (BackupPhase::Failed, Err(cause.unwrap_or_else(deleted)))
        }
    };
    let writer = ConditionWriter { previous: &status.conditions, generation: backup.metadata.generation, now_ms };
    ConsistentBackupStatus {
        phase,
        backup_name: Some(name),
        completion_time: matches!(phase, BackupPhase::Completed | BackupPhase::Failed).then(|| units::rfc3339(now_ms)),
        conditions: with_stalled(writer.write(READY, outcome), phase == BackupPhase::Failed),
        clusters: status.clusters,
        warnings: status.warnings,
        last_check: None,
    }
}

fn verified_clusters(backup: &ConsistentBackup, output: &BackupOutput) -> Option<Vec<BackedUpCluster>> {
    let settings = &backup.spec.settings;
    let of_cluster = |name: &String| {
        let mut verified = output.backups.iter().chain(&output.backup).filter(|found| found.verified_at.is_some());
        let found = verified.find(|found| found.cluster.as_ref().unwrap_or(&settings.cluster_name) == name)?;
        Some(BackedUpCluster {
            name: name.clone(),
            history: found.history.clone(),
            revision: found.revision,
            keys: found.keys,
            size_bytes: found.size_bytes,
        })
    };
    settings.cluster_names().map(of_cluster).collect()
}
