//! Computes a consistent cut: a mutually consistent state of several clusters that share transactions. No cluster is
//! paused.
//!
//! The caller works in three rounds, and finishes each round on all clusters before it begins the next. First it takes
//! a snapshot. Then it reads the log up to an index called the *floor*. Finally it reads the log again. The clusters'
//! states at any instant between the last two rounds are consistent, so a consistent cut exists between the floors and
//! the ends of the logs. If a snapshot depends on an entry in another cluster, that entry lies below that cluster's
//! floor.
//!
//! The cut is one log index per cluster. The indexes start at the floors, and advance until they include every entry
//! that an included entry causally depends on. Transactions that are still open at those indexes are then finished in
//! the copied states.

mod settle;

use std::collections::BTreeMap;

use quorate_commit::{ParticipantState, TransactionId, TransactionState};
use quorate_state::{Command, Machine, TransactionCommand, View};

use crate::error::ArchiveError;
use crate::replay::{apply, check_mark, command_of};
use crate::segment::LogSegment;

#[derive(Debug)]
pub struct CutSource {
    pub cluster_id: u64,
    /// The snapshot.
    pub machine: Machine,
    /// The entries after the snapshot.
    pub log: LogSegment,
    pub floor: u64,
}

#[derive(Debug)]
pub struct SettledCluster {
    pub view: View,
    pub warnings: Vec<String>,
}

/// The phases of a committing transaction, in causal order. A transaction reaches a phase only after every earlier
/// phase is complete in all clusters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum CommitPhase {
    Begun,
    Prepared,
    /// The coordinator or a participant has recorded the decision to commit.
    Committed,
    Finished,
}

#[derive(Clone, Copy, Debug)]
struct PhaseEntry {
    phase: CommitPhase,
    source: usize,
    index: u64,
}

/// Returns one state for each of `sources`, in the same order. In these states, each transaction among the clusters is
/// applied in all of its participants or in none.
///
/// # Errors
/// Fails if a log cannot be replayed, or if the outcome of a transaction is contradictory or no longer recorded.
pub fn consistent_cut(mut sources: Vec<CutSource>) -> Result<Vec<SettledCluster>, ArchiveError> {
    let mut transactions = BTreeMap::<TransactionId, Vec<PhaseEntry>>::new();
    for (position, source) in sources.iter().enumerate() {
        for (id, phase, index) in source.phase_changes()? {
            transactions.entry(id).or_default().push(PhaseEntry { phase, source: position, index });
        }
    }
    let mut cut: Vec<u64> = sources.iter().map(|source| source.floor).collect();
    loop {
        let before = cut.clone();
        for entries in transactions.values() {
            let reached =
                entries.iter().filter(|entry| entry.index <= cut[entry.source]).map(|entry| entry.phase).max();
            for cause in entries.iter().filter(|entry| Some(entry.phase) < reached) {
                cut[cause.source] = cut[cause.source].max(cause.index);
            }
        }
        if cut == before {
            break;
        }
    }
    for (source, index) in sources.iter_mut().zip(cut) {
        let mut entries = source.log.entries.iter().take_while(|entry| entry.index <= index);
        entries.try_for_each(|entry| apply(&mut source.machine, entry))?;
    }
    settle::settle_all(sources)
}

impl CutSource {
    fn phase_changes(&self) -> Result<Vec<(TransactionId, CommitPhase, u64)>, ArchiveError> {
        let (mut machine, mut changes) = (self.machine.clone(), Vec::new());
        for entry in &self.log.entries {
            let before = machine.catalog().clone();
            apply(&mut machine, entry)?;
            let (command, after) = (command_of(entry)?, machine.catalog());
            let Some(Command::Transaction(command)) =
                command.as_ref().map(Command::without_caller).map(Command::without_caller)
            else {
                continue;
            };
            let id = match command {
                TransactionCommand::Begin(_) | TransactionCommand::BeginFenced { .. } => {
                    // Find the transaction that this entry began. Its number is at least the index of the entry.
                    let Some(number) = after.open_transactions(entry.index).last() else { continue };
                    after.transaction_id(self.cluster_id, number)
                }
                TransactionCommand::Step { number, .. } | TransactionCommand::StepAfterRestore { number, .. } => {
                    after.transaction_id(self.cluster_id, *number)
                }
                TransactionCommand::Prepare { message, .. }
                | TransactionCommand::PrepareWithList { message, .. }
                | TransactionCommand::Commit(message) => message.id,
                TransactionCommand::Abort(_)
                | TransactionCommand::TakeOver(_)
                | TransactionCommand::Promise { .. }
                | TransactionCommand::Accept { .. } => continue,
            };
            let [old, new] = [&before, after].map(|catalog| phases(catalog, self.cluster_id, id));
            let changed = old.into_iter().zip(new).filter(|(old, new)| old != new);
            changes.extend(changed.filter_map(|(_, phase)| Some((id, phase?, entry.index))));
        }
        check_mark(&machine, &self.log.end())?;
        Ok(changes)
    }
}

/// Returns the commit phases that a cluster has recorded for a transaction: first as its coordinator, and second as a
/// participant.
fn phases(catalog: &quorate_state::Catalog, cluster_id: u64, id: TransactionId) -> [Option<CommitPhase>; 2] {
    let coordinator = catalog.transaction_by_id(cluster_id, id).map(|record| match record.decision() {
        Some(true) if record.state == TransactionState::Committed => CommitPhase::Finished,
        Some(true) => CommitPhase::Committed,
        Some(false) | None => CommitPhase::Begun,
    });
    let participant = catalog.participation(id).and_then(|share| match share.state {
        ParticipantState::Prepared => Some(CommitPhase::Prepared),
        ParticipantState::Committed => Some(CommitPhase::Committed),
        ParticipantState::Active | ParticipantState::Aborted => None,
    });
    [coordinator, participant]
}
