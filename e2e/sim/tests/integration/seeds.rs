//! Runs a few seeds of every profile in every `cargo test`. No invariant may be violated, and equal seeds must give
//! equal runs.

use quorate_sim::faults::Profile;
use quorate_sim::run::{Options, run, run_contended};

fn options(profile: Option<Profile>) -> Options {
    Options { profile, ..Options::default() }
}

/// Whether the variable `ALL_FAULTS` selects the long variants of these tests.
fn is_long() -> bool {
    std::env::var_os("ALL_FAULTS").is_some()
}

/// Runs the seed again and compares the traces. Without `ALL_FAULTS`, only the first seed is repeated.
fn assert_repeatable(seed: u64, options: &Options, trace_hash: u64) {
    if seed == 1 || is_long() {
        assert_eq!(trace_hash, run(seed, options).trace_hash, "seed {seed}");
    }
}

#[test]
fn no_simulation_profile_violates_an_invariant() {
    for profile in Profile::ALL {
        for seed in 1..=if is_long() { 3 } else { 1 } {
            let outcome = run(seed, &options(Some(profile)));
            assert_eq!(outcome.violation, None, "profile {profile}, seed {seed}");
            assert!(outcome.operations > 50, "profile {profile}, seed {seed}: only {} calls", outcome.operations);
        }
    }
}

#[test]
fn equal_seeds_give_identical_runs_and_different_seeds_give_different_runs() {
    let first = run(7, &options(None));
    assert_eq!(first.trace_hash, run(7, &options(None)).trace_hash);
    assert_ne!(first.trace_hash, run(8, &options(None)).trace_hash);
}

/// Replays the seeds that have detected a bug in the past.
#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn regression_seeds_pass() {
    let lines = include_str!("../../regressions.txt").lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    for line in lines {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [seed, profile, finding, guard] = cells.as_slice() else { panic!("four columns: {line:?}") };
        assert!(!finding.is_empty() && !guard.is_empty(), "a finding and its guard: {line:?}");
        let profile = (*profile != "-").then(|| profile.parse().unwrap());
        let outcome = run(seed.parse().unwrap(), &options(profile));
        assert_eq!(outcome.violation, None, "{line}");
    }
}

/// The first member of a cluster loses its volume, or returns to an old copy of it.
#[test]
fn a_founder_that_lost_its_data_never_begins_a_second_history() {
    let mut unseen = vec!["objections", "impostors out of reach", "impostor restarts", "old copy", "lost volume"];
    for seed in 1..=if is_long() { 500 } else { 16 } {
        let counts = quorate_sim::founder::run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {}", violation.0));
        unseen.retain(|event| !counts.contains_key(event));
    }
    assert!(unseen.is_empty(), "no seed had {unseen:?}");
}

/// Money moves between several clusters, each of which has its own faults.
#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn transactions_across_clusters_are_atomic() {
    let options = Options { transactions: true, ..Options::default() };
    let mut unseen = vec!["reads that found a prepared write", "votes delayed by a read", "calls denied"];
    for seed in 1..=6 {
        let outcome = run(seed, &options);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert!(outcome.counts.get("transactions committed").is_some_and(|count| *count > 0), "seed {seed}");
        assert_repeatable(seed, &options, outcome.trace_hash);
        unseen.retain(|event| !outcome.counts.contains_key(event));
    }
    assert!(unseen.is_empty(), "no seed had {unseen:?}");
}

/// The primary role moves between three clusters while followers and administrators crash and repeat their
/// requests.
#[test]
fn switchovers_lose_no_write_and_never_leave_two_primaries() {
    let options = Options { switchovers: true, ..Options::default() };
    let mut unseen = vec!["promotions", "rejoins", "cancelled switchovers", "seeds installed", "leases expired"];
    for seed in 1..=6 {
        let outcome = run(seed, &options);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert!(outcome.operations > 50, "seed {seed}: {outcome:?}");
        assert_repeatable(seed, &options, outcome.trace_hash);
        unseen.retain(|event| !outcome.counts.contains_key(event));
    }
    assert!(unseen.is_empty(), "no seed had {unseen:?}");
}

/// A read must finish within a few round trips between clusters, no matter how long the transactions continue. All
/// times are simulated.
#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn neither_reads_nor_transactions_starve_on_a_contended_range() {
    for (link_delay_us, duration_us, limit_us) in [(0, 2_000_000, 1_000_000), (100_000, 3_500_000, 2_500_000)] {
        let mut slowest_reads_us = [1, 2, 3, 4, 5].map(|seed| {
            let outcome = run_contended(seed, link_delay_us, duration_us);
            assert_eq!(outcome.violation, None);
            assert_eq!(outcome.counts["transactions committed"], outcome.operations, "{outcome:?}");
            outcome.slowest_read_us
        });
        // The slowest read varies by a third between seeds, so the limit applies to the median run.
        slowest_reads_us.sort_unstable();
        assert!(slowest_reads_us[2] < limit_us && slowest_reads_us[4] < duration_us, "{slowest_reads_us:?}");
    }
}

/// Registers are read and written while members crash, are partitioned, join and leave.
#[test]
fn registers_are_linearizable_during_faults() {
    let mut moved = 0;
    for seed in 1..=6 {
        // The profile that a seed draws need not change the voters.
        let options = Options { registers: true, ..options((seed == 5).then_some(Profile::Churn)) };
        let outcome = run(seed, &options);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert!(outcome.counts.get("register writes").is_some_and(|count| *count > 20), "seed {seed}: {outcome:?}");
        assert_repeatable(seed, &options, outcome.trace_hash);
        moved += outcome.counts.get("registers moved").copied().unwrap_or_default();
    }
    assert!(moved > 0, "no member joined or left");
}
