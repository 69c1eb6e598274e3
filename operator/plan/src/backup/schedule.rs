//! When a schedule starts a backup, which resources it removes, and what it reports.
//!
//! The next run follows from the start of the previous one, so any number of missed runs leads to one backup.

use std::collections::BTreeSet;

use quorate_api::backup::{
    ANNOTATION_SOURCE_HASH, BackupPhase, BackupSettings, ConsistentBackup, ConsistentScheduledBackup, READY,
    ScheduledBackupStatus, VerifiedBackup,
};
use quorate_api::units::{rfc3339, unix_ms};

use super::conditions::ConditionWriter;
use super::cron::CronSchedule;
use super::run::{backup_name, created_ms, reported_problem};
use super::source::BackupSource;
use super::validate::{check_settings, deadline_ms, invalid_spec};
use super::{short_hash, suffixed};
use crate::model::backup::BackupProblem;

/// Finished ConsistentBackups that remain. This also limits the delay of a retry, which doubles with each failed one.
const HISTORY_MAX: usize = 7;
const FIRST_RETRY_MS: u64 = 30_000;

#[derive(Debug)]
pub struct ScheduleInput<'a> {
    pub schedule: &'a ConsistentScheduledBackup,
    /// The clusters, or why no backup can start.
    pub sources: Result<&'a [BackupSource], BackupProblem>,
    /// The backups that the schedule owns, oldest first.
    pub backups: &'a [ConsistentBackup],
    pub now_ms: u64,
}

#[derive(Debug)]
pub struct SchedulePlan {
    pub start: Option<ScheduledRun>,
    /// ConsistentBackups to delete first. Their stored data is not affected.
    pub delete: Vec<String>,
    /// Its only condition is Ready; see [`crate::backup::archiver::report_archiver`].
    pub status: ScheduledBackupStatus,
}

#[derive(Debug, PartialEq, Eq)]
pub struct ScheduledRun {
    pub name: String,
    pub source_hash: String,
}

/// Validates a schedule against itself and the `others` that the operator knows.
///
/// # Errors
/// The spec is invalid, or an older schedule writes to the same folder, whose backups this one's retention would delete.
pub fn check_schedule<'a>(
    schedule: &ConsistentScheduledBackup,
    mut others: impl Iterator<Item = &'a ConsistentScheduledBackup>,
) -> Result<(), BackupProblem> {
    let (spec, meta) = (&schedule.spec, &schedule.metadata);
    check_settings(&spec.settings)?;
    CronSchedule::parse(spec).map_err(invalid_spec)?;
    if spec.point_in_time == Some(true) && !spec.settings.together_with.is_empty() {
        return Err(invalid_spec(
            "spec.pointInTime is true, but the clusters in spec.togetherWith are consistent only at their backups; remove one of the fields",
        ));
    }
    let rival = others.find(|other| {
        other.metadata.namespace == meta.namespace
            && other.metadata.name != meta.name
            && (&other.metadata.creation_timestamp, &other.metadata.name) < (&meta.creation_timestamp, &meta.name)
            && share_folder(&other.spec.settings, &spec.settings)
    });
    let Some(name) = rival.and_then(|rival| rival.metadata.name.as_ref()) else { return Ok(()) };
    let location = spec.settings.repository.location();
    let message = format!(
        "schedule {name} already backs up this cluster to {location}; use another prefix or claim in spec.repository"
    );
    Err(BackupProblem::new("RepositoryInUse", message))
}

/// Validates a backup against the `schedules` that the operator knows.
///
/// # Errors
/// A schedule uses the folder for another set of clusters. A restore of the newest state would then mix a cut with a later state.
pub fn check_backup<'a>(
    backup: &ConsistentBackup,
    mut schedules: impl Iterator<Item = &'a ConsistentScheduledBackup>,
) -> Result<(), BackupProblem> {
    let settings = &backup.spec.settings;
    let is_scheduled = backup.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(ANNOTATION_SOURCE_HASH));
    let rival = schedules.find(|schedule| {
        schedule.metadata.namespace == backup.metadata.namespace
            && share_folder(&schedule.spec.settings, settings)
            && clusters(&schedule.spec.settings) != clusters(settings)
    });
    let Some(name) = rival.filter(|_| !is_scheduled).and_then(|rival| rival.metadata.name.as_ref()) else {
        return Ok(());
    };
    let message = format!(
        "schedule {name} uses this repository for another set of clusters; match its spec.togetherWith, or use another prefix"
    );
    Err(BackupProblem::new("RepositoryInUse", message))
}

fn clusters(settings: &BackupSettings) -> BTreeSet<&String> {
    settings.cluster_names().collect()
}

fn share_folder(a: &BackupSettings, b: &BackupSettings) -> bool {
    destination(a) == destination(b) && !clusters(a).is_disjoint(&clusters(b))
}

fn destination(settings: &BackupSettings) -> (&str, Option<&str>) {
    (settings.repository.location(), settings.repository.endpoint.as_deref().map(|url| url.trim_end_matches('/')))
}

pub fn plan_schedule(input: &ScheduleInput<'_>) -> SchedulePlan {
    let ScheduleInput { schedule, now_ms, .. } = *input;
    let mut status = schedule.status.clone().unwrap_or_default();
    status.observed_generation = schedule.metadata.generation.unwrap_or_default();
    let newest = input.backups.last().map(|backup| rfc3339(created_ms(backup)));
    status.last_schedule_time = status.last_schedule_time.max(newest);
    let verified = status.last_verified_backup.into_iter().chain(input.backups.iter().filter_map(as_verified));
    status.last_verified_backup = verified.max_by_key(|backup| unix_ms(&backup.time));

    let cron = CronSchedule::parse(&schedule.spec).ok().filter(|_| !schedule.spec.suspend);
    let next_ms = cron.as_ref().and_then(|cron| input.next_start_ms(cron, &status));
    status.next_schedule_time = next_ms.filter(|next_ms| *next_ms > now_ms).map(rfc3339);
    status.overdue_time = cron.as_ref().and_then(|cron| input.overdue_ms(cron, &status)).map(rfc3339);
    let writer = ConditionWriter { previous: &status.conditions, generation: schedule.metadata.generation, now_ms };
    status.conditions = vec![writer.write(READY, input.readiness(&status))];

    let is_busy = input.backups.iter().any(|backup| !backup.is_finished() && !input.is_superseded(backup));
    let is_due = !is_busy && next_ms.is_some_and(|next_ms| next_ms <= now_ms);
    let start =
        input.source_hash().filter(|_| is_due).map(|source_hash| ScheduledRun { name: input.run_name(), source_hash });
    let expired = input.backups.iter().rev().filter(|backup| backup.is_finished()).skip(HISTORY_MAX);
    let superseded = input.backups.iter().filter(|backup| start.is_some() && input.is_superseded(backup));
    let delete = expired.chain(superseded).filter_map(|backup| backup.metadata.name.clone()).collect();
    SchedulePlan { start, delete, status }
}

fn as_verified(backup: &ConsistentBackup) -> Option<VerifiedBackup> {
    let status = backup.status.as_ref().filter(|status| status.phase == BackupPhase::Completed)?;
    Some(VerifiedBackup {
        backup_name: backup_name(backup),
        time: rfc3339(created_ms(backup)),
        clusters: status.clusters.clone(),
        source_hash: backup.metadata.annotations.as_ref()?.get(ANNOTATION_SOURCE_HASH)?.clone(),
    })
}

impl ScheduleInput<'_> {
    fn source_hash(&self) -> Option<String> {
        let histories: Vec<_> = (self.sources.as_ref().ok()?.iter())
            .map(|source| (&source.cluster.identity.name, &source.status.cluster_id, source.status.incarnation))
            .collect();
        Some(short_hash(&serde_json::json!([self.schedule.spec.settings.repository, histories]).to_string()))
    }

    fn run_name(&self) -> String {
        let time = rfc3339(self.now_ms).replace(['-', ':', 'Z'], "").replace('T', "-");
        let meta = &self.schedule.metadata;
        let schedule = short_hash(meta.uid.as_deref().unwrap_or_default());
        suffixed(meta.name.as_deref().unwrap_or_default(), &format!("{time}-{}", &schedule[4..]))
    }

    /// The backup has a problem, and the schedule has been edited since.
    fn is_superseded(&self, backup: &ConsistentBackup) -> bool {
        reported_problem(backup).is_some() && backup.spec.settings != self.schedule.spec.settings
    }

    /// The last verified backup, if it is of the present histories and in the present repository.
    fn current_backup<'s>(&self, status: &'s ScheduledBackupStatus) -> Option<&'s VerifiedBackup> {
        status.last_verified_backup.as_ref().filter(|backup| Some(&backup.source_hash) == self.source_hash().as_ref())
    }

    fn next_start_ms(&self, cron: &CronSchedule, status: &ScheduledBackupStatus) -> Option<u64> {
        let Some(last_ms) = status.last_schedule_time.as_deref().and_then(unix_ms) else { return Some(0) };
        let failures = self.backups.iter().rev().take_while(|backup| backup.phase() == BackupPhase::Failed).count();
        // Names and creation times have a resolution of one second.
        let immediately = last_ms + 1_000;
        let early = match self.backups.last() {
            Some(newest) if self.is_superseded(newest) => Some(immediately),
            Some(newest) if failures > 0 => {
                let failed_ms = newest.status.as_ref().and_then(|status| unix_ms(status.completion_time.as_ref()?));
                Some(failed_ms.unwrap_or(last_ms) + (FIRST_RETRY_MS << (failures.min(HISTORY_MAX) - 1)))
            }
            _ => self.current_backup(status).is_none().then_some(immediately),
        };
        cron.next_after(last_ms).into_iter().chain(early).min()
    }

    fn overdue_ms(&self, cron: &CronSchedule, status: &ScheduledBackupStatus) -> Option<u64> {
        if self.sources.as_ref().is_err_and(|problem| problem.reason == BackupProblem::CLUSTER_STOPPED) {
            return None;
        }
        let due_ms = match &status.last_verified_backup {
            Some(backup) => cron.next_after(unix_ms(&backup.time)?)?,
            None => self.schedule.metadata.creation_timestamp.as_ref()?.0.as_millisecond().cast_unsigned(),
        };
        due_ms.checked_add(deadline_ms(&self.schedule.spec.settings))
    }

    /// A failure remains visible while its retry runs.
    fn readiness(&self, status: &ScheduledBackupStatus) -> Result<(&'static str, String), BackupProblem> {
        self.sources.clone()?;
        let verified_ms = status.last_verified_backup.as_ref().and_then(|backup| unix_ms(&backup.time));
        let later = self.backups.iter().rev().take_while(|backup| Some(created_ms(backup)) > verified_ms);
        if let Some(problem) = later.filter(|backup| !self.is_superseded(backup)).find_map(reported_problem) {
            return Err(problem);
        }
        let waiting = || {
            BackupProblem::in_progress("waiting for the first verified backup with this repository and cluster history")
        };
        let backup = self.current_backup(status).ok_or_else(waiting)?;
        let resource = self.backups.iter().find(|resource| backup_name(resource) == backup.backup_name);
        let with_warnings =
            resource.and_then(|resource| Some(resource.status.as_ref()?.conditions.first()?.message.clone()));
        let message = with_warnings.unwrap_or_else(|| format!("backup {} is stored and verified", backup.backup_name));
        Ok((if self.schedule.spec.suspend { "Suspended" } else { "Verified" }, message))
    }
}
