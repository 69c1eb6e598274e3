//! Responses and watch events.

use std::fmt;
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
    /// A range read of a writing transaction that has not been evaluated. [`Response::complete`] replaces it with its
    /// result.
    Deferred(DeferredRead),
    Txn(TxnResult),
    Compact {
        revision: i64,
    },
    /// The response to a step of a cross-cluster transaction.
    Transaction {
        revision: i64,
        answer: TransactionAnswer,
    },
    Decided(Box<DecidedWrite>),
    /// The entry held no command.
    Nothing {
        revision: i64,
    },
    /// A retried request was already executed at this revision, but its response was too large to store.
    NotKept {
        revision: i64,
        /// For a `Txn`, whether all of its compares succeeded.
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
            Response::Deferred(read) => read.revision,
            Response::Txn(txn) => txn.revision,
            Response::Decided(decided) => decided.revision,
            Response::Compact { revision }
            | Response::Transaction { revision, .. }
            | Response::Nothing { revision }
            | Response::NotKept { revision, .. } => *revision,
        }
    }

    /// Whether the response contains no deferred read.
    pub fn is_complete(&self) -> bool {
        match self {
            Response::Deferred(_) => false,
            Response::Txn(txn) => txn.responses.iter().all(Response::is_complete),
            Response::Decided(decided) => decided.outcome.iter().all(Response::is_complete),
            _ => true,
        }
    }

    /// Evaluates the deferred reads, which can take seconds.
    pub fn complete(&mut self) {
        match self {
            Response::Deferred(read) => *self = Response::Range((read.evaluate)()),
            Response::Txn(txn) => txn.responses.iter_mut().for_each(Response::complete),
            Response::Decided(decided) => decided.outcome.iter_mut().for_each(Response::complete),
            _ => {}
        }
    }
}

/// A read together with the keys as they were at its position in the transaction. Later writes and compactions do not
/// change its result.
#[derive(Clone)]
pub struct DeferredRead {
    pub(crate) revision: i64,
    pub(crate) evaluate: Arc<dyn Fn() -> RangeResult + Send + Sync>,
}

impl PartialEq for DeferredRead {
    fn eq(&self, other: &DeferredRead) -> bool {
        (self.evaluate)() == (other.evaluate)()
    }
}

impl Eq for DeferredRead {}

impl fmt::Debug for DeferredRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeferredRead").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// The outcome of a pending write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DecidedWrite {
    pub revision: i64,
    /// [`StateError::RolledBack`] if the write was discarded. Other errors come from evaluating it.
    pub outcome: Result<Response, StateError>,
    /// The members that had stored the write, in the same encoding as in messages between members.
    pub report: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PutResult {
    pub revision: i64,
    /// The replaced version, if the request asked for it and the key existed.
    pub prev_kv: Option<KeyValue>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeleteRangeResult {
    pub revision: i64,
    pub deleted: i64,
    /// The deleted versions in key order, if the request asked for them.
    pub prev_kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeResult {
    /// The current store revision for the response header, which may differ from the revision that was read.
    pub revision: i64,
    pub kvs: Vec<KeyValue>,
    /// Whether keys were omitted because of `limit`.
    pub more: bool,
    /// The number of keys in the range at the revision read, ignoring the limit and filters.
    pub count: i64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TxnResult {
    pub revision: i64,
    pub succeeded: bool,
    /// One response for each operation of the branch that ran, in order.
    pub responses: Vec<Response>,
}

/// One change as a watcher sees it. For a delete, `kv` holds the key and the revision of the deletion only.
///
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub kind: EventKind,
    pub kv: KeyValue,
    /// The key's version before this revision. It is set only on events that the state machine produces while it
    /// applies an entry. For events that are read from history, use [`crate::View::prev_kv`].
    pub replaced: Option<KeyValue>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventKind {
    Put,
    Delete,
}

impl Event {
    pub(crate) fn of(version: &KeyValue) -> Event {
        let kind = if version.is_tombstone() { EventKind::Delete } else { EventKind::Put };
        Event { kind, kv: version.clone(), replaced: None }
    }

    /// Whether this put created the key.
    pub fn is_create(&self) -> bool {
        self.kind == EventKind::Put && self.kv.create_revision() == self.kv.mod_revision()
    }

    pub fn revision(&self) -> i64 {
        self.kv.mod_revision()
    }
}
