//! Records when recent entries were applied and which state they produced, for the log archive.
//!
//! The time and state hash at a log index form a log mark. Log marks are always recorded, so that an archiver that
//! reconnects late still learns when each write happened. The entries themselves are kept only while an archiver is
//! active. The Raft log is not enough for this, because under load it is truncated faster than an archiver can switch
//! to another member.
//!
//! Times are recorded as time since boot, and are returned as Unix time by the current setting of the wall clock.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use quorate_proto::quorate::v1::LogMark;
use quorate_raft::types::{Entry, Index, Time};
use quorate_state::request::provenance::{ChangeAuthor, TimeMark};

use super::timeline::RevisionTimeline;
use crate::system::clock_steps::ClockReading;

/// The maximum number of log marks that are kept. Each has the time and state hash at one index. Together they take 3
/// MiB.
const MARKS_MAX: usize = 1 << 16;
/// How long entries are kept after the last request of an archiver.
const RETAIN_US: u64 = 15 * 60 * 1_000_000;

pub(crate) fn unix_us() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
}

#[derive(Debug, Default)]
pub(crate) struct SharedJournal(Mutex<ApplyJournal>);

impl SharedJournal {
    /// Locks the journal, and updates its setting of the wall clock.
    pub(crate) fn lock(&self) -> MutexGuard<'_, ApplyJournal> {
        let mut journal = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        journal.timeline.clock.observe(&ClockReading::now());
        journal
    }

    /// Frees expired entries, and notices a step of the wall clock even if nothing is written.
    pub(crate) fn review(&self) {
        let expired = self.lock().take_expired(crate::system::clock::now());
        drop(expired);
    }

    /// This runs for every write, so it reads no clock.
    pub(super) fn record_author(&self, revision: i64, author: &ChangeAuthor) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).timeline.record_author(revision, author);
    }
}

#[derive(Debug, Default)]
pub(crate) struct ApplyJournal {
    marks: VecDeque<LogMark>,
    /// The retained entries in ascending index order. Installing a snapshot leaves a gap.
    entries: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
    retain_until_us: u64,
    pub timeline: RevisionTimeline,
}

fn memory_of(entry: &Entry) -> usize {
    entry.size_bytes() + size_of::<Entry>()
}

impl ApplyJournal {
    pub(crate) fn retain_entries(&mut self, now: Time, bytes_max: usize) {
        (self.retain_until_us, self.bytes_max) = (now.0 + RETAIN_US, bytes_max);
    }

    /// Removes the entries if no archiver is active. Freeing them is slow, so the caller does that without the lock.
    fn take_expired(&mut self, now: Time) -> VecDeque<Entry> {
        if now.0 < self.retain_until_us {
            return VecDeque::new();
        }
        self.bytes = 0;
        std::mem::take(&mut self.entries)
    }

    /// Must be called before `entries` are applied, and retains them if an archiver is active. `applied` is the current
    /// applied index, and `complete_us` is the last time at which the state at that index was known to be current.
    pub(super) fn begin(&mut self, now: Time, applied: Index, complete_us: u64, entries: &[Entry]) {
        if let Some(last) = self.marks.back_mut().filter(|last| last.index == applied) {
            last.complete_us = complete_us;
            self.timeline.confirm(complete_us);
        }
        if now.0 >= self.retain_until_us {
            return;
        }
        for entry in entries.iter().filter(|entry| entry.index > applied) {
            self.bytes += memory_of(entry);
            self.entries.push_back(entry.clone());
        }
        while let Some(oldest) = self.entries.pop_front_if(|_| self.bytes > self.bytes_max) {
            self.bytes -= memory_of(&oldest);
        }
    }

    pub(super) fn finish(&mut self, mark: LogMark) {
        // Allocate the whole table at once, as the timeline does.
        self.marks.reserve_exact(MARKS_MAX - self.marks.len());
        if self.marks.len() == MARKS_MAX {
            self.marks.pop_front();
        }
        self.marks.push_back(mark);
        let LogMark { revision, committed_us, complete_us, .. } = mark;
        self.timeline.record_time(TimeMark { revision, applied_us: committed_us, complete_us });
    }

    pub(crate) fn marks(&self, first: Index, last: Index) -> Vec<LogMark> {
        let start = self.marks.partition_point(|mark| mark.index < first);
        let clock = self.timeline.setting();
        let in_unix_time = |mark: &LogMark| LogMark {
            committed_us: clock.unix_us(mark.committed_us),
            complete_us: clock.unix_us(mark.complete_us),
            ..*mark
        };
        self.marks.range(start..).take_while(|mark| mark.index <= last).map(in_unix_time).collect()
    }

    /// Returns how far the wall clock has stepped since the entry after `index` was applied.
    pub(crate) fn step_after(&self, index: Index) -> i64 {
        let Some(mark) = self.marks.get(self.marks.partition_point(|mark| mark.index <= index)) else { return 0 };
        let then = self.timeline.clock.earlier().find(|setting| mark.committed_us < setting.to_us);
        then.map_or(0, |then| self.timeline.setting().offset_us - then.offset_us)
    }

    /// Returns consecutive entries from `first`, or none if the entry at `first` is not retained.
    pub(crate) fn entries(&self, first: Index, last: Index) -> Vec<Entry> {
        let kept = self.entries.range(self.entries.partition_point(|entry| entry.index < first)..);
        kept.zip(first..=last).map_while(|(entry, index)| (entry.index == index).then(|| entry.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::types::Payload;

    use super::*;

    fn entry(index: Index) -> Entry {
        Entry { term: 1, index, payload: Payload::Noop }
    }

    fn apply(journal: &mut ApplyJournal, now: u64, index: Index) {
        journal.begin(Time(now), index - 1, now, &[entry(index)]);
        journal.finish(LogMark { index, ..LogMark::default() });
    }

    #[test]
    fn the_journal_retains_entries_on_request_within_size_and_time_limits() {
        let mut journal = ApplyJournal::default();
        apply(&mut journal, 1, 1);
        assert_eq!(journal.entries(1, 9), []);
        journal.retain_entries(Time(1), 2 * memory_of(&entry(1)));
        (2..=4).for_each(|index| apply(&mut journal, 2, index));
        assert_eq!((journal.entries(2, 9), journal.entries(3, 9)), (vec![], vec![entry(3), entry(4)]));
        assert_eq!(journal.take_expired(Time(RETAIN_US)), []);
        (5..=70_000).for_each(|index| apply(&mut journal, 1 + RETAIN_US, index));
        assert_eq!(journal.take_expired(Time(1 + RETAIN_US)), [entry(3), entry(4)]);
        assert_eq!((journal.entries.len(), journal.marks.len()), (0, MARKS_MAX));
    }

    #[test]
    fn an_installed_snapshot_leaves_a_gap_in_the_journal() {
        let mut journal = ApplyJournal::default();
        journal.retain_entries(Time(0), usize::MAX);
        [(10, 1), (20, 2), (30, 8)].into_iter().for_each(|(now, index)| apply(&mut journal, now, index));
        assert_eq!(journal.entries(2, 8), [entry(2)]);
        assert_eq!(Vec::from_iter(journal.marks(1, 8).iter().map(|mark| mark.complete_us)), [20, 0, 0]);
    }
}
