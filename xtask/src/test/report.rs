//! Collects the results of test parts, and prints the summary that ends a run.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use anyhow::{Result, ensure};

/// The beginning of a line in which a part names tests that it has not run. The summary repeats the line.
pub const LEFT_OUT: &str = "left out: ";

/// The numbers of tests, scenarios or seeds that a part reported.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct TestCounts {
    passed: u64,
    failed: u64,
}

impl TestCounts {
    /// Adds up the closing lines of libtest, pytest, Node.js, the simulator and the end-to-end driver.
    fn in_output(output: &str) -> TestCounts {
        let mut counts = TestCounts::default();
        for line in output.lines() {
            let summary = line.strip_prefix("test result: ").and_then(|rest| rest.split_once(". "));
            let line = summary.map_or(line, |(_, numbers)| numbers);
            for phrase in line.split([',', ';']) {
                let (number, kind) = match phrase.split_whitespace().collect::<Vec<_>>()[..] {
                    ["ℹ", kind, number] | [number, kind] | [number, kind, "in", ..] => (number, kind),
                    _ => break,
                };
                match (number.parse::<u64>(), kind) {
                    (Ok(number), "passed" | "pass") => counts.passed += number,
                    (Ok(number), "failed" | "fail") => counts.failed += number,
                    _ => break,
                }
            }
        }
        counts
    }
}

#[derive(Debug)]
enum PartOutcome {
    Passed,
    Failed(String),
    /// The part passed earlier with the same inputs, and was not run again.
    Unchanged,
    /// A prerequisite is missing.
    Unavailable(String),
}

#[derive(Debug)]
struct PartResult {
    name: &'static str,
    seconds: u64,
    counts: TestCounts,
    left_out: Vec<String>,
    outcome: PartOutcome,
}

#[derive(Debug)]
pub struct TestReport {
    started: Instant,
    results: Mutex<Vec<PartResult>>,
}

impl TestReport {
    pub fn start() -> TestReport {
        TestReport { started: Instant::now(), results: Mutex::default() }
    }

    fn results(&self) -> MutexGuard<'_, Vec<PartResult>> {
        self.results.lock().expect("no holder panics")
    }

    /// Runs a part, which stores its output in the argument of `body`. Returns whether it passed.
    pub fn run(&self, name: &'static str, body: impl FnOnce(&mut String) -> Result<()>) -> bool {
        let (started, mut output) = (Instant::now(), String::new());
        eprintln!("\n=== {name} (at {} s)", self.started.elapsed().as_secs());
        let error = body(&mut output).err().map(|error| format!("{error:#}"));
        let (seconds, has_passed) = (started.elapsed().as_secs(), error.is_none());
        match &error {
            None => eprintln!("=== {name}: ok in {seconds} s"),
            Some(error) => eprintln!("=== {name}: FAILED after {seconds} s: {error}"),
        }
        let left_out = output.lines().filter_map(|line| Some(format!("{name}: {}", line.strip_prefix(LEFT_OUT)?)));
        let (mut counts, left_out) = (TestCounts::in_output(&output), left_out.collect());
        // A part can fail outside its tests, and can pass after printing the failures that it expects.
        counts.failed = if has_passed { 0 } else { counts.failed.max(1) };
        let outcome = error.map_or(PartOutcome::Passed, PartOutcome::Failed);
        self.results().push(PartResult { name, seconds, counts, left_out, outcome });
        has_passed
    }

    pub fn note_unchanged(&self, name: &'static str) {
        self.note(name, PartOutcome::Unchanged);
    }

    pub fn note_unavailable(&self, name: &'static str, why: String) {
        self.note(name, PartOutcome::Unavailable(why));
    }

    fn note(&self, name: &'static str, outcome: PartOutcome) {
        self.results().push(PartResult {
            name,
            seconds: 0,
            counts: TestCounts::default(),
            left_out: Vec::new(),
            outcome,
        });
    }

    /// Prints the summary. `unselected` describes the parts that the command did not select. If `is_strict` is set, a
    /// part that lacked a prerequisite fails the run.
    pub fn finish(self, unselected: &[String], is_strict: bool) -> Result<()> {
        let results = self.results();
        eprint!("{}", summary(&results, unselected));
        eprintln!("total time: {} s", self.started.elapsed().as_secs());
        let total = |count: fn(&TestCounts) -> u64| results.iter().map(|result| count(&result.counts)).sum::<u64>();
        println!("{} passed, {} failed", total(|counts| counts.passed), total(|counts| counts.failed));
        verdict(&results, is_strict)
    }
}

fn summary(results: &[PartResult], unselected: &[String]) -> String {
    let (mut errors, mut table) = (String::new(), String::new());
    let mut unavailable = BTreeMap::<&str, Vec<&str>>::new();
    for PartResult { name, seconds, counts, outcome, .. } in results {
        let verdict = match outcome {
            PartOutcome::Passed => "ok",
            PartOutcome::Unchanged => "unchanged since it passed",
            PartOutcome::Failed(error) => {
                // Repeat the error after the table, because CI systems often keep only the end of a long log.
                let _ = writeln!(errors, "\n=== {name} failed: {error}");
                "FAILED"
            }
            PartOutcome::Unavailable(why) => {
                unavailable.entry(why).or_default().push(name);
                continue;
            }
        };
        let passed = if counts.passed == 0 { String::new() } else { format!("{} tests", counts.passed) };
        let _ = writeln!(table, "{name:<20} {seconds:>5} s {passed:>12}  {verdict}");
    }
    let unavailable = unavailable.iter().map(|(why, names)| format!("{}: {why}", names.join(", ")));
    let left_out: String = unavailable
        .chain(results.iter().flat_map(|result| &result.left_out).chain(unselected).cloned())
        .map(|line| format!("  {line}\n"))
        .collect();
    format!("\n{table}{}{left_out}{errors}", if left_out.is_empty() { "" } else { "left out:\n" })
}

fn verdict(results: &[PartResult], is_strict: bool) -> Result<()> {
    let names = |is_listed: fn(&PartOutcome) -> bool| -> Vec<&str> {
        results.iter().filter(|result| is_listed(&result.outcome)).map(|result| result.name).collect()
    };
    let failed = names(|outcome| matches!(outcome, PartOutcome::Failed(_)));
    ensure!(failed.is_empty(), "failed: {}; `cargo xtask test PART` repeats one part", failed.join(", "));
    let unavailable = names(|outcome| matches!(outcome, PartOutcome::Unavailable(_)));
    ensure!(!is_strict || unavailable.is_empty(), "prerequisites are missing for {}", unavailable.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closing_lines_of_every_test_runner_are_added_up() {
        let output = "test result: ok. 100 passed; 0 failed; 7 ignored; 0 measured; 0 filtered out; finished in 0.01s\n\
             test result: FAILED. 20 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 3.00s\n\
             9 passed, 0 failed, 1 left out\n2 failed, 3000 passed in 12.5s\nℹ tests 40000\nℹ pass 40000\nℹ fail 0\n\
             after 5 passed, 6 failed to start\ntest a::b ... ok\n";
        assert_eq!(TestCounts::in_output(output), TestCounts { passed: 43_129, failed: 3 });
    }

    #[test]
    fn a_missing_prerequisite_is_named_and_fails_only_a_strict_run() {
        let report = TestReport::start();
        report.note_unavailable("kubernetes", "kind needs Docker".to_owned());
        report.run("unit", |output| Ok(writeln!(output, "{LEFT_OUT}2 programs")?));
        let expected = "left out:\n  kubernetes: kind needs Docker\n  unit: 2 programs\n";
        assert!(summary(&report.results(), &[]).ends_with(expected));
        verdict(&report.results(), false).unwrap();
        assert!(verdict(&report.results(), true).unwrap_err().to_string().contains("kubernetes"));
    }

    #[test]
    fn a_part_that_fails_outside_its_tests_counts_as_one_failure() {
        let report = TestReport::start();
        assert!(!report.run("lints", |_| anyhow::bail!("two warnings")));
        assert_eq!(report.results()[0].counts, TestCounts { passed: 0, failed: 1 });
        assert!(verdict(&report.results(), false).is_err());
    }
}
