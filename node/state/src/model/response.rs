//! What the store answers, and what watchers see.

use std::sync::Arc;

use bytes::Bytes;

use super::error::StateError;
use super::transaction::TransactionAnswer;
use super::version::KeyValue;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    Put(PutResult),
    DeleteRange(DeleteRangeResult),
    Range(RangeResult),
    Txn(TxnResult),
    Compact {
        revision: i64,
    },
    /// About a transaction across clusters.
    Transaction {
        revision: i64,
        answer: TransactionAnswer,
    },
    Decided(Box<DecidedWrite>),
    /// The entry held no command.
    Nothing {
        revision: i64,
    },
    /// A request that was sent again had been executed at this revision, and its answer was too large to keep.
    NotKept {
        revision: i64,
        /// For a `Txn`, whether its compares held.
        succeeded: Option<bool>,
    },
}

impl Response {
    /// Store revision for the response header.
    pub fn revision(&self) -> i64 {
        match self {
            Response::Put(put) => put.revision,
            Response::DeleteRange(delete) => delete.revision,
            Response::Range(range) => range.revision,
            Response::Txn(txn) => txn.revision,
            Response::Decided(decided) => decided.revision,
            Response::Compact { revision }
            | Response::Transaction { revision, .. }
            | Response::Nothing { revision }
            | Response::NotKept { revision, .. } => *revision,
        }
    }
}

/// What became of a pending write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DecidedWrite {
    pub revision: i64,
    /// [`StateError::RolledBack`]: it was dropped. Any other error: it was executed and refused.
    pub outcome: Result<Response, StateError>,
    /// Who held it, as members say it to each other.
    pub report: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PutResult {
    pub revision: i64,
    /// Only if asked for, and if the key existed.
    pub prev_kv: Option<Arc<KeyValue>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeleteRangeResult {
    pub revision: i64,
    pub deleted: i64,
    /// Only if asked for; ascending by key.
    pub prev_kvs: Vec<Arc<KeyValue>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeResult {
    /// Store revision for the header, not the revision read.
    pub revision: i64,
    pub kvs: Vec<Arc<KeyValue>>,
    /// Whether `limit` cut keys off.
    pub more: bool,
    /// Every key of the range at the revision read, whatever limit and filters say.
    pub count: i64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TxnResult {
    pub revision: i64,
    pub succeeded: bool,
    /// One per operation of the branch taken, in its order.
    pub responses: Vec<Response>,
}

/// One change as a watcher sees it. For a delete, `kv` holds the key and the revision of the deletion only.
///
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub kind: EventKind,
    pub kv: Arc<KeyValue>,
    /// What was there before this revision, as the change itself tells it. Events that are read from history later do not:
    /// [`crate::View::prev_kv`].
    pub replaced: Option<Arc<KeyValue>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventKind {
    Put,
    Delete,
}

impl Event {
    pub(crate) fn of(version: &Arc<KeyValue>) -> Event {
        let kind = if version.is_tombstone() { EventKind::Delete } else { EventKind::Put };
        Event { kind, kv: version.clone(), replaced: None }
    }

    /// Whether this put brought the key into being.
    pub fn is_create(&self) -> bool {
        self.kind == EventKind::Put && self.kv.create_revision == self.kv.mod_revision
    }

    pub fn revision(&self) -> i64 {
        self.kv.mod_revision
    }
}
