//! Notifications from the apply thread to the transaction coordinator and its watchers.

use quorate_patterns::TransactionState;
use quorate_raft::types::Index;

/// A change to the transactions that this cluster coordinates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TransactionNotice {
    /// After the entry at index `at`, the record is in this state, which may be unchanged.
    Changed { at: Index, number: u64, state: TransactionState },
    /// A snapshot or restore replaced all records. The individual changes are not reported.
    Jumped,
}
