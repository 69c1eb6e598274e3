//! The status and metrics of the archiver.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_archive::ArchiveEvidence;
use quorate_repository::FailureReason::{ClusterUnavailable, StorageUnreachable};
use quorate_repository::clock::{self, Instant};
use quorate_repository::{BackupState, HistoryId, HistoryWindow, RepositoryError};
use serde::Serialize;

/// The archiver's activities in order of priority. The status shows the error of the first activity that is failing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ArchiverActivity {
    Starting,
    Uploading,
    Reading,
    Base,
    Registers,
    Retention,
    Clock,
}

#[derive(Debug, Default)]
pub(crate) struct ArchiverState {
    pub history: Option<HistoryId>,
    pub timeline: u64,
    /// The result of the last scan, and the objects that were stored since.
    pub archive: ArchiveEvidence,
    /// Until the first scan, `archive` is only a listing, which is not enough to report a window.
    pub is_scanned: bool,
    /// Why the other histories in the repository keep a restore from choosing a state.
    pub other_writer: Option<String>,
    /// Retention does not run before this instant.
    pub retention_due: Option<Instant>,
    /// Every write acknowledged before this instant can be restored.
    pub archived_at: Option<Instant>,
    pub waits_for_cluster: bool,
    /// Whether the current timeline has no base snapshot yet. Until it has one, its segments cannot be restored.
    pub needs_base: bool,
    /// Whether a new base is needed ahead of schedule, because the newest base is encrypted with an older key.
    pub wants_base: bool,
    /// The current failures, and when each was last logged.
    pub failures: BTreeMap<ArchiverActivity, (RepositoryError, Instant)>,
    pub gaps: u64,
    /// The last scan of the backups, and when it began.
    pub backups: Option<(Instant, BackupScan)>,
}

/// The backups of one history, as the archiver found them.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupScan {
    pub history: HistoryId,
    /// The time since the scan began. A backup that was stored after the scan began may be missing from `backups`.
    pub age_seconds: f64,
    /// The state of each backup, by name. `None` if the scan failed, in which case the states are unknown.
    pub backups: Option<BTreeMap<String, BackupState>>,
    pub error: Option<RepositoryError>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchiverStatus {
    pub history: Option<HistoryId>,
    /// The newest restore window, which is a range of restorable points without gaps.
    pub window: Option<HistoryWindow>,
    /// No unarchived write is older than this.
    pub lag_seconds: f64,
    /// The number of times that this process could not continue archiving the log, or found that part of the restore
    /// window was lost.
    pub gaps: u64,
    pub error: Option<RepositoryError>,
    /// Why a restore must be told which writer of the repository is meant.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl ArchiverState {
    pub fn status(&self, uptime: Duration, max_lag: Duration) -> ArchiverStatus {
        let mut assessment = self.archive.assess();
        // Another timeline may be a clone's, so it is reported only until this archiver has a window of its own.
        assessment.reachable.names.retain(|name| name.timeline == self.timeline);
        assessment.windows.extend(assessment.reachable.windows());
        let window = self
            .history
            .zip(assessment.windows.pop().filter(|_| self.is_scanned))
            .map(|(id, window)| HistoryWindow::of_archive(id, window));
        let age_of_window = || clock::now().duration_since(window?.to_time).try_into().ok();
        let lag = self.archived_at.map(|at| at.elapsed()).or_else(age_of_window).unwrap_or(uptime);
        let overdue = (lag.min(uptime) > max_lag && !self.needs_base).then(|| {
            let (reason, cause) =
                if self.waits_for_cluster { (ClusterUnavailable, "cluster") } else { (StorageUnreachable, "storage") };
            reason.error(format!("the archive is more than {max_lag:?} behind and is waiting for the {cause}"))
        });
        let error = self.failures.values().next().map(|(error, _)| error.clone()).or(overdue);
        let warnings = assessment
            .conflict
            .iter()
            .map(|conflict| format!("{conflict}; this archiver writes timeline {}", self.timeline))
            .chain(self.other_writer.clone())
            .collect();
        ArchiverStatus {
            history: self.history.filter(|_| self.is_scanned),
            window,
            lag_seconds: lag.as_secs_f64(),
            gaps: self.gaps,
            error,
            warnings,
        }
    }
}

/// Renders one metric in the Prometheus text format. It is a counter if its name ends in `_total`, and a gauge
/// otherwise. `labels` is either empty or enclosed in braces.
pub fn render_metric(name: &str, help: &str, labels: &str, value: f64) -> String {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name}{labels} {value}\n")
}

impl ArchiverStatus {
    /// Renders the status in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let reason = self.error.as_ref().map(|error| format!("{{reason=\"{:?}\"}}", error.reason)).unwrap_or_default();
        let mut metrics = vec![
            render_metric(
                "quorate_archive_lag_seconds",
                "Upper bound on the age of unarchived writes.",
                "",
                self.lag_seconds,
            ),
            render_metric("quorate_archive_gaps_total", "Times the log could not be continued.", "", self.gaps as f64),
            render_metric(
                "quorate_archive_failing",
                "Whether the archiver has an error.",
                &reason,
                self.error.is_some().into(),
            ),
            render_metric(
                "quorate_archive_ambiguous",
                "Whether another writer keeps a restore from choosing a state.",
                "",
                (!self.warnings.is_empty()).into(),
            ),
        ];
        if let Some(HistoryWindow { from_revision, from_time, to_revision, to_time, .. }) = self.window {
            let bounds = [
                ("quorate_archive_window_start_revision", "Earliest restorable revision.", from_revision),
                ("quorate_archive_window_end_revision", "Latest restorable revision.", to_revision),
                (
                    "quorate_archive_window_start_timestamp_seconds",
                    "Earliest restorable time.",
                    from_time.as_second() + 1,
                ),
                ("quorate_archive_window_end_timestamp_seconds", "Latest restorable time.", to_time.as_second()),
            ];
            metrics.extend(bounds.map(|(name, help, value)| render_metric(name, help, "", value as f64)));
        }
        metrics.concat()
    }
}
