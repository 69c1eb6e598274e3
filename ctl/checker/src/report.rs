//! Runs all checks on a history and summarizes them, for `quorate-audit` and `quoratectl check-history`.

use quorate_units::{counted, counted_as};

use crate::history::{Kv, syntax_problem};
use crate::search::{self, Verdict};
use crate::strict::{self, Violation};
use crate::{History, acks, fences, watch_rules};

/// Reads the text of a file. The calling program supplies this function, because this crate does no I/O.
pub type FileReader = fn(&str) -> std::io::Result<String>;

#[derive(Debug)]
pub enum CheckFailure {
    Broken(String),
    CannotJudge(String),
}

fn read(reader: FileReader, path: &str) -> Result<String, CheckFailure> {
    reader(path).map_err(|e| CheckFailure::CannotJudge(format!("{path}: {e}")))
}

/// Checks a history, and with `fenced_key` also the fencing tokens written to that key.
pub fn check_history(reader: FileReader, path: &str, fenced_key: Option<&str>) -> Result<String, CheckFailure> {
    let history =
        History::parse(&read(reader, path)?).map_err(|e| CheckFailure::CannotJudge(format!("{path}: {e}")))?;
    if let Some(key) = fenced_key {
        fences::require_tokens(&history.changes, key).map_err(CheckFailure::CannotJudge)?;
    }
    let covered = strict::check(&history).map_err(|violation| failed(&violation))?;
    let events = watch_rules::check(&history).map_err(|broken| CheckFailure::Broken(broken.to_string()))?;
    let fenced = match fenced_key {
        Some(key) => {
            let writes = fences::check(&history.changes, key).map_err(|late| CheckFailure::Broken(late.to_string()))?;
            format!("{} to {key} by holders of its lock\n", counted(writes, "write"))
        }
        None => String::new(),
    };
    let second = interpret_search(&search::check(&history))?;
    let strict::Covered { writes, reads, settled_executed, settled_absent, refused } = covered;
    let calls = format!(
        "{}, {}, {}; of the calls with an unknown outcome, \
         {} executed and {settled_absent} changed nothing",
        counted(writes, "write"),
        counted(reads, "read"),
        counted(refused, "refused call"),
        counted_as(settled_executed, "was", "were")
    );
    Ok(format!("{calls}\n{}\n{fenced}exhaustive search: {second}", counted(events, "watch event")))
}

/// Classifies a failed check. An incomplete history is not evidence of a violation.
fn failed(violation: &Violation) -> CheckFailure {
    match violation {
        Violation::NoFinal | Violation::NotJudgeable { .. } => CheckFailure::CannotJudge(violation.to_string()),
        _ => CheckFailure::Broken(violation.to_string()),
    }
}

/// Converts the verdict of the exhaustive search into a result, for a history that has already passed the strict check.
/// An unfinished search is not a violation.
fn interpret_search(verdict: &Verdict) -> Result<String, CheckFailure> {
    match verdict {
        Verdict::Linearizable => Ok(verdict.to_string()),
        Verdict::TooLarge { .. } | Verdict::GaveUp => Ok(format!("undecided: {verdict}")),
        Verdict::Impossible { .. } => Err(CheckFailure::Broken(verdict.to_string())),
    }
}

/// Checks that every acknowledged write is among the stored keys.
pub fn check_acks(reader: FileReader, acks_path: &str, stored_path: &str) -> Result<String, CheckFailure> {
    let acked =
        acks::parse(&read(reader, acks_path)?).map_err(|e| CheckFailure::CannotJudge(format!("{acks_path}: {e}")))?;
    let parse = |(at, line): (usize, &str)| {
        serde_json::from_str::<Kv>(line)
            .map_err(|e| CheckFailure::CannotJudge(format!("{stored_path}: line {}: {}", at + 1, syntax_problem(&e))))
    };
    let stored = read(reader, stored_path)?.lines().enumerate().map(parse).collect::<Result<Vec<_>, _>>()?;
    match acks::check(&acked, &stored) {
        Ok(keys) => {
            Ok(format!("{} to {}: none is missing", counted(acked.len(), "acknowledged write"), counted(keys, "key")))
        }
        Err(problems) => Err(CheckFailure::Broken(problems.iter().map(|p| format!("{p}\n")).collect())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HISTORY: &str = r#"{"invoke":{"id":1,"client":1,"order":1,"call":{"put":{"key":"stock","value":"7 40"}}}}
        {"return":{"id":1,"order":2,"answer":{"put":{"revision":2}}}}
        {"change":{"revision":2,"key":"stock","kv":{"key":"stock","value":"7 40","create_revision":2,"mod_revision":2,"version":1}}}
        {"final":{"revision":2}}"#;

    /// Returns the reason why `history` cannot be checked. The file reader used here returns its argument, so the
    /// history text is passed as the path.
    fn refusal(history: &str, fenced_key: Option<&str>) -> Option<String> {
        match check_history(|text| Ok(text.to_owned()), history, fenced_key) {
            Err(CheckFailure::CannotJudge(reason)) => Some(reason),
            Ok(_) | Err(CheckFailure::Broken(_)) => None,
        }
    }

    #[test]
    fn messages_name_one_line_and_show_values_as_json() {
        let reason = refusal(&format!("{HISTORY},"), None).unwrap();
        assert!(reason.contains("line 4: trailing characters at column"), "{reason}");
        let checked = check_history(|text| Ok(text.to_owned()), &HISTORY.replacen("7 40", "8", 1), None);
        assert!(matches!(checked, Err(CheckFailure::Broken(why)) if why.contains(r#""value":"8""#)));
    }

    #[test]
    fn an_unknown_field_at_any_depth_makes_the_history_uncheckable() {
        assert_eq!(refusal(HISTORY, None), None);
        for field in [r#""client""#, r#""value""#, r#""revision""#, r#""kv""#, r#""version""#] {
            let reason = refusal(&HISTORY.replacen(field, &format!(r#""typo":1,{field}"#), 1), None);
            assert!(reason.is_some_and(|reason| reason.contains("unknown field `typo`")), "beside {field}");
        }
    }

    #[test]
    fn a_fenced_key_without_tokens_makes_the_history_uncheckable() {
        assert_eq!(refusal(HISTORY, Some("stock")), None);
        assert!(refusal(HISTORY, Some("Stock")).is_some_and(|reason| reason.contains("never writes")));
        assert!(
            refusal(&HISTORY.replace("7 40", "many"), Some("stock")).is_some_and(|reason| reason.contains("\"many\""))
        );
    }

    #[test]
    fn an_incomplete_history_is_not_reported_as_a_violation() {
        assert!(matches!(failed(&Violation::NoFinal), CheckFailure::CannotJudge(_)));
        assert!(matches!(failed(&Violation::NotJudgeable { id: 1 }), CheckFailure::CannotJudge(_)));
        assert!(matches!(failed(&Violation::Gap { revision: 2 }), CheckFailure::Broken(_)));
    }

    #[test]
    fn an_unfinished_search_is_not_reported_as_a_violation() {
        assert!(interpret_search(&Verdict::GaveUp).is_ok_and(|report| report.starts_with("undecided")));
        assert!(interpret_search(&Verdict::Impossible { explained: 1, returned: 2 }).is_err());
    }
}
