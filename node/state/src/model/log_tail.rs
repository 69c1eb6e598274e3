//! Finds the transaction decisions in a single surviving member's log that Raft may not have committed.

use std::collections::{BTreeMap, BTreeSet};

use quorate_patterns::CoordinatorStep;

use super::command::Command;
use super::transaction::TransactionCommand;

/// The indexes of the entries to skip when a log is applied without knowing how much of it was committed.
///
/// If a decision to commit never reached a majority, the next leader aborted the transaction. A decision therefore counts only if the
/// log has a later step that can be proposed only after the decision was applied. Otherwise the transaction is restored as undecided,
/// and the participants or an administrator supply the outcome.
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
            // An abort that followed the decision had no effect. Skip it too, or it would take effect once the decision is skipped.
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
