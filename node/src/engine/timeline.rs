//! The times and authors of recent revisions, for the History service. They are kept in memory only, in up to about 5 MiB.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_state::request::provenance::{self, ChangeAuthor, TimeMark};

/// The number of write batches whose time is kept exactly.
const RECENT_MAX: usize = 1 << 16;
/// The maximum number of timestamps that are kept for writes older than the recent batches. For those writes, only the last batch of
/// each second is kept, so this number covers 18 hours of continuous writes.
const OLDER_MAX: usize = 1 << 16;
const AUTHOR_RUNS_MAX: usize = 1 << 15;
const SECOND_US: u64 = 1_000_000;

/// A sequence of consecutive revisions that have the same author.
#[derive(Debug)]
struct AuthorRun {
    first_revision: i64,
    last_revision: i64,
    author: ChangeAuthor,
}

#[derive(Debug)]
pub(crate) struct RevisionTimeline {
    /// The revision timestamps that are older than those in `recent`, reduced to one per second.
    older: VecDeque<TimeMark>,
    recent: VecDeque<TimeMark>,
    authors: VecDeque<AuthorRun>,
}

impl Default for RevisionTimeline {
    /// Allocates the tables once. They take up to 18 hours to fill, and their growth would look like a leak in the
    /// allocator's metrics. A page becomes resident only when it is used.
    fn default() -> RevisionTimeline {
        RevisionTimeline {
            older: VecDeque::with_capacity(OLDER_MAX),
            recent: VecDeque::with_capacity(RECENT_MAX),
            authors: VecDeque::with_capacity(AUTHOR_RUNS_MAX),
        }
    }
}

impl RevisionTimeline {
    /// Records that the latest revision was still current at `complete_us`.
    pub(super) fn confirm(&mut self, complete_us: u64) {
        if let Some(last) = self.recent.back_mut() {
            last.complete_us = last.complete_us.max(complete_us);
        }
    }

    pub(super) fn record_time(&mut self, mark: TimeMark) {
        if self.recent.back().is_some_and(|last| last.revision == mark.revision) {
            return self.confirm(mark.complete_us);
        }
        if self.recent.len() == RECENT_MAX
            && let Some(evicted) = self.recent.pop_front()
        {
            self.older.pop_back_if(|last| last.applied_us / SECOND_US == evicted.applied_us / SECOND_US);
            if self.older.len() == OLDER_MAX {
                self.older.pop_front();
            }
            self.older.push_back(evicted);
        }
        self.recent.push_back(mark);
    }

    pub(super) fn record_author(&mut self, revision: i64, author: &ChangeAuthor) {
        if let Some(run) = self.authors.back_mut()
            && run.last_revision + 1 == revision
            && run.author == *author
        {
            run.last_revision = revision;
            return;
        }
        if self.authors.len() == AUTHOR_RUNS_MAX {
            self.authors.pop_front();
        }
        // Share or copy the user name, because a slice would keep its whole log entry in memory.
        let recent = self.authors.iter().rev().take(8).find(|run| run.author.user == author.user);
        let user = recent.map_or_else(|| Bytes::copy_from_slice(&author.user), |run| run.author.user.clone());
        let author = ChangeAuthor { cause: author.cause, user };
        self.authors.push_back(AuthorRun { first_revision: revision, last_revision: revision, author });
    }

    pub(crate) fn author(&self, revision: i64) -> Option<&ChangeAuthor> {
        let run = self.authors.get(self.authors.partition_point(|run| run.last_revision < revision))?;
        (run.first_revision <= revision).then_some(&run.author)
    }

    /// Returns the recorded timestamps, starting at the last timestamp for which `is_before` is true. If it is true for none, returns
    /// all timestamps.
    fn marks_from(&self, is_before: impl Fn(&TimeMark) -> bool) -> impl Iterator<Item = TimeMark> {
        let (older, recent) = match self.recent.partition_point(&is_before) {
            0 => (self.older.partition_point(&is_before).saturating_sub(1), 0),
            count => (self.older.len(), count - 1),
        };
        self.older.range(older..).chain(self.recent.range(recent..)).copied()
    }

    /// The earliest and the latest time at which `revision` may have been committed. An unknown bound is 0.
    pub(crate) fn time_bounds(&self, revision: i64) -> (u64, u64) {
        let mut marks = self.marks_from(|mark| mark.revision < revision);
        match marks.next() {
            Some(previous) if previous.revision < revision => {
                (previous.complete_us, marks.next().map_or(0, |mark| mark.applied_us))
            }
            first => (0, first.map_or(0, |mark| mark.applied_us)),
        }
    }

    /// See [`provenance::revision_at`].
    pub(crate) fn revision_at(&self, time_us: u64) -> Option<(i64, u64)> {
        provenance::revision_at(self.marks_from(|mark| mark.applied_us <= time_us), time_us)
    }

    /// The first revision for which both the time and the author are recorded. No time is recorded for entries that a member replays at
    /// startup.
    pub(crate) fn first_known_revision(&self) -> Option<i64> {
        let timed = self.marks_from(|_| false).find(|mark| mark.complete_us > 0)?.revision + 1;
        let oldest_author = self.authors.front().filter(|_| self.authors.len() == AUTHOR_RUNS_MAX);
        Some(oldest_author.map_or(timed, |run| run.first_revision.max(timed)))
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::request::provenance::ChangeCause;

    use super::*;

    #[test]
    fn older_revision_times_are_kept_with_one_second_precision() {
        let mut timeline = RevisionTimeline::default();
        for revision in 1..=70_000_i64 {
            let applied_us = revision.cast_unsigned() * 1_000;
            timeline.record_time(TimeMark { revision, applied_us, complete_us: applied_us });
        }
        assert_eq!((timeline.older.len(), timeline.first_known_revision()), (5, Some(1_000)));
        assert_eq!(timeline.time_bounds(2_500), (1_999_000, 2_999_000));
        assert_eq!(timeline.time_bounds(69_000), (68_999_000, 69_000_000));
        assert_eq!(timeline.time_bounds(5), (0, 999_000));
        assert_eq!(timeline.revision_at(2_500_000), Some((1_999, 501_000)));
        assert_eq!(timeline.revision_at(5_000), None);
    }

    #[test]
    fn revisions_skipped_by_a_snapshot_have_no_recorded_user() {
        let mut timeline = RevisionTimeline::default();
        let author = ChangeAuthor { cause: ChangeCause::Request, user: "alice".into() };
        [2, 3, 9].into_iter().for_each(|revision| timeline.record_author(revision, &author));
        assert_eq!(
            [1, 3, 4, 9, 10].map(|revision| timeline.author(revision).is_some()),
            [false, true, false, true, false]
        );
    }
}
