//! Runs every scenario without faults, and then again with a fault injected at each of a sample of its steps. With
//! `ALL_FAULTS=1`, every fault is injected at every step.
//!
//! Every run must satisfy all invariants and reach the same final state as the run without faults. After that, the
//! planner must take no step for ten minutes.

use std::num::NonZero;
use std::sync::Mutex;

use crate::world::World;
use crate::world::run::{Fault, Phase, Scenario, enumerate, run, run_with_two};
use crate::world::scenarios;

/// All scenarios, or those whose names contain the value of the variable SCENARIO.
fn chosen() -> Vec<Scenario> {
    let word = std::env::var("SCENARIO").unwrap_or_default();
    scenarios::all().into_iter().filter(|s| s.name.contains(&word)).collect()
}

#[test]
fn every_scenario_converges_without_violations() {
    let mut failures = Vec::new();
    for scenario in chosen() {
        match run(&scenario, None) {
            Ok(outcome) => println!("{:<52} {:>3} steps  {}", scenario.name, outcome.steps, outcome.summary),
            Err(text) => failures.push(text),
        }
    }
    let shown: Vec<_> = failures.iter().take(3).cloned().collect();
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), shown.join("\n\n"));
}

/// The test stops after this many failures.
const FAILURES_MAX: usize = 30;

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn fault_at_any_step_leads_to_the_same_state_as_a_fault_free_run() {
    // Each worker thread takes the next scenario from a shared queue.
    let scenarios = Mutex::new(chosen().into_iter());
    let found = Mutex::new((0, Vec::new()));
    let work = || {
        while let Some(scenario) = next_unless_hopeless(&scenarios, &found) {
            let (count, failed) = enumerate(&scenario);
            println!("{:<52} {count:>4} runs, {} failed", scenario.name, failed.len());
            let mut found = found.lock().expect("no other thread failed");
            found.0 += count;
            found.1.extend(failed);
        }
    };
    let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
    std::thread::scope(|scope| {
        (0..processors).for_each(|_| drop(scope.spawn(work)));
    });
    let (runs, failures) = found.into_inner().expect("no thread failed");
    println!("{runs} runs");
    let shown: Vec<_> = failures.iter().take(5).cloned().collect();
    assert!(failures.is_empty(), "{} of {runs} runs failed:\n{}", failures.len(), shown.join("\n\n"));
}

/// With a stale observation, a member can be marked for removal just after it was added, so that the mark lacks its ID.
#[test]
fn a_learner_that_was_marked_without_its_id_is_marked_again_before_its_removal() {
    let scenario = scenarios::all().into_iter().find(|s| s.name == "bootstrap_spec_change_midway").unwrap();
    let mut is_covered = false;
    for at in 0..run(&scenario, None).unwrap().steps {
        let trace = run(&scenario, Some((at, Fault::StaleEverything))).unwrap_or_else(|text| panic!("{text}")).trace;
        let marks: Vec<_> =
            trace.iter().filter(|step| step.contains("MarkRetiring") && !step.contains("refused")).collect();
        is_covered |= matches!(marks[..], [first, second] if first.contains("None") && second.contains("Some"));
    }
    assert!(is_covered, "no run marked a learner before its ID was recorded");
}

fn next_unless_hopeless(
    scenarios: &Mutex<std::vec::IntoIter<Scenario>>,
    found: &Mutex<(usize, Vec<String>)>,
) -> Option<Scenario> {
    let is_hopeless = found.lock().expect("no other thread failed").1.len() > FAILURES_MAX;
    if is_hopeless { None } else { scenarios.lock().expect("no other thread failed").next() }
}

/// Returns a scenario that applies the spec edit `first`, runs `steps` planner steps, and then applies the edit
/// `second`.
fn flip(replicas: i32, first: fn(&mut World), steps: usize, second: fn(&mut World)) -> Scenario {
    let phases = vec![Phase::Settle, Phase::Do(first), Phase::Steps(steps), Phase::Do(second), Phase::Settle];
    Scenario { name: "flip", replicas, phases }
}

#[test]
fn the_cluster_converges_to_a_second_edit_made_after_any_step() {
    let three = |w: &mut World| w.edit(|s| s.replicas = 3);
    let five = |w: &mut World| w.edit(|s| s.replicas = 5);
    let new = |w: &mut World| w.edit(|s| s.image = "quorate:2".to_owned());
    let old = |w: &mut World| w.edit(|s| s.image = "quorate:dev".to_owned());
    for (replicas, first, second, longest) in [
        (3, three as fn(&mut World), five as fn(&mut World), 0),
        (3, five, three, 13),
        (5, three, five, 11),
        (3, new, old, 7),
        (5, new, three, 11),
    ] {
        let direct =
            run(&flip(replicas, second, 0, second), None).expect("the run with a single edit converges").summary;
        for steps in 0..=longest {
            let outcome = run(&flip(replicas, first, steps, second), None).unwrap_or_else(|text| panic!("{text}"));
            let image = if outcome.summary.contains("quorate:2") {
                direct.replace("quorate:dev", "quorate:2")
            } else {
                direct.clone()
            };
            assert_eq!(
                outcome.summary,
                image,
                "flip from {replicas} after {steps} steps\n{}",
                outcome.trace.join("\n")
            );
        }
    }
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn two_concurrent_operators_reach_the_same_state_as_one() {
    let mut failures = Vec::new();
    // Skip scenarios that depend on an exact step count, which a second operator changes.
    for scenario in chosen().iter().filter(|s| !s.phases.iter().any(|p| matches!(p, Phase::Steps(_)))) {
        let alone = run(scenario, None).expect("the run with one operator converges").summary;
        match run_with_two(scenario) {
            Ok(outcome) if outcome.summary == alone => {}
            Ok(outcome) => failures.push(format!("{}: {alone}\n  {}", scenario.name, outcome.summary)),
            Err(text) => failures.push(text),
        }
    }
    let shown: Vec<_> = failures.iter().take(3).cloned().collect();
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), shown.join("\n\n"));
}
