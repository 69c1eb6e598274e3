//! Notifications from the apply thread to the transaction coordinator and its watchers.

use quorate_patterns::TransactionState;
use quorate_raft::types::Index;
use quorate_state::{Applied, Command, Response, TransactionAnswer, TransactionCommand};

/// About transactions that this cluster coordinates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TransactionNews {
    /// The entry at `at` has brought a record to this state, or left it there.
    Changed { at: Index, number: u64, state: TransactionState },
    /// A snapshot replaced all records: what had changed is not told one by one.
    Jumped,
}

/// What an entry has done to the record of a transaction.
pub(super) fn transaction_news(at: Index, command: &Command, applied: &Applied) -> Option<TransactionNews> {
    let Ok(Response::Transaction { answer, .. }) = &applied.outcome else { return None };
    match (command, answer) {
        (Command::Transaction(TransactionCommand::Begin(_)), TransactionAnswer::Begun { number }) if *number == at => {
            Some(TransactionNews::Changed { at, number: at, state: TransactionState::Initiated })
        }
        (Command::Transaction(TransactionCommand::Step { number, .. }), TransactionAnswer::Stepped(Some(state))) => {
            Some(TransactionNews::Changed { at, number: *number, state: *state })
        }
        _ => None,
    }
}
