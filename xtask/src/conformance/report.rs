//! Compares the outcomes of one suite with the known differences.

use std::collections::BTreeSet;

use super::differences::{KnownDifference, matches};
use super::outcomes::{CaseOutcome, CaseOutcomes};
use super::{ConformanceTarget, name_of};

#[derive(Default, Debug)]
pub(super) struct SuiteComparison {
    /// The comparison as text, with one line per case.
    pub table: String,
    pub summary: String,
    pub problems: Vec<String>,
}

type TargetColumn = (ConformanceTarget, CaseOutcomes);

/// Compares the outcomes of the servers. `is_complete` is true if the whole suite ran, in which case every known
/// difference must have occurred.
pub(super) fn compare(columns: &[TargetColumn], known: &[KnownDifference], is_complete: bool) -> SuiteComparison {
    let mut report = SuiteComparison::default();
    for (target, outcomes) in columns {
        let count = |word| outcomes.values().filter(|outcome| outcome.word() == word).count();
        let (name, [passed, failed, skipped]) = (name_of(*target), ["pass", "FAIL", "skip"].map(count));
        let retried = outcomes.values().filter(|outcome| **outcome == CaseOutcome::PassOnRetry).count();
        report.table += &format!("  {name:8}");
        report.summary +=
            &format!("  {name:8} {passed} passed ({retried} on a retry), {failed} failed, {skipped} skipped\n");
    }
    report.table += "  case\n";
    let cases: BTreeSet<&String> = columns.iter().flat_map(|(_, outcomes)| outcomes.keys()).collect();
    for case in &cases {
        report.table.extend(words(columns, case).map(|word| format!("  {word:8}")));
        report.table += &format!("  {case}\n");
        let difference = known.iter().find(|difference| difference.covers(case));
        match (problem(columns, case, difference), difference) {
            (Some(problem), _) => report.problems.push(format!("{problem}: {case}")),
            (None, Some(known)) => report.summary += &format!("  known difference: {case}\n    {}\n", known.reason),
            (None, None) => {}
        }
    }
    for pattern in known.iter().flat_map(|difference| difference.cases) {
        if is_complete && !cases.iter().any(|case| matches(pattern, case)) {
            report.problems.push(format!("stale explanation, no such case: {pattern}"));
        }
    }
    report
}

fn words(columns: &[TargetColumn], case: &str) -> impl Iterator<Item = &'static str> {
    columns.iter().map(move |(_, outcomes)| outcomes.get(case).map_or("-", CaseOutcome::word))
}

fn problem(columns: &[TargetColumn], case: &str, known: Option<&KnownDifference>) -> Option<&'static str> {
    for (target, outcomes) in columns {
        match (target, outcomes.get(case), known) {
            (_, None, _) => return Some("ran on only one server"),
            // Report a failure on etcd even if Quorate fails too, because the test setup is then probably broken.
            (ConformanceTarget::Etcd, Some(CaseOutcome::Fail { .. }), _) => return Some("fails on etcd"),
            (ConformanceTarget::Quorate, Some(outcome), Some(known)) if outcome.shows(known) => return None,
            (ConformanceTarget::Quorate, Some(CaseOutcome::Fail { .. }), _) => return Some("unexplained failure"),
            (ConformanceTarget::Quorate, Some(_), Some(_)) => return Some("stale explanation"),
            _ => {}
        }
    }
    (words(columns, case).collect::<BTreeSet<_>>().len() > 1).then_some("skipped on only one server")
}

#[cfg(test)]
mod tests {
    use super::CaseOutcome::{Pass, PassOnRetry, Skip};
    use super::*;

    #[test]
    fn unexplained_differences_from_etcd_and_obsolete_explanations_are_reported() {
        let fail = |output: &str| CaseOutcome::Fail { output: output.to_owned() };
        let known = [KnownDifference { cases: &["Known"], symptom: "refused", reason: "by design" }];
        for (case, etcd, quorate, expected) in [
            ("Other", Pass, PassOnRetry, ""),
            ("Known", Pass, fail("refused"), ""),
            ("Known", Pass, fail("timeout"), "unexplained failure: Known"),
            ("Known", Pass, Pass, "stale explanation: Known"),
            ("Other", Pass, fail("refused"), "unexplained failure: Other"),
            ("Other", fail(""), fail(""), "fails on etcd: Other"),
            ("Other", Pass, Skip, "skipped on only one server: Other"),
        ] {
            let columns = [(ConformanceTarget::Etcd, etcd), (ConformanceTarget::Quorate, quorate)]
                .map(|(target, outcome)| (target, CaseOutcomes::from([(case.to_owned(), outcome)])));
            assert_eq!(compare(&columns, &known, false).problems.concat(), expected);
        }
        assert_eq!(compare(&[], &known, true).problems, ["stale explanation, no such case: Known"]);
    }
}
