//! Reads the changes of a range of keys from the log archive.

use std::time::Duration;

use quorate_archive::{
    ArchiveEvidence, ArchiveListing, ChangePage, ChangeQuery, ChangeReplay, ReplayPlan, RestoreTarget,
};
use tokio::sync::mpsc::Sender;

use super::folder::ArchiveFolder;
use super::plan::PlannedSegments;
use crate::clock::{Instant, sleep};
use crate::error::FailureReason::{Interrupted, InvalidConfiguration, LogGap};
use crate::error::{RepositoryError, Result};
use crate::history::HistoryId;
use crate::store::Repository;

/// How long a reader waits for a revision that is not archived yet. It exceeds the default of `--max-lag`.
const ARCHIVER_WAIT: Duration = Duration::from_secs(12);
const ARCHIVER_POLL: Duration = Duration::from_millis(500);

/// Whether the error affects only one object, in which case other parts of the archive may still be readable.
fn is_local(error: &RepositoryError) -> bool {
    error.is_unreadable_object() || error.reason == LogGap
}

async fn send(pages: &Sender<ChangePage>, page: ChangePage) -> Result<()> {
    pages.send(page).await.map_err(|_| Interrupted.error("the receiver of the changes has stopped reading"))
}

async fn warn(pages: &Sender<ChangePage>, warning: String) -> Result<()> {
    send(pages, ChangePage { warnings: vec![warning], ..ChangePage::default() }).await
}

impl Repository {
    /// Sends the changes that `query` selects to `pages`, oldest first. A part of the archive that is missing or
    /// unreadable is skipped with a warning. The replay holds the whole state in memory.
    pub async fn archived_changes(&self, query: &ChangeQuery, pages: Sender<ChangePage>) -> Result<()> {
        let history: HistoryId = query.history.parse().map_err(|why: String| InvalidConfiguration.error(why))?;
        let folder = self.archive(history);
        let archive = folder.evidence_with(query.awaited_revision).await?;
        if let Some(conflict) = archive.assess().conflict {
            return Err(conflict.into());
        }
        let listing = &archive.listing;
        if query.first_revision == 0 {
            return send(&pages, folder.describe(listing, query.time_us).await?).await;
        }
        let Some(end) = listing.last_revision() else {
            return warn(&pages, format!("the repository has no log archive for backup history {history}")).await;
        };
        let (mut next, last) = (query.first_revision, query.last_revision.min(end));
        for start in listing.change_starts(next, last) {
            if next <= last && start >= next - 1 {
                let last_revision = last.min(listing.superseded_after(start));
                let part = ChangeQuery { first_revision: next, last_revision, ..query.clone() };
                next = folder.send_changes(&archive, start, &part, &pages).await?;
            }
        }
        Ok(())
    }
}

impl ArchiveFolder {
    /// Lists the archive, after waiting a limited time for the archiver to store `revision`.
    async fn evidence_with(&self, revision: i64) -> Result<ArchiveEvidence> {
        let deadline = Instant::now() + ARCHIVER_WAIT;
        loop {
            let archive = self.evidence().await?;
            if archive.listing.last_revision().is_none_or(|end| end >= revision) || Instant::now() >= deadline {
                return Ok(archive);
            }
            sleep(ARCHIVER_POLL).await;
        }
    }

    async fn describe(&self, listing: &ArchiveListing, time_us: u64) -> Result<ChangePage> {
        let mut earlier = self.repository.histories().await?;
        earlier.retain(|other| {
            other.dataset_id == self.history.dataset_id && other.incarnation < self.history.incarnation
        });
        earlier.sort_by_key(|other| std::cmp::Reverse(other.incarnation));
        let resolved = self.resolve_time(listing, time_us).await?;
        if let Some(error) = resolved.unreadable.filter(|_| resolved.at.is_none()) {
            return Err(error);
        }
        Ok(ChangePage {
            last_revision: listing.last_revision().unwrap_or_default(),
            at_time: resolved.at,
            warnings: Vec::from_iter(resolved.warning),
            earlier_histories: earlier.iter().map(HistoryId::to_string).collect(),
            ..ChangePage::default()
        })
    }

    /// Replays the log from the nearest readable base snapshot at or before `start` up to the first gap, and sends the
    /// changes. Returns the first revision that was not sent.
    async fn send_changes(
        &self,
        archive: &ArchiveEvidence,
        start: i64,
        query: &ChangeQuery,
        pages: &Sender<ChangePage>,
    ) -> Result<i64> {
        let (mut next, mut broken) = (query.first_revision, None);
        for plan in archive.assess().plans(RestoreTarget::Revision(start)).into_iter().flatten() {
            // An earlier base of the same window needs the same segments.
            if broken == Some(plan.end) {
                continue;
            }
            let (machine, mark) = match self.load_base(&archive.listing, plan.base).await {
                Err(error) if is_local(&error) => {
                    warn(pages, format!("a base snapshot in the archive is unreadable: {error}")).await?;
                    continue;
                }
                loaded => loaded?,
            };
            let replay = ChangeReplay::new(machine, &mark, &ChangeQuery { first_revision: next, ..query.clone() });
            match self.replay_changes(replay, &plan, pages, &mut next).await {
                Err(error) if is_local(&error) => {
                    warn(pages, format!("a part of the archive is skipped: {error}")).await?
                }
                replayed => return replayed.map(|()| next),
            }
            broken = Some(plan.end);
        }
        Ok(next)
    }

    /// Replays one plan and sends its changes in pages. After each page, sets `next` to the first revision that has not
    /// been sent.
    async fn replay_changes(
        &self,
        mut replay: ChangeReplay,
        plan: &ReplayPlan,
        pages: &Sender<ChangePage>,
        next: &mut i64,
    ) -> Result<()> {
        while let Some(page) = replay.next_stored() {
            *next = page.last_revision + 1;
            send(pages, page).await?;
        }
        let mut segments = PlannedSegments::new(self, plan);
        while !replay.is_done()
            && let Some((name, segment)) = segments.next().await?
        {
            let page;
            let applied = crate::system::blocking(move || Ok((replay.push(&segment)?, replay))).await;
            (page, replay) = self.noting_replay(name, applied).await?;
            if let Some(page) = page {
                *next = page.last_revision + 1;
                send(pages, page).await?;
            }
        }
        segments.finish(if replay.is_done() { 0 } else { plan.end.index }).await
    }
}
