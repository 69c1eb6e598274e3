//! Damage that could be mistaken for absence, and damage to an open log.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use quorate_log::faulty::Survival;
use quorate_log::format::MetaSlot;
use quorate_log::{Disk, END_NAME, FaultyDisk, Log, LogError, META_NAME, Repair, RepairStatus, salvage_log};
use quorate_raft::types::{LogPosition, Record, WriteSeq};

use crate::repair::scrub;
use crate::{ID, Model, entry, hard, mark, models, names_of, options, script};

const FIRST: &str = "wal-0000000000000001.seg";
const BLOCK: usize = 4096;

/// A log whose first segment has a vote in block 2, and the entries 1 to 5 in the next five blocks.
fn short_log() -> (FaultyDisk, Log<FaultyDisk>) {
    let disk = FaultyDisk::new(1);
    let mut log = Log::create(disk.clone(), options(1), ID, mark(0, 0)).unwrap();
    log.append(&[(WriteSeq(1), hard(1, 2))]).unwrap();
    for index in 1..=5 {
        log.append(&[(WriteSeq(1 + index), Record::Append(vec![entry(1, index, 100)]))]).unwrap();
    }
    (disk, log)
}

/// Asserts that the log cannot be opened, and that the attempt changes no file.
fn refusal(disk: &FaultyDisk) -> LogError {
    let contents = || names_of(disk).into_iter().map(|name| (disk.medium(&name), name)).collect::<Vec<_>>();
    let before = contents();
    let error = Log::open(disk.clone(), options(2), None).unwrap_err();
    assert!(contents() == before, "the refused start changed a file: {error}");
    error
}

#[test]
fn a_log_that_ends_before_its_recorded_end_is_refused() {
    let (mut disk, log) = short_log();
    log.durable_end().write(&mut disk).unwrap();
    disk.overwrite(FIRST, 6 * BLOCK, &[0; 2 * BLOCK]);
    assert!(matches!(refusal(&disk), LogError::Corrupt { .. }));
    let loss = salvage_log(&mut disk, LogPosition::default()).unwrap().loss.unwrap();
    assert_eq!((loss.first_index, loss.may_be_torn_write), (4, false));
}

#[test]
fn a_missing_segment_is_noticed_even_if_no_entry_follows_it() {
    let (mut disk, mut log) = short_log();
    log.finish_segment(1).unwrap();
    log.durable_end().write(&mut disk).unwrap();
    disk.remove(FIRST).unwrap();
    assert!(refusal(&disk).to_string().contains("entries 1 to 5"));
    assert_eq!(salvage_log(&mut disk, LogPosition::default()).unwrap().loss.unwrap().last_index, Some(5));
}

#[test]
fn a_missing_segment_is_noticed_even_if_the_record_precedes_the_rotation() {
    let (mut disk, mut log) = short_log();
    log.durable_end().write(&mut disk).unwrap();
    log.finish_segment(1).unwrap();
    disk.remove(FIRST).unwrap();
    assert!(refusal(&disk).to_string().contains("entries 1 to 5"));
}

#[test]
fn a_missing_segment_is_noticed_even_if_its_last_batch_had_no_entry() {
    for last in [hard(2, 2), Record::SnapshotMark(mark(2, 1)), Record::TruncateTo(4)] {
        let (mut disk, mut log) = short_log();
        log.append(&[(WriteSeq(7), last)]).unwrap();
        log.durable_end().write(&mut disk).unwrap();
        log.finish_segment(1).unwrap();
        log.append(&[(WriteSeq(8), hard(3, 2))]).unwrap();
        disk.remove(FIRST).unwrap();
        assert!(refusal(&disk).to_string().contains(&format!("to {} were in an earlier segment", log.last_index())));
        let loss = salvage_log(&mut disk, LogPosition::default()).unwrap().loss.unwrap();
        assert_eq!(loss.last_index, Some(log.last_index()));
    }
}

#[test]
fn an_outdated_or_damaged_record_never_refuses_an_intact_log() {
    for recorded_at in 0..script().len() {
        let mut disk = FaultyDisk::new(1);
        let mut log = Log::create(disk.clone(), options(1), ID, mark(0, 0)).unwrap();
        for (at, batch) in script().iter().enumerate() {
            log.append(batch).unwrap();
            log.do_background_work().unwrap();
            if at <= recorded_at {
                log.durable_end().write(&mut disk).unwrap();
            }
            for flipped in [0, 0x10] {
                let copy = disk.fork(1);
                copy.rot(END_NAME, 12 + at, flipped);
                assert!(Model::of(&Log::open(copy, options(2), None).unwrap().1) == models()[at + 1]);
            }
        }
    }
}

#[test]
fn a_log_without_its_meta_file_is_not_replaced_and_can_be_salvaged() {
    let (mut disk, _) = short_log();
    disk.remove(META_NAME).unwrap();
    assert!(matches!(refusal(&disk), LogError::LostMeta));
    assert!(matches!(Log::create(disk.clone(), options(2), ID, mark(0, 0)), Err(LogError::Exists)));
    let read = salvage_log(&mut disk, LogPosition::default()).unwrap();
    assert_eq!((read.log.entries.len(), read.loss), (5, None));
}

#[test]
fn a_lost_vote_is_refused_at_every_start() {
    let (disk, _) = short_log();
    disk.rot(META_NAME, 20, 1);
    disk.rot(FIRST, 7 * BLOCK + 140, 1);
    for _ in 0..2 {
        assert!(matches!(refusal(&disk), LogError::LostVote { .. }));
    }
}

#[test]
fn an_open_log_replaces_its_damaged_meta_file_and_active_segment() {
    let (disk, mut log) = short_log();
    disk.overwrite(META_NAME, 0, &[0; 2 * BLOCK]);
    disk.overwrite(FIRST, 5 * BLOCK, &[0; 3 * BLOCK]);
    assert_eq!(scrub(&disk, &log), [META_NAME, FIRST]);
    log.replace_meta().unwrap();
    log.finish_segment(1).unwrap();
    log.discard_covered(&mark(4, 1)).unwrap();
    assert_eq!(scrub(&disk, &log), [FIRST], "entry 5 is still needed");
    log.discard_covered(&mark(5, 1)).unwrap();
    // The Raft core does not know about that mark, and sets an earlier one.
    let later = [(WriteSeq(7), Record::SnapshotMark(mark(2, 1))), (WriteSeq(8), Record::Append(vec![entry(1, 6, 9)]))];
    log.append(&later).unwrap();
    disk.power_loss(Survival::Nothing);
    let (_, found) = Log::open(disk, options(2), None).unwrap();
    assert_eq!(
        (Record::HardState(found.hard), found.snapshot, found.entries),
        (hard(1, 2), mark(5, 1), vec![entry(1, 6, 9)])
    );
}

#[test]
fn a_vote_waits_for_space_if_the_meta_file_was_truncated() {
    for (len_bytes, is_late) in [(0, false), (0, true), (91, false), (91, true)] {
        let (disk, mut log) = short_log();
        disk.truncate(META_NAME, len_bytes);
        disk.set_capacity(Some(0));
        disk.refuse_late(is_late);
        let vote = [(WriteSeq(7), hard(2, 3))];
        assert!(matches!(log.append(&vote), Err(LogError::NoSpace { .. })), "{len_bytes} bytes, late: {is_late}");
        disk.set_capacity(None);
        log.append(&vote).unwrap();
        let slots = disk.medium(META_NAME).unwrap();
        let mut votes = slots.chunks(BLOCK).filter_map(MetaSlot::decode).map(|slot| Record::HardState(slot.hard));
        assert!(votes.any(|stored| stored == hard(2, 3)), "the retry makes the slot durable");
        assert_eq!(scrub(&disk, &log), [META_NAME]);
        log.replace_meta().unwrap();
        disk.power_loss(Survival::Nothing);
        let (_, found) = Log::open(disk, options(2), None).unwrap();
        assert_eq!((Record::HardState(found.hard), found.entries.len()), (hard(2, 3), 5));
    }
}

#[test]
fn one_failed_read_is_not_taken_for_damage() {
    let (disk, log) = short_log();
    // The fourth read is the listing, without which a pass cannot continue.
    for reads in (0..20).filter(|reads| *reads != 3) {
        disk.fail_read_after(reads);
        assert_eq!(scrub(&disk, &log), [""; 0], "after {reads} reads");
    }
}

#[test]
fn a_repair_gives_up_only_entries_that_the_checkpoint_covers() {
    let (mut disk, log) = short_log();
    log.durable_end().write(&mut disk).unwrap();
    disk.overwrite(FIRST, 5 * BLOCK + 180, &[0xA5; 40]);
    let mut repair = Repair::new(options(2), Vec::new());
    for useless in [mark(2, 1), mark(4, 2)] {
        repair.rely_on(useless);
        assert!(matches!(repair.examine(&mut disk, None), Ok(RepairStatus::NeedsEntries(_))));
    }
    repair.rely_on(mark(4, 1));
    assert!(matches!(repair.examine(&mut disk, None), Ok(RepairStatus::Repairable(_))));
    repair.write(&mut disk).unwrap();
    let (_, found) = Log::open(disk, options(2), None).unwrap();
    assert_eq!(
        (Record::HardState(found.hard), found.snapshot, found.entries),
        (hard(1, 2), mark(4, 1), vec![entry(1, 5, 100)])
    );
}

#[test]
fn a_repair_on_a_full_volume_uses_the_preallocated_space() {
    let (mut disk, mut log) = short_log();
    while log.do_background_work().unwrap() {}
    disk.process_crash();
    disk.rot(FIRST, 10, 1);
    disk.set_capacity(Some(disk.used_bytes()));
    let mut repair = Repair::new(options(2), Vec::new());
    assert!(matches!(repair.examine(&mut disk, None), Ok(RepairStatus::Repairable(_))));
    repair.write(&mut disk).unwrap();
    assert_eq!(Log::open(disk, options(2), None).unwrap().1.entries.len(), 5);
}
