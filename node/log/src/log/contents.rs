//! In-memory indexes of the log: the term of each entry and the last index in each segment.

use std::collections::VecDeque;

use quorate_raft::types::{Entry, Index, LogPosition, Record, SnapshotMeta, Term};

/// The indexes and terms of the log's entries, used to validate appends.
#[derive(Clone, Debug, Default)]
pub(crate) struct TermIndex {
    mark: LogPosition,
    pub(super) last: Index,
    /// The log position of the first entry of each term, in ascending order.
    runs: Vec<LogPosition>,
}

impl TermIndex {
    pub(crate) fn new(mark: &SnapshotMeta, entries: &[Entry]) -> TermIndex {
        let mut terms = TermIndex { mark: mark.position(), last: mark.index, runs: Vec::new() };
        for entry in entries {
            terms.push(entry.position());
        }
        terms
    }

    fn push(&mut self, entry: LogPosition) {
        if self.runs.last().is_none_or(|run| run.term != entry.term) {
            self.runs.push(entry);
        }
        self.last = entry.index;
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.mark.index {
            return Some(self.mark.term);
        }
        if index < self.mark.index || index > self.last {
            return None;
        }
        self.runs.iter().rev().find(|run| run.index <= index).map(|run| run.term)
    }

    fn truncate(&mut self, to: Index) {
        self.last = self.last.min(to);
        while self.runs.last().is_some_and(|run| run.index > to) {
            self.runs.pop();
        }
    }

    /// Whether the log contains an entry with the snapshot's index and term. If it does, installing the snapshot keeps
    /// the later entries.
    pub(super) fn holds(&self, mark: &SnapshotMeta) -> bool {
        self.term_at(mark.index) == Some(mark.term)
    }

    fn set_mark(&mut self, mark: &SnapshotMeta, keeps: bool) {
        if !keeps {
            self.runs.clear();
            self.last = mark.index;
        }
        self.mark = mark.position();
        let behind = self.runs.iter().rposition(|run| run.index <= mark.index).unwrap_or(0);
        self.runs.drain(..behind);
    }

    /// Applies one record, or returns a description of why the record is invalid. Returns `Ok(false)` if the record is
    /// a snapshot mark (a record of a snapshot's position) that discards all entries.
    pub(super) fn apply(&mut self, record: &Record) -> Result<bool, String> {
        match record {
            Record::HardState(_) => {}
            Record::Append(entries) => {
                for entry in entries {
                    if entry.index != self.last + 1 {
                        return Err(format!("entry {} does not follow {}", entry.index, self.last));
                    }
                    self.push(entry.position());
                }
            }
            Record::TruncateTo(index) => {
                if *index < self.mark.index {
                    return Err(format!("truncation to {index} cuts below the mark {}", self.mark.index));
                }
                self.truncate(*index);
            }
            Record::SnapshotMark(meta) => {
                if meta.index < self.mark.index {
                    return Err(format!("mark {} is below the mark {}", meta.index, self.mark.index));
                }
                let keeps = self.holds(meta);
                self.set_mark(meta, keeps);
                return Ok(keeps);
            }
        }
        Ok(true)
    }
}

/// Tracks which segments contain live entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Segments {
    /// Each segment's ID and highest live entry index, oldest first. The last segment is the active one.
    items: VecDeque<(u64, Index)>,
}

impl Segments {
    pub(crate) fn open(&mut self, id: u64) {
        self.items.push_back((id, 0));
    }
    pub(crate) fn appended(&mut self, last: Index) {
        if let Some(active) = self.items.back_mut() {
            active.1 = last;
        }
    }
    pub(crate) fn truncated(&mut self, to: Index) {
        for item in &mut self.items {
            item.1 = item.1.min(to);
        }
    }
    pub(crate) fn cleared(&mut self) {
        self.truncated(0);
    }
    pub(super) fn count(&self) -> usize {
        self.items.len()
    }
    /// The IDs of all segments except the active one.
    pub(super) fn finished(&self) -> impl Iterator<Item = u64> {
        self.items.iter().rev().skip(1).map(|item| item.0)
    }
    pub(super) fn active(&self) -> u64 {
        self.items.back().map_or(0, |item| item.0)
    }
    /// Stops tracking the finished segments that have no entry after the snapshot index `mark`, and returns their IDs.
    pub(super) fn drop_behind(&mut self, mark: Index) -> Vec<u64> {
        let mut dropped = Vec::new();
        while self.items.len() > 1 && self.items[0].1 <= mark {
            dropped.extend(self.items.pop_front().map(|item| item.0));
        }
        dropped
    }
}
