//! Collects the entries of a damaged log in runs. A run is a sequence of entries that are known to have been
//! consecutive in the log.
//!
//! A new run starts wherever damage may hide an entry, because the entries before and after the damage may belong to
//! different leaders' logs. The last run always holds the end of the original, undamaged log. If that run starts at or
//! before the checkpoint, no entry is lost.

use quorate_raft::types::{Entry, Index, LogPosition, Payload, SnapshotMeta};

use super::LogLoss;
use crate::format::StoredRecord;

pub(super) struct Runs {
    checkpoint: LogPosition,
    earlier: Vec<Vec<Entry>>,
    current: Vec<Entry>,
    /// While `current` is empty, this is the index that the next entry will have, or `None` if damage makes it unknown.
    next_index: Option<Index>,
    mark: SnapshotMeta,
    follows_damage: bool,
    /// Whether an entry with the first index after the checkpoint directly followed damaged data. That data may have
    /// held a snapshot mark that discarded the earlier entries.
    resumes_after_damage: bool,
}

impl Runs {
    pub(super) fn new(checkpoint: LogPosition) -> Runs {
        Runs {
            checkpoint,
            earlier: Vec::new(),
            current: Vec::new(),
            next_index: Some(1),
            mark: SnapshotMeta::default(),
            follows_damage: false,
            resumes_after_damage: false,
        }
    }

    /// Replays a record of an intact batch. Entries that a snapshot mark record covers are still kept, because the only
    /// readable checkpoint may be older than that snapshot.
    pub(super) fn replay(&mut self, record: StoredRecord) {
        match record {
            StoredRecord::HardState(_) => {}
            StoredRecord::Append(entries) => entries.into_iter().for_each(|entry| self.append(entry)),
            StoredRecord::TruncateTo(index) => self.truncate(index),
            StoredRecord::Mark { meta, keeps } => {
                if !keeps {
                    self.supersede(&meta);
                }
                self.mark = meta;
            }
        }
    }

    /// Drops the entries that cannot belong to the same log as `snapshot`, which replaced the whole log: those after
    /// it, and the entry at its index if that has another term.
    fn supersede(&mut self, snapshot: &SnapshotMeta) {
        let logged = self.earlier.iter().chain([&self.current]).find_map(|run| term_at(run, snapshot.index));
        let conflicts = logged.is_some_and(|term| term != snapshot.term);
        self.truncate(snapshot.index - u64::from(conflicts));
        if term_at(&self.current, snapshot.index).is_none() {
            self.interrupt(Some(snapshot.index + 1));
        }
    }

    /// Records that the damaged data at this point may have held a truncation or a snapshot mark.
    pub(super) fn note_damage(&mut self) {
        self.follows_damage = true;
    }

    pub(super) fn append_after_damage(&mut self, entry: Entry) {
        self.note_damage();
        self.append(entry);
    }

    /// Whether the current run has an entry of the same term directly before `entry`. One leader created both, so they
    /// belong to the same log whatever was written between them.
    pub(super) fn has_predecessor_in_term(&self, entry: &Entry) -> bool {
        term_at(&self.current, entry.index - 1) == Some(entry.term)
    }

    fn append(&mut self, mut entry: Entry) {
        self.truncate(entry.index - 1);
        if self.current.last().is_some_and(|last| last.index + 1 != entry.index) {
            self.interrupt(None);
        }
        if entry.index <= self.checkpoint.index {
            // Only the entry's position is needed, so drop its payload to bound memory use.
            entry.payload = Payload::Noop;
        } else if entry.index == self.checkpoint.index + 1 {
            self.resumes_after_damage |= self.follows_damage && entry.term >= self.checkpoint.term;
        }
        self.follows_damage = false;
        self.current.push(entry);
    }

    /// Drops the entries above `index`.
    pub(super) fn truncate(&mut self, index: Index) {
        for run in self.earlier.iter_mut().chain([&mut self.current]) {
            if run.last().is_some_and(|last| last.index > index) {
                run.truncate(run.partition_point(|entry| entry.index <= index));
            }
        }
        self.next_index = Some(index + 1);
    }

    /// Ends the current run of consecutive entries. `next_index` is the index at which the log continues, if it is
    /// known.
    pub(super) fn interrupt(&mut self, next_index: Option<Index>) {
        self.earlier.push(std::mem::take(&mut self.current));
        self.next_index = next_index;
    }

    /// Records that the log had no entry above `index` at this point. If the checkpoint covers that index, an earlier
    /// gap hides no entry that is needed. Otherwise the end stays unknown, because the gap may hide entries that
    /// replaced those of the earlier runs.
    pub(super) fn limit_last_index(&mut self, index: Index) {
        if self.last_index().is_none() && index <= self.checkpoint.index {
            self.truncate(index);
        }
    }

    /// Records that `index` was the log's last index at this point. If the scan arrived at another index, a segment is
    /// missing or damage has hidden a record.
    pub(super) fn confirm_last_index(&mut self, index: Index) {
        match self.last_index() {
            Some(last) if last < index => self.interrupt(Some(index + 1)),
            Some(_) if self.follows_damage => self.truncate(index),
            _ => self.limit_last_index(index),
        }
    }

    pub(super) fn last_index(&self) -> Option<Index> {
        let last = self.current.last().map(|entry| entry.index).or(self.next_index.map(|next| next - 1));
        last.map(|last| last.max(self.mark.index))
    }

    /// Whether the checkpoint and the current run of consecutive entries together contain the whole log.
    pub(super) fn is_complete(&self) -> bool {
        let covered = self.checkpoint.index;
        let joined =
            self.current.last().filter(|_| self.current[0].index <= covered + 1).map_or(0, |entry| entry.index);
        self.last_index().is_some_and(|last| last <= covered.max(joined))
    }

    /// Returns three values: a snapshot description, the entries that follow the checkpoint, and any loss. The snapshot
    /// description has the checkpoint's log position and the Raft configuration from the last snapshot mark record.
    pub(super) fn finish(mut self) -> (SnapshotMeta, Vec<Entry>, Option<LogLoss>) {
        let LogPosition { index: covered, term } = self.checkpoint;
        let (is_complete, last_index) = (self.is_complete(), self.last_index());
        let mut runs = if is_complete { Vec::new() } else { self.earlier };
        runs.push(std::mem::take(&mut self.current));
        let joining = runs.iter().rposition(|run| term_at(run, covered + 1).is_some());
        let mut entries = joining.map(|position| runs.remove(position)).unwrap_or_default();
        // Discard the entries if the log has another term at the checkpoint's index, or a lower term after it. The
        // checkpoint is then a snapshot from the leader, which supersedes this log.
        let conflicts = term_at(&entries, covered).is_some_and(|logged| logged != term) && !self.resumes_after_damage;
        if conflicts || term_at(&entries, covered + 1).is_some_and(|logged| logged < term) {
            entries.clear();
        }
        entries.retain(|entry| entry.index > covered);
        // Each segment repeats the newest mark, which shows whether damage has hidden a snapshot that replaced the log.
        let is_superseded = term_at(&entries, self.mark.index).is_some_and(|logged| logged != self.mark.term);
        if is_superseded {
            entries.retain(|entry| entry.index < self.mark.index);
        }
        let first_index = covered + entries.len() as u64 + 1;
        let loss = (!is_complete || is_superseded).then(|| LogLoss {
            first_index,
            // The gap may hide entries that replaced the salvaged ones, even if the log does not extend beyond them.
            last_index: last_index.filter(|last| *last >= first_index),
            readable: runs.into_iter().flatten().filter(|entry| entry.index >= first_index).collect(),
            may_be_torn_write: false,
        });
        (SnapshotMeta { index: covered, term, ..self.mark }, entries, loss)
    }
}

fn term_at(run: &[Entry], index: Index) -> Option<u64> {
    let position = index.checked_sub(run.first()?.index)?;
    run.get(usize::try_from(position).ok()?).map(|entry| entry.term)
}
