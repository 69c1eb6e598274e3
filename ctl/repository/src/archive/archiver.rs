//! The archiver's main loop. It continues the newest timeline (an uninterrupted series of base snapshots and log segments) in the
//! repository, or begins a new timeline.
//!
//! The archiver takes no lock. Objects are immutable and segments may overlap, so several archivers can run at once.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_archive::{ArchiveListing, ArchiveName, RestoreTarget};
use quorate_client::ClientConfig;
use quorate_proto::quorate::v1::LogMark;
use tokio::time::{sleep, timeout};

use super::folder::ArchiveFolder;
use super::locked;
use super::shipping::TimelineWriter;
use super::source::ClusterLogClient;
use super::status::{ArchiverActivity, ArchiverState, ArchiverStatus, BackupScan};
use crate::error::FailureReason::{AccessDenied, Corrupt};
use crate::error::{RepositoryError, Result};
use crate::manifest::HistoryId;
use crate::store::Repository;

pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time limit for the last read and upload when the archiver stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The default of `--idle-every` is this multiple of `--max-lag`.
const IDLE_LAG_MULTIPLE: u32 = 9;
/// The upper limit for the default of `--idle-every`. It keeps the end of the restore window recent on an idle cluster, so that an
/// alert on the age of that end works there too.
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(90);

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct ArchiveOptions {
    /// Longest time that a write may stay unarchived. Segments are uploaded three times as often
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = period)]
    pub max_lag: Duration,
    /// While the cluster is idle, advance the end of the restore window this often [default: 9 times --max-lag, at most 90s]
    #[arg(long, value_name = "DURATION", value_parser = quorate_duration::parse)]
    pub idle_every: Option<Duration>,
    /// Keep what is needed to restore to any point in this period
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = period)]
    pub keep_for: Duration,
    /// Store the complete state this often. A shorter interval makes restores faster
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = period)]
    pub base_every: Duration,
    /// Copy the registers this often, if they have changed
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = period)]
    pub registers_every: Duration,
    /// List the repository this often, to find missing and damaged objects. A large archive is listed less often
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = period)]
    pub scan_every: Duration,
}

impl ArchiveOptions {
    pub(super) fn idle_interval(&self) -> Duration {
        // The default interval must not exceed `base_every`, because a new base snapshot becomes due only when the end of the restore
        // window advances.
        self.idle_every.unwrap_or((self.max_lag * IDLE_LAG_MULTIPLE).min(IDLE_INTERVAL_MAX).min(self.base_every))
    }
}

fn period(text: &str) -> Result<Duration, String> {
    let duration = quorate_duration::parse(text).map_err(|error| error.to_string())?;
    let is_valid = (1..=36_500 * 24 * 3600).contains(&duration.as_secs());
    is_valid.then_some(duration).ok_or_else(|| "use a duration from 1s to 36500d".to_owned())
}

#[derive(Debug)]
pub struct Archiver {
    pub(super) options: ArchiveOptions,
    pub(super) source: Arc<ClusterLogClient>,
    pub(super) log: fn(&str),
    repository: Repository,
    state: Mutex<ArchiverState>,
    started: Instant,
}

/// The log position at which a timeline ended because the cluster could not supply the entries that follow it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct TimelineEnd {
    history: HistoryId,
    timeline: u64,
    index: u64,
}

impl Archiver {
    pub fn new(repository: Repository, cluster: ClientConfig, options: ArchiveOptions, log: fn(&str)) -> Archiver {
        let source = ClusterLogClient::new(cluster);
        Archiver { options, source, log, repository, state: Mutex::default(), started: Instant::now() }
    }

    pub fn status(&self) -> ArchiverStatus {
        self.state().status(self.started.elapsed(), self.options.max_lag)
    }

    /// Returns the result of the last scan of the cluster's backups, or `None` before the first scan.
    pub fn backups(&self) -> Option<BackupScan> {
        let (started, scan) = self.state().backups.clone()?;
        Some(BackupScan { age_seconds: started.elapsed().as_secs_f64(), ..scan })
    }

    /// Archives the log until `stop` completes, and retries after every failure. Returns whether all writes acknowledged before the
    /// stop are archived.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> bool {
        let (mut stop, mut ended) = (std::pin::pin!(stop), None);
        loop {
            let writer = tokio::select! {
                writer = self.open(ended) => writer,
                () = &mut stop => return false,
            };
            let mut writing = std::pin::pin!(writer.run());
            tokio::select! {
                index = &mut writing => {
                    ended = Some(TimelineEnd { history: writer.folder.history, timeline: writer.timeline, index });
                }
                () = &mut stop => {
                    let stopped = writer.stop();
                    // A timeout is not an error here: `archived_at` shows whether the upload completed.
                    let _ = timeout(SHUTDOWN_TIMEOUT, writing).await;
                    return self.state().archived_at >= Some(stopped);
                }
            }
        }
    }

    async fn open(&self, ended: Option<TimelineEnd>) -> TimelineWriter<'_> {
        self.state().failures.clear();
        loop {
            if let Some(writer) = self.report(ArchiverActivity::Starting, self.try_open(ended).await) {
                return writer;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn try_open(&self, ended: Option<TimelineEnd>) -> Result<TimelineWriter<'_>> {
        self.state().waits_for_cluster = true;
        let (history, now) = self.source.survey().await?;
        self.state().waits_for_cluster = false;
        let folder = ArchiveFolder { repository: self.repository.clone(), history };
        let listing = folder.summary().await?;
        let (resumed, obstacle) = match folder.last_position(&listing).await {
            Err(error) if error.is_unreadable_object() => (None, Some(error)),
            found => (found?, None),
        };
        let resumed =
            resumed.filter(|(end, _)| ended != Some(TimelineEnd { history, timeline: end.timeline, index: end.index }));
        let (timeline, start) = if let Some((end, mark)) = resumed {
            (self.log)(&format!("history {history}: resuming after revision {}", mark.revision));
            (end.timeline, mark)
        } else {
            folder.ensure_can_begin_window(&listing, obstacle.as_ref()).await?;
            if let Some(error) = obstacle {
                (self.log)(&format!("cannot append to the existing log archive: {error}"));
            }
            (self.log)(&format!("history {history}: beginning a new window at revision {}", now.revision));
            (listing.names.last().map_or(0, |name| name.timeline.saturating_add(1)).max(now.complete_us), now)
        };
        let unreadable = folder.unreadable_ranges(&listing).await?;
        if let Some(warning) = unreadable.warning(history) {
            (self.log)(&warning);
        }
        // After an encryption key rotation, request a new base snapshot, so that the latest state can be restored without the older
        // key.
        let newest_base = listing.current_plan(timeline).map(|plan| folder.path(plan.base));
        let has_older_key = match newest_base {
            Some(path) => self.repository.has_older_key(&path).await,
            None => false,
        };
        let mut state = self.state();
        (state.unreadable, state.wants_base) = (unreadable.records, has_older_key);
        state.gaps += u64::from(resumed.is_none() && !listing.windows().is_empty());
        (state.history, state.listing, state.needs_base) = (Some(history), listing, resumed.is_none());
        Ok(TimelineWriter::new(self, folder, timeline, start))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, ArchiverState> {
        locked(&self.state)
    }

    /// Records the result of an archiver activity, and logs it if the failure reason has changed.
    pub(super) fn report<T>(&self, activity: ArchiverActivity, result: Result<T>) -> Option<T> {
        let previous = match &result {
            Ok(_) => self.state().failures.remove(&activity),
            Err(error) => self.state().failures.insert(activity, error.clone()),
        };
        match (&result, previous.map(|error| error.reason)) {
            (Ok(_), Some(_)) => (self.log)(&format!("{activity:?}: recovered")),
            (Err(error), reason) if reason != Some(error.reason) => {
                (self.log)(&format!("{activity:?}: {error}; retrying"))
            }
            _ => {}
        }
        result.ok()
    }
}

impl ArchiveFolder {
    /// Checks that a new restore window may begin. Fails if the existing archive probably cannot be continued only because of a wrong
    /// key file or missing permissions. `obstacle` is the error from reading the end of the archive.
    async fn ensure_can_begin_window(
        &self,
        listing: &ArchiveListing,
        obstacle: Option<&RepositoryError>,
    ) -> Result<()> {
        let inventory = self.repository.inventory().await?;
        if let Some(denied) = obstacle.filter(|error| error.reason == AccessDenied && inventory.backups.is_empty())
            && let Some(base) = listing.bases().pop()
            && self.base(base).await.is_err_and(|error| error.reason != Corrupt)
        {
            return Err(denied.clone());
        }
        self.repository.check_key_of_newest_data(&inventory).await
    }

    /// Returns the last object and log mark of the newest restore window. Returns `None` if there is no window, or if a gap follows the
    /// window.
    async fn last_position(&self, listing: &ArchiveListing) -> Result<Option<(ArchiveName, LogMark)>> {
        let Some(plan) = listing.plans(RestoreTarget::Latest).ok().and_then(|mut plans| plans.next()) else {
            return Ok(None);
        };
        let mark = match plan.segments.iter().max() {
            Some(last) => self.segment(*last).await?.end(),
            None => self.base(plan.base).await?.mark,
        };
        Ok(Some((plan.end, LogMark { complete_us: plan.end.time_us, ..mark })))
    }
}
