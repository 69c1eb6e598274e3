//! Delays a participant's Prepare request while an earlier read has placed a hold on the transaction's vote, as a real
//! member does.

use std::collections::BTreeMap;

use quorate_state::request::delegation::delegated_caller;
use quorate_state::request::holds::{DelayedVote, HoldUpdate, VoteHolds};
use quorate_state::{Command, TransactionCommand};

use super::users::ROLE;
use super::{Federation, Letter, ProcessId, place};
use crate::oracle::SimViolation;

const HOLD_TRAVEL_US: u64 = 1_000;

#[derive(Debug)]
struct WaitingPrepare {
    call: u64,
    process: ProcessId,
    command: Command,
    vote: DelayedVote,
}

#[derive(Debug, Default)]
pub(super) struct PendingVotes {
    holds: BTreeMap<ProcessId, VoteHolds>,
    waiting: Vec<WaitingPrepare>,
}

impl Federation {
    pub(super) fn broadcast_hold(&mut self, from: ProcessId, update: HoldUpdate) {
        let (cluster, sender, _) = from;
        if self.local_state(from).is_none() {
            return;
        }
        for member in self.clusters[cluster].world.up() {
            let world = &self.clusters[cluster].world;
            let to = (cluster, member, world.members[&member].life);
            if member == sender {
                self.update_hold(to, update.clone());
            } else if !world.net.is_cut(sender, member, self.now) {
                self.post_at(self.now + HOLD_TRAVEL_US, Letter::Hold(to, update.clone()));
            }
        }
    }

    pub(super) fn update_hold(&mut self, process: ProcessId, update: HoldUpdate) {
        self.votes.holds.entry(process).or_default().update(update, self.now / 1_000);
    }

    /// Proposes a command. A Prepare waits until no earlier read has a hold on the transaction's vote. Any other
    /// command is proposed immediately.
    pub(super) fn propose_after_reads(
        &mut self,
        call: u64,
        process: ProcessId,
        command: Command,
    ) -> Result<(), SimViolation> {
        let Some(state) = self.local_state(process).map(|state| state.overview()) else { return Ok(()) };
        let Command::Transaction(TransactionCommand::Prepare { message, share, .. }) = &command else {
            let world = &mut self.clusters[process.0].world;
            return world.transact(process.1, call, &world.as_system(command)).map(drop);
        };
        let (holds, now_ms) = (self.votes.holds.entry(process).or_default(), self.now / 1_000);
        let vote = holds.enqueue(state.catalog(), message.id, share, now_ms);
        if holds.remaining_ms(&vote, now_ms) > 0 {
            self.count("votes delayed by a read");
        }
        let caller = delegated_caller(&place(message.id.coordinator).to_string(), &[ROLE.into()]);
        let command = if self.workload.has_users { command.on_behalf_of(caller) } else { command };
        self.votes.waiting.push(WaitingPrepare { call, process, command, vote });
        Ok(())
    }

    pub(super) fn propose_due_votes(&mut self) -> Result<(), SimViolation> {
        for prepare in std::mem::take(&mut self.votes.waiting) {
            let (cluster, member, _) = prepare.process;
            if self.votes.holds[&prepare.process].remaining_ms(&prepare.vote, self.now / 1_000) > 0 {
                self.votes.waiting.push(prepare);
            } else if self.local_state(prepare.process).is_some() {
                self.clusters[cluster].world.transact(member, prepare.call, &prepare.command)?;
            }
        }
        Ok(())
    }
}
