//! Checks a writer's own record of acknowledged writes against the final state of the store.
//!
//! A writer appends one line per acknowledged put and flushes it to disk before the next put. Each writer has its own
//! file and keys, and writes sequentially. A last line without a newline was torn by a crash of the writer and is
//! skipped. A restarted writer uses a new file, so that no line follows a torn one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::history::{Kv, as_json, syntax_problem};

/// One acknowledged put.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ack {
    pub key: String,
    pub value: String,
    pub revision: i64,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AckProblem {
    #[error("line {line} of the acknowledgements is malformed: {problem}")]
    Malformed { line: usize, problem: String },
    #[error("{ack} was acknowledged, but the key is gone: a lost write")]
    Lost { ack: Ack },
    #[error("{ack} was acknowledged, but the key is at the older revision {mod_revision}: a lost write")]
    RolledBack { ack: Ack, mod_revision: i64 },
    #[error("{ack} was acknowledged, but the key holds {value:?} at that revision")]
    OtherValue { ack: Ack, value: String },
    #[error(
        "{ack} was acknowledged, but the key is at the later revision {mod_revision}: a single put was applied twice"
    )]
    WrittenAgain { ack: Ack, mod_revision: i64 },
    #[error("{ack} was acknowledged after a write at revision {before}, but the revision did not increase")]
    RevisionWentBack { ack: Ack, before: i64 },
}

impl std::fmt::Display for Ack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&as_json(self))
    }
}

impl Ack {
    /// Returns this acknowledgement as one line of the writer's file, including the line break.
    pub fn to_line(&self) -> String {
        let mut line = serde_json::to_string(self).expect("an acknowledgement is plain text and a number");
        line.push('\n');
        line
    }
}

/// Parses a writer's file.
///
/// # Errors
/// Returns [`AckProblem::Malformed`] for any invalid line, except for a torn last line.
pub fn parse(text: &str) -> Result<Vec<Ack>, AckProblem> {
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    let malformed =
        |at: usize, e: &serde_json::Error| AckProblem::Malformed { line: at + 1, problem: syntax_problem(e) };
    whole.lines().enumerate().map(|(at, line)| serde_json::from_str(line).map_err(|e| malformed(at, &e))).collect()
}

/// Compares one writer's acknowledgements with the final keys. Returns the number of keys checked.
///
/// A key may have a higher revision than the last acknowledged one, from a later put whose outcome the writer never
/// learned.
///
/// # Errors
/// Returns all violations that were found.
pub fn check(acks: &[Ack], stored: &[Kv]) -> Result<usize, Vec<AckProblem>> {
    let stored: BTreeMap<&str, &Kv> = stored.iter().map(|kv| (kv.key.as_str(), kv)).collect();
    let mut problems = Vec::new();
    for pair in acks.windows(2) {
        if pair[1].revision <= pair[0].revision {
            problems.push(AckProblem::RevisionWentBack { ack: pair[1].clone(), before: pair[0].revision });
        }
    }
    let newest: BTreeMap<&str, &Ack> = acks.iter().map(|ack| (ack.key.as_str(), ack)).collect();
    problems.extend(newest.values().filter_map(|ack| judge(ack, stored.get(ack.key.as_str()).copied())));
    if problems.is_empty() { Ok(newest.len()) } else { Err(problems) }
}

/// Like [`check`], for a writer that writes each key once. Each key must have exactly its acknowledged revision, which
/// also detects a write that was executed twice.
///
/// # Errors
/// Returns all violations that were found.
pub fn check_written_once(acks: &[Ack], stored: &[Kv]) -> Result<usize, Vec<AckProblem>> {
    let mut problems = check(acks, stored).err().unwrap_or_default();
    let stored: BTreeMap<&str, &Kv> = stored.iter().map(|kv| (kv.key.as_str(), kv)).collect();
    problems.extend(acks.iter().filter_map(|ack| match stored.get(ack.key.as_str()) {
        Some(kv) if kv.mod_revision > ack.revision => {
            Some(AckProblem::WrittenAgain { ack: ack.clone(), mod_revision: kv.mod_revision })
        }
        Some(_) | None => None,
    }));
    if problems.is_empty() { Ok(acks.len()) } else { Err(problems) }
}

fn judge(ack: &Ack, stored: Option<&Kv>) -> Option<AckProblem> {
    let ack = ack.clone();
    let Some(kv) = stored else { return Some(AckProblem::Lost { ack }) };
    if kv.mod_revision < ack.revision {
        return Some(AckProblem::RolledBack { ack, mod_revision: kv.mod_revision });
    }
    if kv.mod_revision == ack.revision && kv.value != ack.value {
        return Some(AckProblem::OtherValue { ack, value: kv.value.clone() });
    }
    None
}
