//! Archive segments: consecutive committed log entries, with the log marks that record the revision, state hash and
//! time at some indexes.

use prost::Message;
use quorate_member::decode_proposal;
use quorate_proto::quorate::v1::{CommittedEntry, LogMark};
use quorate_state::Command;
use quorate_state::replica::ReplicaCommand;

use crate::error::{ArchiveError, damaged};
use crate::name::{ArchiveName, ArchiveObjectKind};

/// Times that are out of order by at most this much are not evidence of a step.
pub const CLOCK_TOLERANCE_US: u64 = 2_000_000;

/// The time until which the log is known to be complete at `mark`, if it was `known_us` at an earlier index. It
/// decreases only if the clock stepped back. Otherwise one time in the future would hide all later times.
pub(crate) fn complete_after(known_us: u64, mark: &LogMark) -> u64 {
    let latest_us = mark.committed_us.max(mark.complete_us);
    let has_stepped = mark.complete_us > 0 && latest_us.saturating_add(CLOCK_TOLERANCE_US) < known_us;
    if has_stepped { mark.complete_us } else { known_us.max(mark.complete_us) }
}

/// Consecutive log entries and their log marks. A stored segment ends with a mark, but a segment that is still being
/// received may have entries after its last mark.
#[derive(Clone, PartialEq, Message)]
pub struct LogSegment {
    /// The log mark of the state before the first entry.
    #[prost(message, required, tag = "1")]
    pub start: LogMark,
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<CommittedEntry>,
    #[prost(message, repeated, tag = "3")]
    pub marks: Vec<LogMark>,
    /// The furthest that a member's clock was ahead of the archiver's, or behind it. Times are by the archiver's clock.
    #[prost(sint64, tag = "4")]
    pub skew_us: i64,
    /// The largest forward step of the archiver's clock. Backward steps show in the marks.
    #[prost(sint64, tag = "5")]
    pub step_us: i64,
    /// While the archiver runs, it stores its next segment within this time. It is 0 before release 0.7.
    #[prost(uint64, tag = "6")]
    pub next_within_us: u64,
    /// Whether the archiver was stopped after this segment.
    #[prost(bool, tag = "7")]
    pub is_last: bool,
    /// Whether the archiver found the cluster in a later term than the start of this segment when it resumed the
    /// timeline. That is usual after a restart, but a copy of the cluster's volumes looks the same.
    #[prost(bool, tag = "8")]
    pub may_be_of_copy: bool,
}

impl LogSegment {
    pub fn after(start: LogMark) -> LogSegment {
        LogSegment { start, ..LogSegment::default() }
    }

    pub fn end(&self) -> LogMark {
        *self.marks.last().unwrap_or(&self.start)
    }

    pub fn name(&self, timeline: u64) -> ArchiveName {
        let LogMark { index, revision, complete_us, .. } = self.end();
        let kind = ArchiveObjectKind::Segment { after: self.start.index };
        ArchiveName { timeline, index, time_us: complete_us, revision, kind }
    }

    /// Whether any entry may change restorable data. Three kinds of entries do not count: the auditor's probe writes, a
    /// replica cluster's reports, and entries without a command.
    pub fn has_writes(&self) -> bool {
        let is_probe = |entry: &CommittedEntry| {
            decode_proposal(entry.proposal.clone()).is_some_and(|found| match found.command.as_on_primary() {
                Command::Replica(command) => {
                    matches!(**command, ReplicaCommand::Report { .. } | ReplicaCommand::Entry { .. })
                }
                command => matches!(command, Command::ConsistencyCheck { .. }),
            })
        };
        self.entries.iter().any(|entry| !entry.proposal.is_empty() && !is_probe(entry))
    }

    /// Appends entries and marks. Duplicates of existing entries and marks are accepted if they are identical.
    ///
    /// # Errors
    /// Fails if the entries or marks leave a gap or contradict the segment.
    pub fn extend(&mut self, entries: Vec<CommittedEntry>, marks: &[LogMark]) -> Result<(), ArchiveError> {
        let differs = |index| damaged(format!("two copies of log entry {index} differ"));
        for entry in entries.into_iter().filter(|entry| entry.index > self.start.index) {
            let position = usize::try_from(entry.index - self.start.index - 1).unwrap_or(usize::MAX);
            match self.entries.get(position) {
                Some(known) if *known == entry => {}
                Some(_) => return Err(differs(entry.index)),
                None if position == self.entries.len() => self.entries.push(entry),
                None => return Err(ArchiveError::Gap { revision: self.end().revision }),
            }
        }
        let last_index = self.entries.last().map_or(self.start.index, |entry| entry.index);
        for mark in marks {
            let end = self.marks.last_mut().unwrap_or(&mut self.start);
            if mark.index > last_index {
                return Err(ArchiveError::Gap { revision: end.revision });
            } else if mark.index > end.index {
                let complete_us = complete_after(end.complete_us, mark);
                self.marks.push(LogMark { complete_us, ..*mark });
            } else if mark.index == end.index {
                if (mark.term, mark.state_hash) != (end.term, end.state_hash) {
                    return Err(differs(mark.index));
                }
                end.complete_us = end.complete_us.max(mark.complete_us);
            }
        }
        Ok(())
    }

    /// Removes the entries and log marks up to the last mark within `bytes_max`, and returns them as a complete
    /// segment. A segment can end only at a mark, so the result always reaches the first one.
    pub fn seal(&mut self, bytes_max: usize) -> LogSegment {
        let (mut bytes, mut entries) = (0, self.entries.iter().peekable());
        let fits = |mark: &&LogMark| {
            while let Some(entry) = entries.next_if(|entry| entry.index <= mark.index) {
                bytes += prost::encoding::message::encoded_len(2, entry);
            }
            bytes += prost::encoding::message::encoded_len(3, *mark);
            bytes <= bytes_max
        };
        let count = self.marks.iter().take_while(fits).count().max(1).min(self.marks.len());
        let (marks, end) = (self.marks.split_off(count), self.end());
        let entries = self.entries.split_off(self.entries.partition_point(|entry| entry.index <= end.index));
        // The clock errors also apply to the marks that remain. A segment without entries is never read, so the next
        // segment must report its errors too.
        let (skew_us, step_us) = if count == 0 || !marks.is_empty() { (self.skew_us, self.step_us) } else { (0, 0) };
        std::mem::replace(self, LogSegment { entries, marks, skew_us, step_us, ..LogSegment::after(end) })
    }

    /// All log marks, beginning with `start`.
    pub fn all_marks(&self) -> impl Iterator<Item = &LogMark> {
        [&self.start].into_iter().chain(&self.marks)
    }

    /// Whether the two segments cannot be parts of the same log.
    pub fn contradicts(&self, other: &LogSegment) -> bool {
        let mut marks: Vec<_> = self.all_marks().chain(other.all_marks()).collect();
        marks.sort_by_key(|mark| mark.index);
        let follows = |a: &&LogMark, b: &&LogMark| {
            a.revision <= b.revision
                && a.term <= b.term
                && (a.index < b.index || (a.term, a.state_hash) == (b.term, b.state_hash))
        };
        let after = self.start.index.max(other.start.index);
        let [own, theirs] =
            [self, other].map(|segment| segment.entries.iter().filter(move |entry| entry.index > after));
        !marks.is_sorted_by(follows) || own.zip(theirs).any(|(a, b)| a != b)
    }

    /// Whether the state `mark` cannot be in the same log as this segment.
    pub fn excludes(&self, mark: LogMark) -> bool {
        self.contradicts(&LogSegment::after(mark))
            || self.entries.iter().any(|entry| entry.index == mark.index && entry.term != mark.term)
    }

    /// Checks a segment that was stored under `name`.
    ///
    /// # Errors
    /// Fails if the segment does not match its name, or if its contents are out of order.
    pub fn check(&self, name: &ArchiveName) -> Result<(), ArchiveError> {
        let indexes = (self.start.index..self.end().index).map(|index| index + 1);
        let is_valid = self.name(name.timeline) == *name
            && self.entries.iter().map(|entry| entry.index).eq(indexes)
            && self.all_marks().is_sorted_by(|a, b| a.index < b.index);
        is_valid.then_some(()).ok_or_else(|| damaged(format!("the contents of {name} do not match its name")))
    }
}
