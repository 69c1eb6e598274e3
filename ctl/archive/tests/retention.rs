//! Tests which objects retention removes from a log archive.
//!
//! These tests are a separate test binary, because mutation testing builds and runs them for every mutant.

use quorate_archive::{ArchiveError, ArchiveListing, ArchiveName, ArchiveObjectKind, RestoreTarget};

const HOUR: u64 = 3_600_000_000;

/// Entry `n` has revision `n` and is written in hour `n`.
fn base(index: u64) -> ArchiveName {
    let (time_us, revision) = (index * HOUR, index.cast_signed());
    ArchiveName { timeline: 1, index, time_us, revision, kind: ArchiveObjectKind::Base }
}

fn segment(after: u64, last: u64) -> ArchiveName {
    ArchiveName { kind: ArchiveObjectKind::Segment { after }, ..base(last) }
}

fn registers(hour: u64) -> ArchiveName {
    ArchiveName::registers(1, hour * HOUR)
}

fn failure(base_index: u64, last: u64) -> ArchiveName {
    segment(base_index, last).damage_record()
}

fn on(timeline: u64, name: ArchiveName) -> ArchiveName {
    ArchiveName { timeline, ..name }
}

fn at(time_us: u64, name: ArchiveName) -> ArchiveName {
    ArchiveName { time_us, ..name }
}

fn listing(names: &[ArchiveName]) -> ArchiveListing {
    ArchiveListing { names: names.iter().copied().collect() }
}

fn expired(listing: &ArchiveListing, keep_us: u64) -> Vec<ArchiveName> {
    listing.expiry(keep_us, &listing.intact(), 0).expired
}

/// Asserts that retention keeps `kept` and removes `removed` in that order, and that a second pass removes nothing
/// more.
#[track_caller]
fn assert_retention(hours: u64, kept: &[ArchiveName], removed: &[ArchiveName]) {
    assert_eq!(expired(&listing(&[kept, removed].concat()), hours * HOUR), removed);
    assert_eq!(expired(&listing(kept), hours * HOUR), []);
}

#[test]
fn the_last_base_before_the_retention_period_is_kept_with_all_later_objects() {
    let old = [base(2), base(2).part(0), segment(2, 4)];
    let new = [base(5), base(5).part(0), segment(4, 7), segment(7, 10)];
    assert_retention(100, &[&old[..], &new].concat(), &[]);
    assert_retention(6, &[&old[..], &new].concat(), &[]);
    assert_retention(5, &new, &old);
    assert_retention(0, &new, &old);
}

#[test]
fn base_snapshots_are_removed_first_so_an_interruption_leaves_no_broken_restore_window() {
    let removed = [base(1), base(3), base(1).part(0), base(3).part(0), segment(1, 3), segment(3, 4)];
    assert_retention(0, &[base(5), segment(4, 6)], &removed);
}

#[test]
fn idle_time_counts_toward_the_retention_period() {
    let kept = [base(5), segment(5, 6), at(20 * HOUR, segment(6, 6))];
    assert_retention(15, &kept, &[base(2), segment(2, 4)]);
}

#[test]
fn a_restore_window_is_kept_until_a_later_base_snapshot_is_older_than_the_retention_period() {
    let old = [base(1), segment(1, 4)];
    for timeline in [0, 1, 2] {
        let new = [base(8), segment(8, 10)].map(|name| on(timeline, name));
        assert_retention(3, &[old, new].concat(), &[]);
        assert_retention(2, &new, &old);
    }
}

#[test]
fn timelines_with_the_same_log_indexes_form_separate_restore_windows() {
    let late = |name: ArchiveName| on(2, at(name.time_us + 20 * HOUR, name));
    assert_retention(1, &[late(base(2)), late(segment(2, 3))], &[base(1), segment(1, 9)]);
    // A segment whose own timeline has no base snapshot does not extend the restore window of another timeline.
    let kept = [base(1), base(3), segment(1, 4), on(0, segment(1, 9)), on(2, segment(3, 9))];
    assert_retention(2, &kept, &[]);
    assert_eq!(listing(&kept).current_plan(1).unwrap().segments, [segment(1, 4)]);
}

#[test]
fn a_segment_that_spans_the_first_base_snapshot_extends_the_restore_window() {
    assert_retention(4, &[base(6), segment(1, 7), segment(7, 10)], &[base(3)]);
}

#[test]
fn segments_after_a_log_gap_are_kept_because_a_later_base_snapshot_may_need_them() {
    let names = [base(1), segment(1, 2), segment(5, 30)];
    assert_retention(0, &names, &[]);
    for target in [RestoreTarget::Revision(30), RestoreTarget::Time(30 * HOUR)] {
        assert_eq!(listing(&names).plans(target).err(), Some(ArchiveError::Gap { revision: 2 }));
    }
}

#[test]
fn retention_keeps_the_last_register_copy_made_before_the_oldest_base_snapshot() {
    assert_retention(0, &[base(5), registers(4), registers(6)], &[registers(1), registers(3)]);
    assert_retention(0, &[base(5), registers(3), on(2, registers(4))], &[registers(2)]);
    assert_retention(0, &[base(5), registers(5)], &[registers(4)]);
    assert_retention(0, &[base(5), registers(6), registers(7)], &[]);
    assert_retention(5, &[base(3), on(2, base(8)), registers(2), registers(7)], &[registers(1)]);
}

#[test]
fn an_uploaded_object_that_belongs_to_no_base_snapshot_is_kept_for_six_hours() {
    for upload in [base(10).part(0), on(2, base(1).part(0)), on(2, segment(1, 2))] {
        assert_retention(0, &[base(20), at(14 * HOUR, upload)], &[at(14 * HOUR - 1, upload)]);
    }
    assert_retention(0, &[base(1), base(1).part(0), segment(1, 2), segment(2, 30)], &[]);
}

#[test]
fn a_failure_record_expires_with_the_objects_that_it_describes() {
    assert_retention(0, &[base(5), segment(5, 7), failure(5, 7)], &[base(1), segment(1, 4), failure(1, 4)]);
}

#[test]
fn a_base_snapshot_that_failed_replay_does_not_cause_an_older_base_to_expire() {
    let whole = [base(1), segment(1, 3), base(3), segment(3, 5), base(5), base(5).part(0), segment(5, 9)];
    assert!(!listing(&whole).has_failed_since(0));
    for (failure, suspects, removed) in [
        (failure(5, 9), &[segment(5, 9)][..], &[1, 3][..]),
        (base(5).part(0).damage_record(), &[base(5)], &[1]),
        // These records match no single object, so they stand for a range.
        (failure(3, 9), &[base(3), base(5), segment(3, 5), segment(5, 9)], &[]),
        (failure(1, 4), &[base(1), base(3), segment(1, 3)], &[1, 3]),
        (on(2, failure(1, 9)), &[], &[1, 3]),
    ] {
        let listing = listing(&[&whole[..], &[failure]].concat());
        assert_eq!(Vec::from_iter(listing.names.difference(&listing.intact().names).copied()), suspects, "{failure}");
        let bases = expired(&listing, 0).into_iter().filter(|name| name.kind == ArchiveObjectKind::Base);
        assert_eq!(Vec::from_iter(bases.map(|name| name.index)), removed, "{failure}");
    }
}

#[test]
fn no_archive_object_expires_while_there_is_no_base_snapshot() {
    assert_retention(0, &[base(1).part(0), segment(1, 2), segment(2, 30), registers(1), registers(2)], &[]);
}

#[test]
fn the_followers_of_a_base_snapshot_end_at_the_next_base_of_its_timeline() {
    let first = [base(1), base(1).part(0), segment(1, 2), failure(1, 2), segment(2, 3)];
    let later = [base(5), segment(3, 7), registers(4), on(2, segment(7, 8)), on(2, base(9))];
    let listing = listing(&[first, later].concat());
    assert_eq!(listing.bases(), [base(1), base(5), on(2, base(9))]);
    assert_eq!(listing.followers(base(1)), [segment(1, 2), segment(2, 3)]);
    assert_eq!(listing.followers(base(5)), [segment(3, 7)]);
}

#[test]
fn a_jump_of_the_clock_does_not_expire_the_objects_before_it() {
    let names = [base(1), segment(1, 3), base(3), segment(3, 5), base(5), at(90_000 * HOUR, segment(5, 6))];
    let expired = |hours| expired(&listing(&names), listing(&names).period_with_pauses(hours * HOUR, 2 * HOUR));
    assert_eq!([3, 2].map(expired), [vec![], vec![base(1)]]);
}

#[test]
fn a_base_snapshot_with_a_wrong_time_neither_expires_others_nor_stays_forever() {
    for time_us in [1, 90_000 * HOUR] {
        let (old, new) = ([base(2), at(time_us, base(4)), segment(2, 5)], [base(7), segment(5, 9)]);
        assert_retention(6, &[&old[..], &new].concat(), &[]);
        assert_retention(2, &new, &old);
    }
}

#[test]
fn a_window_that_ends_in_the_future_precedes_the_window_that_continues_its_log() {
    let (old, new) = ([base(1), at(90_000 * HOUR, segment(1, 4))], [on(2, base(6)), on(2, segment(6, 9))]);
    let whole = listing(&[old, new].concat());
    assert_eq!(whole.plans(RestoreTarget::Latest).unwrap().next().unwrap().end, new[1]);
    assert_eq!(whole.last_revision(), Some(9));
    assert_retention(3, &[old, new].concat(), &[]);
    assert_retention(2, &new, &old);
}

#[test]
fn a_listing_that_omits_any_names_expires_nothing_that_the_retention_period_needs() {
    let log = [base(1), base(1).part(0), segment(1, 9), segment(9, 12), base(11), base(11).part(0), segment(12, 20)];
    let whole = [&log[..], &[registers(0), registers(10), on(2, base(25)), on(2, segment(25, 30))]].concat();
    for hours in [0, 7, 15, 20, 25, 40] {
        let permitted = expired(&listing(&whole), hours * HOUR);
        for mask in 0..1 << whole.len() {
            let names: Vec<_> = (0..whole.len()).filter(|bit| mask >> bit & 1 == 1).map(|bit| whole[bit]).collect();
            let wrong = expired(&listing(&names), hours * HOUR).into_iter().find(|name| !permitted.contains(name));
            assert_eq!(wrong, None, "{hours} hours of {names:?}");
        }
    }
}

#[test]
fn retention_names_the_objects_that_must_be_read_before_it_deletes() {
    let listing = listing(&[registers(1), base(2), segment(2, 4), registers(4), base(5), segment(4, 9), base(9)]);
    let replacements = |hours| Vec::from_iter(listing.expiry(hours * HOUR, &listing, 0).replacements);
    assert_eq!([3, 6].map(replacements), [vec![registers(4), base(5)], vec![]]);
}

#[test]
fn a_window_that_does_not_continue_the_log_of_another_is_ordered_by_its_time() {
    let latest = [base(1), at(10 * HOUR, segment(1, 6))];
    // The first adds no entry, and the second begins before the end of `latest`.
    for (other, end) in [(&[on(2, base(6))][..], 6), (&[on(2, base(3)), on(2, segment(3, 7))], 7)] {
        let windows = listing(&[&latest[..], other].concat()).windows();
        assert_eq!(Vec::from_iter(windows.iter().map(|window| window.to_us)), [end * HOUR, 10 * HOUR]);
    }
}

#[test]
fn an_object_that_has_the_time_of_the_end_of_the_archive_is_not_in_the_future() {
    let new = [base(7), segment(5, 9)];
    let [now, future] = [9 * HOUR, 9 * HOUR + 1].map(|time_us| at(time_us, segment(2, 4)));
    assert_retention(2, &[&new[..], &[now]].concat(), &[base(2), segment(4, 5)]);
    assert_retention(2, &new, &[base(2), future, segment(4, 5)]);
    // The same holds for the last object of a window that another timeline continues.
    let next = [on(2, base(6)), on(2, segment(6, 9))];
    assert_retention(2, &[next, [base(2), now]].concat(), &[]);
    assert_retention(2, &next, &[base(2), future]);
}

#[test]
fn a_pause_lengthens_the_retention_period_by_its_duration_if_it_ends_inside_that_period() {
    let listing = listing(&[base(1), segment(1, 9), segment(9, 11)]);
    assert_eq!(listing.period_with_pauses(2 * HOUR, 2 * HOUR), 2 * HOUR);
    assert_eq!(listing.period_with_pauses(2 * HOUR + 1, 2 * HOUR), 10 * HOUR + 1);
}

#[test]
fn a_time_is_searched_in_each_window_that_has_objects_on_both_sides_of_it() {
    let listing = listing(&[base(2), segment(2, 6), base(4), on(2, base(5)), on(2, segment(5, 8))]);
    let bases = |hour| Vec::from_iter(listing.plans_spanning(hour * HOUR).into_iter().map(|plan| plan.base));
    let (first, second) = (base(2), on(2, base(5)));
    assert_eq!([1, 2, 5, 8, 9].map(bases), [vec![], vec![first], vec![second, first], vec![second], vec![]]);
}

#[test]
fn the_last_change_is_the_first_object_that_shows_the_latest_revision() {
    let idle = at(20 * HOUR, segment(4, 4));
    let listing = listing(&[base(1), segment(1, 2), segment(2, 4), idle]);
    assert_eq!(listing.last_change_and_end(), Some([segment(2, 4), idle]));
}
