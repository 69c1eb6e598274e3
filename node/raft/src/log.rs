//! The in-memory log, from the last compaction onward.
//!
//! [`crate::durable`] tracks durability, and [`crate::node`] decides what is committed.
//!
//! The tail of the log stays in memory, so a leader never waits for a disk read on behalf of a
//! follower. A follower that needs older entries gets a snapshot.

use std::collections::VecDeque;

use crate::types::{Entry, Index, LogPosition, Term};

/// # Invariants
/// - entries are contiguous from the one after `base` on
/// - terms never decrease
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Log {
    /// The position of the last compacted entry, or `LogPosition::ZERO` if no entry has been compacted.
    base: LogPosition,
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl Log {
    /// An empty log whose next entry follows `base`.
    pub(crate) fn behind(base: LogPosition) -> Log {
        Log { base, entries: VecDeque::new(), bytes: 0 }
    }

    pub(crate) fn base_index(&self) -> Index {
        self.base.index
    }

    pub(crate) fn base(&self) -> LogPosition {
        self.base
    }

    pub(crate) fn last_index(&self) -> Index {
        self.base.index + self.entries.len() as u64
    }

    pub(crate) fn last_term(&self) -> Term {
        self.entries.back().map_or(self.base.term, |entry| entry.term)
    }

    pub(crate) fn last(&self) -> LogPosition {
        LogPosition { term: self.last_term(), index: self.last_index() }
    }

    /// The total size of the entries.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimates the size of `entries` entries from the average entry size.
    pub(crate) fn average_bytes(&self, entries: u64) -> u64 {
        entries.saturating_mul(self.bytes as u64) / (self.entries.len() as u64).max(1)
    }

    /// The term of the entry at `index`, which may be the last compacted entry.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    pub(crate) fn get(&self, index: Index) -> Option<&Entry> {
        let offset = index.checked_sub(self.base.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// The position of the entry at `index`, which may be the last compacted entry.
    pub(crate) fn position_at(&self, index: Index) -> Option<LogPosition> {
        self.term_at(index).map(|term| LogPosition { term, index })
    }

    pub(crate) fn holds(&self, position: LogPosition) -> bool {
        self.term_at(position.index) == Some(position.term)
    }

    /// Returns the last position in this log whose index and term are both at most those of `other`. A log that
    /// contains `other` cannot match this log beyond the returned position. Returns `None` if that position is
    /// compacted.
    pub(crate) fn find_conflict(&self, other: LogPosition) -> Option<LogPosition> {
        let index = other.index.min(self.last_index());
        let not_above = self.entries.partition_point(|entry| entry.term <= other.term) as u64;
        let found = index.min(self.base.index + not_above);
        let is_held = found > self.base.index || (index >= self.base.index && self.base.term <= other.term);
        if is_held { self.position_at(found) } else { None }
    }

    /// # Panics
    /// Panics if the entry does not directly follow the last entry of the log.
    pub(crate) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last_index() + 1, "entries are contiguous");
        assert!(entry.term >= self.last_term(), "terms never decrease along a log");
        self.bytes += entry.size_bytes();
        self.entries.push_back(entry);
    }

    /// Drops every entry above `index`.
    pub(crate) fn truncate_to(&mut self, index: Index) {
        assert!(index >= self.base.index, "compacted entries cannot be truncated");
        while self.last_index() > index {
            let entry = self.entries.pop_back().expect("an uncompacted index has an entry");
            self.bytes -= entry.size_bytes();
        }
    }

    /// Drops every entry at or below `index`.
    pub(crate) fn cut_to(&mut self, index: Index) {
        assert!(index <= self.last_index(), "compaction cannot go past the end of the log");
        while self.base.index < index {
            let entry = self.entries.pop_front().expect("an index within the log has an entry");
            self.bytes -= entry.size_bytes();
            self.base = entry.position();
        }
    }

    /// Copies as many of the entries in `from..=upto` as fit in `bytes_max`. The first entry is copied even if it does
    /// not fit.
    pub(crate) fn slice(&self, from: Index, upto: Index, bytes_max: usize) -> Vec<Entry> {
        assert!(from > self.base.index, "compacted entries cannot be read");
        let upto = upto.min(self.last_index());
        let mut entries = Vec::new();
        let mut bytes = 0;
        let start = usize::try_from(from - self.base.index - 1).expect("an in-memory offset fits in usize");
        let count =
            usize::try_from((upto + 1).saturating_sub(from)).expect("a count of in-memory entries fits in usize");
        for entry in self.entries.iter().skip(start).take(count) {
            bytes += entry.size_bytes();
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
            if entries.len() == crate::codec::APPEND_ENTRIES_MAX {
                break;
            }
        }
        entries
    }

    /// The entries in `from..=upto`.
    pub(crate) fn range(&self, from: Index, upto: Index) -> impl Iterator<Item = &Entry> {
        let start = usize::try_from((from.max(self.base.index + 1)) - self.base.index - 1).expect("an index in memory");
        let count =
            usize::try_from((upto + 1).saturating_sub(from.max(self.base.index + 1))).expect("a count in memory");
        self.entries.iter().skip(start).take(count)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Payload;

    fn at(term: Term, index: Index) -> LogPosition {
        LogPosition { term, index }
    }

    fn log(base: LogPosition, terms: &[Term]) -> Log {
        let mut log = Log::behind(base);
        for term in terms {
            log.push(Entry { term: *term, index: log.last_index() + 1, payload: Payload::Noop });
        }
        log
    }

    #[test]
    fn find_conflict_skips_whole_terms() {
        let log = log(at(2, 10), &[2, 3, 3, 5]); // 11..=14
        assert_eq!(log.find_conflict(at(4, 14)), Some(at(3, 13)));
        assert_eq!(log.find_conflict(at(9, 99)), Some(at(5, 14)));
        assert_eq!(log.find_conflict(at(5, 12)), Some(at(3, 12)));
        assert_eq!(log.find_conflict(at(2, 14)), Some(at(2, 11)));
        assert_eq!(log.find_conflict(at(2, 10)), Some(at(2, 10)));
        assert_eq!(log.find_conflict(at(1, 10)), None);
        assert_eq!(log.find_conflict(at(2, 9)), None);
    }

    #[test]
    fn compaction_and_truncation_update_the_log_size_in_bytes() {
        let mut log = log(LogPosition::ZERO, &[1, 1, 2, 3]);
        log.cut_to(2);
        log.truncate_to(3);
        assert_eq!((log.base_index(), log.last()), (2, at(2, 3)));
        assert_eq!(log.bytes(), 32);
        assert_eq!(log.term_at(2), Some(1));
        assert_eq!(log.term_at(1), None);
        log.truncate_to(2);
        assert_eq!((log.bytes(), log.last_term()), (0, 1));
    }

    #[test]
    fn a_slice_respects_the_byte_limit_but_has_at_least_one_entry() {
        let log = log(at(1, 5), &[1, 1, 1]);
        assert_eq!(log.slice(6, 8, 1).len(), 1);
        assert_eq!(log.slice(6, 8, 64).len(), 2);
        assert_eq!(log.slice(6, 7, 1000).len(), 2);
        assert_eq!(log.slice(9, 8, 1000).len(), 0);
    }
}
