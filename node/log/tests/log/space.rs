//! Tests that the log reserves space, and on a full volume still stores votes, truncations and snapshot positions.

use quorate_log::faulty::{Op, Survival};
use quorate_log::{Disk, ErrorVerdict, FaultyDisk, Log, LogError, RESERVE_NAME};
use quorate_raft::types::{HardState, MemberId, Record, WriteSeq};

use crate::{ID, entry, hard, mark, names_of, options};

/// Creates a log with a preallocated reserve file.
fn with_reserve(disk: &FaultyDisk) -> Log<FaultyDisk> {
    let mut log = Log::create(disk.clone(), options(1), ID, mark(0, 0)).expect("creates");
    while !names_of(disk).iter().any(|name| name == RESERVE_NAME) {
        log.do_background_work().expect("tends");
    }
    log
}

#[test]
fn a_full_volume_stores_votes_truncations_and_snapshot_marks_in_the_reserve() {
    let disk = FaultyDisk::new(1);
    let mut log = with_reserve(&disk);
    disk.set_capacity(Some(disk.used_bytes()));
    let space = log.space().expect("measures");
    assert!(space.free_bytes == 0 && space.reserved_bytes > 0, "{space:?}");
    let mut seq = 0;
    let mut append = |log: &mut Log<FaultyDisk>, record: Record| {
        seq += 1;
        log.append(&[(WriteSeq(seq), record)])
    };
    append(&mut log, hard(1, 1)).expect("a vote");
    // Entries from the leader cannot be rejected. They fill the segment and part of the reserve file.
    for index in 1..=10 {
        append(&mut log, Record::Append(vec![entry(1, index, 3000)])).expect("the entry fits in the reserve");
    }
    assert!(!names_of(&disk).iter().any(|name| name == RESERVE_NAME), "the reserve is in use");
    append(&mut log, hard(2, 3)).expect("stores the vote");
    append(&mut log, Record::TruncateTo(9)).expect("stores the truncation");
    append(&mut log, Record::SnapshotMark(mark(9, 1))).expect("stores the mark");
    // Once a snapshot covers the first segment, that segment can be removed. This frees space for a new reserve file.
    for _ in 0..10 {
        log.do_background_work().expect("tends");
    }
    drop(log);
    disk.power_loss(Survival::Nothing);
    let (mut log, found) = Log::open(disk.clone(), options(2), Some(&ID)).expect("opens on a full volume");
    assert_eq!(found.hard, HardState { term: 2, vote: Some(MemberId(3)) });
    assert_eq!((found.snapshot.index, found.entries.len()), (9, 0));
    for _ in 0..10 {
        log.do_background_work().expect("tends");
    }
    assert!(names_of(&disk).iter().any(|name| name == RESERVE_NAME), "{:?}", names_of(&disk));
}

#[test]
fn the_reserved_disk_space_is_usable_after_a_restart() {
    let disk = FaultyDisk::new(1);
    drop(with_reserve(&disk));
    disk.power_loss(Survival::Nothing);
    disk.set_capacity(Some(disk.used_bytes()));
    let (mut log, _) = Log::open(disk.clone(), options(2), Some(&ID)).expect("opens");
    let mut written = 0;
    let error = loop {
        match log.append(&[(WriteSeq(written + 1), Record::Append(vec![entry(1, written + 1, 3000)]))]) {
            Ok(()) => written += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, LogError::NoSpace { .. }) && error.verdict() == ErrorVerdict::Retry, "{error}");
    assert!(written > 12, "a segment and the reserve were filled, not only {written} entries");
    drop(log);
    disk.power_loss(Survival::Nothing);
    let (_, found) = Log::open(disk, options(3), Some(&ID)).expect("opens");
    assert_eq!(found.entries.len() as u64, written);
}

#[test]
fn the_next_segment_is_preallocated_before_it_is_needed() {
    let disk = FaultyDisk::new(1);
    let mut log = with_reserve(&disk);
    disk.record_ops();
    for index in 1..=60 {
        log.append(&[(WriteSeq(index), Record::Append(vec![entry(1, index, 100)]))]).expect("appends");
        log.prepare_next_segment().expect("tends");
    }
    let created = disk.ops().iter().filter(|op| matches!(op, Op::Create { name } if name.starts_with("wal-"))).count();
    assert!(log.segment_count() > 3 && created == 0, "{created} segments were filled while an append waited");
}

#[test]
fn preallocation_is_retried_later_if_the_volume_is_full() {
    for is_late in [false, true] {
        let disk = FaultyDisk::new(1);
        let mut log = with_reserve(&disk);
        // Start preallocating the next segment, then fill the volume.
        log.do_background_work().expect("tends");
        disk.refuse_late(is_late);
        disk.set_capacity(Some(disk.used_bytes()));
        disk.record_ops();
        let tries = |disk: &FaultyDisk| {
            let is_try = |op: &&Op| matches!(op, Op::Create { name } if name == "spare.new");
            disk.ops().iter().filter(is_try).count()
        };
        let mut written = 0;
        let mut append = |log: &mut Log<FaultyDisk>| {
            let done = log.append(&[(WriteSeq(written + 1), Record::Append(vec![entry(1, written + 1, 3000)]))]);
            written += u64::from(done.is_ok());
            done
        };
        for _ in 0..5 {
            append(&mut log).expect("the active segment has space");
            log.prepare_next_segment().expect("a failed spare does not stop the log");
            log.do_background_work().expect("a failed spare does not stop the log");
        }
        assert!(!names_of(&disk).iter().any(|name| name == "spare.new"), "late {is_late}: the spare was not removed");
        let error = loop {
            match append(&mut log) {
                Ok(()) => log.prepare_next_segment().expect("tends"),
                Err(error) => break error,
            }
        };
        assert_eq!(error.verdict(), ErrorVerdict::Retry, "{error}");
        assert!(!names_of(&disk).iter().any(|name| name == RESERVE_NAME), "late {is_late}: the reserve was used first");
        for _ in 0..200 {
            log.do_background_work().expect("tends");
        }
        assert!(tries(&disk) <= 5, "late {is_late}: {} spares were begun on a full disk", tries(&disk));
        disk.set_capacity(None);
        append(&mut log).expect("the rejected batch can be retried");
        for _ in 0..200 {
            log.do_background_work().expect("tends");
        }
        assert!(
            names_of(&disk).iter().any(|name| name == RESERVE_NAME),
            "late {is_late}: a reserve is set aside again"
        );
        drop(log);
        disk.power_loss(Survival::Nothing);
        let (_, found) = Log::open(disk, options(2), Some(&ID)).expect("opens");
        assert_eq!(found.entries.len() as u64, written);
    }
}

/// The errno values for a full volume, an exceeded quota, the file size limit, and too many open files per process and
/// per system.
const SHORTAGES: [i32; 5] = [28, 122, 27, 24, 23];

#[test]
fn every_kind_of_resource_exhaustion_is_retryable() {
    for shortage in SHORTAGES {
        let disk = FaultyDisk::new(1);
        disk.name_shortage(shortage);
        let mut log = with_reserve(&disk);
        disk.set_capacity(Some(disk.used_bytes()));
        let mut written = 0;
        let mut append = |log: &mut Log<FaultyDisk>| {
            let done = log.append(&[(WriteSeq(written + 1), Record::Append(vec![entry(1, written + 1, 3000)]))]);
            written += u64::from(done.is_ok());
            done
        };
        let error = loop {
            log.do_background_work().expect("background work is postponed");
            match append(&mut log) {
                Ok(()) => {}
                Err(error) => break error,
            }
        };
        assert_eq!(error.verdict(), ErrorVerdict::Retry, "{shortage}: {error}");
        disk.set_capacity(None);
        append(&mut log).expect("the rejected batch can be retried");
        drop(log);
        disk.power_loss(Survival::Nothing);
        let (_, found) = Log::open(disk, options(2), Some(&ID)).expect("opens");
        assert_eq!(found.entries.len() as u64, written, "{shortage}");
    }
}

#[test]
fn a_full_copy_on_write_volume_stores_votes_and_loses_nothing() {
    let disk = FaultyDisk::new(1);
    disk.copy_on_write();
    let mut log = with_reserve(&disk);
    let append = |log: &mut Log<FaultyDisk>, seq: u64, record: Record| log.append(&[(WriteSeq(seq), record)]);
    append(&mut log, 1, Record::Append(vec![entry(1, 1, 100)])).expect("space is available");
    disk.set_capacity(Some(disk.used_bytes()));
    append(&mut log, 2, hard(2, 3)).expect("the vote uses the reserved space");
    let left_bytes = log.space().expect("measures").reserved_bytes;
    assert_eq!(left_bytes, 72 << 10, "another program can take only what was released");
    log.lend_space(Some(1 << 20), 0).expect("lends");
    disk.set_capacity(Some(disk.used_bytes()));
    let large = || Record::Append(vec![entry(2, 2, 9000)]);
    for _ in 0..2 {
        let error = append(&mut log, 3, large()).expect_err("nothing is left");
        assert_eq!(error.verdict(), ErrorVerdict::Retry, "{error}");
    }
    disk.set_capacity(None);
    // Append a batch that is shorter than the rejected batch. Then append enough batches to finish the segment.
    let mut last = 2;
    append(&mut log, 3, Record::Append(vec![entry(2, last, 10)])).expect("space is available again");
    while log.segment_count() < 3 {
        last += 1;
        append(&mut log, last + 1, Record::Append(vec![entry(2, last, 3000)])).expect("space is available");
    }
    drop(log);
    disk.power_loss(Survival::Everything);
    let (_, found) = Log::open(disk, options(2), Some(&ID)).expect("the partial write was cleared");
    assert_eq!((found.hard.term, found.entries.len() as u64), (2, last));
}

#[test]
fn a_read_error_during_open_changes_nothing() {
    let disk = FaultyDisk::new(1);
    let mut log = Log::create(disk.clone(), options(1), ID, mark(0, 0)).expect("creates");
    for index in 1..=20 {
        log.append(&[(WriteSeq(index), Record::Append(vec![entry(1, index, 3000)]))]).expect("appends");
    }
    drop(log);
    disk.process_crash();
    let mut failures = 0;
    // A failed read of the meta file is repeated for each slot, so not every failure ends the open.
    for reads in 0.. {
        let injected = disk.failure_count();
        disk.fail_read_after(reads);
        let opened = Log::open(disk.clone(), options(2), Some(&ID));
        disk.heal_reads();
        let error = match opened {
            Ok(_) if disk.failure_count() == injected => break,
            Ok((_, found)) => {
                assert_eq!(found.entries.len(), 20, "read {reads}");
                continue;
            }
            Err(error) => error,
        };
        assert!(error.is_of_reading(), "read {reads}: {error}");
        let (_, found) = Log::open(disk.fork(1), options(3), Some(&ID)).expect("the retry succeeds");
        assert_eq!(found.entries.len(), 20, "read {reads}");
        failures += 1;
    }
    assert!(failures > 10, "only {failures} reads failed an open");
}

#[test]
fn a_preallocation_flush_error_other_than_lack_of_space_stops_the_log() {
    let disk = FaultyDisk::new(1);
    let mut log = with_reserve(&disk);
    log.do_background_work().expect("begins the next spare");
    disk.fail_next_sync();
    let error = log.do_background_work().expect_err("the disk is broken");
    assert!(matches!(error, LogError::Io { operation: "flushing", .. }), "{error}");
    let append = log.append(&[(WriteSeq(1), hard(1, 1))]);
    assert!(matches!(append, Err(LogError::Stopped)), "{append:?}");
}

#[test]
fn preallocated_files_are_lent_on_request_and_restored_afterwards() {
    let disk = FaultyDisk::new(1);
    let mut log = with_reserve(&disk);
    disk.set_capacity(Some(disk.used_bytes()));
    let tend = |log: &mut Log<FaultyDisk>, wanted_bytes| {
        log.lend_space(wanted_bytes, 8 << 10).expect("lends");
        while log.do_background_work().expect("tends") {}
        log.space().map(|space| (space.free_bytes, space.reserved_bytes)).expect("measures")
    };
    assert_eq!(tend(&mut log, Some(1)), (4 << 10, 36 << 10));
    assert_eq!(tend(&mut log, None), (0, 40 << 10));
    assert_eq!(tend(&mut log, Some(1 << 20)), (64 << 10, 0), "the active segment lends all but the kept space");
    disk.set_capacity(Some(disk.used_bytes()));
    log.append(&[(WriteSeq(1), hard(1, 1))]).expect("the kept space holds a vote");
    disk.set_capacity(Some(disk.used_bytes() + (36 << 10)));
    for index in 1..=4 {
        log.append(&[(WriteSeq(index + 1), Record::Append(vec![entry(1, index, 100)]))]).expect("short segments fit");
    }
    drop(log);
    disk.power_loss(Survival::Nothing);
    let (_, found) = Log::open(disk, options(2), Some(&ID)).expect("opens");
    assert_eq!((found.hard.term, found.entries.len()), (1, 4));
}

#[test]
fn the_reserve_grows_on_request_and_cannot_be_compressed() {
    let mut disk = FaultyDisk::new(1);
    let mut log = with_reserve(&disk);
    log.set_extra_reserve(24 << 10);
    while log.do_background_work().expect("tends") {}
    let (file, mut bytes) = (disk.open(RESERVE_NAME).expect("opens"), vec![0; 64 << 10]);
    disk.read_at(file, 0, &mut bytes).expect("it has grown");
    assert_eq!(std::collections::BTreeSet::from_iter(bytes.chunks(8)).len(), bytes.len() / 8);
}

#[test]
fn a_crash_while_the_reserve_becomes_a_segment_loses_nothing() {
    for operations in 1..60 {
        let disk = FaultyDisk::new(operations);
        let mut log = with_reserve(&disk);
        disk.set_capacity(Some(disk.used_bytes()));
        disk.crash_at(disk.op_count() + operations);
        let append =
            |index: &u64| log.append(&[(WriteSeq(*index), Record::Append(vec![entry(0, *index, 100)]))]).is_ok();
        let written = (1..).take_while(append).count();
        drop(log);
        disk.power_loss(Survival::Subset);
        let (_, found) = Log::open(disk, options(2), Some(&ID)).expect("opens");
        assert!((written..=written + 1).contains(&found.entries.len()), "after {operations} operations");
    }
}

#[test]
fn the_reserve_of_an_earlier_release_is_kept_on_a_full_volume() {
    let mut disk = FaultyDisk::new(1);
    drop(Log::create(disk.clone(), options(1), ID, mark(0, 0)).expect("creates"));
    disk.create("reserve", 40 << 10).expect("creates");
    disk.set_capacity(Some(disk.used_bytes()));
    let (mut log, _) = Log::open(disk.clone(), options(2), Some(&ID)).expect("opens");
    assert_eq!(log.space().expect("measures").reserved_bytes, 40 << 10);
    assert!(!names_of(&disk).contains(&"reserve".to_owned()));
}

#[test]
fn segments_grow_only_while_the_volume_has_ample_space() {
    let disk = FaultyDisk::new(1);
    let mut log = with_reserve(&disk);
    for (free_bytes, expected) in [(200 << 10, 40 << 10), (2 << 20, 80 << 10)] {
        disk.set_capacity(Some(disk.used_bytes() + free_bytes));
        log.grow_segments(80 << 10).expect("no error");
        while log.do_background_work().expect("tends") {}
        let space = log.space().expect("measures");
        assert_eq!((space.segment_bytes, space.reserved_bytes), (expected, 2 * expected));
    }
}

#[test]
fn a_larger_segment_from_an_earlier_start_is_finished_unless_the_volume_is_full() {
    let disk = FaultyDisk::new(1);
    let large = quorate_log::Options { segment_bytes: 1 << 20, ..options(1) };
    drop(Log::create(disk.clone(), large, ID, mark(0, 0)).expect("creates"));
    let (mut log, _) = Log::open(disk.clone(), options(2), Some(&ID)).expect("opens");
    for (index, capacity, segments) in [(1, Some(disk.used_bytes()), 1), (2, None, 2), (3, None, 2)] {
        disk.set_capacity(capacity);
        log.append(&[(WriteSeq(index), Record::Append(vec![entry(0, index, 100)]))]).expect("appends");
        assert_eq!(log.segment_count(), segments);
    }
    drop(log);
    disk.power_loss(Survival::Nothing);
    let (mut log, found) = Log::open(disk.clone(), options(3), Some(&ID)).expect("opens");
    assert_eq!(found.entries.len(), 3);
    log.append(&[(WriteSeq(1), Record::SnapshotMark(mark(1, 0)))]).expect("stores the mark");
    while log.do_background_work().expect("does background work") {}
    assert!(disk.used_bytes() < large.segment_bytes / 4);
}
