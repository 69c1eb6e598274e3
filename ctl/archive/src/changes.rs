//! Extracts the changes of a range of keys from the archive, for `quoratectl history` and `undo`.
//!
//! A log entry does not record which keys it changed, because that depends on the state to which it was applied. The
//! entries are therefore replayed on top of a base snapshot. The resulting events are returned only after the hash of
//! the replayed state has matched the recorded hash.

use bytes::Bytes;
use prost::Message;
use quorate_proto::mvccpb::{self, event::EventType};
use quorate_proto::quorate::v1::{CommittedEntry, LogMark, RevisionAtTime, RevisionChanges};
use quorate_state::request::provenance::ChangeAuthor;
use quorate_state::{KeyRange, KeyValue, Machine};

use crate::error::{ArchiveError, damaged};
use crate::listing::ArchiveListing;
use crate::name::ArchiveObjectKind;
use crate::replay::{check_mark, check_version, command_of};
use crate::segment::{LogSegment, complete_after};
use crate::target::RestoreTarget;
use crate::time_search::JUMP_MIN_US;

/// The target number of events per page when reading the changes that a base snapshot contains. A page can be larger,
/// because it always ends with a complete revision.
const STORED_EVENTS_PER_PAGE: usize = 4_096;

/// The changes to read. Queries and pages are encoded as protobuf, so that another process can read the archive.
#[derive(Clone, PartialEq, Message)]
pub struct ChangeQuery {
    /// The name of the repository folder that holds the cluster's backups and log archive.
    #[prost(string, tag = "1")]
    pub history: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub range_end: Bytes,
    /// If this is 0, the result is a single page that describes the archive and has no changes.
    #[prost(int64, tag = "4")]
    pub first_revision: i64,
    #[prost(int64, tag = "5")]
    pub last_revision: i64,
    #[prost(bool, tag = "6")]
    pub with_values: bool,
    /// If the archive ends before this revision, the reader waits briefly for the archiver to store it.
    #[prost(int64, tag = "7")]
    pub awaited_revision: i64,
    /// A time, in Unix microseconds, that the reader resolves to a revision. It is used only if `first_revision` is 0.
    #[prost(uint64, tag = "8")]
    pub time_us: u64,
}

/// All changes in a range of revisions. Pages are in ascending order, and omit revisions that are missing from the
/// archive.
#[derive(Clone, PartialEq, Message)]
pub struct ChangePage {
    /// The first revision that the page covers, or 0 if it covers none.
    #[prost(int64, tag = "1")]
    pub first_revision: i64,
    /// The last revision that the page covers. If the page only describes the archive, this is the last archived
    /// revision.
    #[prost(int64, tag = "2")]
    pub last_revision: i64,
    #[prost(message, repeated, tag = "3")]
    pub revisions: Vec<RevisionChanges>,
    #[prost(string, repeated, tag = "4")]
    pub warnings: Vec<String>,
    #[prost(message, optional, tag = "5")]
    pub at_time: Option<RevisionAtTime>,
    /// The repository folders that hold this dataset's backups from before it was restored, newest first. This is set
    /// only in a page that describes the archive.
    #[prost(string, repeated, tag = "6")]
    pub earlier_histories: Vec<String>,
}

impl ArchiveListing {
    /// Returns, in ascending order, the revisions from which a replay can start in order to supply the changes in
    /// `first..=last`. The list begins with `first - 1`. The other revisions are those of base snapshots, from which a
    /// replay can continue after a gap. The list can end with one base beyond `last`, because that base contains the
    /// earlier changes that the cluster had not compacted.
    pub fn change_starts(&self, first: i64, last: i64) -> Vec<i64> {
        let bases = self.names.iter().filter(|name| name.kind == ArchiveObjectKind::Base);
        let mut starts: Vec<i64> = bases.map(|base| base.revision).filter(|revision| *revision >= first).collect();
        starts.push(first - 1);
        starts.sort_unstable();
        starts.dedup();
        starts.truncate(starts.partition_point(|start| *start < last) + 1);
        starts
    }

    /// Returns the last revision that a replay from `start` may report. If the cluster's volumes were rolled back, a
    /// newer restore window reuses the same revision numbers for different changes. The newer window then takes
    /// precedence.
    pub fn superseded_after(&self, start: i64) -> i64 {
        let windows = self.windows();
        let newer = windows.iter().rev().take_while(|window| !window.contains(RestoreTarget::Revision(start)));
        newer.map(|window| window.from_revision).min().unwrap_or(i64::MAX)
    }
}

/// A replay that reports the changes of a range of keys.
#[derive(Debug)]
pub struct ChangeReplay {
    machine: Machine,
    keys: KeyRange,
    with_values: bool,
    /// The first revision that has not been reported.
    next: i64,
    last: i64,
    /// All entries that have not been applied yet were acknowledged at or after this time.
    complete_us: u64,
    /// The time of the last reported revision.
    applied_us: u64,
    /// The warnings for the next page.
    warnings: Vec<String>,
}

impl ChangeReplay {
    /// Starts a replay from a base snapshot. `machine` is the state in that snapshot, and `mark` records its log
    /// position and time.
    pub fn new(machine: Machine, mark: &LogMark, query: &ChangeQuery) -> ChangeReplay {
        ChangeReplay {
            machine,
            keys: KeyRange::new(query.key.clone(), query.range_end.clone()),
            with_values: query.with_values,
            next: query.first_revision,
            last: query.last_revision,
            complete_us: mark.complete_us,
            applied_us: 0,
            warnings: Vec::new(),
        }
    }

    pub fn is_done(&self) -> bool {
        self.next > self.last
    }

    /// Returns the next page of the changes that are stored in the base snapshot's MVCC history. The times and users of
    /// these changes are unknown.
    pub fn next_stored(&mut self) -> Option<ChangePage> {
        let view = self.machine.view();
        // Start after the compaction revision. The values that this revision overwrote are gone, so its changes cannot
        // be undone.
        self.next = self.next.max(view.compact_revision() + 1);
        if self.next > self.last.min(view.revision()) {
            return None;
        }
        let found = view.events(&self.keys, self.next, STORED_EVENTS_PER_PAGE).ok()?;
        let revisions = found.events.chunk_by(|a, b| a.revision() == b.revision()).map(|events| {
            let revision = events[0].revision();
            let previous = |key: &[u8]| view.get_at(key, revision - 1).ok().flatten();
            let events = events.iter().map(|event| self.wire_event(&event.kv, previous(event.kv.key()))).collect();
            RevisionChanges { revision, events, ..RevisionChanges::default() }
        });
        let revisions = revisions.collect();
        self.page_until(found.next_revision - 1, revisions)
    }

    /// Applies a segment that has passed `LogSegment::check`, and returns its changes. Segments must be pushed in order
    /// of their first index.
    ///
    /// # Errors
    /// Fails if the segment leaves a gap or does not produce the recorded state.
    pub fn push(&mut self, segment: &LogSegment) -> Result<Option<ChangePage>, ArchiveError> {
        let applied = self.machine.applied_index();
        if segment.start.index > applied {
            return Err(ArchiveError::Gap { revision: self.machine.revision() });
        }
        let mut entries = segment.entries.iter().filter(|entry| entry.index > applied).peekable();
        let mut revisions = Vec::new();
        for mark in segment.all_marks().filter(|mark| mark.index >= applied) {
            while let Some(entry) = entries.next_if(|entry| entry.index <= mark.index) {
                revisions.extend(self.apply(entry, mark)?);
            }
            check_mark(&self.machine, mark)?;
            self.complete_us = if mark.index == applied {
                self.complete_us.max(mark.complete_us)
            } else {
                complete_after(self.complete_us, mark)
            };
        }
        Ok(self.page_until(self.machine.revision(), revisions))
    }

    /// Applies one entry and returns its changes to the selected keys. `mark` is the first log mark at or after the
    /// entry.
    fn apply(&mut self, entry: &CommittedEntry, mark: &LogMark) -> Result<Option<RevisionChanges>, ArchiveError> {
        if entry.term < self.machine.overview().applied_term() {
            return Err(damaged(format!("the term decreases at log entry {}", entry.index)));
        }
        let command = command_of(entry)?;
        let author = command.as_ref().map(|command| ChangeAuthor::of(command, self.machine.catalog()));
        let applied = self.machine.apply(entry.index, entry.term, command.as_ref());
        check_version(&self.machine)?;
        let Some(author) = author.filter(|_| applied.revision >= self.next) else { return Ok(None) };
        let events = applied.events.into_iter().filter(|event| self.keys.contains(event.kv.key()));
        let events: Vec<_> = events.map(|event| self.wire_event(&event.kv, event.replaced)).collect();
        Ok((!events.is_empty()).then(|| RevisionChanges {
            revision: applied.revision,
            earliest_us: self.complete_us.min(mark.committed_us),
            applied_us: self.ordered_time(applied.revision, mark.committed_us),
            cause: author.cause as i32,
            user: Bytes::copy_from_slice(&author.user),
            events,
        }))
    }

    /// Keeps the reported times in order. After a jump it warns instead, because all later times would be wrong.
    fn ordered_time(&mut self, revision: i64, time_us: u64) -> u64 {
        let setback_us = self.applied_us.saturating_sub(time_us);
        if setback_us > JUMP_MIN_US {
            self.warnings.push(format!(
                "the archive's clock stepped back by {}s before revision {revision}: select changes by revision",
                setback_us / 1_000_000
            ));
            self.applied_us = 0;
        }
        self.applied_us = self.applied_us.max(time_us);
        self.applied_us
    }

    fn page_until(&mut self, revision: i64, mut revisions: Vec<RevisionChanges>) -> Option<ChangePage> {
        let (first_revision, last_revision) = (self.next, revision.min(self.last));
        if last_revision < first_revision {
            return None;
        }
        self.next = last_revision + 1;
        revisions.retain(|changes| changes.revision <= last_revision);
        let warnings = std::mem::take(&mut self.warnings);
        Some(ChangePage { first_revision, last_revision, revisions, warnings, ..ChangePage::default() })
    }

    fn wire_event(&self, version: &KeyValue, previous: Option<KeyValue>) -> mvccpb::Event {
        let wire = |kv: &KeyValue| mvccpb::KeyValue {
            key: kv.copy_key(),
            value: if self.with_values { kv.shared_value() } else { Bytes::new() },
            create_revision: kv.create_revision(),
            mod_revision: kv.mod_revision(),
            version: kv.version(),
            lease: kv.lease(),
        };
        let kind = if version.is_tombstone() { EventType::Delete } else { EventType::Put };
        let prev_kv = previous.as_ref().filter(|_| self.with_values).map(wire);
        mvccpb::Event { r#type: kind.into(), kv: Some(wire(version)), prev_kv }
    }
}
