//! Recovers as much state as possible from one member's checkpoint and log, after all of its peers are lost.
//!
//! A member does not know how much of its log was committed. It also does not know whether its pending writes (writes
//! that wait for members) were executed or discarded. Any of these entries and writes may have been acknowledged, so
//! the recovery applies all of them. The result can therefore include writes whose clients saw an error. Decisions to
//! commit a cross-cluster transaction are an exception: see [`unconfirmed_decisions`].

use bytes::Bytes;
use quorate_raft::types::{Entry, Index, LogPosition, Payload, Recovered, Term};
use quorate_state::transaction::unconfirmed_decisions;
use quorate_state::{ClusterVersion, Command, Machine, Response, View, WriteDecision};

use crate::proposal::decode_proposal;

#[derive(Debug)]
pub struct Salvaged {
    pub view: View,
    /// The term and index of the member's last entry. The member with the highest pair has the most complete data.
    pub last_term: Term,
    pub last_index: Index,
    /// The number of pending writes that the leader had not yet decided and that the recovery executed.
    pub pending_writes: usize,
    /// The number of pending writes that failed when the recovery executed them. Such a write may have succeeded in the
    /// original cluster, because that cluster may have rolled back an earlier write that the recovery executed.
    pub failed_writes: usize,
    /// The auth revision of the first state, from the checkpoint on, in which authentication is enabled.
    pub first_auth_revision: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SalvageError {
    #[error("the member has not received any data: use another member or a backup")]
    Empty,
    #[error(
        "the log begins after entry {log}, but the newest readable checkpoint ends at entry {checkpoint}: use another member or a backup"
    )]
    Gap { checkpoint: Index, log: Index },
    #[error("log entry {0} is unknown to this release: use the release that wrote the entry")]
    UnknownEntry(Index),
    #[error("the data has cluster version {0}: use release {0} or later")]
    Newer(ClusterVersion),
}

/// The last log entry that `machine` has applied.
pub fn position(machine: &Machine) -> LogPosition {
    LogPosition { term: machine.overview().applied_term(), index: machine.applied_index() }
}

fn command_of(entry: &Entry) -> Result<Option<Command>, SalvageError> {
    let Payload::Data(data) = &entry.payload else { return Ok(None) };
    Ok(Some(decode_proposal(data.clone()).ok_or(SalvageError::UnknownEntry(entry.index))?.command))
}

/// Applies committed entries as a running member does.
pub fn replay_committed(mut machine: Machine, entries: &[Entry]) -> Result<Machine, SalvageError> {
    for entry in entries {
        machine.apply(entry.index, entry.term, command_of(entry)?.as_ref());
        check_version(&machine)?;
    }
    Ok(machine)
}

/// Applies the rest of `log` to `machine`, and then executes every pending write. `machine` and `log` must come from
/// the same member.
///
/// # Errors
/// See [`SalvageError`].
pub fn salvage(mut machine: Machine, log: &Recovered) -> Result<Salvaged, SalvageError> {
    if machine.applied_index() < log.snapshot.index {
        return Err(SalvageError::Gap { checkpoint: machine.applied_index(), log: log.snapshot.index });
    }
    check_version(&machine)?;
    let tail = tail(log, machine.applied_index(), machine.overview().applied_term());
    let unconfirmed = unconfirmed_decisions(tail.iter().filter_map(|entry| match &entry.payload {
        Payload::Data(data) => Some((entry.index, decode_proposal(data.clone())?.command)),
        Payload::Noop | Payload::Config(_) => None,
    }));
    let mut first_auth_revision = enabled_auth_revision(&machine);
    for entry in tail {
        let command = if unconfirmed.contains(&entry.index) { None } else { command_of(entry)? };
        machine.apply(entry.index, entry.term, command.as_ref());
        check_version(&machine)?;
        first_auth_revision = first_auth_revision.or_else(|| enabled_auth_revision(&machine));
    }
    let logged = machine.overview();
    let (last_term, last_index) = (logged.applied_term(), logged.applied_index());
    if last_index == 0 {
        return Err(SalvageError::Empty);
    }
    let (mut pending_writes, mut failed_writes) = (0, 0);
    for (index, _) in logged.catalog().pending_writes(0) {
        let decision = Command::DecideWrite(WriteDecision { index, is_executed: true, report: Bytes::new() });
        let applied = machine.apply(machine.applied_index() + 1, last_term, Some(&decision));
        pending_writes += 1;
        failed_writes += usize::from(!applied.outcome.as_ref().is_ok_and(succeeded));
    }
    Ok(Salvaged { view: machine.view(), last_term, last_index, pending_writes, failed_writes, first_auth_revision })
}

fn enabled_auth_revision(machine: &Machine) -> Option<u64> {
    let state = machine.overview();
    let users = state.catalog().auth();
    users.is_enabled().then(|| users.revision())
}

/// Returns the log entries after the position given by `index` and `term`. Returns no entries if the log has a
/// different term at that position, because a snapshot has then superseded the log.
fn tail(log: &Recovered, index: Index, term: Term) -> &[Entry] {
    let (covered, rest) = log.entries.split_at(log.entries.partition_point(|entry| entry.index <= index));
    if covered.last().map_or(log.snapshot.term, |entry| entry.term) == term { rest } else { &[] }
}

fn check_version(machine: &Machine) -> Result<(), SalvageError> {
    let version = machine.cluster_version();
    if version > ClusterVersion::SUPPORTED { Err(SalvageError::Newer(version)) } else { Ok(()) }
}

fn succeeded(response: &Response) -> bool {
    match response {
        Response::Decided(decided) => decided.outcome.as_ref().is_ok_and(succeeded),
        Response::Txn(txn) => txn.succeeded,
        _ => true,
    }
}
