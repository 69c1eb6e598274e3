//! The entries that a follower has read from the source but not yet applied to the replica.

use std::collections::VecDeque;

use quorate_proto::quorate::v1::{CommittedEntry, LogMark, ReplicaPosition};

use crate::failure::{FollowError, FollowReason, FollowReasonExt};

/// The follower stops reading when its buffer holds this many bytes.
const BUFFER_BYTES: usize = 128 << 20;
/// A batch ends with the entry that brings it to this size.
const BATCH_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct PendingLog {
    /// The replica's position in the source's log. The buffered entries follow this position without a gap.
    position: ReplicaPosition,
    entries: VecDeque<CommittedEntry>,
    /// The log marks from `position` to the last buffered entry, in ascending order. A mark records the source's data
    /// hash and commit time at one log entry.
    marks: VecDeque<LogMark>,
    bytes: usize,
    /// The last index whose data hash is known, and that hash.
    last_hash: (u64, u64),
}

#[derive(Debug)]
pub(crate) struct LogBatch {
    pub after: ReplicaPosition,
    pub entries: Vec<CommittedEntry>,
    /// The last log mark in the batch. The mark's data hash covers all earlier entries, so the replica needs no other
    /// mark.
    pub mark: Option<LogMark>,
}

fn memory_of(entry: &CommittedEntry) -> usize {
    entry.proposal.len() + size_of::<CommittedEntry>() + size_of::<LogMark>()
}

impl PendingLog {
    /// Creates an empty buffer. `data_hash` is the replica's data hash at `position`.
    pub fn after(position: ReplicaPosition, data_hash: u64) -> PendingLog {
        PendingLog {
            position,
            entries: VecDeque::new(),
            marks: VecDeque::new(),
            bytes: 0,
            last_hash: (position.index, data_hash),
        }
    }

    /// The position after which the follower reads next.
    pub fn end(&self) -> ReplicaPosition {
        self.entries.back().map_or(self.position, |entry| ReplicaPosition { index: entry.index, term: entry.term })
    }

    /// Like [`PendingLog::end`], with the data hash at that position, or 0 if it is unknown.
    pub fn end_mark(&self) -> LogMark {
        let (ReplicaPosition { index, term }, (hashed, hash)) = (self.end(), self.last_hash);
        LogMark { index, term, data_hash: if hashed == index { hash } else { 0 }, ..LogMark::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the buffer is full. A delayed follower can apply entries only up to a log mark, which records their
    /// commit time. The buffer therefore does not count as full until it contains a mark.
    pub fn is_full(&self) -> bool {
        self.bytes >= BUFFER_BYTES && self.marks.back().is_some_and(|mark| mark.index > self.position.index)
    }

    /// Appends the entries and log marks received from the source, skipping duplicates.
    pub fn push(&mut self, entries: Vec<CommittedEntry>, marks: &[LogMark]) -> Result<(), FollowError> {
        // A source whose volumes were rolled back can reach the same index and term with different entries. Compare the
        // data hashes so that those entries are never applied to the replica.
        let (index, hash) = self.last_hash;
        // An archiver of release 0.3 stores 0 in place of the hash.
        if hash != 0 && marks.iter().any(|mark| mark.index == index && ![0, hash].contains(&mark.data_hash)) {
            return Err(FollowReason::Diverged.error(format!("the source has different data at log entry {index}")));
        }
        for entry in entries {
            let end = self.end();
            if entry.index > end.index + 1 {
                return Err(FollowReason::LogGap.error(format!("the source did not send log entry {}", end.index + 1)));
            } else if entry.index == end.index && entry.term != end.term {
                return Err(FollowReason::Diverged
                    .error(format!("the source's log differs from the replica's at entry {}", end.index)));
            } else if entry.index > end.index {
                self.bytes += memory_of(&entry);
                self.entries.push_back(entry);
            }
        }
        let known = self.position.index..=self.end().index;
        for mark in marks.iter().filter(|mark| known.contains(&mark.index)) {
            match self.marks.back_mut() {
                Some(last) if last.index > mark.index => {}
                Some(last) if last.index == mark.index => {
                    last.committed_us = last.committed_us.min(mark.committed_us);
                    last.complete_us = last.complete_us.max(mark.complete_us);
                }
                _ => {
                    self.marks.push_back(*mark);
                    self.last_hash = (mark.index, mark.data_hash);
                }
            }
        }
        Ok(())
    }

    /// Returns the next batch of entries. If `committed_by_us` (a time in microseconds) is set, the batch contains only
    /// entries that are known to have been committed by that time.
    pub fn next_batch(&self, committed_by_us: Option<u64>) -> LogBatch {
        let last_mark = |count: usize| count.checked_sub(1).map(|last| self.marks[last]);
        let released = committed_by_us.map_or(u64::MAX, |time_us| {
            let is_due = |mark: &LogMark| mark.index == self.position.index || mark.committed_us <= time_us;
            last_mark(self.marks.partition_point(is_due)).map_or(0, |mark| mark.index)
        });
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in self.entries.iter().take_while(|entry| entry.index <= released) {
            bytes += memory_of(entry);
            entries.push(entry.clone());
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        let end = self.position.index + entries.len() as u64;
        LogBatch {
            after: self.position,
            entries,
            mark: last_mark(self.marks.partition_point(|mark| mark.index <= end)),
        }
    }

    /// Discards the first `count` entries, which the replica has accepted.
    pub fn acknowledge(&mut self, count: usize) {
        for entry in self.entries.drain(..count) {
            self.bytes -= memory_of(&entry);
            self.position = ReplicaPosition { index: entry.index, term: entry.term };
        }
        let applied = self.marks.partition_point(|mark| mark.index < self.position.index);
        self.marks.drain(..applied);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(indexes: std::ops::RangeInclusive<u64>, bytes: usize) -> Vec<CommittedEntry> {
        let proposal = bytes::Bytes::from(vec![0; bytes]);
        indexes.map(|index| CommittedEntry { index, term: 1, proposal: proposal.clone() }).collect()
    }

    fn mark(index: u64, time_us: u64) -> LogMark {
        LogMark { index, term: 1, committed_us: time_us, complete_us: time_us, ..LogMark::default() }
    }

    fn log() -> PendingLog {
        PendingLog::after(ReplicaPosition { index: 10, term: 1 }, 0)
    }

    /// Applies the next batch, and returns its length and the index of its mark.
    fn apply(log: &mut PendingLog, committed_by_us: Option<u64>) -> (usize, Option<u64>) {
        let batch = log.next_batch(committed_by_us);
        log.acknowledge(batch.entries.len());
        (batch.entries.len(), batch.mark.map(|mark| mark.index))
    }

    #[test]
    fn overlapping_entries_are_skipped_but_gaps_and_diverged_logs_are_errors() {
        let mut log = log();
        log.push(entries(5..=12, 1), &[mark(7, 1), LogMark { data_hash: 5, ..mark(12, 2) }]).unwrap();
        log.push(entries(11..=13, 1), &[mark(12, 3)]).unwrap();
        assert_eq!(log.push(entries(15..=15, 1), &[]).unwrap_err().reason, FollowReason::LogGap);
        let other = CommittedEntry { index: 13, term: 2, ..CommittedEntry::default() };
        assert_eq!(log.push(vec![other], &[]).unwrap_err().reason, FollowReason::Diverged);
        let rolled_back = log.push(entries(14..=14, 1), &[LogMark { data_hash: 7, ..mark(12, 4) }]);
        assert_eq!(rolled_back.unwrap_err().reason, FollowReason::Diverged);
        assert_eq!(apply(&mut log, None), (3, Some(12)));
    }

    #[test]
    fn a_delayed_replica_applies_an_entry_only_once_a_later_timestamp_mark_is_old_enough() {
        let mut log = log();
        log.push(entries(11..=15, 1), &[mark(12, 100), mark(14, 200)]).unwrap();
        // A member that has restarted reports the current time for an old entry.
        log.push(Vec::new(), &[mark(14, 900)]).unwrap();
        assert_eq!(apply(&mut log, Some(99)), (0, None));
        assert_eq!(apply(&mut log, Some(199)), (2, Some(12)));
        assert_eq!(apply(&mut log, Some(200)), (2, Some(14)));
        assert_eq!(apply(&mut log, Some(u64::MAX)), (0, Some(14)));
    }

    #[test]
    fn batches_and_the_buffer_of_pending_entries_are_bounded() {
        let mut log = log();
        log.push(entries(11..=266, BATCH_BYTES / 2), &[]).unwrap();
        assert!(
            !log.is_full(),
            "the buffer must not be full before a mark arrives, or a delayed follower could never drain it"
        );
        log.push(Vec::new(), &[mark(266, 1)]).unwrap();
        assert!(log.is_full());
        assert_eq!(apply(&mut log, None), (2, None));
        assert!(!log.is_full());
    }
}
