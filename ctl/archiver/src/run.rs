//! The archiver's main loop. It continues the newest timeline (an uninterrupted series of base snapshots and log
//! segments) in the repository, or begins a new timeline.
//!
//! The archiver takes no lock. Objects are immutable and segments may overlap, so several archivers can run at once.
//!
//! The archiver responds to these events:
//!
//! - A member fails, or is silent for 2 seconds: The archiver continues on another member.
//! - The storage fails or hangs: It buffers 32 MiB, stops reading, and catches up later.
//! - No member has the next entry any more: It begins a new window. Points between the windows
//!   cannot be restored.
//! - The cluster is restored: It begins a window in the new history. Writes that it had not yet
//!   read are not archived.
//! - The cluster's volumes are rolled back: It begins a new window. If two windows have a revision,
//!   the newer is used; `--to-time` reaches the older.
//! - Its clock and the leader's differ: It continues by its own clock, and records the difference.
//!   Beyond 30 seconds, it also reports an error.
//! - A segment is missing or damaged: Points from there to the next base cannot be restored. Once
//!   the damage is found, the window begins at a later or a new base.
//! - A base is damaged: A restore replays from an earlier base. If there is none, the next scan
//!   begins a new window.
//! - The copy of the registers is damaged: Restoring the latest state fails until the next scan.
//!   With a target, `fetch` warns and uses an older copy or none.

use std::time::Duration;

use quorate_repository::clock::{sleep, timeout};
use quorate_repository::{ArchiveFolder, HistoryId, Result};

use crate::archiver::{Archiver, RETRY_PAUSE};
use crate::clock::{own_mark, unix_us};
use crate::shipping::TimelineWriter;
use crate::status::ArchiverActivity;

/// The time limit for the last read and upload when the archiver stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The log position at which a timeline ended because the cluster could not supply the entries that follow it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct TimelineEnd {
    history: HistoryId,
    timeline: u64,
    index: u64,
}

impl Archiver {
    /// Archives the log until `stop` completes, and retries after every failure. Returns whether all writes
    /// acknowledged before the stop are archived.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> bool {
        let (mut stop, mut ended) = (std::pin::pin!(stop), None);
        loop {
            let writer = tokio::select! {
                biased;
                writer = self.open(ended) => writer,
                () = &mut stop => return false,
            };
            let mut writing = std::pin::pin!(writer.run());
            tokio::select! {
                biased;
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
        let asked_us = unix_us();
        let (history, now) = self.source.log_end(false).await?;
        let now = own_mark(now, asked_us);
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
        // After an encryption key rotation, request a new base snapshot, so that the latest state can be restored
        // without the older key.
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
}
