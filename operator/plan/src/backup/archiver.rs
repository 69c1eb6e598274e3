//! Keeps one log archiver pod running for a backup schedule, and reports the point-in-time restore window.

use quorate_api::backup::{ARCHIVING, PointInTimeWindow, ScheduledBackupStatus};
use quorate_api::units;
use serde::Deserialize;

use super::conditions::ConditionWriter;
use super::schedule::ScheduleInput;
use crate::model::backup::BackupProblem;

/// The archiver's default for `--max-lag`.
const DEFAULT_MAX_LAG_MS: u64 = 10_000;
/// The minimum age at which an archiver pod is trusted to work. A younger pod may still report the restore window that
/// its predecessor produced, before it has tried an upload itself.
const PROVEN_AFTER_MS: u64 = 20_000;
/// A pod whose credentials are rejected is replaced when it reaches this age, because a pod reads its credentials only
/// at startup.
const RELOAD_AFTER_MS: u64 = 300_000;

/// The response to `GET /status` of `quorate-backup archive`.
#[derive(Deserialize, Debug, Clone, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ArchiverReport {
    /// The backup history to which the log is being archived. Each restore of the cluster begins a new history. This
    /// field is set once the archiver has listed the repository.
    pub history: Option<String>,
    pub window: Option<PointInTimeWindow>,
    pub lag_seconds: Option<f64>,
    /// How many times this process had to begin a new restore window because log entries were missing or damaged.
    #[serde(default)]
    pub gaps: u64,
    pub error: Option<BackupProblem>,
    /// Why a restore cannot choose between the writers of the repository.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// An archiver pod that is not being deleted.
#[derive(Debug, Clone)]
pub struct ArchiverPod {
    pub name: String,
    pub age_ms: u64,
    /// Whether the pod was created from the current pod template and the current Secrets.
    pub is_current: bool,
    /// The pod was evicted, or its node stopped responding.
    pub is_lost: bool,
    pub report: Result<ArchiverReport, BackupProblem>,
}

#[derive(Debug, Default)]
pub struct ArchiverPlan {
    pub create: bool,
    pub delete: Vec<String>,
    /// The archiver's status, or `None` if archiving is off or the cluster is stopped.
    pub report: Option<Result<ArchiverReport, BackupProblem>>,
}

pub fn plan_archiver(input: &ScheduleInput<'_>, pods: &[ArchiverPod]) -> ArchiverPlan {
    let stop =
        |report| ArchiverPlan { create: false, delete: pods.iter().map(|pod| pod.name.clone()).collect(), report };
    if !wants_archive(input) {
        return stop(None);
    }
    match &input.sources {
        Err(problem) if problem.reason == BackupProblem::CLUSTER_STOPPED => stop(None),
        // Keep a running archiver while the cluster cannot be backed up, for example during an election or after an
        // invalid spec change.
        Err(problem) => {
            let report = pods.first().map_or_else(|| Err(problem.clone()), |pod| pod.report.clone());
            ArchiverPlan { report: Some(report), ..ArchiverPlan::default() }
        }
        Ok(_) => replace_outdated(pods, lag_seconds_max(input)),
    }
}

fn wants_archive(input: &ScheduleInput<'_>) -> bool {
    let spec = &input.schedule.spec;
    spec.point_in_time.unwrap_or(spec.settings.together_with.is_empty())
}

/// Returns the lag above which the archive counts as lagging. It is three times the archiver's `--max-lag` and at least
/// 30 s, so that one slow upload does not change the condition Archiving.
fn lag_seconds_max(input: &ScheduleInput<'_>) -> f64 {
    let requested = input.schedule.spec.archive.as_ref().and_then(|archive| archive.max_lag.as_deref());
    let max_lag_ms = requested.and_then(units::duration_ms).unwrap_or_default().max(DEFAULT_MAX_LAG_MS);
    3.0 * max_lag_ms as f64 / 1_000.0
}

fn replace_outdated(pods: &[ArchiverPod], lag_max: f64) -> ArchiverPlan {
    let kept = pods.iter().find(|pod| pod.is_current && !pod.is_lost && !pod.needs_reload());
    // Keep one working old pod until the new pod works, so that archiving does not pause while a pod starts.
    let is_proven = kept.is_some_and(|pod| pod.is_working(lag_max) && pod.age_ms >= PROVEN_AFTER_MS);
    let is_earlier = |pod: &ArchiverPod| kept.is_none_or(|kept| kept.name != pod.name);
    let predecessor = pods.iter().find(|pod| pod.is_working(lag_max) && is_earlier(pod) && !is_proven);
    let is_obsolete = |pod: &&ArchiverPod| kept.into_iter().chain(predecessor).all(|stays| stays.name != pod.name);
    let starting = || Err(BackupProblem::in_progress("the archiver is starting"));
    let newest = kept.map_or_else(starting, |pod| pod.report.clone());
    // The old pod archives while the new one starts, so the condition need not change in between.
    let is_starting = newest
        .clone()
        .and_then(|report| health(report, lag_max))
        .is_err_and(|problem| problem.reason == BackupProblem::IN_PROGRESS);
    ArchiverPlan {
        create: kept.is_none(),
        delete: pods.iter().filter(is_obsolete).map(|pod| pod.name.clone()).collect(),
        report: Some(predecessor.filter(|_| is_starting).map_or(newest, |pod| pod.report.clone())),
    }
}

impl ArchiverPod {
    fn is_working(&self, lag_max: f64) -> bool {
        !self.is_lost && self.report.clone().and_then(|report| health(report, lag_max)).is_ok()
    }

    fn needs_reload(&self) -> bool {
        let is_refused = |problem: &BackupProblem| matches!(problem.reason.as_str(), "AccessDenied" | "WrongKey");
        let problem = self.report.as_ref().map_or_else(Some, |report| report.error.as_ref());
        self.age_ms >= RELOAD_AFTER_MS && problem.is_some_and(is_refused)
    }
}

fn health(report: ArchiverReport, lag_max: f64) -> Result<(&'static str, String), BackupProblem> {
    match report {
        ArchiverReport { error: Some(problem), .. } => Err(problem),
        ArchiverReport { window: None, gaps: 1.., .. } => Err(BackupProblem::new(
            "ArchiveLost",
            "objects of the archive are missing or damaged; no point in time can be restored until a new snapshot is stored",
        )),
        ArchiverReport { window: None, .. } => {
            Err(BackupProblem::in_progress("the archiver is storing its first snapshot"))
        }
        ArchiverReport { window: Some(window), lag_seconds: Some(lag), .. } if lag > lag_max => {
            Err(BackupProblem::new("Lagging", format!("writes after {} are not archived", window.to_time)))
        }
        ArchiverReport { warnings, .. } if !warnings.is_empty() => Ok((
            BackupProblem::AMBIGUOUS_HISTORY,
            format!("the log is being archived, but a restore cannot choose a state: {}", warnings.join("; ")),
        )),
        ArchiverReport { gaps: gaps @ 1.., .. } => Ok((
            BackupProblem::RESUMED_AFTER_GAP,
            format!(
                "any point in status.window can be restored, but an earlier period of the archive is missing or damaged (gaps so far: {gaps})"
            ),
        )),
        ArchiverReport { .. } => Ok(("UpToDate", "any revision or time in status.window can be restored".to_owned())),
    }
}

/// Adds the point-in-time restore window and the condition Archiving to the status. While the archiver is down, the
/// window comes from the last repository scan.
pub fn report_archiver(input: &ScheduleInput<'_>, plan: ArchiverPlan, status: &mut ScheduledBackupStatus) {
    let Some(report) = plan.report else {
        // The archive of a stopped cluster can still be restored.
        status.window = status.window.take().filter(|_| wants_archive(input));
        return;
    };
    if let Ok(report) = &report
        && (report.window.is_some() || report.history.is_some() || report.error.is_none())
    {
        status.window.clone_from(&report.window);
    }
    let previous = input.schedule.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let writer = ConditionWriter { previous, generation: input.schedule.metadata.generation, now_ms: input.now_ms };
    let outcome = report.and_then(|report| health(report, lag_seconds_max(input)));
    status.conditions.push(writer.write(ARCHIVING, outcome));
}
