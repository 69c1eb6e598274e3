//! Reads the verbose output of a Go test program.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::differences::KnownDifference;

/// What a test of etcd logs when it exceeds its deadline. It then starts no further subtests.
const MISSED_DEADLINE: &str = "test timed out after";

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) enum CaseOutcome {
    Pass,
    PassOnRetry,
    Skip,
    Fail { output: String },
}

/// Outcomes keyed by the full name of the case, such as `TestKVPut/NoTLS`.
pub(super) type CaseOutcomes = BTreeMap<String, CaseOutcome>;

impl CaseOutcome {
    pub fn word(&self) -> &'static str {
        match self {
            CaseOutcome::Pass | CaseOutcome::PassOnRetry => "pass",
            CaseOutcome::Skip => "skip",
            CaseOutcome::Fail { .. } => "FAIL",
        }
    }

    pub fn is_failure(&self) -> bool {
        matches!(self, CaseOutcome::Fail { .. })
    }

    pub fn shows(&self, difference: &KnownDifference) -> bool {
        matches!(self, CaseOutcome::Fail { output } if output.contains(difference.symptom))
    }
}

fn is_below(case: &str, parent: &str) -> bool {
    case.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
}

/// Parses the outcomes of `test` and its subtests. A parent test is listed only if it missed its own deadline, or if it
/// failed although all its subtests passed or were skipped. A log without a final PASS or FAIL line means that the run
/// crashed or timed out, and the whole test then counts as failed. A retry thus includes the subtests that never began.
pub(super) fn parse(test: &str, log: &str) -> CaseOutcomes {
    if !log.lines().any(|line| matches!(line, "PASS" | "FAIL")) {
        return CaseOutcomes::from([(test.to_owned(), CaseOutcome::Fail { output: log.to_owned() })]);
    }
    let mut cases = BTreeMap::from([(test, (None, String::new()))]);
    let mut current = test;
    for line in log.lines() {
        match line.split_whitespace().take(3).collect::<Vec<_>>()[..] {
            ["===", "RUN" | "NAME" | "CONT", name] => current = name,
            ["---", "PASS:", name] => cases.entry(name).or_default().0 = Some(CaseOutcome::Pass),
            ["---", "SKIP:", name] => cases.entry(name).or_default().0 = Some(CaseOutcome::Skip),
            _ => {}
        }
        cases.entry(current).or_default().1.extend([line, "\n"]);
    }
    let mut outcomes = CaseOutcomes::new();
    for (name, (verdict, output)) in cases.iter().filter(|(name, _)| **name == test || is_below(name, test)) {
        let mut subtests = cases.iter().filter(|(other, _)| is_below(other, name));
        let missed_deadline = verdict.is_none() && output.contains(MISSED_DEADLINE);
        if missed_deadline || !subtests.any(|(_, (below, _))| verdict.is_some() || below.is_none()) {
            let outcome = verdict.clone().unwrap_or_else(|| CaseOutcome::Fail { output: output.clone() });
            outcomes.insert((*name).to_owned(), outcome);
        }
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(log: &str) -> Vec<String> {
        parse("T", log).iter().map(|(name, outcome)| format!("{name} {}", outcome.word())).collect()
    }

    #[test]
    fn only_leaf_subtests_are_counted_as_conformance_results() {
        let log =
            "=== RUN T\n=== RUN T/a\n=== RUN T/ab\n--- FAIL: T (1s)\n  --- PASS: T/a (0s)\n  --- FAIL: T/ab (0s)\nFAIL";
        assert_eq!(words(log), ["T/a pass", "T/ab FAIL"]);
        assert_eq!(words("--- PASS: T (1s)\n  --- SKIP: T/a (0s)\nPASS"), ["T/a skip"]);
    }

    #[test]
    fn crashes_and_failures_outside_subtests_are_reported() {
        assert_eq!(words(""), ["T FAIL"]);
        assert_eq!(words("=== RUN T\n=== RUN T/a\npanic: timeout"), ["T FAIL"]);
        assert_eq!(words("--- FAIL: T (1s)\n  --- PASS: T/a (0s)\nFAIL"), ["T FAIL", "T/a pass"]);
    }

    #[test]
    fn a_parent_that_missed_its_deadline_fails_beside_the_subtest_that_it_interrupted() {
        let log = "=== RUN T\n=== RUN T/a\n=== NAME T\ntest timed out after 29s\n--- FAIL: T\n  --- FAIL: T/a\nFAIL";
        assert_eq!(words(log), ["T FAIL", "T/a FAIL"]);
        assert_eq!(words(&log.replace(MISSED_DEADLINE, "took")), ["T/a FAIL"]);
    }
}
