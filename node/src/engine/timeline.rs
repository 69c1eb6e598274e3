//! The times and authors of recent revisions, for the History service. They are kept in memory only, in up to about 5
//! MiB.
//!
//! Times are recorded as time since boot, so they never decrease. Queries and their results use Unix time.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::quorate::v1::RevisionAtTime;
use quorate_state::request::provenance::{self, ChangeAuthor, TimeMark};

use crate::system::clock_steps::{ClockSetting, ClockSteps, STEP_MIN_US};

/// The number of write batches whose time is kept exactly.
const RECENT_MAX: usize = 1 << 16;
/// The maximum number of timestamps that are kept for writes older than the recent batches. For those writes, only the
/// last batch of each second is kept, so this number covers 18 hours of continuous writes.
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
    pub(super) clock: ClockSteps,
}

impl Default for RevisionTimeline {
    /// Allocates the tables once. They take up to 18 hours to fill, and their growth would look like a leak in the
    /// allocator's metrics. A page becomes resident only when it is used.
    fn default() -> RevisionTimeline {
        RevisionTimeline {
            older: VecDeque::with_capacity(OLDER_MAX),
            recent: VecDeque::with_capacity(RECENT_MAX),
            authors: VecDeque::with_capacity(AUTHOR_RUNS_MAX),
            clock: ClockSteps::default(),
        }
    }
}

impl RevisionTimeline {
    pub(super) fn setting(&self) -> ClockSetting {
        self.clock.current().unwrap_or_default()
    }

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

    /// Returns the recorded timestamps, starting at the last timestamp for which `is_before` is true. If it is true for
    /// none, returns all timestamps.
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
        let (earliest_us, latest_us) = match marks.next() {
            Some(previous) if previous.revision < revision => {
                (previous.complete_us, marks.next().map_or(0, |mark| mark.applied_us))
            }
            first => (0, first.map_or(0, |mark| mark.applied_us)),
        };
        (self.setting().unix_us(earliest_us), self.setting().unix_us(latest_us))
    }

    /// Resolves a time by the current setting of the clock, and by each earlier setting that it may refer to. The
    /// member cannot know whether a step corrected its clock or made it wrong.
    pub(crate) fn resolve(&self, unix_us: u64) -> Option<RevisionAtTime> {
        let current = self.setting();
        let time_us = current.boot_us(unix_us);
        let others = self.clock.earlier().filter_map(|setting| {
            let other_us = setting.boot_us(unix_us);
            let applies = time_us.min(other_us) <= setting.to_us && time_us.max(other_us) >= setting.from_us;
            (applies && other_us <= current.to_us && other_us.abs_diff(time_us) > STEP_MIN_US).then_some(other_us)
        });
        let mut found = [time_us].into_iter().chain(others).filter_map(|at_us| Some((at_us, self.revision_at(at_us)?)));
        let (first_us, (revision, mut uncertainty_us)) = found.next()?;
        let mut range = None;
        for (other_us, (other, _)) in found.filter(|(_, (other, _))| *other != revision) {
            let (earliest, latest) = range.unwrap_or((revision, revision));
            range = Some((other.min(earliest), other.max(latest)));
            uncertainty_us = uncertainty_us.max(other_us.abs_diff(first_us));
        }
        let (earliest_revision, latest_revision) = range.unwrap_or_default();
        Some(RevisionAtTime { revision, uncertainty_us, earliest_revision, latest_revision })
    }

    /// See [`provenance::revision_at`]. `time_us` is a time since boot.
    fn revision_at(&self, time_us: u64) -> Option<(i64, u64)> {
        provenance::revision_at(self.marks_from(|mark| mark.applied_us <= time_us), time_us)
    }

    /// The first revision for which both the time and the author are recorded. No time is recorded for entries that a
    /// member replays at startup.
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
    use crate::system::clock_steps::ClockReading;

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

    /// Revision `n` is written in second `n` since boot, when the clock shows `1_000_000 + n + error(n)` seconds.
    fn resolved(error: fn(i64) -> i64, second: u64) -> (i64, i64, i64) {
        let mut timeline = RevisionTimeline::default();
        for revision in 1..=100_i64 {
            let applied_us = revision.cast_unsigned() * SECOND_US;
            timeline.clock.observe(&ClockReading::exact(applied_us, (1_000_000 + error(revision)) * 1_000_000));
            timeline.record_time(TimeMark { revision, applied_us, complete_us: applied_us });
        }
        assert!((1..=100).map(|revision| timeline.time_bounds(revision).1).is_sorted());
        let at = timeline.resolve((1_000_000 + second) * SECOND_US).unwrap();
        (at.revision, at.earliest_revision, at.latest_revision)
    }

    #[test]
    fn a_time_near_a_step_names_both_revisions() {
        assert_eq!(resolved(|n| if n > 50 { -20 } else { 0 }, 40), (60, 40, 60));
        assert_eq!(resolved(|n| if n > 50 { 20 } else { 0 }, 60), (40, 40, 60));
        assert_eq!(resolved(|n| if n > 50 { 0 } else { 20 }, 80), (80, 0, 0));
    }

    #[test]
    fn a_corrected_jump_leaves_no_trace() {
        for second in [10, 45, 90] {
            let exact = (i64::try_from(second).unwrap(), 0, 0);
            assert_eq!(resolved(|n| if n / 10 == 4 { 300_000_000 } else { 0 }, second), exact);
            assert_eq!(resolved(|n| if n / 10 == 4 { -900_000 } else { 0 }, second), exact);
        }
    }
}
