//! Notifications from the apply thread to the transaction coordinator and its watchers.

use quorate_patterns::TransactionState;
use quorate_raft::types::Index;

/// About transactions that this cluster coordinates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TransactionNews {
    /// The entry at `at` has brought a record to this state, or left it there.
    Changed { at: Index, number: u64, state: TransactionState },
    /// A snapshot replaced all records: what had changed is not told one by one.
    Jumped,
}
