//! The history format: the calls that clients made and the responses that they received.
//!
//! A history has one JSON value per line. Lines may be in any order, except that a call's `invoke` precedes its result
//! and a `watch` precedes its `watched` lines. All clients take the `order` field from one shared counter. For example,
//! a call that returned with `order` 7 ended before a call that was invoked with `order` 8 began. Unknown fields are
//! errors, because a misspelled optional field would change the verdict.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A request to the store, or an operation inside a transaction.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Call {
    Put {
        key: String,
        value: String,
    },
    /// `range_end` has etcd's meaning: an empty string selects one key, and `"\0"` selects all keys from `key` on.
    DeleteRange {
        key: String,
        #[serde(default)]
        range_end: String,
    },
    Range {
        key: String,
        #[serde(default)]
        range_end: String,
        /// 0 reads the current revision.
        #[serde(default)]
        revision: i64,
        /// The maximum number of keys to return. 0 means no limit.
        #[serde(default)]
        limit: usize,
        /// Served from one member's local state: correct for its revision, but possibly stale.
        #[serde(default)]
        serializable: bool,
    },
    Txn {
        compares: Vec<KeyCompare>,
        success: Vec<Call>,
        failure: Vec<Call>,
    },
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyCompare {
    pub key: String,
    pub relation: Relation,
    pub target: Target,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    Version(i64),
    Create(i64),
    Mod(i64),
    Value(String),
}

/// A key as clients see it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kv {
    pub key: String,
    pub value: String,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
}

/// The store's response. `revision` comes from the response header.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Answer {
    Put { revision: i64 },
    DeleteRange { revision: i64, deleted: i64 },
    Range { revision: i64, kvs: Vec<Kv>, count: i64 },
    Txn { revision: i64, succeeded: bool, responses: Vec<Answer> },
}

impl Answer {
    pub fn revision(&self) -> i64 {
        match self {
            Answer::Put { revision }
            | Answer::DeleteRange { revision, .. }
            | Answer::Range { revision, .. }
            | Answer::Txn { revision, .. } => *revision,
        }
    }

    /// Whether the response reports a change to the store.
    pub fn wrote(&self) -> bool {
        match self {
            Answer::Put { .. } => true,
            Answer::DeleteRange { deleted, .. } => *deleted > 0,
            Answer::Range { .. } => false,
            Answer::Txn { responses, .. } => responses.iter().any(Answer::wrote),
        }
    }
}

/// One change to one key: a put with the resulting key-value pair, or a delete.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyChange {
    pub revision: i64,
    pub key: String,
    /// The key after the change, or `None` for a delete.
    #[serde(default)]
    pub kv: Option<Kv>,
}

/// One call from start to end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    pub id: u64,
    pub client: u64,
    pub call: Call,
    pub invoked: u64,
    pub outcome: Outcome,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Returned {
        returned: u64,
        answer: Answer,
    },
    /// The call was definitely not executed.
    Refused,
    /// The call may have been executed, or may still be executed. Also used for a call without a recorded result.
    Unknown,
}

impl Operation {
    /// The `order` at which the call returned, if it did.
    pub fn returned(&self) -> Option<u64> {
        match &self.outcome {
            Outcome::Returned { returned, .. } => Some(*returned),
            Outcome::Refused | Outcome::Unknown => None,
        }
    }
}

/// One watcher's request and the responses that it received.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchLog {
    pub id: u64,
    pub key: String,
    #[serde(default)]
    pub range_end: String,
    /// The first revision that the watcher must see. For a watch "from now", the revision of the creation response plus
    /// one.
    pub start_revision: i64,
    #[serde(default)]
    pub no_put: bool,
    #[serde(default)]
    pub no_delete: bool,
    #[serde(default)]
    pub batches: Vec<Batch>,
}

/// One response of a watch. Without events it is a progress notification.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    pub revision: i64,
    #[serde(default)]
    pub events: Vec<KeyChange>,
    /// Whether more events of the same revision follow in the next response.
    #[serde(default)]
    pub fragment: bool,
}

/// The state before the first call. The default is an empty store at revision 1.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub revision: i64,
    pub kvs: Vec<Kv>,
}

impl Default for Start {
    fn default() -> Start {
        Start { revision: 1, kvs: Vec::new() }
    }
}

/// One line of a recorded history file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Line {
    Start(Start),
    Invoke {
        id: u64,
        client: u64,
        order: u64,
        call: Call,
    },
    Return {
        id: u64,
        order: u64,
        answer: Answer,
    },
    Refused {
        id: u64,
    },
    Unknown {
        id: u64,
    },
    Watch(WatchLog),
    Watched {
        id: u64,
        batch: Batch,
    },
    /// One change to the store. These lines list every change, as recorded by a watch on all keys that began before the
    /// first call.
    Change(KeyChange),
    /// The revision that was read after the last call. The recorded changes must extend to it.
    Final {
        revision: i64,
    },
}

impl Line {
    /// Returns this line as JSON, including the line break.
    pub fn to_json(&self) -> String {
        let mut json = serde_json::to_string(self).expect("all map keys in a history line are strings");
        json.push('\n');
        json
    }
}

/// A complete recorded history of client calls, watches and changes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct History {
    pub start: Start,
    /// Sorted by invocation order.
    pub operations: Vec<Operation>,
    /// Every change after `start`, in order of revision.
    pub changes: Vec<KeyChange>,
    /// The store's revision after the last call. It is needed to resolve unknown outcomes, so a history without it
    /// fails the check.
    pub final_revision: Option<i64>,
    pub watches: Vec<WatchLog>,
}

/// Shows a value in a message as it appears in a history file.
pub(crate) fn as_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all map keys in a history are strings")
}

/// Describes an error in a single line of JSON, without the parser's line number, which is always 1.
pub(crate) fn syntax_problem(error: &serde_json::Error) -> String {
    error.to_string().replace(" at line 1 column ", " at column ")
}

/// A malformed line in a history.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct HistoryError {
    pub line: usize,
    pub problem: String,
}

impl History {
    /// Parses a recording. Empty lines are skipped.
    ///
    /// # Errors
    /// Reports the first line that is malformed or refers to a call or watch that has not started.
    pub fn parse(text: &str) -> Result<History, HistoryError> {
        let mut history = History::default();
        let mut calls = BTreeMap::new();
        for (at, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
            let error = |problem: String| HistoryError { line: at + 1, problem };
            let line = serde_json::from_str(line).map_err(|e| error(syntax_problem(&e)))?;
            history.add(line, &mut calls).map_err(|problem| error(problem.to_owned()))?;
        }
        history.settle_order();
        Ok(history)
    }

    /// Builds a history from recorded lines. See [`History::parse`].
    pub fn gather(lines: impl IntoIterator<Item = Line>) -> Result<History, HistoryError> {
        let mut history = History::default();
        let mut calls = BTreeMap::new();
        for (at, line) in lines.into_iter().enumerate() {
            let error = |problem: &str| HistoryError { line: at + 1, problem: problem.to_owned() };
            history.add(line, &mut calls).map_err(error)?;
        }
        history.settle_order();
        Ok(history)
    }

    fn settle_order(&mut self) {
        self.operations.sort_by_key(|operation| operation.invoked);
        self.changes.sort_by_key(|change| change.revision);
    }

    /// Adds one line to the history. `calls` maps call IDs to indexes in `operations`.
    fn add(&mut self, line: Line, calls: &mut BTreeMap<u64, usize>) -> Result<(), &'static str> {
        match line {
            Line::Start(start) => self.start = start,
            Line::Invoke { id, client, order, call } => {
                if calls.insert(id, self.operations.len()).is_some() {
                    return Err("a call with this id was already invoked");
                }
                let outcome = Outcome::Unknown;
                self.operations.push(Operation { id, client, call, invoked: order, outcome });
            }
            Line::Return { id, order, answer } => {
                let operation = self.invoked(calls, id)?;
                if order <= operation.invoked {
                    return Err("the order of a return must be greater than that of its invoke");
                }
                operation.outcome = Outcome::Returned { returned: order, answer };
            }
            Line::Refused { id } => self.invoked(calls, id)?.outcome = Outcome::Refused,
            Line::Unknown { id } => self.invoked(calls, id)?.outcome = Outcome::Unknown,
            Line::Watch(watch) => self.watches.push(watch),
            Line::Watched { id, batch } => {
                let watch = self.watches.iter_mut().find(|w| w.id == id).ok_or("no watch has this id")?;
                watch.batches.push(batch);
            }
            Line::Change(change) => self.changes.push(change),
            Line::Final { revision } => self.final_revision = Some(revision),
        }
        Ok(())
    }

    fn invoked(&mut self, calls: &BTreeMap<u64, usize>, id: u64) -> Result<&mut Operation, &'static str> {
        let operation = calls.get(&id).and_then(|at| self.operations.get_mut(*at)).ok_or("no call has this id")?;
        if matches!(operation.outcome, Outcome::Returned { .. }) {
            return Err("this call has already returned");
        }
        Ok(operation)
    }
}

/// Whether `key` is in the range `[key_from, range_end)` in etcd's notation.
pub fn in_range(key_from: &str, range_end: &str, key: &str) -> bool {
    match range_end {
        "" => key == key_from,
        "\0" => key >= key_from,
        end => key >= key_from && key < end,
    }
}
