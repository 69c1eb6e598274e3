//! Reads a base snapshot and the log that follows it, to feed a replica cluster. The archive may grow while it is being
//! read.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::{ArchiveName, ArchiveObjectKind, BasePart, LogSegment, RestoreTarget};
use quorate_proto::quorate::v1::LogMark;

use super::folder::ArchiveFolder;
use crate::clock::Instant;
use crate::error::FailureReason::{InvalidConfiguration, LogGap};
use crate::error::Result;
use crate::history::HistoryId;
use crate::store::Repository;

/// If no new object appears for this long, the reader lists all timelines. A running archiver writes more often than
/// this, even if the cluster is idle.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// A base snapshot whose parts have not been downloaded yet.
#[derive(Debug)]
pub struct ArchivedBase {
    pub history: HistoryId,
    pub mark: LogMark,
    repository: Repository,
    name: ArchiveName,
    parts: Range<u64>,
}

/// Returns the archived segments of one backup history in order. Between two calls, the caller may obtain log entries
/// from another source.
#[derive(Debug)]
pub struct ArchiveReader {
    repository: Repository,
    history: HistoryId,
    upcoming: VecDeque<ArchiveName>,
    /// The last segment that was returned, and the time of the last progress or full listing.
    last: Option<(ArchiveName, Instant)>,
    revision: i64,
}

impl Repository {
    /// Returns the newest base snapshot of the newest restore window that is no later than `time_us`. If there is none,
    /// returns the oldest base of that window. `history` defaults to the newest backup history in the repository.
    pub async fn archived_base(&self, history: Option<HistoryId>, time_us: u64) -> Result<ArchivedBase> {
        let missing = || {
            InvalidConfiguration.error(
                "the repository has no archived log: check --repository and --prefix, and run `quoratectl backup archive` against the source cluster",
            )
        };
        let points = self.restore_points().await?;
        let history = points.history(history)?.ok_or_else(missing)?;
        let listing =
            points.listings.get(&history).filter(|listing| !listing.bases().is_empty()).ok_or_else(missing)?;
        let bases: Vec<_> = listing.intact().plans(RestoreTarget::Latest)?.map(|plan| plan.base).collect();
        let name = *bases.iter().find(|base| base.time_us <= time_us).or(bases.last()).ok_or_else(missing)?;
        let manifest = ArchiveFolder { repository: self.clone(), history }.base(name).await?;
        Ok(ArchivedBase { history, mark: manifest.mark, repository: self.clone(), name, parts: 0..manifest.parts })
    }

    pub fn archive_reader(&self, history: HistoryId) -> ArchiveReader {
        ArchiveReader { repository: self.clone(), history, upcoming: VecDeque::new(), last: None, revision: 0 }
    }
}

impl ArchivedBase {
    /// Downloads the next part and returns its checkpoint chunks, concatenated. Returns `None` after the last part.
    pub async fn next_part(&mut self) -> Result<Option<Bytes>> {
        let Some(number) = self.parts.next() else { return Ok(None) };
        let folder = ArchiveFolder { repository: self.repository.clone(), history: self.history };
        let BasePart { chunks } = folder.get(self.name.part(number)).await?;
        Ok(Some(chunks.concat().into()))
    }
}

impl ArchiveReader {
    /// The newest archived revision at the last listing.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns a segment that continues the log after `index`. The segment can be empty, which shows that the log still
    /// ended at `index` at a later time. Returns `None` if the archive has nothing new. Fails with `LogGap` if the
    /// archive continues only at a later index.
    pub async fn segment_after(&mut self, index: u64) -> Result<Option<LogSegment>> {
        self.upcoming.drain(..self.upcoming.partition_point(|name| name.index < index));
        if self.upcoming.front().is_none_or(|name| !contains(name, index)) {
            self.upcoming = self.list(index).await?;
        }
        let Some(name) = self.upcoming.pop_front() else { return Ok(None) };
        let folder = ArchiveFolder { repository: self.repository.clone(), history: self.history };
        match folder.segment(name).await {
            Ok(segment) => {
                self.last = Some((name, Instant::now()));
                Ok(Some(segment))
            }
            // An empty segment may have been deleted since the listing. It only records idle time, and the archiver
            // deletes it after writing the next segment.
            Err(error) if name.is_idle_stamp() && error.is_unreadable_object() => Ok(None),
            Err(error) => {
                (self.upcoming, self.last) = (VecDeque::new(), None);
                Err(error)
            }
        }
    }

    async fn list(&mut self, index: u64) -> Result<VecDeque<ArchiveName>> {
        let folder = self.history.log_prefix();
        let recent = self.last.filter(|(_, read_at)| read_at.elapsed() < SILENCE_MAX);
        let start = recent.map(|(name, _)| format!("{folder}/{}", name.sort_prefix()));
        let (mut pages, mut names) = (self.repository.pages(&folder, start.as_deref())?, BTreeSet::new());
        while let Some(page) = pages.next_page().await? {
            let parsed = page.iter().filter_map(|object| ArchiveName::parse(&object.path));
            // Of the names before `index`, keep only the last. If the archive ends before `index`, the next listing
            // starts from that name.
            for name in parsed.filter(|name| first_index(name).is_some()) {
                if names.last().is_some_and(|last: &ArchiveName| last.index < index) {
                    names.pop_last();
                }
                names.insert(name);
            }
        }
        let newest = ArchiveName::newest(&names).copied();
        self.revision = newest.map_or(self.revision, |name| name.revision);
        let confirmed_us = self.last.map_or(0, |(name, _)| name.time_us);
        let upcoming = continuation(&names, index, confirmed_us);
        if upcoming.as_ref().is_ok_and(VecDeque::is_empty) && recent.is_none() {
            self.last = newest.map(|name| (name, Instant::now()));
        } else if upcoming.is_err() {
            self.last = None;
        }
        upcoming
    }
}

/// The index of the state from which a base or a segment starts.
fn first_index(name: &ArchiveName) -> Option<u64> {
    match name.kind {
        ArchiveObjectKind::Base => Some(name.index),
        ArchiveObjectKind::Segment { after } => Some(after),
        ArchiveObjectKind::Part(_) | ArchiveObjectKind::Registers | ArchiveObjectKind::Failure { .. } => None,
    }
}

fn contains(name: &ArchiveName, index: u64) -> bool {
    first_index(name).is_some_and(|first| (first..=name.index).contains(&index))
}

/// Chooses the segments that follow `index` without a gap. If several timelines contain `index`, the timeline that was
/// written last is used. An earlier timeline can hold entries that the cluster lost when its volumes were rolled back.
fn continuation(names: &BTreeSet<ArchiveName>, index: u64, confirmed_us: u64) -> Result<VecDeque<ArchiveName>> {
    let timelines: BTreeSet<u64> =
        names.iter().filter(|name| contains(name, index)).map(|name| name.timeline).collect();
    let newest = ArchiveName::newest(names.iter().filter(|name| timelines.contains(&name.timeline)));
    let segments = names.iter().filter(|name| name.kind != ArchiveObjectKind::Base);
    let (mut chosen, mut reached) = (VecDeque::new(), (index, confirmed_us));
    for name in segments.clone().filter(|name| newest.is_some_and(|newest| newest.timeline == name.timeline)) {
        if contains(name, reached.0) && (name.index, name.time_us) > reached {
            reached = (name.index, name.time_us);
            chosen.push_back(*name);
        }
    }
    // Only a later segment proves a gap. A later base snapshot does not, because a base can be stored before the
    // segment that precedes it.
    match ArchiveName::newest(segments) {
        Some(last) if chosen.is_empty() && first_index(last) > Some(index) => {
            Err(LogGap.error(format!("the archive does not have log entry {}", index + 1)))
        }
        _ => Ok(chosen),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(timeline: u64, after: u64, index: u64, time_us: u64) -> ArchiveName {
        ArchiveName { timeline, index, time_us, revision: 1, kind: ArchiveObjectKind::Segment { after } }
    }

    fn base(timeline: u64, index: u64, time_us: u64) -> ArchiveName {
        ArchiveName { kind: ArchiveObjectKind::Base, ..segment(timeline, index, index, time_us) }
    }

    fn ends(names: &[ArchiveName], index: u64, confirmed_us: u64) -> Option<Vec<u64>> {
        let chosen = continuation(&names.iter().copied().collect(), index, confirmed_us).ok()?;
        Some(chosen.iter().map(|name| name.index).collect())
    }

    #[test]
    fn segments_are_read_up_to_a_gap_and_the_gap_is_then_reported() {
        let names = [segment(1, 0, 10, 1), segment(1, 5, 20, 2), segment(1, 30, 40, 3)];
        assert_eq!(ends(&names, 3, 0), Some(vec![10, 20]));
        assert_eq!(ends(&names, 20, 2), None);
        assert_eq!(ends(&names, 50, 0), Some(vec![]), "a replica may be ahead of the archive");
    }

    #[test]
    fn an_idle_segment_is_read_once_and_a_base_snapshot_ahead_of_the_segments_is_not_a_gap() {
        let names = [segment(1, 0, 10, 1), segment(1, 10, 10, 5), base(1, 15, 6)];
        assert_eq!(ends(&names, 10, 1), Some(vec![10]));
        assert_eq!(ends(&names, 10, 5), Some(vec![]));
    }

    #[test]
    fn entries_that_a_rollback_discarded_are_not_read() {
        let names = [segment(1, 0, 100, 1), base(2, 50, 9)];
        assert_eq!(ends(&names, 50, 0), Some(vec![]));
    }

    #[test]
    fn a_segment_that_is_dated_in_the_future_does_not_hide_a_gap() {
        assert_eq!(ends(&[segment(1, 0, 10, 900), segment(1, 20, 30, 2)], 10, 900), None);
    }
}
