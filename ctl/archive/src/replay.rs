//! Applies archived entries to a base and compares the result with the hashes that the cluster recorded.
//!
//! The state machine does not read a clock or check a quota, so a replay never expires a lease or rejects a write
//! unless a log entry says so.
//!
//! If several states have the requested revision, the last is used. Leases do not expire during the
//! replay, and writes that await a rollback decision are left out. With a time as the target, a
//! prepared transaction stays if this cluster had decided to commit it.
//!
//! A write's time is when the member that the archiver read from applied it. Members remember the
//! exact times of their last 65,536 write batches.

use std::collections::VecDeque;

use quorate_backup::{Backup, BackupExtension};
use quorate_member::decode_proposal;
use quorate_proto::quorate::v1::{CommittedEntry, LogMark, ReadRegistersResponse};
use quorate_state::{ClusterVersion, Command, Machine, View};

use crate::error::{ArchiveError, damaged};
use crate::name::ArchiveName;
use crate::segment::{LogSegment, complete_after};
use crate::target::{RestoreTarget, timestamp};

/// A restore to a target time logs a warning if the first write that it omits may have been committed more than this
/// long before that time.
pub const UNCERTAINTY_WARNING_US: u64 = 2_000_000;
/// A restore to a target time fails if the first write that it omits may have been committed more than this long before
/// that time.
pub const UNCERTAINTY_MAX_US: u64 = 10_000_000;

pub(crate) fn check_version(machine: &Machine) -> Result<(), ArchiveError> {
    let version = machine.cluster_version();
    if version > ClusterVersion::SUPPORTED {
        Err(ArchiveError::Newer(format!("cluster version {version}")))
    } else {
        Ok(())
    }
}

pub(crate) fn check_mark(machine: &Machine, mark: &LogMark) -> Result<(), ArchiveError> {
    let (index, revision, hash) = (machine.applied_index(), machine.revision(), machine.state_hash());
    if (index, revision, hash) == (mark.index, mark.revision, mark.state_hash) {
        return Ok(());
    }
    Err(damaged(format!(
        "replaying log entry {index} gives revision {revision} with hash {hash:x}, but the cluster recorded revision {} with hash {:x}",
        mark.revision, mark.state_hash
    )))
}

pub(crate) fn command_of(entry: &CommittedEntry) -> Result<Option<Command>, ArchiveError> {
    if entry.proposal.is_empty() {
        return Ok(None);
    }
    let unknown = || ArchiveError::Newer(format!("log entry {}", entry.index));
    Ok(Some(decode_proposal(entry.proposal.clone()).ok_or_else(unknown)?.command))
}

pub(crate) fn apply(machine: &mut Machine, entry: &CommittedEntry) -> Result<(), ArchiveError> {
    if entry.index.checked_sub(1) != Some(machine.applied_index()) {
        return Err(ArchiveError::Gap { revision: machine.revision() });
    }
    if entry.term < machine.overview().applied_term() {
        return Err(damaged(format!("the term decreases at log entry {}", entry.index)));
    }
    machine.apply(entry.index, entry.term, command_of(entry)?.as_ref());
    check_version(machine)
}

/// Converts a replayed state into an ordinary backup.
pub fn backup_of(view: &View, cluster_id: u64, copy: ReadRegistersResponse, mut warnings: Vec<String>) -> Backup {
    warnings.extend(copy.warnings);
    let registers = copy.registers.into_iter().map(|register| (register.key, register.value)).collect();
    Backup::of(view, BackupExtension::new(view, cluster_id, registers, warnings))
}

#[derive(Debug)]
pub struct ReplayedState {
    pub view: View,
    /// The point in time that the state represents.
    pub time_us: u64,
    pub warnings: Vec<String>,
}

#[derive(Debug)]
pub struct LogReplay {
    machine: Machine,
    target: RestoreTarget,
    /// Times are ignored before this revision.
    revision_min: i64,
    /// The last log mark whose state hash was verified.
    mark: LogMark,
    /// The state at the restore target. The replay continues beyond this state to the next revision, because the log
    /// mark of that revision verifies the state and gives a bound for its time.
    chosen: Option<View>,
    /// The first log mark whose revision is beyond the restore target.
    next: Option<LogMark>,
    /// Recently applied entries. If a later segment contains them too, the two copies are compared.
    recent: VecDeque<CommittedEntry>,
}

impl LogReplay {
    pub fn new(machine: Machine, mark: LogMark, target: RestoreTarget) -> LogReplay {
        LogReplay { machine, target, revision_min: 0, mark, chosen: None, next: None, recent: VecDeque::new() }
    }

    /// Makes a replay to a time continue at least to `revision`, past any writes that a wrong clock dated later.
    #[must_use]
    pub fn at_least_to(self, revision: i64) -> LogReplay {
        LogReplay { revision_min: revision, ..self }
    }

    /// Returns the log mark of the last verified state that is not beyond the target's revision.
    pub fn position(&self) -> LogMark {
        self.mark
    }

    /// Whether further segments would change nothing.
    pub fn is_done(&self) -> bool {
        self.next.is_some()
    }

    /// Applies a segment that has passed `LogSegment::check`. Segments must be pushed in order of their first index.
    ///
    /// # Errors
    /// Fails if the segment leaves a gap, contradicts an earlier segment, or does not produce the recorded state.
    pub fn push(&mut self, segment: &LogSegment) -> Result<(), ArchiveError> {
        let applied = self.machine.applied_index();
        let (overlap, mut entries) = segment.entries.split_at(segment.entries.partition_point(|e| e.index <= applied));
        self.check_overlap(segment.start.index, overlap)?;
        for mark in segment.all_marks().filter(|mark| mark.index >= applied) {
            if self.is_done() {
                break;
            }
            let (batch, rest) = entries.split_at(entries.partition_point(|entry| entry.index <= mark.index));
            self.apply_batch(batch, mark)?;
            entries = rest;
        }
        Ok(())
    }

    fn check_overlap(&mut self, after: u64, overlap: &[CommittedEntry]) -> Result<(), ArchiveError> {
        if after > self.machine.applied_index() {
            return Err(ArchiveError::Gap { revision: self.machine.revision() });
        }
        self.recent.drain(..self.recent.partition_point(|entry| entry.index <= after));
        let first = self.recent.front().map_or(u64::MAX, |entry| entry.index);
        match overlap.iter().skip_while(|entry| entry.index < first).zip(&self.recent).find(|(a, b)| a != b) {
            Some((entry, _)) => Err(damaged(format!("two copies of log entry {} differ", entry.index))),
            None => Ok(()),
        }
    }

    fn apply_batch(&mut self, entries: &[CommittedEntry], mark: &LogMark) -> Result<(), ArchiveError> {
        for entry in entries {
            let is_candidate = match self.target {
                RestoreTarget::Latest => false,
                RestoreTarget::Revision(revision) => self.machine.revision() == revision && mark.revision > revision,
                RestoreTarget::Time(time_us) => {
                    self.chosen.is_none() && mark.committed_us > time_us && self.machine.revision() >= self.revision_min
                }
            };
            if is_candidate {
                self.chosen = Some(self.machine.view());
            }
            apply(&mut self.machine, entry)?;
            self.recent.push_back(entry.clone());
        }
        check_mark(&self.machine, mark)?;
        if self.chosen.as_ref().is_some_and(|chosen| mark.revision > chosen.revision()) {
            self.next = Some(*mark);
        } else {
            let known_us = self.mark.complete_us;
            let complete_us =
                if entries.is_empty() { known_us.max(mark.complete_us) } else { complete_after(known_us, mark) };
            self.mark = LogMark { complete_us, ..*mark };
        }
        Ok(())
    }

    /// Takes note that the log still ended with `name` at its time, if the replay has stopped there.
    pub fn note_end(&mut self, name: &ArchiveName) {
        if self.mark.index == name.index {
            self.mark.complete_us = self.mark.complete_us.max(name.time_us);
        }
    }

    /// Whether a verified state already meets the target, so that the next segment is not required.
    pub fn has_reached_target(&self) -> bool {
        match self.target {
            _ if self.is_done() => true,
            RestoreTarget::Latest => false,
            RestoreTarget::Revision(revision) => self.mark.revision == revision,
            RestoreTarget::Time(time_us) => self.mark.complete_us >= time_us && self.mark.revision >= self.revision_min,
        }
    }

    /// Finishes the replay. `end` is the `end` field of the [`crate::ReplayPlan`].
    ///
    /// # Errors
    /// Fails if the target revision never existed, or if the archive cannot determine which writes precede the target
    /// time.
    pub fn finish(self, end: &ArchiveName) -> Result<ReplayedState, ArchiveError> {
        let (view, target) = (self.chosen.unwrap_or_else(|| self.machine.view()), self.target);
        let complete_us = self.mark.complete_us.max(if self.mark.index == end.index { end.time_us } else { 0 });
        let mut state = ReplayedState { time_us: complete_us.max(self.mark.committed_us), view, warnings: Vec::new() };
        match target {
            RestoreTarget::Revision(revision) if revision != state.view.revision() => {
                let why = "the cluster skipped this revision in a revision bump: choose another revision";
                return Err(ArchiveError::OutsideWindow(format!("{target}: {why}")));
            }
            RestoreTarget::Time(time_us) => {
                state.time_us = time_us;
                let uncertainty_us = time_us.saturating_sub(complete_us);
                if let Some(next) = self.next.filter(|_| uncertainty_us > UNCERTAINTY_WARNING_US) {
                    let (revision, from, to) =
                        (state.view.revision(), timestamp(complete_us), timestamp(next.committed_us));
                    let why = format!(
                        "{target}: the writes after revision {revision} began at an unknown time between {from} and {to}"
                    );
                    if uncertainty_us > UNCERTAINTY_MAX_US {
                        let remedy = "choose a time outside that range, or use --to-revision";
                        return Err(ArchiveError::OutsideWindow(format!("{why}: {remedy}")));
                    }
                    state.warnings.push(format!("{why}, so those writes are not included"));
                }
            }
            RestoreTarget::Latest | RestoreTarget::Revision(_) => {}
        }
        // Discard prepared transactions only if the target is before the end of the archive. At the end, a prepared
        // transaction may hold the only copy of a committed write.
        if target != RestoreTarget::Latest && state.view.revision() < end.revision {
            state.discard_unapplied_transactions(target);
        }
        Ok(state)
    }
}

impl ReplayedState {
    /// Discards the prepared transactions. Otherwise they would commit after the restore and apply writes that are
    /// later than the target.
    fn discard_unapplied_transactions(&mut self, target: RestoreTarget) {
        let (view, discarded) = self.view.without_unapplied_transactions(matches!(target, RestoreTarget::Time(_)));
        self.view = view;
        if !discarded.is_empty() {
            let ids: Vec<_> = discarded.iter().map(ToString::to_string).collect();
            self.warnings.push(format!(
                "{target}: these cross-cluster transactions were prepared but not yet applied, so they are left out, although other \
                 participants may have committed them: {}",
                ids.join(", ")
            ));
        }
    }
}
