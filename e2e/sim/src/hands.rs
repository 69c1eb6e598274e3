//! Methods to control and inspect members from outside. Tests use them to run the operator's planner against real Raft
//! nodes.

use quorate_raft::Status;
use quorate_raft::io::Change;
use quorate_raft::types::{ConfigId, MemberId, SnapshotMeta, Time};

use crate::oracle::SimViolation;
use crate::world::World;

impl World {
    /// Creates an empty disk for a joining member. Does nothing if the member already exists.
    pub fn provision(&mut self, id: MemberId) {
        if !self.members.contains_key(&id) {
            self.add_member(id, SnapshotMeta::default());
        }
    }

    /// Returns a member's status and local time, or `None` if it is down or paused.
    pub fn word(&self, id: MemberId) -> Option<(Status, Time)> {
        let member = self.members.get(&id).filter(|member| !member.paused)?;
        let process = member.process.as_ref()?;
        Some((process.member.node().status(), member.clock.read(self.now).max(process.latest)))
    }

    /// Requests a membership change, conditional on the configuration `expect`.
    pub fn change_at(&mut self, leader: MemberId, expect: ConfigId, change: Change) -> Result<(), SimViolation> {
        let token = self.token();
        self.ask_change(leader, token, Some(expect), change)
    }

    /// Permanently destroys a member's machine and disk.
    pub fn lose(&mut self, id: MemberId) -> Result<(), SimViolation> {
        self.crash(id, true)?;
        if let Some(member) = self.members.get_mut(&id) {
            member.is_dead = true;
        }
        Ok(())
    }
}
