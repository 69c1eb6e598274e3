//! Tests that salvaging a damaged log either returns every entry after the checkpoint or reports exactly which entries
//! are lost.

use quorate_log::format::{BLOCK_BYTES, HEADER_BYTES};
use quorate_log::{Disk, FaultyDisk, Log, SalvagedLog, salvage_log};
use quorate_raft::types::{Entry, LogPosition, Record, WriteSeq};

use crate::{ID, Model, entry, hard, mark, models, names_of, options, script};

const FIRST_SEGMENT: &str = "wal-0000000000000001.seg";

fn write(batches: impl IntoIterator<Item = Vec<Record>>) -> (FaultyDisk, Log<FaultyDisk>) {
    let disk = FaultyDisk::new(1);
    let mut log = Log::create(disk.clone(), options(1), ID, mark(0, 0)).expect("the disk is empty");
    let mut numbers = (1..).map(WriteSeq);
    for batch in batches {
        let numbered: Vec<_> = batch.into_iter().map(|record| (numbers.next().expect("endless"), record)).collect();
        log.append(&numbered).expect("the disk has space");
    }
    (disk, log)
}

fn append(term: u64, indexes: impl Iterator<Item = u64>) -> Record {
    Record::Append(indexes.map(|index| entry(term, index, 20)).collect())
}

fn salvage(disk: &FaultyDisk, index: u64, term: u64) -> SalvagedLog {
    salvage_log(&mut disk.clone(), LogPosition { term, index }).expect("damage is not an error")
}

fn damage_entry(disk: &FaultyDisk, term: u64, index: u64) {
    let bytes = disk.medium(FIRST_SEGMENT).expect("the segment exists");
    let payload = [(index * 31 + term) as u8; 20];
    let offset = bytes.windows(payload.len()).position(|window| window == payload).expect("the entry has data");
    disk.rot(FIRST_SEGMENT, offset, 1);
}

fn indexes(entries: &[Entry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.index).collect()
}

/// Returns the offsets to corrupt: every header, the first records of each batch, and a sample of the other bytes.
fn offsets(bytes: &[u8]) -> impl Iterator<Item = usize> {
    let starts_structure = |offset: usize| bytes[offset / BLOCK_BYTES * BLOCK_BYTES] == b'Q';
    (0..bytes.len()).filter(move |offset| {
        let within = offset % BLOCK_BYTES;
        offset.is_multiple_of(997)
            || (starts_structure(*offset)
                && (within.is_multiple_of(41) || within >= HEADER_BYTES)
                && within < HEADER_BYTES + 72)
    })
}

fn check(found: &SalvagedLog, expected: &Model, place: &str) {
    assert_eq!(found.owner, ID, "{place}");
    let Some(loss) = &found.loss else { return assert_eq!(found.log.entries, expected.entries, "{place}") };
    assert!(expected.entries.starts_with(&found.log.entries), "{place}: an entry of another leader's log was returned");
    assert_eq!(loss.first_index, expected.mark.index + found.log.entries.len() as u64 + 1, "{place}");
    let last = expected.entries.last().map_or(expected.mark.index, |entry| entry.index);
    assert!(loss.last_index.is_none_or(|reported| reported == last), "{place}: {loss:?}");
}

#[test]
fn salvage_after_any_damaged_byte_returns_all_entries_or_reports_the_exact_loss() {
    let (mut complete, mut lossy) = (0, 0);
    for batches in [5, 9, 13, 15, 17] {
        let records =
            script().into_iter().take(batches).map(|batch| batch.into_iter().map(|(_, record)| record).collect());
        let ((disk, mut log), expected) = (write(records), models().swap_remove(batches));
        log.seal_tail().expect("the disk works");
        for name in names_of(&disk).iter().filter(|name| name.ends_with(".seg") || *name == "meta") {
            for offset in offsets(&disk.medium(name).expect("the file exists")) {
                disk.rot(name, offset, 1 << (offset % 8));
                let found = salvage(&disk, expected.mark.index, expected.mark.term);
                check(&found, &expected, &format!("{batches} batches, {name} at byte {offset}"));
                *if found.loss.is_some() { &mut lossy } else { &mut complete } += 1;
                disk.rot(name, offset, 1 << (offset % 8));
            }
        }
    }
    assert!(lossy > 50 && complete > lossy, "{complete} complete and {lossy} lossy results");
}

#[test]
fn a_damaged_entry_is_lost_only_if_it_follows_the_checkpoint() {
    let (disk, _log) = write([vec![append(1, 1..=6)], vec![append(1, 7..=9)]]);
    damage_entry(&disk, 1, 4);
    let covered = salvage(&disk, 4, 1);
    assert_eq!((indexes(&covered.log.entries), covered.loss, covered.damage.len()), (vec![5, 6, 7, 8, 9], None, 1));

    let found = salvage(&disk, 2, 1);
    let loss = found.loss.expect("entry 4 is needed");
    assert_eq!(indexes(&found.log.entries), [3]);
    assert_eq!((loss.first_index, loss.last_index, loss.may_be_torn_write), (4, Some(9), false));
    assert_eq!(indexes(&loss.readable), [5, 6, 7, 8, 9]);
}

#[test]
fn damage_to_the_last_batch_may_count_as_a_torn_write_only_until_the_batch_is_marked_durable() {
    for is_sealed in [false, true] {
        let (disk, mut log) = write([vec![append(1, 1..=3)], vec![append(1, 4..=5)]]);
        if is_sealed {
            log.seal_tail().expect("the disk works");
        }
        damage_entry(&disk, 1, 5);
        let loss = salvage(&disk, 0, 0).loss.expect("entry 5 is unreadable");
        assert_eq!((loss.first_index, loss.last_index, loss.may_be_torn_write), (5, Some(5), !is_sealed));
    }
}

#[test]
fn damage_to_both_of_the_last_two_batches_is_not_classified_as_a_torn_write() {
    let (disk, _log) = write([vec![append(1, 1..=3)], vec![append(1, 4..=5)]]);
    disk.rot(FIRST_SEGMENT, 2 * BLOCK_BYTES + HEADER_BYTES + 1, 1);
    disk.rot(FIRST_SEGMENT, 3 * BLOCK_BYTES, 1);
    let loss = salvage(&disk, 0, 0).loss.expect("the last batch is unreadable");
    assert_eq!((loss.first_index, loss.last_index, loss.may_be_torn_write), (4, None, false));
}

#[test]
fn salvage_does_not_join_entries_from_different_leaders_across_a_damaged_region() {
    let (disk, _log) =
        write([vec![append(1, 1..=5)], vec![Record::TruncateTo(3), append(2, 4..=5)], vec![append(2, 6..=6)]]);
    damage_entry(&disk, 2, 4);
    assert_eq!(indexes(&salvage(&disk, 0, 0).log.entries), [1, 2, 3]);
}

#[test]
fn entries_after_a_snapshot_survive_damage_to_the_snapshot_mark() {
    let (disk, _log) = write([vec![append(1, 1..=5)], vec![Record::SnapshotMark(mark(4, 2))], vec![append(2, 5..=6)]]);
    disk.rot(FIRST_SEGMENT, 3 * BLOCK_BYTES + HEADER_BYTES + 8, 1);
    let found = salvage(&disk, 4, 2);
    assert_eq!((found.log.entries, found.loss, found.damage.len()), (vec![entry(2, 5, 20), entry(2, 6, 20)], None, 1));
}

#[test]
fn salvage_from_an_older_checkpoint_recovers_entries_that_a_newer_snapshot_covered() {
    let (disk, _log) = write([vec![append(1, 1..=5)], vec![Record::SnapshotMark(mark(4, 1))]]);
    let found = salvage(&disk, 2, 1);
    assert_eq!((indexes(&found.log.entries), found.loss), (vec![3, 4, 5], None));
}

#[test]
fn salvage_reports_a_missing_last_segment_as_a_loss_of_unknown_size() {
    let (disk, mut log) = write((2..=6).map(|index| vec![Record::Append(vec![entry(1, index - 1, 30_000)])]));
    log.seal_tail().expect("the disk works");
    let last = names_of(&disk).into_iter().rfind(|name| name.ends_with(".seg")).expect("there are segments");
    disk.clone().remove(&last).expect("the segment exists");
    let loss = salvage(&disk, 0, 0).loss.expect("the last entry is missing");
    assert_eq!((loss.last_index, loss.may_be_torn_write), (None, false));
}

fn extend(log: &mut Log<FaultyDisk>, number: u64, record: Record) {
    log.append(&[(WriteSeq(number), record)]).expect("the disk has space");
}

/// Segment removals are not flushed, so a power loss can undo an earlier removal and keep a later one.
#[test]
fn a_gap_before_a_segment_without_entries_is_no_loss_only_if_the_checkpoint_is_known_to_cover_it() {
    // Segment 2 has entries 4 and 5. Segment 3 describes them unless a vote follows them in segment 2. The end of the
    // log is recorded after one of the numbered steps below, or never.
    for (has_vote, recorded_after, checkpoint, is_lost) in [
        (false, 0, 5, false),
        (false, 0, 4, true),
        (true, 0, 5, true),
        (true, 2, 5, true),
        (true, 4, 5, false),
        (true, 5, 5, false),
        (true, 6, 5, false),
        (true, 6, 4, true),
        (true, 6, 2, true),
    ] {
        let (mut disk, mut log) = write([vec![append(1, 1..=3)]]);
        for step in 2..=6 {
            match step {
                2 | 5 => log.finish_segment(step / 2).expect("the disk works"),
                3 => extend(&mut log, step, append(1, 4..=5)),
                4 if !has_vote => {}
                _ => extend(&mut log, step, hard(step, 1)),
            }
            if step == recorded_after {
                log.durable_end().write(&mut disk).expect("the disk works");
            }
        }
        disk.remove("wal-0000000000000002.seg").expect("the segment exists");
        let loss = salvage(&disk, checkpoint, 1).loss;
        assert_eq!(loss.is_some(), is_lost, "{has_vote} {recorded_after} {checkpoint}: {loss:?}");
    }
}

#[test]
fn replaced_entries_of_a_segment_that_reappeared_are_not_salvaged_after_a_torn_write() {
    let (mut disk, mut log) = write([vec![append(1, 1..=5)]]);
    log.finish_segment(1).expect("the disk works");
    extend(&mut log, 2, append(1, 6..=10));
    log.finish_segment(2).expect("the disk works");
    extend(&mut log, 3, Record::TruncateTo(3));
    extend(&mut log, 4, append(2, 4..=5));
    log.finish_segment(3).expect("the disk works");
    extend(&mut log, 5, Record::Append(vec![entry(2, 6, 10_000)]));
    disk.overwrite("wal-0000000000000004.seg", 2 * BLOCK_BYTES, &[0; BLOCK_BYTES]);
    for name in [FIRST_SEGMENT, "wal-0000000000000003.seg"] {
        disk.remove(name).expect("the segment exists");
    }
    assert_eq!(salvage(&disk, 5, 2).log.entries, []);
}

#[test]
fn a_misdirected_copy_of_an_earlier_batch_does_not_hide_later_entries() {
    let (mut disk, mut log) = write([vec![append(1, 1..=3)]]);
    log.finish_segment(1).expect("the disk works");
    log.durable_end().write(&mut disk).expect("the disk works");
    extend(&mut log, 2, append(1, 4..=5));
    let name = "wal-0000000000000002.seg";
    let bytes = disk.medium(name).expect("the segment exists");
    disk.overwrite(name, 3 * BLOCK_BYTES, &bytes[BLOCK_BYTES..2 * BLOCK_BYTES]);
    assert_eq!(indexes(&salvage(&disk, 3, 1).log.entries), [4, 5]);
}

#[test]
fn the_last_entry_of_a_lost_batch_is_not_taken_for_the_end_of_the_log() {
    let snapshot = vec![append(1, 4..=5), Record::SnapshotMark(mark(50, 2))];
    let (disk, _log) = write([vec![append(1, 1..=3)], vec![hard(2, 1)], snapshot, vec![hard(3, 1)]]);
    disk.overwrite(FIRST_SEGMENT, 3 * BLOCK_BYTES, &[0; 2 * BLOCK_BYTES]);
    assert!(salvage(&disk, 5, 1).loss.is_some_and(|loss| !loss.may_be_torn_write));
}

#[test]
fn entries_that_a_snapshot_superseded_do_not_replace_that_snapshot_if_it_is_unreadable() {
    let (disk, _log) = write([vec![append(1, 1..=10)], vec![Record::SnapshotMark(mark(5, 2))]]);
    let found = salvage(&disk, 2, 1);
    let loss = found.loss.expect("only the snapshot had entry 5 of term 2");
    assert_eq!((indexes(&found.log.entries), loss.first_index, loss.last_index), (vec![3, 4], 5, Some(5)));
}

#[test]
fn entries_that_a_snapshot_superseded_are_not_salvaged_after_a_torn_write() {
    let (mut disk, mut log) = write([vec![append(1, 1..=5)]]);
    log.finish_segment(1).expect("the disk works");
    extend(&mut log, 2, append(3, 6..=10));
    extend(&mut log, 3, Record::SnapshotMark(mark(5, 2)));
    extend(&mut log, 4, Record::Append(vec![entry(4, 6, 10_000)]));
    disk.overwrite("wal-0000000000000002.seg", 4 * BLOCK_BYTES, &[0; BLOCK_BYTES]);
    // Entry 5 in the first segment would show the conflict.
    disk.remove(FIRST_SEGMENT).expect("the segment exists");
    let found = salvage(&disk, 5, 2);
    assert_eq!((found.log.entries, found.loss.map(|loss| loss.may_be_torn_write)), (vec![], Some(true)));
}

#[test]
fn entries_after_a_damaged_snapshot_mark_survive_although_a_later_leader_replaced_the_first() {
    let (snapshot, replaced) = (vec![Record::SnapshotMark(mark(4, 2))], vec![Record::TruncateTo(4), append(3, 5..=8)]);
    let (disk, _log) = write([vec![append(1, 1..=5)], snapshot, vec![append(2, 5..=5)], replaced]);
    disk.rot(FIRST_SEGMENT, 3 * BLOCK_BYTES + HEADER_BYTES + 8, 1);
    let found = salvage(&disk, 4, 2);
    assert_eq!((indexes(&found.log.entries), found.loss), (vec![5, 6, 7, 8], None));
}

#[test]
fn a_later_copy_of_a_lost_snapshot_mark_keeps_the_logs_of_two_leaders_apart() {
    let (disk, mut log) =
        write([vec![append(1, 1..=5)], vec![Record::SnapshotMark(mark(3, 2))], vec![append(2, 4..=4)]]);
    log.finish_segment(1).expect("the disk works");
    disk.overwrite(FIRST_SEGMENT, 3 * BLOCK_BYTES, &[0; BLOCK_BYTES]);
    let found = salvage(&disk, 0, 0);
    let loss = found.loss.expect("only the snapshot had entry 3 of term 2");
    assert_eq!((indexes(&found.log.entries), loss.first_index, loss.last_index), (vec![1, 2], 3, Some(4)));
}

#[test]
fn a_missing_segment_is_a_loss_even_if_the_log_ends_within_the_entries_before_it() {
    let (mut disk, mut log) = write([vec![append(1, 1..=3)]]);
    log.finish_segment(1).expect("the disk works");
    extend(&mut log, 2, Record::TruncateTo(1));
    extend(&mut log, 3, append(2, 2..=3));
    log.finish_segment(2).expect("the disk works");
    extend(&mut log, 4, Record::TruncateTo(2));
    disk.remove("wal-0000000000000002.seg").expect("the segment exists");
    assert!(salvage(&disk, 0, 0).loss.is_some_and(|loss| !loss.may_be_torn_write));
}

#[test]
fn damage_in_a_batch_with_two_truncations_is_reported_as_a_loss() {
    let replaced = vec![Record::TruncateTo(2), append(2, 3..=6), Record::TruncateTo(4), append(3, 5..=6)];
    let (disk, mut log) = write([vec![append(1, 1..=6)], replaced]);
    log.seal_tail().expect("the disk works");
    damage_entry(&disk, 2, 3);
    for (index, term) in [(0, 0), (2, 1), (3, 2)] {
        assert!(salvage(&disk, index, term).loss.is_some_and(|loss| !loss.may_be_torn_write), "checkpoint {index}");
    }
}

#[test]
fn a_snapshot_without_a_mark_supersedes_the_log_although_the_conflicting_entry_is_damaged() {
    let (disk, _log) = write([vec![append(1, 1..=5)], vec![hard(2, 1)]]);
    damage_entry(&disk, 1, 4);
    let found = salvage(&disk, 4, 2);
    assert_eq!((found.log.entries, found.loss), (vec![], None));
}
