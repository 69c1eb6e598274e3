//! The follower process copies a source cluster's log to a replica cluster. This module converts one request from that process into the
//! commands that the replica cluster proposes.
//!
//! Each command names the position in the source's log that must directly precede it. If a command is lost or reordered, the later
//! commands therefore have no effect. The follower process then resumes from the position that the replica has reached.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_state::replica::{
    DataCheck, EtcdChange, FollowerReport, ReplicaCommand, ReplicaHalt, SourceIdentity, SourcePosition,
};

use crate::proposal::decode_proposal;

/// The commands that apply the changes in one request from the follower process. The status report of that process is proposed after
/// these commands.
#[derive(Clone, Debug)]
pub struct PushPlan {
    commands: Vec<ReplicaCommand>,
    /// The status report of the follower process. Its `position` is the position in the source's log that is reached after the last
    /// command.
    pub report: FollowerReport,
}

impl PushPlan {
    /// Creates a plan without changes. `report.position` is the source position at which the request starts.
    pub fn new(report: FollowerReport) -> PushPlan {
        PushPlan { commands: Vec::new(), report }
    }

    fn start(&self) -> Result<(SourceIdentity, SourcePosition), String> {
        self.report
            .source
            .zip(self.report.position)
            .ok_or_else(|| "`source` or `after` is missing from the request: set both".to_owned())
    }

    /// Adds entries of the source's log, each given as a position and a payload. Entries at or below the index `applied` are skipped.
    /// `checks` maps a log index to the data check to attach to that entry.
    ///
    /// # Errors
    /// Fails if the entries are not consecutive, or the report has no source or position.
    pub fn add_entries(
        &mut self,
        entries: impl IntoIterator<Item = (SourcePosition, Bytes)>,
        checks: &BTreeMap<u64, DataCheck>,
        applied: u64,
    ) -> Result<(), String> {
        for (position @ SourcePosition { index, term }, payload) in entries {
            let (source, after) = self.start()?;
            if index.checked_sub(1) != Some(after.index) || term < after.term {
                return Err(format!(
                    "entries: entry {index} of term {term} follows entry {} of term {}: send consecutive entries",
                    after.index, after.term
                ));
            }
            if index > applied {
                let has_command = !payload.is_empty();
                let command = decode_proposal(payload).map(|proposal| proposal.command);
                if has_command && command.is_none() {
                    let problem =
                        format!("this replica cannot decode the source's log entry {index}: upgrade the replica");
                    (self.report.halt, self.report.problem) = (Some(ReplicaHalt::SourceNewer), problem.into());
                    self.report.progress.complete_us = 0;
                    break;
                }
                self.commands.push(ReplicaCommand::entry(source, after, term, command, checks.get(&index).copied()));
            }
            self.report.position = Some(position);
        }
        self.report.check = self.report.position.and_then(|end| checks.get(&end.index).copied());
        Ok(())
    }

    /// Adds a change from an etcd source. All changes of one request share `nonce`, which takes the place of the term in their
    /// positions. This keeps them from being applied as a continuation of the changes that another follower process sent.
    ///
    /// # Errors
    /// Fails if the report has no source or position.
    pub fn add_etcd_change(&mut self, change: EtcdChange, nonce: u64) -> Result<(), String> {
        let (source, after) = self.start()?;
        self.commands.push(ReplicaCommand::Etcd { source, after, term: nonce, change });
        self.report.position = Some(SourcePosition { index: after.index.saturating_add(1), term: nonce });
        Ok(())
    }

    /// The commands in the order in which they must be proposed.
    pub fn into_commands(mut self) -> Vec<ReplicaCommand> {
        self.commands.push(ReplicaCommand::Report { report: self.report });
        self.commands
    }
}
