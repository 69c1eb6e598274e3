//! Computes a consistent cut: a mutually consistent state of several clusters that share transactions. No cluster is paused.
//!
//! The caller works in three rounds, each finished on all clusters before the next begins: it takes a snapshot, reads the log up to an
//! index called the *floor*, and reads the log again. The instant between the last two rounds is a consistent cut, so a cut exists
//! between the floors and the ends of the logs. Every entry that a snapshot depends on lies below the floors of the other clusters.
//!
//! Starting at the floors, the cut advances until it includes every entry that an included entry causally depends on. Transactions that
//! are still open at the cut are then finished in the copied states.

mod settle;

use std::collections::BTreeMap;

use quorate_patterns::{ParticipantState, TransactionId, TransactionState};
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

/// A transaction reaches a phase only after every earlier phase is complete in all clusters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum CommitPhase {
    Begun,
    Prepared,
    /// A decision to commit, at the coordinator or at a participant.
    Committed,
    Finished,
}

#[derive(Clone, Copy, Debug)]
struct PhaseEntry {
    phase: CommitPhase,
    source: usize,
    index: u64,
}

/// The states of `sources`, in order, in which each transaction among them is applied everywhere or nowhere.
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
                    // A transaction's number is at least the index of its first entry.
                    let Some(number) = after.open_transactions(entry.index).last() else { continue };
                    after.transaction_id(self.cluster_id, number)
                }
                TransactionCommand::Step { number, .. } | TransactionCommand::StepAfterRestore { number, .. } => {
                    after.transaction_id(self.cluster_id, *number)
                }
                TransactionCommand::Prepare { message, .. } | TransactionCommand::Commit(message) => message.id,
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

/// The commit phase that a transaction has reached in a cluster, as its coordinator and as a participant.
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
