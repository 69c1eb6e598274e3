//! Reads a growing archive, to feed a replica cluster.
//!
//! The reader stays on one timeline, and lists only its end. Another timeline may belong to a test copy of
//! the source, so it counts as the successor only if the reader's own writer has fallen silent and was not alive at the
//! same time.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_archive::{ArchiveEvidence, ArchiveListing, ArchiveName, LogSegment, TimelineSpan, timestamp};
use quorate_proto::quorate::v1::LogMark;

use super::folder::ArchiveFolder;
use crate::clock::{self, Instant};
use crate::error::FailureReason::{AmbiguousHistory, Corrupt, LogDiverged, LogGap};
use crate::error::{RepositoryError, Result};
use crate::history::HistoryId;
use crate::store::Repository;

/// The longest pause between the segments of an archiver with default flags, for archives that do not state it.
const DEFAULT_PAUSE: Duration = Duration::from_secs(100);
/// While the reader makes no progress, the pause between complete listings doubles within this range.
const SEARCH_PAUSE_MIN: Duration = Duration::from_secs(10);
const SEARCH_PAUSE_MAX: Duration = Duration::from_mins(15);

/// Returns the archived segments of one backup history in order. Between two calls, the caller may obtain log entries
/// from another source.
#[derive(Debug)]
pub struct ArchiveReader {
    folder: ArchiveFolder,
    /// The last object that was read from the reader's timeline.
    last: Option<ArchiveName>,
    upcoming: BTreeSet<ArchiveName>,
    /// Whether `last` was the last object of the previous listing, so that listing again at once would find nothing.
    is_at_end: bool,
    /// When the writer of the timeline counts as silent.
    silent_at: Instant,
    search_at: Instant,
    search_pause: Duration,
    /// Why the last complete listing led to no object that can be read and trusted.
    blocker: Option<RepositoryError>,
    /// The highest timeline of the last complete listing.
    searched_timeline: u64,
    revision: i64,
}

/// What one timeline has at the reader's position.
struct Continuation {
    span: TimelineSpan,
    name: ArchiveName,
    segment: LogSegment,
    /// Why the timeline cannot be read beyond the position, although it continues.
    blocker: Option<RepositoryError>,
}

impl Continuation {
    /// Returns a later timeline of which the archive cannot show yet whether it runs beside this one. Its writer may be
    /// the original, which has found its own timeline taken over by a copy.
    fn undecided_rival(&self, listing: &ArchiveListing) -> Option<TimelineSpan> {
        let compared = listing.concurrent_timelines();
        listing.timelines().into_iter().find(|later| {
            // A timeline without a base is rarely compared, so it stays undecided for as long as it is being written.
            let since = timestamp(if later.has_base { later.first.time_us } else { later.last.time_us });
            let is_recent = clock::now().duration_since(since).unsigned_abs() < silence_after(&self.segment);
            later.number() > self.span.number() && is_recent && !compared.contains(&[self.span, *later])
        })
    }
}

/// How long a writer that stored `segment` may store nothing before it counts as silent.
pub(super) fn silence_after(segment: &LogSegment) -> Duration {
    let stated = Some(Duration::from_micros(segment.next_within_us)).filter(|pause| !pause.is_zero());
    stated.unwrap_or(DEFAULT_PAUSE) * 5 / 4
}

fn age(name: ArchiveName) -> Duration {
    clock::now().duration_since(timestamp(name.time_us)).try_into().unwrap_or_default()
}

/// Whether the segment has another term or other data at the position. A hash of 0 is unknown.
fn differs(segment: &LogSegment, at: &LogMark) -> bool {
    let has_other_data = |mark: &LogMark| at.data_hash != 0 && ![0, at.data_hash].contains(&mark.data_hash);
    segment.all_marks().any(|mark| mark.index == at.index && (mark.term != at.term || has_other_data(mark)))
        || segment.entries.iter().any(|entry| entry.index == at.index && entry.term != at.term)
}

fn gap_after(index: u64) -> RepositoryError {
    LogGap.error(format!("the archive does not have log entry {}", index + 1))
}

impl Repository {
    pub fn archive_reader(&self, history: HistoryId) -> ArchiveReader {
        ArchiveReader {
            folder: self.archive(history),
            last: None,
            upcoming: BTreeSet::new(),
            is_at_end: false,
            silent_at: Instant::now(),
            search_at: Instant::now(),
            search_pause: SEARCH_PAUSE_MIN,
            blocker: None,
            searched_timeline: 0,
            revision: 0,
        }
    }
}

impl ArchiveReader {
    /// The newest revision of the reader's timeline at the last listing.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Whether the archiver has stored nothing for longer than it does for an idle cluster.
    pub fn is_writer_silent(&self) -> bool {
        Instant::now() >= self.silent_at
    }

    /// Returns a segment that continues the log after the index, term and data hash of `at`. The segment can be empty,
    /// which shows that the log still ended there at a later time. Returns `None` if the archive has nothing new. Fails
    /// with `LogGap` if it continues only at a later index, with `LogDiverged` if it continues with other data, and
    /// with `AmbiguousHistory` if a copy of the source may have stored the continuation.
    pub async fn segment_after(&mut self, at: LogMark) -> Result<Option<LogSegment>> {
        if let Some(last) = self.last {
            if std::mem::take(&mut self.is_at_end) && last.index == at.index {
                return Ok(None);
            }
            let is_new = |name: &ArchiveName| name.index > at.index || (name.index == at.index && *name > last);
            self.upcoming.retain(is_new);
            if !self.upcoming.iter().any(|name| name.touches(at.index)) {
                let (links, timeline) = self.folder.links_from(last.timeline, at.index).await?;
                self.revision = self.revision.max(links.last().map_or(0, |name| name.revision));
                // A base can be stored before the segment that precedes it, so only a later segment shows a gap.
                let is_segment = |name: &ArchiveName| name.has_entries() || name.is_idle_stamp();
                self.upcoming = links.into_iter().filter(is_new).filter(is_segment).collect();
                let is_search_due = Instant::now() >= self.search_at || timeline > self.searched_timeline;
                if self.upcoming.is_empty() && !(is_search_due && self.is_writer_silent()) {
                    return self.blocker.clone().map_or(Ok(None), Err);
                }
            }
            for name in Vec::from_iter(self.upcoming.iter().copied().filter(|name| name.touches(at.index))) {
                self.upcoming.remove(&name);
                match self.folder.segment(name).await {
                    Ok(segment) if differs(&segment, &at) => {}
                    // Only the other timelines and the backups can show whether the source has stored this segment.
                    Ok(segment) if segment.may_be_of_copy => break,
                    Ok(segment) => {
                        self.is_at_end = self.upcoming.is_empty() && name.revision >= self.revision;
                        self.adopt(name, silence_after(&segment));
                        return Ok(Some(segment));
                    }
                    // The archiver deletes a segment without entries once it has stored the next one.
                    Err(error) if error.is_unreadable_object() && name.is_idle_stamp() && self.upcoming.is_empty() => {
                        return Ok(None);
                    }
                    Err(error) if error.is_unreadable_object() => {}
                    Err(error) => return Err(error),
                }
            }
        }
        self.upcoming.clear();
        if let Some(error) = self.blocker.clone().filter(|_| Instant::now() < self.search_at) {
            return Err(error);
        }
        let archive = self.folder.evidence().await?;
        let found = self.search(&archive, at).await;
        let lasts = |error: &&RepositoryError| {
            error.reason == AmbiguousHistory || (error.is_unreadable_object() && error.reason != Corrupt)
        };
        self.blocker = found.as_ref().err().filter(lasts).cloned();
        if matches!(found, Ok(None)) || self.blocker.is_some() {
            self.searched_timeline = archive.listing.links().next_back().map_or(0, |name| name.timeline);
            self.search_at = Instant::now() + self.search_pause;
            self.search_pause = SEARCH_PAUSE_MAX.min(2 * self.search_pause);
        }
        found
    }

    fn adopt(&mut self, name: ArchiveName, silence: Duration) {
        (self.last, self.silent_at, self.blocker) = (Some(name), Instant::now() + silence, None);
        (self.search_at, self.search_pause) = (self.silent_at, SEARCH_PAUSE_MIN);
    }

    /// Chooses the timeline to follow from all timelines.
    async fn search(&mut self, archive: &ArchiveEvidence, at: LogMark) -> Result<Option<LogSegment>> {
        let spans = archive.listing.timelines();
        let (mut best, mut failures) = (None::<Continuation>, Vec::new());
        for span in spans.iter().filter(|span| span.last.index >= at.index) {
            let own = self.last.map(|last| last.timeline).or(best.as_ref().map(|best| best.span.number()));
            let is_rival =
                |own| [[own, span.number()], [span.number(), own]].iter().any(|pair| archive.conflicts.contains(pair));
            if own.is_some_and(is_rival) {
                continue;
            }
            match self.continuation(archive, *span, at).await {
                Ok(found) if best.as_ref().is_none_or(|best| self.prefers(&found, best, at)) => best = Some(found),
                Ok(_) => {}
                Err(error) if error.is_unreadable_object() || matches!(error.reason, LogGap | LogDiverged) => {
                    failures.push((*span, error));
                }
                Err(error) => return Err(error),
            }
        }
        let Some(best) = best else {
            // A timeline that is absent from the listings has not ended while its last object exists.
            if let Some(last) = self.last.filter(|last| archive.listing.cover(*last).is_none())
                && self.folder.contains(last).await?
            {
                return Ok(None);
            }
            if let Some((_, error)) = failures.into_iter().min_by_key(|(_, error)| error.reason == LogDiverged) {
                return Err(error);
            }
            // The replica is ahead of the archive.
            self.last = self.last.or(ArchiveName::newest(archive.listing.links()).copied());
            self.revision = self.last.map_or(0, |last| last.revision);
            return Ok(None);
        };
        self.revision = best.span.last.revision;
        if self
            .last
            .is_none_or(|last| last.timeline != best.name.timeline || best.name > last || best.name.index > at.index)
        {
            if let Some(doubt) = archive.doubt_about(best.name, &best.segment, self.last.map(|last| last.timeline)) {
                return Err(doubt.into());
            }
            if best.segment.may_be_of_copy
                && let Some(rival) = best.undecided_rival(&archive.listing)
            {
                let doubt = format!(
                    "a copy of the source may have stored {}, because {rival} is not compared with it yet",
                    best.name
                );
                return Err(AmbiguousHistory.error(format!("{doubt}: waiting to see whether both are being written")));
            }
            self.adopt(best.name, silence_after(&best.segment).saturating_sub(age(best.span.last)));
            return Ok(Some(best.segment));
        }
        let succeeds = |span: &TimelineSpan| span.last.time_us > best.span.last.time_us || span.first.index > at.index;
        let ending = failures.into_iter().rfind(|(span, _)| self.is_writer_silent() && succeeds(span));
        best.blocker.or(ending.map(|(_, error)| error)).map_or(Ok(None), Err)
    }

    /// Whether the reader follows `later` instead of `earlier`. Both timelines have the replica's state.
    fn prefers(&self, later: &Continuation, earlier: &Continuation, at: LogMark) -> bool {
        if later.span.is_concurrent_with(&earlier.span) {
            let rank = |found: &Continuation| (found.name.index > at.index, found.span.last.time_us);
            return rank(later) > rank(earlier);
        }
        // The earlier timeline can hold entries that the cluster lost when its volumes were rolled back.
        let was_followed = self.last.is_some_and(|last| last.timeline >= earlier.span.number());
        (was_followed && self.is_writer_silent()) || age(earlier.span.last) >= silence_after(&earlier.segment)
    }

    /// Reads the object of a timeline that reaches furthest from the position.
    async fn continuation(&self, archive: &ArchiveEvidence, span: TimelineSpan, at: LogMark) -> Result<Continuation> {
        let of_timeline = || archive.listing.links().filter(|name| name.timeline == span.number());
        let (mut names, mut failure) = (BTreeSet::new(), None);
        for name in Vec::from_iter(of_timeline().filter(|name| name.touches(at.index))) {
            names.extend(self.folder.expand(*name).await?.into_iter().filter(|name| name.touches(at.index)));
        }
        let continues = of_timeline().any(|name| name.index > at.index && (name.has_entries() || name.is_idle_stamp()));
        for name in names.into_iter().rev() {
            match self.folder.link(name).await {
                Ok(segment) if differs(&segment, &at) => {
                    failure =
                        Some(LogDiverged.error(format!("the archive has different data at log entry {}", at.index)));
                }
                Ok(segment) => {
                    let blocker = continues.then(|| failure.unwrap_or_else(|| gap_after(at.index)));
                    return Ok(Continuation { span, name, segment, blocker });
                }
                Err(error) if error.is_unreadable_object() => drop(failure.get_or_insert(error)),
                Err(error) => return Err(error),
            }
        }
        Err(failure.unwrap_or_else(|| gap_after(at.index)))
    }
}
