//! Supports recovery from the log of a single surviving member, by finding the transaction decisions in that log that
//! Raft may not have committed.

use std::collections::{BTreeMap, BTreeSet};

use quorate_commit::CoordinatorStep;

use super::command::Command;
use super::transaction::TransactionCommand;

/// Returns the indexes of the entries that must be skipped when a log is applied and its commit index is unknown.
///
/// If a decision to commit never reached a majority, the next leader aborted the transaction. A decision therefore
/// counts only if a later entry proves that it was applied, which means an entry that the coordinator proposes only
/// after applying the decision. Otherwise the transaction is restored as undecided, and the participants or an
/// administrator supply the outcome.
pub fn unconfirmed_decisions(entries: impl IntoIterator<Item = (u64, Command)>) -> BTreeSet<u64> {
    let mut unconfirmed = BTreeMap::<u64, Vec<u64>>::new();
    for (index, command) in entries {
        let Command::Transaction(
            TransactionCommand::Step { number, step } | TransactionCommand::StepAfterRestore { number, step, .. },
        ) = command.without_caller().clone()
        else {
            continue;
        };
        match step {
            CoordinatorStep::Decide { .. } => unconfirmed.entry(number).or_default().push(index),
            // If an abort follows an unconfirmed decision to commit, skip the abort too. It originally had no effect,
            // but would take effect if only the decision were skipped.
            CoordinatorStep::Abort { .. } => unconfirmed.get_mut(&number).into_iter().for_each(|all| all.push(index)),
            CoordinatorStep::Prepare => {}
            CoordinatorStep::PreCommit
            | CoordinatorStep::Learn { .. }
            | CoordinatorStep::Commit
            | CoordinatorStep::Finish { .. }
            | CoordinatorStep::Impose { .. }
            | CoordinatorStep::Abandon { .. } => drop(unconfirmed.remove(&number)),
        }
    }
    unconfirmed.into_values().flatten().collect()
}
