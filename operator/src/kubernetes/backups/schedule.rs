//! Reconciles a ConsistentScheduledBackup: its ConsistentBackups, its archiver, its scans and its status.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::runtime::controller::Action;
use kube::{Resource, ResourceExt};
use quorate_api::backup::{
    ANNOTATION_SOURCE_HASH, ConsistentBackup, ConsistentBackupSpec, ConsistentScheduledBackup, LABEL_SCHEDULE_UID,
};
use quorate_plan::backup::BackupProblem;
use quorate_plan::backup::archiver::report_archiver;
use quorate_plan::backup::scan::ScanInput;
use quorate_plan::backup::schedule::{ScheduleInput, ScheduledRun, check_schedule, plan_schedule};

use super::idle::{self, LiveReads};
use super::scan::replace_changed;
use super::{BUSY, BackupContext, BackupScope, IDLE, busy_interval};
use crate::clock::now_ms;

pub(super) async fn reconcile(
    cached: Arc<ConsistentScheduledBackup>,
    context: Arc<BackupContext>,
) -> kube::Result<Action> {
    let scope = BackupScope { context: &context, namespace: cached.namespace().unwrap_or_default() };
    if scope.poll_idle(&cached).await {
        return Ok(Action::requeue(IDLE));
    }
    let watched = scope.watched_state(&cached);
    let live = scope.get::<ConsistentScheduledBackup>(&cached.name_any()).await?;
    let Some(mut schedule) = live.filter(|live| live.metadata.deletion_timestamp.is_none()) else {
        return Ok(Action::await_change());
    };
    if scope.is_foreign(&schedule.spec.settings).await {
        return Ok(Action::requeue(IDLE));
    }
    let checked = check_schedule(&schedule, context.schedules.state().iter().map(Arc::as_ref));
    let inputs = match checked {
        Ok(()) => scope.inputs(&schedule.spec.settings).await,
        Err(problem) => Err(problem),
    };
    let mut backups: Vec<ConsistentBackup> = scope.children(LABEL_SCHEDULE_UID, &schedule).await?;
    let (before, now_ms) = (schedule.status.clone().unwrap_or_default(), now_ms());
    let pods = scope.children(LABEL_SCHEDULE_UID, &schedule).await?;
    let archivers = scope.observe_archivers(&schedule, inputs.as_ref().ok(), &pods, now_ms).await;
    let histories = idle::histories(&archivers.pods);

    let (settings, all, archiver) = (&schedule.spec.settings, scope.backups_with(&backups), archivers.scan.as_ref());
    let input = ScanInput { settings, schedule: Some(&before), backups: &all, archiver, pod: None, now_ms };
    let scan = scope.scan(&schedule, input).await?;
    schedule.status = scan.plan.schedule;
    replace_changed(&mut backups, scan.plan.changed);

    let sources = inputs.as_ref().map(|inputs| inputs.sources.as_slice()).map_err(Clone::clone);
    let input = ScheduleInput { schedule: &schedule, sources, backups: &backups, now_ms };
    let mut plan = plan_schedule(&input);
    scope.delete::<ConsistentBackup>(&plan.delete).await?;
    if let Some(run) = &plan.start
        && let Err(problem) = scope.create(&scheduled_backup(&schedule, run)).await
    {
        plan = plan_schedule(&ScheduleInput { sources: Err(problem), ..input });
    }
    let archiver = scope.keep_archiver(&input, archivers).await?;
    let keeps_archiver = !archiver.create && archiver.delete.is_empty();
    report_archiver(&input, archiver, &mut plan.status);

    if plan.status != before {
        scope.write_status(&schedule, &plan.status).await?;
        scope.announce(&schedule, &before.conditions, &plan.status.conditions).await;
    }
    scope.delete::<Pod>(&scan.finished_pods).await?;
    let is_starting = plan.status.conditions.iter().any(|condition| condition.reason == BackupProblem::IN_PROGRESS);
    let changes = plan.status.conditions.iter().map(|condition| &condition.last_transition_time);
    Ok(Action::requeue(if scan.is_running || plan.start.is_some() {
        BUSY
    } else if is_starting || !backups.iter().all(ConsistentBackup::is_finished) {
        busy_interval(changes.chain(&plan.status.last_schedule_time))
    } else {
        if keeps_archiver && plan.delete.is_empty() && watched.has_backups(&backups) {
            scope.remember_idle(&schedule, LiveReads { watched, inputs, pods, histories });
        }
        IDLE
    }))
}

fn scheduled_backup(schedule: &ConsistentScheduledBackup, run: &ScheduledRun) -> ConsistentBackup {
    let mut backup =
        ConsistentBackup::new(&run.name, ConsistentBackupSpec { settings: schedule.spec.settings.clone() });
    backup.annotations_mut().insert(ANNOTATION_SOURCE_HASH.to_owned(), run.source_hash.clone());
    mark_owned(&mut backup.metadata, schedule);
    backup
}

pub(super) fn mark_owned(child: &mut ObjectMeta, schedule: &ConsistentScheduledBackup) {
    child.labels.get_or_insert_default().insert(LABEL_SCHEDULE_UID.to_owned(), schedule.uid().unwrap_or_default());
    child.owner_references = Some(schedule.controller_owner_ref(&()).into_iter().collect());
}
