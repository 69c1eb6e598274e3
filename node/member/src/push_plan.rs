//! The follower process copies a source cluster's log to a replica cluster. This module converts one request from that
//! process into the commands that the replica cluster proposes.
//!
//! Each command names the position in the source's log that must directly precede it. If a command is lost or
//! reordered, the later commands therefore have no effect. The follower process then resumes from the position that the
//! replica has reached.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_state::ClusterVersion;
use quorate_state::replica::{
    DataCheck, EtcdChange, FollowerReport, ReplicaCommand, ReplicaHalt, SourceIdentity, SourcePosition,
};

use crate::proposal::decode_proposal;

/// The commands that apply the changes in one request from the follower process. The status report of that process is
/// proposed after these commands.
#[derive(Clone, Debug)]
pub struct PushPlan {
    commands: Vec<ReplicaCommand>,
    is_whole: bool,
    /// The status report of the follower process. Its `position` is the position in the source's log that is reached
    /// after the last command.
    pub report: FollowerReport,
}

impl PushPlan {
    /// Creates a plan without changes. `report.position` is the source position at which the request starts.
    pub fn new(report: FollowerReport) -> PushPlan {
        PushPlan { commands: Vec::new(), is_whole: true, report }
    }

    fn start(&self) -> Result<(SourceIdentity, SourcePosition), String> {
        self.report
            .source
            .zip(self.report.position)
            .ok_or_else(|| "`source` or `after` is missing from the request: set both".to_owned())
    }

    /// Adds entries of the source's log, each given as a position and a payload. Entries at or below the index
    /// `applied` are skipped. `checks` maps a log index to the data check to attach to that entry.
    ///
    /// An older member stops at an entry that it cannot decode, so the replica's log must receive nothing from a source
    /// whose cluster version is above `own_version`. The plan therefore ends, with a halt, before the entry that raises
    /// the source's version. It also omits entries that start beyond `applied`, because that entry could be in the gap.
    ///
    /// # Errors
    /// Fails if the entries are not consecutive, or the report has no source or position.
    pub fn add_entries(
        &mut self,
        entries: impl IntoIterator<Item = (SourcePosition, Bytes)>,
        checks: &BTreeMap<u64, DataCheck>,
        applied: u64,
        own_version: ClusterVersion,
    ) -> Result<(), String> {
        let has_gap = self.report.position.is_some_and(|after| after.index > applied);
        for (position @ SourcePosition { index, term }, payload) in entries {
            let (source, after) = self.start()?;
            if index.checked_sub(1) != Some(after.index) || term < after.term {
                return Err(format!(
                    "entries: entry {index} of term {term} follows entry {} of term {}: send consecutive entries",
                    after.index, after.term
                ));
            }
            if has_gap {
                self.is_whole = false;
                break;
            }
            if index > applied {
                let has_command = !payload.is_empty();
                let command = decode_proposal(payload).map(|proposal| proposal.command);
                let problem = match &command {
                    Some(command) => command.outgrows_replica(own_version),
                    None => has_command.then(|| {
                        format!("this replica cannot decode the source's log entry {index}: upgrade the replica")
                    }),
                };
                if let Some(problem) = problem {
                    (self.report.halt, self.report.problem) = (Some(ReplicaHalt::SourceNewer), problem.into());
                    self.is_whole = false;
                    break;
                }
                self.commands.push(ReplicaCommand::entry(source, after, term, command, checks.get(&index).copied()));
            }
            self.report.position = Some(position);
        }
        if !self.is_whole {
            self.report.progress.complete_us = 0;
        }
        self.report.check = self.report.position.and_then(|end| checks.get(&end.index).copied());
        Ok(())
    }

    /// Adds a change from an etcd source. All changes of one request share `nonce`, which takes the place of the term
    /// in their positions. This keeps them from being applied as a continuation of the changes that another follower
    /// process sent.
    ///
    /// # Errors
    /// Fails if the report has no source or position.
    pub fn add_etcd_change(&mut self, change: EtcdChange, nonce: u64) -> Result<(), String> {
        let (source, after) = self.start()?;
        self.commands.push(ReplicaCommand::Etcd { source, after, term: nonce, change });
        self.report.position = Some(SourcePosition { index: after.index.saturating_add(1), term: nonce });
        Ok(())
    }

    /// Whether the plan covers every change that was added.
    pub fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// The commands in the order in which they must be proposed.
    pub fn into_commands(mut self) -> Vec<ReplicaCommand> {
        self.commands.push(ReplicaCommand::Report { report: self.report });
        self.commands
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::types::{MemberId, Token};
    use quorate_state::Command;
    use quorate_state::replica::ReplicaSourceKind;

    use super::*;
    use crate::proposal::encode_proposal;

    const OLD: ClusterVersion = ClusterVersion::new(0, 4);
    const NEW: ClusterVersion = ClusterVersion::new(0, 5);

    /// Plans the entries that follow `after`, up to entry 4. Entry 3 raises the source's cluster version.
    fn plan(after: u64, applied: u64, own_version: ClusterVersion) -> (usize, bool, Option<ReplicaHalt>) {
        let source = SourceIdentity { kind: ReplicaSourceKind::Quorate, cluster_id: 1, incarnation: 1, dataset_id: 1 };
        let at = |index| SourcePosition { index, term: 1 };
        let raise = encode_proposal(MemberId(1), Token(1), &Command::ClusterVersion(NEW));
        let entries = (after + 1..=4).map(|index| (at(index), if index == 3 { raise.clone() } else { Bytes::new() }));
        let mut plan =
            PushPlan::new(FollowerReport { source: Some(source), position: Some(at(after)), ..Default::default() });
        plan.add_entries(entries, &BTreeMap::new(), applied, own_version).unwrap();
        (plan.commands.len(), plan.is_whole(), plan.report.halt)
    }

    #[test]
    fn a_plan_ends_before_the_source_outgrows_the_replica() {
        assert_eq!(plan(1, 1, OLD), (1, false, Some(ReplicaHalt::SourceNewer)));
        assert_eq!(plan(1, 1, NEW), (3, true, None));
    }

    #[test]
    fn a_plan_omits_entries_that_do_not_continue_the_replica() {
        assert_eq!(plan(3, 2, OLD), (0, false, None));
        assert_eq!(plan(1, 3, NEW), (1, true, None));
    }
}
