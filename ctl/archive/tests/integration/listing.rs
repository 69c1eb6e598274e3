use quorate_archive::RestoreTarget::{Latest, Revision, Time};
use quorate_archive::{ArchiveError, ArchiveEvidence, ArchiveListing, ArchiveName, ArchiveObjectKind, RestoreTarget};

const HOUR: u64 = 3_600_000_000;

/// Entry `n` has revision `n` and is written in hour `n`.
fn base(index: u64) -> ArchiveName {
    ArchiveName {
        timeline: 1,
        index,
        time_us: index * HOUR,
        revision: index.cast_signed(),
        kind: ArchiveObjectKind::Base,
    }
}

fn segment(after: u64, last: u64) -> ArchiveName {
    ArchiveName { kind: ArchiveObjectKind::Segment { after }, ..base(last) }
}

fn listing(names: &[ArchiveName]) -> ArchiveListing {
    let paths: Vec<_> = names.iter().flat_map(|name| [format!("h/log/{name}"), format!("{name}#1")]).collect();
    ArchiveListing {
        names: paths.iter().map(String::as_str).chain([".DS_Store", ""]).filter_map(ArchiveName::parse).collect(),
    }
}

fn expired(listing: &ArchiveListing, keep_us: u64) -> Vec<ArchiveName> {
    listing.expiry(keep_us, &listing.intact(), 0).expired
}

fn bases(listing: &ArchiveListing, target: RestoreTarget) -> Result<Vec<u64>, ArchiveError> {
    Ok(listing.plans(target)?.map(|plan| plan.base.index).collect())
}

#[test]
fn a_restore_target_needs_an_earlier_base_snapshot_and_may_lie_in_an_idle_period() {
    let stamp = ArchiveName { time_us: 20 * HOUR, ..segment(9, 9) };
    let listing = listing(&[base(2), segment(2, 6), segment(4, 9), base(5), stamp]);
    assert_eq!(bases(&listing, Time(5 * HOUR - 1)), Ok(vec![2]));
    assert_eq!(bases(&listing, Revision(5)), Ok(vec![5, 2]));
    assert_eq!(bases(&listing, Time(20 * HOUR)), Ok(vec![5, 2]));
    for outside in [Revision(1), Revision(10), Time(HOUR), Time(20 * HOUR + 1)] {
        assert!(bases(&listing, outside).unwrap_err().to_string().contains("revisions 2 to 9"));
    }
}

#[test]
fn a_log_gap_ends_the_restore_window_and_the_next_base_snapshot_starts_a_new_one() {
    let other_timeline = ArchiveName { timeline: 2, ..segment(4, 5) };
    let mut listing = listing(&[base(2), segment(2, 4), other_timeline, segment(5, 9)]);
    assert_eq!(bases(&listing, Revision(4)), Ok(vec![2]));
    for beyond in [Latest, Revision(5), Time(9 * HOUR)] {
        assert_eq!(bases(&listing, beyond), Err(ArchiveError::Gap { revision: 4 }));
    }
    listing.names.insert(base(7));
    assert_eq!(listing.plans(Latest).unwrap().next().unwrap().segments, [segment(5, 9)]);
    assert_eq!(Vec::from_iter(listing.windows().iter().map(|w| (w.from_revision, w.to_revision))), [(2, 4), (7, 9)]);
}

#[test]
fn a_range_that_failed_replay_is_omitted_from_the_windows_until_the_failure_record_expires() {
    let whole = [base(2), segment(2, 5), base(5), segment(5, 7), segment(7, 9)];
    let failure = ArchiveName::failure(5, segment(7, 9));
    let mut listing = listing(&[&whole[..], &[failure, segment(9, 12)][..]].concat());
    let reported = |listing: &ArchiveListing| {
        Vec::from_iter(listing.intact().windows().iter().map(|w| (w.from_revision, w.to_revision)))
    };
    assert_eq!(reported(&listing), [(2, 5)]);
    assert_eq!(bases(&listing, Revision(6)), Ok(vec![5, 2]));
    assert!(listing.has_failed_since(9 * HOUR) && !listing.has_failed_since(10 * HOUR));
    listing.names.insert(base(11));
    assert_eq!(reported(&listing), [(2, 5), (11, 12)]);
    assert_eq!([2, 1].map(|hours| expired(&listing, hours * HOUR).contains(&failure)), [false, true]);
}

#[test]
fn a_window_from_before_a_rollback_ends_where_the_later_window_is_damaged() {
    let later = |name: ArchiveName| ArchiveName { timeline: 2, time_us: name.time_us + 20 * HOUR, ..name };
    let before = [base(2), segment(2, 4), segment(4, 6), segment(6, 9)];
    let after = [base(4), segment(4, 6), segment(6, 8)].map(later);
    let reported = |damaged: &[ArchiveName]| {
        let records = Vec::from_iter(damaged.iter().copied().map(ArchiveName::damage_record));
        let listing = listing(&[&before[..], &after, &records].concat());
        let evidence = ArchiveEvidence { listing, ..ArchiveEvidence::default() };
        Vec::from_iter(evidence.assess().windows.iter().map(|w| (w.from_revision, w.to_revision)))
    };
    assert_eq!(reported(&[]), [(2, 9), (4, 8)]);
    assert_eq!(reported(&[after[2]]), [(2, 6), (4, 6)]);
    assert_eq!(reported(&[after[1]]), [(2, 4), (4, 4)]);
    assert_eq!(reported(&[after[0]]), [(2, 2)]);
    assert_eq!(reported(&[before[2]]), [(2, 4), (4, 8)]);
}

#[test]
fn the_latest_state_is_blocked_if_only_a_window_that_no_restore_reads_has_it_intact() {
    let later = |name: ArchiveName| ArchiveName { timeline: 2, time_us: name.time_us + 20 * HOUR, ..name };
    let (before, after) = ([base(2), segment(2, 6), segment(6, 9)], [base(8), segment(8, 9)].map(later));
    let listing = listing(&[&before[..], &after, &[ArchiveName::registers(2, 0)]].concat());
    let mut evidence = ArchiveEvidence { listing, ..ArchiveEvidence::default() };
    assert_eq!(evidence.assess().blocker_to_latest(), None);
    evidence.listing.names.insert(after[0].damage_record());
    assert!(matches!(evidence.assess().blocker_to_latest(), Some(ArchiveError::Damaged(_))));
}

#[test]
fn a_contradicting_timeline_without_a_base_is_compared_until_its_writer_falls_silent() {
    const MINUTE: u64 = HOUR / 60;
    for (minutes_earlier, pairs) in [(0, 1), (4, 1), (6, 0)] {
        let time_us = 9 * HOUR - minutes_earlier * MINUTE;
        let rival = ArchiveName { timeline: 2, time_us, revision: 7, ..segment(6, 6) };
        let listing = listing(&[base(2), segment(2, 6), segment(6, 9), rival]);
        assert_eq!(listing.concurrent_timelines().len(), pairs, "{minutes_earlier}");
    }
}

#[test]
fn a_damaged_base_snapshot_does_not_cause_the_previous_base_to_expire() {
    let mut listing = listing(&[base(2), segment(2, 5), base(5), segment(5, 9)]);
    assert!(expired(&listing, HOUR).contains(&base(2)));
    listing.names.insert(ArchiveName { kind: ArchiveObjectKind::Failure { base: 5 }, ..base(5) });
    assert_eq!(expired(&listing, HOUR), []);
}

#[test]
fn interrupted_pruning_keeps_every_restore_point_in_the_retention_period() {
    let mut names: Vec<_> = (1..10).map(|step| segment(3 * step, 3 * step + 3)).collect();
    names.extend([3, 10, 21].into_iter().flat_map(|index| [base(index), base(index).part(0)]));
    names.extend([2, 8, 15].map(|hour| ArchiveName::registers(1, hour * HOUR)));
    names.extend([base(20).part(0), base(29).part(0), ArchiveName { timeline: 0, ..base(1) }]);
    let whole = listing(&names);
    let needs = |listing: &ArchiveListing, hour| {
        let plan = listing.plans(Time(hour * HOUR)).unwrap().next().unwrap();
        (listing.names.contains(&plan.base.part(0)), plan, listing.registers_at(hour * HOUR))
    };
    for keep in 0..=27 {
        let mut pruned = whole.clone();
        for name in expired(&whole, keep * HOUR) {
            pruned.names.remove(&name);
            (30 - keep..=30).for_each(|hour| assert_eq!(needs(&pruned, hour), needs(&whole, hour)));
        }
        assert_eq!([20, 29].map(|index| pruned.names.contains(&base(index).part(0))), [keep > 9, true]);
    }
    assert_eq!(expired(&whole, 0).len(), 13);
}

/// Builds a random archive as two concurrent archivers would write it, with gaps, bases, parts, register copies and
/// failure records. Entry `n` is written in hour `n`.
fn random_archive(random: &mut fastrand::Rng) -> ArchiveListing {
    let mut names = Vec::new();
    for timeline in 1..=random.u64(1..=2) {
        for index in 5 * timeline..100 {
            let mut add = |one_in: u8, name: ArchiveName| {
                names.extend((random.u8(..one_in) == 0).then_some(ArchiveName { timeline, ..name }));
            };
            add(8, segment(index - 3, index));
            add(12, base(index));
            add(6, base(index).part(index % 2));
            add(6, base(index).part(2));
            add(10, segment(index, index));
            add(2, ArchiveName::registers(1, index * HOUR));
            add(90, ArchiveName::failure(index - 1 - index % 4, base(index)));
            names.extend((random.u8(..40) != 0).then_some(ArchiveName { timeline, ..segment(index - 1, index) }));
        }
    }
    listing(&names)
}

#[test]
fn a_summarized_listing_has_the_same_windows_and_expires_no_needed_object() {
    for seed in 0..40 {
        let mut random = fastrand::Rng::with_seed(seed);
        let full = random_archive(&mut random);
        let is_failure = |name: &&ArchiveName| matches!(name.kind, ArchiveObjectKind::Failure { .. });
        let mut summary = ArchiveListing { names: full.names.iter().filter(is_failure).copied().collect() };
        for page in Vec::from_iter(full.names.iter().copied()).chunks(random.usize(10..60)) {
            summary.names.extend(page);
            summary.summarize(5);
        }
        assert!(summary.names.len() < full.names.len(), "seed {seed}");
        assert_eq!(summary.windows(), full.windows(), "seed {seed}");
        assert_eq!(summary.intact().windows(), full.intact().windows(), "seed {seed}");

        let keep_us = random.u64(..100) * HOUR;
        let (expired, exact) =
            (ArchiveListing { names: expired(&summary, keep_us).into_iter().collect() }, expired(&full, keep_us));
        for name in &full.names {
            assert!(exact.contains(name) || expired.cover(*name).is_none(), "seed {seed}: {name} is still needed");
            let may_stay = name.kind == ArchiveObjectKind::Registers || !exact.contains(name);
            assert!(may_stay || expired.cover(*name).is_some(), "seed {seed}: {name} has expired");
        }
    }
}

#[test]
fn a_concurrent_timeline_is_a_fallback_unless_it_conflicts() {
    let second = [base(4), segment(4, 9)].map(|name| ArchiveName { timeline: 2, ..name });
    let listing = listing(&[&[base(1), segment(1, 3), base(3), segment(3, 8)][..], &second].concat());
    assert_eq!([Latest, Revision(6)].map(|target| bases(&listing, target)), [Ok(vec![4]), Ok(vec![4, 3, 1])]);
    let archive = ArchiveEvidence { listing, conflicts: vec![[1, 2]], ..ArchiveEvidence::default() };
    assert!(matches!(archive.assess().plans(Revision(2)), Err(ArchiveError::TwoWriters(_))));
    assert_eq!([100, 1].map(|hours| archive.assess().expiry(hours * HOUR, u64::MAX, 0).is_ok()), [true, false]);
}

#[test]
fn a_verification_refutes_only_the_records_of_objects_that_it_has_reached() {
    let objects = [base(1), segment(1, 2), segment(2, 3), segment(3, 4), base(4), segment(4, 5)];
    let records = objects.map(ArchiveName::damage_record);
    let refuted = listing(&[objects, records].concat()).refuted_records([segment(2, 3)].into_iter());
    assert_eq!(refuted, [0, 1, 4, 5].map(|position| records[position]));
}
