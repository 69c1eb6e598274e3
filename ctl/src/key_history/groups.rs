//! Summarizes changes as the rows of `history`. This module does no I/O.
//!
//! Writes of the same kind by the same user are grouped into one row, even if other writes occur in between. A pause in
//! these writes starts a new row. A busy application therefore occupies only a few rows, and does not push a mass
//! deletion out of the list.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_client::Event;
use quorate_proto::quorate::v1::RevisionChanges;
use quorate_proto::quorate::v1::revision_changes::Cause;
use quorate_undo::UNCERTAINTY_MAX_US;

/// If two similar writes are further apart than this, the second write starts a new row.
const PAUSE_MAX_US: u64 = 2_000_000;
/// A write that changes at least this many keys is never grouped into one row with smaller writes.
pub(super) const BULK_KEYS: usize = 10;
/// A new write can be merged into a row only if the row is among this many most recent rows.
const OPEN_ROWS: usize = 256;

#[derive(Clone, PartialEq, Debug)]
pub(super) struct HistoryRow {
    pub revisions: RangeInclusive<i64>,
    pub writes: usize,
    /// The times of the first and the last write, in Unix microseconds.
    pub times_us: Option<(u64, u64)>,
    pub cause: Cause,
    pub user: Bytes,
    pub created: usize,
    pub updated: usize,
    pub deleted: usize,
    /// The longest common prefix of the keys.
    pub prefix: Bytes,
    /// Whether `prefix` is the only key.
    pub is_one_key: bool,
    /// Set if the row describes a single change with its value.
    pub event: Option<Box<Event>>,
    is_bulk: bool,
}

impl HistoryRow {
    fn of(changes: &RevisionChanges, events: &[Event]) -> HistoryRow {
        let versions = || events.iter().filter_map(|event| event.kv.as_ref());
        let is_timed =
            changes.applied_us > 0 && changes.applied_us.saturating_sub(changes.earliest_us) <= UNCERTAINTY_MAX_US;
        let mut row = HistoryRow {
            revisions: changes.revision..=changes.revision,
            writes: 1,
            times_us: is_timed.then_some((changes.applied_us, changes.applied_us)),
            cause: changes.cause(),
            user: changes.user.clone(),
            created: versions().filter(|kv| kv.version == 1).count(),
            updated: versions().filter(|kv| kv.version > 1).count(),
            deleted: versions().filter(|kv| kv.version == 0).count(),
            prefix: versions().next().map(|kv| kv.key.clone()).unwrap_or_default(),
            is_one_key: events.len() == 1,
            event: None,
            is_bulk: events.len() >= BULK_KEYS,
        };
        versions().for_each(|kv| row.shorten_prefix(&kv.key));
        row
    }

    fn shorten_prefix(&mut self, key: &[u8]) {
        self.prefix.truncate(self.prefix.iter().zip(key).take_while(|(a, b)| a == b).count());
    }

    pub fn has_puts(&self) -> bool {
        self.created + self.updated > 0
    }

    fn is_same_kind(&self, other: &HistoryRow) -> bool {
        let kind = |row: &HistoryRow| (row.cause, row.has_puts(), row.deleted > 0, row.is_bulk);
        kind(self) == kind(other) && self.user == other.user
    }

    fn extend(&mut self, next: &HistoryRow) {
        self.revisions = *self.revisions.start()..=*next.revisions.end();
        self.times_us = self.times_us.zip(next.times_us).map(|((first, _), (_, last))| (first, last));
        self.writes += next.writes;
        self.created += next.created;
        self.updated += next.updated;
        self.deleted += next.deleted;
        self.is_one_key &= next.is_one_key && self.prefix == next.prefix;
        self.shorten_prefix(&next.prefix);
    }
}

/// Builds the rows of `history` from revisions in ascending order, and keeps only the most recent rows.
#[derive(Debug)]
pub(super) struct HistoryRows {
    limit: usize,
    /// Whether there is one row per changed key instead of one per write or group of writes.
    lists_keys: bool,
    /// The most recent ungrouped rows. `single_count` counts all ungrouped rows, including those no longer kept.
    single: VecDeque<HistoryRow>,
    single_count: usize,
    /// The most recent groups, ordered by their last revision. `group_count` counts all groups, including those no
    /// longer kept.
    groups: VecDeque<HistoryRow>,
    group_count: usize,
    /// The group that deleted the most keys, not counting expired leases. On a tie, it is the latest group.
    pub largest_deletion: Option<HistoryRow>,
}

fn push_within(rows: &mut VecDeque<HistoryRow>, row: HistoryRow, limit: usize) {
    rows.push_back(row);
    if rows.len() > limit {
        rows.pop_front();
    }
}

impl HistoryRows {
    pub fn new(limit: usize, lists_keys: bool) -> HistoryRows {
        let (single, groups) = (VecDeque::new(), VecDeque::new());
        HistoryRows { limit, lists_keys, single, single_count: 0, groups, group_count: 0, largest_deletion: None }
    }

    pub fn add(&mut self, changes: &RevisionChanges) {
        let write = HistoryRow::of(changes, &changes.events);
        if self.lists_keys {
            self.single_count += changes.events.len();
            for event in &changes.events[changes.events.len().saturating_sub(self.limit)..] {
                let row = HistoryRow::of(changes, std::slice::from_ref(event));
                push_within(&mut self.single, HistoryRow { event: Some(Box::new(event.clone())), ..row }, self.limit);
            }
        } else {
            self.single_count += 1;
            push_within(&mut self.single, write.clone(), self.limit);
        }
        let group = match self.take_group_for(&write) {
            Some(mut group) => {
                group.extend(&write);
                group
            }
            None => {
                self.group_count += 1;
                write
            }
        };
        let largest = self.largest_deletion.as_ref().map_or(1, |row| row.deleted);
        if group.deleted >= largest && group.cause != Cause::LeaseExpired {
            self.largest_deletion = Some(group.clone());
        }
        push_within(&mut self.groups, group, self.limit.max(OPEN_ROWS));
    }

    /// Removes and returns the group that `write` should be added to, if there is one. If the times are unknown, only
    /// the latest group qualifies.
    fn take_group_for(&mut self, write: &HistoryRow) -> Option<HistoryRow> {
        let age = self.groups.iter().rev().take(OPEN_ROWS).position(|group| group.is_same_kind(write))?;
        let index = self.groups.len() - 1 - age;
        let continues = match (self.groups[index].times_us, write.times_us) {
            (Some((_, last)), Some((now, _))) => now.saturating_sub(last) <= PAUSE_MAX_US,
            (None, None) => age == 0,
            _ => false,
        };
        if continues { self.groups.remove(index) } else { None }
    }

    /// Returns the rows, newest first, and whether earlier rows were omitted. Writes are grouped only if their number
    /// exceeds the row limit. Grouped output always includes the largest deletion, as an extra row if necessary.
    pub fn newest_first(&self) -> (Vec<&HistoryRow>, bool) {
        if self.lists_keys || self.single_count <= self.limit {
            return (self.single.iter().rev().collect(), self.single_count > self.limit);
        }
        let mut rows: Vec<_> = self.groups.iter().rev().take(self.limit).collect();
        let omitted = self.largest_deletion.as_ref().filter(|largest| !rows.contains(largest));
        rows.extend(omitted);
        (rows, self.group_count > self.limit)
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::KeyValue;

    use super::*;

    /// Builds a write of `keys` at the time `revision` tenths of a second. With `version` 0, the write deletes the
    /// keys.
    fn write(
        revision: i64,
        user: &'static str,
        version: i64,
        keys: impl IntoIterator<Item = String>,
    ) -> RevisionChanges {
        let event = |key: String| Event {
            kv: Some(KeyValue { key: key.into(), version, ..KeyValue::default() }),
            ..Event::default()
        };
        let (time_us, events) = (revision.cast_unsigned() * 100_000, keys.into_iter().map(event).collect());
        RevisionChanges { revision, earliest_us: time_us, applied_us: time_us, user: user.into(), events, cause: 1 }
    }

    fn summary(rows: &HistoryRows) -> Vec<(RangeInclusive<i64>, usize, Bytes)> {
        rows.newest_first().0.iter().map(|row| (row.revisions.clone(), row.deleted, row.prefix.clone())).collect()
    }

    #[test]
    fn deletions_get_their_own_rows_when_surrounding_writes_are_grouped() {
        let mut rows = HistoryRows::new(5, false);
        for revision in 2..1_000 {
            rows.add(&match revision {
                100 => write(revision, "app", 0, (0..500).map(|n| format!("a/orders/{n}"))),
                200..300 if revision % 2 == 0 => write(revision, "script", 0, [format!("a/users/{revision}")]),
                _ => write(revision, "app", 1, [format!("a/log/{revision}")]),
            });
        }
        let expected =
            [(2..=999, 0, "a/log/".into()), (200..=298, 50, "a/users/2".into()), (100..=100, 500, "a/orders/".into())];
        assert_eq!(summary(&rows), expected);
    }

    #[test]
    fn the_largest_deletion_is_listed_even_if_it_falls_outside_the_row_limit() {
        let mut rows = HistoryRows::new(2, false);
        rows.add(&write(2, "app", 0, ["a/1".to_owned(), "a/2".to_owned()]));
        (1..=400).for_each(|pause| rows.add(&write(pause * 100, "app", 0, ["k".to_owned()])));
        assert_eq!(
            summary(&rows),
            [(40_000..=40_000, 1, "k".into()), (39_900..=39_900, 1, "k".into()), (2..=2, 2, "a/".into())]
        );
        assert!(rows.newest_first().1, "the result must report that rows were omitted");
    }

    #[test]
    fn writes_within_the_row_limit_are_not_grouped_and_imprecise_times_are_shown_as_unknown() {
        let mut rows = HistoryRows::new(2, false);
        rows.add(&write(2, "app", 1, ["k".to_owned()]));
        rows.add(&RevisionChanges { earliest_us: 0, ..write(300, "app", 2, ["k".to_owned()]) });
        assert_eq!(
            Vec::from_iter(rows.newest_first().0.iter().map(|row| row.times_us)),
            [None, Some((200_000, 200_000))]
        );
    }
}
