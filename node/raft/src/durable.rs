//! Tracks which log writes have completed, and the index up to which the log is therefore durable.
//!
//! Writes complete in the order of their sequence numbers. A completion identifies its write by sequence number and not
//! by log index. A write that was issued before a truncation therefore never marks the replacement entries as durable.

use std::collections::VecDeque;

use crate::types::{Index, WriteSeq};

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Durable {
    issued: WriteSeq,
    written: WriteSeq,
    /// The sequence number of the last write of the term and vote.
    hard: WriteSeq,
    index: Index,
    /// Appends that are not durable yet. Their sequence numbers and indexes never decrease.
    pending: VecDeque<Pending>,
    /// The size of all pending appends, including truncated entries, which still occupy memory.
    pending_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Pending {
    seq: WriteSeq,
    /// The index up to which the log is durable once this write completes.
    last: Index,
    bytes: usize,
}

impl Durable {
    /// Creates the tracker after a restart, when all recovered entries are durable.
    pub(crate) fn recovered(last_index: Index) -> Durable {
        Durable {
            issued: WriteSeq(0),
            written: WriteSeq(0),
            hard: WriteSeq(0),
            index: last_index,
            pending: VecDeque::new(),
            pending_bytes: 0,
        }
    }

    /// The index up to which the log is durable.
    pub(crate) fn index(&self) -> Index {
        self.index
    }

    pub(crate) fn next(&mut self) -> WriteSeq {
        self.issued = WriteSeq(self.issued.0 + 1);
        self.issued
    }

    pub(crate) fn hard_state(&mut self) -> WriteSeq {
        self.hard = self.next();
        self.hard
    }

    /// Whether the newest term and vote are on disk.
    pub(crate) fn is_hard_state_written(&self) -> bool {
        self.hard <= self.written
    }

    /// Bytes of entries that wait for the disk.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    pub(crate) fn append(&mut self, last: Index, bytes: usize) -> WriteSeq {
        let seq = self.next();
        self.pending.push_back(Pending { seq, last, bytes });
        self.pending_bytes += bytes;
        seq
    }

    pub(crate) fn truncate(&mut self, to: Index) -> WriteSeq {
        self.cap(to);
        self.next()
    }

    /// Ensures that no write issued so far marks the log as durable beyond index `to`.
    fn cap(&mut self, to: Index) {
        self.index = self.index.min(to);
        for pending in &mut self.pending {
            pending.last = pending.last.min(to);
        }
    }

    /// Records a write that replaces the log with a snapshot at `index`, and returns the write's sequence number.
    pub(crate) fn replace(&mut self, index: Index) -> WriteSeq {
        self.cap(0);
        self.append(index, 0)
    }

    /// Records that all writes up to `upto` are durable. Returns false if that was already known.
    pub(crate) fn written(&mut self, upto: WriteSeq) -> bool {
        assert!(upto <= self.issued, "only an issued write can complete");
        if upto <= self.written {
            return false;
        }
        self.written = upto;
        while let Some(pending) = self.pending.front().copied().filter(|pending| pending.seq <= upto) {
            self.index = pending.last;
            self.pending_bytes -= pending.bytes;
            self.pending.pop_front();
        }
        true
    }

    /// Whether no write is waiting for the disk.
    pub(crate) fn is_quiet(&self) -> bool {
        self.written == self.issued
    }

    /// Returns the write that an acknowledgement of `index` must wait for, or `None` if it need not wait. Once that
    /// write completes, both the entries up to `index` and the current term are durable.
    pub(crate) fn promise(&self, index: Index) -> Option<WriteSeq> {
        let log = if index <= self.index {
            WriteSeq(0)
        } else {
            let at = self.pending.partition_point(|pending| pending.last < index);
            self.pending.get(at).expect("every non-durable entry has a pending write").seq
        };
        Some(log.max(self.hard)).filter(|seq| *seq > self.written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_write_issued_before_a_truncation_does_not_make_later_entries_durable() {
        let mut durable = Durable::recovered(3);
        let old = durable.append(6, 30);
        durable.truncate(4);
        let new = durable.append(6, 30);
        assert!(durable.written(old));
        assert_eq!(durable.index(), 4);
        assert_eq!(durable.promise(5), Some(new));
        assert_eq!(durable.promise(4), None);
        assert!(durable.written(new));
        assert_eq!(durable.index(), 6);
        assert!(!durable.written(old));
        assert_eq!(durable.index(), 6);
    }

    #[test]
    fn truncated_entries_count_as_pending_until_flushed() {
        let mut durable = Durable::recovered(3);
        let old = durable.append(6, 30);
        durable.truncate(4);
        let new = durable.append(5, 10);
        let mark = durable.replace(9);
        assert_eq!(durable.pending_bytes(), 40);
        assert!(durable.written(old));
        assert_eq!((durable.pending_bytes(), durable.index()), (10, 0));
        assert_eq!(durable.promise(9), Some(mark));
        assert!(durable.written(new));
        assert_eq!((durable.pending_bytes(), durable.index()), (0, 0));
    }

    #[test]
    fn an_acknowledgement_also_waits_until_the_term_is_durable() {
        let mut durable = Durable::recovered(9);
        let hard = durable.hard_state();
        assert_eq!(durable.promise(9), Some(hard));
        assert!(durable.written(hard));
        assert_eq!(durable.promise(9), None);
    }
}
