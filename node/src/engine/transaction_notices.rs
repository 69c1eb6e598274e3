//! Notifications from the apply thread to the transaction coordinator and its watchers.

use quorate_commit::TransactionState;
use quorate_raft::types::Index;

/// A change to the transactions that this cluster coordinates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TransactionNotice {
    /// The state of the record of transaction `number` after the log entry at index `at`. The state may be the same as
    /// before that entry.
    Changed { at: Index, number: u64, state: TransactionState },
    /// A snapshot or a restore replaced all transaction records. The individual changes are not reported.
    Jumped,
}
