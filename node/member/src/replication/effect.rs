//! Summarizes what an executed request changed. Errors use this summary to report the effect when they cannot include
//! the response.

use quorate_state::{Command, Range, Response, Txn, TxnOp};

/// The facts about an executed request that a client needs if it does not get the response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteEffect {
    pub revision: i64,
    /// For a `Txn`, whether its comparisons succeeded.
    pub succeeded: Option<bool>,
    /// Whether a put or delete was executed. `None` if the answer depends on `Txn` comparisons whose result was not
    /// stored.
    pub has_written: Option<bool>,
}

impl WriteEffect {
    /// Derives the effect of `command` from `response`. `response` is either the result of this attempt or the stored
    /// result of an earlier attempt.
    pub fn of(command: &Command, response: &Response) -> WriteEffect {
        match (txn_of(command), response) {
            (Some(txn), &Response::NotKept { revision, succeeded }) => {
                WriteEffect { revision, succeeded, has_written: txn_writes(txn, succeeded) }
            }
            _ => WriteEffect::of_response(response),
        }
    }

    /// Derives the effect from a complete response.
    pub fn of_response(response: &Response) -> WriteEffect {
        let succeeded = if let Response::Txn(txn) = response { Some(txn.succeeded) } else { None };
        WriteEffect { revision: response.revision(), succeeded, has_written: Some(contains_write(response)) }
    }

    /// Returns a read-only `Txn` that repeats the reads of the executed branch at their original revision. Returns
    /// `None` unless that branch is known and contains only range reads.
    pub fn repeatable_reads(self, command: &Command) -> Option<Txn> {
        let pinned = |op: &TxnOp| match op {
            TxnOp::Range(range) if range.revision > 0 => Some(op.clone()),
            TxnOp::Range(range) => Some(TxnOp::Range(Range { revision: self.revision, ..range.clone() })),
            TxnOp::Put(_) | TxnOp::DeleteRange(_) | TxnOp::Txn(_) => None,
        };
        let txn = txn_of(command)?;
        let branch = if self.succeeded? { &txn.success } else { &txn.failure };
        Some(Txn { success: branch.iter().map(pinned).collect::<Option<_>>()?, ..Txn::default() })
    }
}

fn txn_of(command: &Command) -> Option<&Txn> {
    match command {
        Command::Txn(txn) => Some(txn),
        Command::As { command: inner, .. } | Command::Guarded { write: inner, .. } => txn_of(inner),
        Command::KeepWrite(pending) => txn_of(&pending.write),
        _ => None,
    }
}

/// Whether the response includes a put or delete. A delete that found no key also counts, because an earlier delete of
/// that key may not have reached the required members yet.
fn contains_write(response: &Response) -> bool {
    match response {
        Response::Range(_) | Response::Deferred(_) => false,
        Response::Txn(txn) => txn.responses.iter().any(contains_write),
        _ => true,
    }
}

fn txn_writes(txn: &Txn, succeeded: Option<bool>) -> Option<bool> {
    match succeeded.or(txn.compares.is_empty().then_some(true)) {
        Some(true) => branch_writes(&txn.success),
        Some(false) => branch_writes(&txn.failure),
        None => branch_writes(&txn.success).filter(|writes| Some(*writes) == branch_writes(&txn.failure)),
    }
}

fn branch_writes(ops: &[TxnOp]) -> Option<bool> {
    let mut writes = Some(false);
    for op in ops {
        match op {
            TxnOp::Range(_) => {}
            TxnOp::Put(_) | TxnOp::DeleteRange(_) => return Some(true),
            TxnOp::Txn(nested) => match txn_writes(nested, None) {
                Some(true) => return Some(true),
                Some(false) => {}
                None => writes = None,
            },
        }
    }
    writes
}
