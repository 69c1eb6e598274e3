use quorate_archive::{ArchiveName, LogSegment, ReplayPlan, TimeSearch};
use quorate_proto::quorate::v1::{CommittedEntry, LogMark};

use crate::recorder::SECOND;

const START: i64 = 1_000_000;

/// Revision `n` is written at second `n`, and dated `error(n)` seconds later. Each segment has ten revisions.
fn archive(error: fn(i64) -> i64, is_of_release_0_5: bool) -> Vec<LogSegment> {
    let mut highest_us = 0;
    let mut mark = |revision: i64| {
        let committed_us = (START + revision + error(revision)).cast_unsigned() * SECOND;
        highest_us = committed_us.max(highest_us);
        let complete_us = if is_of_release_0_5 { highest_us } else { committed_us };
        LogMark { index: revision.cast_unsigned(), revision, committed_us, complete_us, ..LogMark::default() }
    };
    let (mut open, mut segments) = (LogSegment::after(mark(1)), Vec::new());
    for mark in (2..=3_000).map(mark) {
        open.extend(vec![CommittedEntry { index: mark.index, ..CommittedEntry::default() }], &[mark]).unwrap();
        segments.extend(mark.index.is_multiple_of(10).then(|| open.seal(usize::MAX)));
    }
    segments
}

/// Returns the revisions at `second`, and the number of segments that were read.
fn search(segments: &[LogSegment], second: i64) -> (Vec<i64>, usize) {
    let names: Vec<_> = segments.iter().map(|segment| segment.name(1)).collect();
    let (base, end) = (ArchiveName::base(1, &segments[0].start), names[names.len() - 1]);
    let plan = ReplayPlan { base, segments: names.clone(), end };
    let (mut search, mut reads) = (TimeSearch::new(plan, (START + second).cast_unsigned() * SECOND), 0);
    while let Some(name) = search.next_segment() {
        search.push(&segments[names.binary_search(&name).unwrap()]);
        reads += 1;
    }
    let mut revisions = Vec::from_iter(search.finish().iter().map(|pass| pass.revision));
    revisions.sort_unstable();
    (revisions, reads)
}

#[track_caller]
fn assert_revisions(error: fn(i64) -> i64, second: i64, expected: &[i64]) {
    for is_of_release_0_5 in [false, true] {
        assert_eq!(search(&archive(error, is_of_release_0_5), second).0, expected, "0.5: {is_of_release_0_5}");
    }
}

#[test]
fn with_a_steady_clock_only_nearby_segments_are_read() {
    let segments = archive(|_| 0, false);
    for second in [1, 9, 10, 11, 1_500, 3_000] {
        let (revisions, reads) = search(&segments, second);
        assert!(revisions == [second] && reads < 25, "{second}: {revisions:?} after {reads} reads");
    }
}

#[test]
fn a_time_that_the_clock_passed_twice_has_two_revisions() {
    assert_revisions(|n| if n > 1_003 { -5 } else { 0 }, 1_000, &[1_000, 1_005]);
    for (second, expected) in [(50, &[50][..]), (200, &[200, 1_100]), (1_500, &[2_400])] {
        assert_revisions(|n| if n > 1_003 { -900 } else { 0 }, second, expected);
        assert_revisions(|n| if n > 1_000 { -900 } else { 0 }, second, expected);
    }
}

#[test]
fn a_corrected_jump_affects_only_the_times_during_it() {
    for (second, expected) in [(500, &[500][..]), (1_050, &[1_003, 1_103]), (2_000, &[2_000])] {
        assert_revisions(|n| if (1_004..1_104).contains(&n) { 300_000_000 } else { 0 }, second, expected);
        assert_revisions(|n| if (1_004..1_104).contains(&n) { -900_000 } else { 0 }, second, expected);
    }
}

/// Returns the revisions at `second`, if revision `n` was applied and last known to be current at the `n`th pair.
fn revisions_at(times: &[(u64, u64)], second: i64) -> Vec<i64> {
    let micros = |seconds: u64| (START.cast_unsigned() + seconds) * SECOND;
    let mut marks = times.iter().zip(1..).map(|(&(committed, complete), index): (_, u64)| LogMark {
        index,
        revision: index.cast_signed(),
        committed_us: micros(committed),
        complete_us: micros(complete),
        ..LogMark::default()
    });
    search(&[LogSegment { start: marks.next().unwrap(), marks: marks.collect(), ..LogSegment::default() }], second).0
}

#[test]
fn a_step_after_an_idle_hour_is_found_and_a_late_apply_is_no_step() {
    assert_eq!(revisions_at(&[(0, 3_600), (3_360, 3_360), (4_000, 4_000)], 3_480), [1, 2]);
    assert_eq!(revisions_at(&[(0, 10), (25, 10), (11, 11), (40, 40)], 15), [1]);
}
