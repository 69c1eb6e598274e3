//! Runs the archiver and the backup commands through months of virtual time, over a storage that gives wrong answers.
//!
//! `SEED=7` runs one seed and prints its trace, and `SEEDS=0..500` selects a range. `FAULTS=Damage,OmitName` allows
//! only those faults, and `FAULTS=` allows none. Two traces of a seed differ only in the random folder names of backups
//! and in the real durations that error messages contain.

mod cases;
mod cluster;
mod commands;
mod large;
mod objects;
mod oracle;
mod scenario;
mod storage;
mod succession;
mod time;
mod users;
mod world;

use std::collections::BTreeMap;
use std::env;
use std::ops::Range;

use storage::Fault;
use world::{Outcome, world};

const EXPECTED_EVENTS: [&str; 8] = [
    "restores",
    "reported points",
    "verifications",
    "changes",
    "replicated objects",
    "log deletions",
    "backup deletions",
    "faults",
];

fn simulate(seed: u64, scenario: impl AsyncFnOnce() + Send) -> Outcome {
    let run = move || {
        world(|w| (w.rng, w.is_traced) = (fastrand::Rng::with_seed(seed), env::var("SEED").is_ok()));
        time::run(Box::pin(scenario()));
        Outcome { ended: time::now(), ..world(|w| std::mem::take(&mut w.outcome)) }
    };
    let thread = std::thread::Builder::new().name(format!("seed {seed}")).stack_size(16 << 20);
    let outcome = std::thread::scope(|scope| thread.spawn_scoped(scope, run).expect("a thread starts").join());
    outcome.unwrap_or_else(|_| Outcome {
        violations: [("nothing panics", "see above".to_owned())].into(),
        ..Outcome::default()
    })
}

/// Runs a fixed scenario, in which the oracle must find no violation.
fn run_case(scenario: impl AsyncFnOnce() + Send) {
    let outcome = simulate(0, async || {
        world(|w| (w.keep_for, w.keep, w.page_size) = (world::BASE_EVERY, 2, 1_000));
        scenario().await;
    });
    assert_eq!(outcome.violations, BTreeMap::new());
}

/// Runs one seed of a scenario with all faults allowed. The oracle must find no violation.
fn run_seed(seed: u64, explore: impl AsyncFn(&[Fault]) + Sync) {
    let outcome = simulate(seed, async || explore(&Fault::ALL).await);
    assert!(outcome.violations.is_empty(), "{:?}", outcome.violations);
}

fn selected_seeds() -> Option<Range<u64>> {
    let number = |text: &str| text.parse::<u64>().expect("a seed is a number");
    if let Ok(seed) = env::var("SEED") {
        return Some(number(&seed)..number(&seed) + 1);
    }
    let range = env::var("SEEDS").ok()?;
    let (start, end) = range.split_once("..").expect("SEEDS is a range such as 0..500");
    Some(number(start)..number(end))
}

fn selected_faults() -> Option<Vec<Fault>> {
    let parse = |name: &str| {
        let found = Fault::ALL.into_iter().find(|fault| format!("{fault:?}") == name);
        found.unwrap_or_else(|| panic!("FAULTS contains {name}: choose from {:?}", Fault::ALL))
    };
    Some(env::var("FAULTS").ok()?.split_terminator(',').map(parse).collect())
}

/// Runs the selected seeds of a scenario. With the default selection, they must have all `expected` events.
fn run_seeds(explore: impl AsyncFn(&[Fault]) + Sync, expected: &[&str]) {
    let (seeds, faults) = (selected_seeds().unwrap_or(0..20), selected_faults().unwrap_or(Fault::ALL.into()));
    let (mut counts, mut failures) = (BTreeMap::<_, u64>::new(), BTreeMap::<_, Vec<_>>::new());
    for seed in seeds {
        let outcome = simulate(seed, async || explore(&faults).await);
        let writers = if outcome.counts.contains_key("clones") { " (beside a clone)" } else { "" };
        for (rule, message) in outcome.violations {
            failures.entry(format!("{rule}{writers}")).or_default().push((seed, message));
        }
        outcome.counts.into_iter().for_each(|(event, count)| *counts.entry(event).or_default() += count);
    }
    println!("exercised: {counts:?}");
    for (rule, found) in &failures {
        println!("violated: {rule}: seeds {:?}", Vec::from_iter(found.iter().map(|(seed, _)| seed)));
        found.iter().take(3).for_each(|(seed, message)| println!("    SEED={seed}: {message}"));
    }
    assert!(failures.is_empty(), "these rules were violated: {:?}", failures.keys());
    if selected_seeds().is_none() && selected_faults().is_none() {
        expected.iter().for_each(|event| assert!(counts.contains_key(*event), "the seeds had no {event}"));
    }
}

#[test]
fn the_seeds_violate_no_rule() {
    run_seeds(scenario::explore, &EXPECTED_EVENTS);
}

#[test]
fn rehearsals_successors_and_rollbacks_violate_no_rule() {
    run_seeds(succession::explore, &[&succession::ROLES[..], &["history deletions", "restores"]].concat());
}

/// In this seed, the last reported time before a damaged segment is that of a segment that adds nothing to its base.
#[test]
fn the_end_of_a_window_before_a_damaged_segment_restores() {
    run_seed(3310, scenario::explore);
}

/// In this seed, the original returns after a clone has expired its timeline, and has stored no base yet.
#[test]
fn a_timeline_without_a_base_keeps_a_restore_from_a_clone() {
    run_seed(4116, scenario::explore);
}

/// In this seed, the original has lost its only base, and the clone's last segment is slightly newer than its own.
#[test]
fn a_timeline_without_a_base_counts_even_if_the_clone_wrote_last() {
    run_seed(4354, scenario::explore);
}

/// In this seed, a second archiver's short timeline has a revision that is damaged in the timeline that restores use.
#[test]
fn a_revision_is_not_reported_from_a_window_that_no_restore_reads() {
    run_seed(2152, scenario::explore);
}

#[test]
fn a_seed_is_reproducible() {
    for seed in 0..2 {
        let [first, second] = [(); 2].map(|()| simulate(seed, async || scenario::explore(&Fault::ALL).await));
        assert!(first.counts.contains_key("requests"));
        assert_eq!((first.counts, first.ended), (second.counts, second.ended));
    }
}

#[test]
fn a_large_backlog_is_stored_in_objects_no_larger_than_a_part() {
    run_case(scenario::large_backlog);
}
