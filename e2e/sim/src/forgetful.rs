//! Simulates a log that loses acknowledged entries while the data directory keeps its identity, so that the peers'
//! identity check cannot detect the loss.
//!
//! The volume is rolled back to a copy taken since the member last started. The leader detects from the member's
//! responses that the log is too short, and notifies the member. The member then halts permanently before it can vote.
//! Quorate guarantees nothing beyond this sequence, so no other fault than a replayed message is injected until the
//! member is notified. If an election starts before the notification, or a replayed append may restore the lost
//! entries, the simulator treats the member as replaced.

use quorate_raft::types::{Index, MemberId};
use quorate_raft::wire::Msg;

use crate::oracle::{SimViolation, hold};
use crate::world::{Forgot, World, WorldEvent};

/// The leader must notify the member within this time, which includes the member's restart.
const NOTIFIED_WITHIN_US: u64 = 3_000_000;

impl World {
    /// Restarts a member with a truncated log, if no other fault is active and the leader can detect the loss. Returns
    /// whether the fault was injected.
    pub fn forget_tail(&mut self, id: MemberId) -> Result<bool, SimViolation> {
        let Some(leader) = self.leader().filter(|leader| *leader != id) else { return Ok(false) };
        let is_awake = self.members.values().all(|member| !member.paused);
        let is_whole = self.net.is_calm(self.now) && is_awake && !self.config().is_joint();
        if !is_whole || self.has_forgetful() || !self.may_lose(id) {
            return Ok(false);
        }
        let status = self.members[&leader].process.as_ref().map(|process| process.member.node().status());
        let Some(status) = status.filter(|status| status.is_ready && status.transferring.is_none()) else {
            return Ok(false);
        };
        let matched = status.progress.iter().find(|peer| peer.id == id && !peer.is_reverted).map(|peer| peer.matched);
        let Some(matched) = matched else { return Ok(false) };
        let Some(member) = self.members.get(&id) else { return Ok(false) };
        let generation = member.process.as_ref().map(|process| process.boot.generation);
        let is_of_use = |copy: &crate::world::VolumeCopy| {
            copy.needs_others
                && Some(copy.generation) == generation
                && copy.last_index < matched
                && copy.last_index < status.commit
        };
        let Some(at) = member.copies.iter().rposition(is_of_use) else { return Ok(false) };
        self.forget_links();
        for other in self.members.values() {
            other.storage.disk.heal();
        }
        self.crash(id, true)?;
        let now = self.now;
        let Some(member) = self.members.get_mut(&id) else { return Ok(false) };
        let copy = member.copies.remove(at);
        member.storage = copy.storage;
        member.forgot = Some(Forgot { durable: std::mem::take(&mut member.durable), matched, since: now });
        member.copies.clear();
        member.under_way.clear();
        self.restart(id)?;
        Ok(true)
    }

    /// Whether a member has lost acknowledged entries and has not been notified yet. No other fault is injected during
    /// that time.
    pub fn has_forgetful(&self) -> bool {
        self.members.values().any(|member| member.forgot.is_some() && !member.is_dead)
    }

    /// Halts the member that lost log entries. This is called when an election starts, because a new leader cannot
    /// detect the loss.
    pub(crate) fn give_up_forgetful(&mut self) {
        let forgetful = self.members.iter().find(|(_, member)| member.forgot.is_some() && !member.is_dead);
        if let Some(id) = forgetful.map(|(id, _)| *id) {
            self.count("forgetful member replaced untold");
            self.at(self.now, WorldEvent::Halt { member: id });
        }
    }

    /// Schedules the replacement of a member that lost entries if a replayed append can restore them, after which no
    /// loss is left to detect. The member runs until then, so its acknowledgements are still checked.
    pub(crate) fn note_replay(&mut self, to: MemberId, msg: &Msg) {
        let Msg::Append { term, prev, entries, .. } = msg else { return };
        let Some(member) = self.members.get(&to).filter(|member| !member.is_dead) else { return };
        let (Some(forgot), Some(process)) = (&member.forgot, &member.process) else { return };
        let (due, status) = (forgot.since + NOTIFIED_WITHIN_US / 2, process.member.node().status());
        let is_accepted = *term >= status.term && prev.index <= status.last_index;
        if is_accepted && prev.index + entries.len() as u64 >= forgot.matched {
            self.count("forgetful member refilled by a replay");
            self.at(due.max(self.now), WorldEvent::Halt { member: to });
        }
    }

    /// I14: a member must halt once it is notified that its log lost acknowledged entries.
    pub(crate) fn must_have_stopped(&self, id: MemberId, held: Index) -> Result<(), SimViolation> {
        let Some(process) = self.members.get(&id).and_then(|member| member.process.as_ref()) else { return Ok(()) };
        let status = process.member.node().status();
        hold!(
            status.has_failed || status.last_index >= held,
            "I14 {id} keeps running after learning that it acknowledged entry {held} but its log ends at entry {}",
            status.last_index
        );
        Ok(())
    }

    /// I14: the leader must detect the loss and notify the member in time.
    pub(crate) fn check_lost_entries_notified(&self) -> Result<(), SimViolation> {
        for (id, member) in self.members.iter().filter(|(_, member)| !member.is_dead) {
            let since = member.forgot.as_ref().map_or(self.now, |forgot| forgot.since);
            hold!(
                self.now - since <= NOTIFIED_WITHIN_US,
                "I14 {id} lost acknowledged entries and was not notified of the loss within {NOTIFIED_WITHIN_US} µs; {}",
                self.describe()
            );
        }
        Ok(())
    }
}
