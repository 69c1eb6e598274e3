//! Simulates a slow driver: its inputs are queued, and each is handled at a separate instant.
//!
//! As in the node, inputs from peers and from the member's own threads come first, then client requests, then clock
//! ticks.

use std::collections::VecDeque;

use quorate_member::MemberInput;
use quorate_raft::types::MemberId;

use crate::oracle::SimViolation;
use crate::world::{World, WorldEvent};

/// The queued inputs of a member's driver, grouped by priority.
#[derive(Default, Debug)]
pub(crate) struct Waiting {
    urgent: VecDeque<WorldEvent>,
    requests: VecDeque<WorldEvent>,
    wakes: VecDeque<WorldEvent>,
}

impl Waiting {
    fn push(&mut self, event: WorldEvent) {
        match event {
            WorldEvent::Request { .. } => self.requests.push_back(event),
            WorldEvent::Wake { .. } => self.wakes.push_back(event),
            _ => self.urgent.push_back(event),
        }
    }

    fn pop(&mut self) -> Option<WorldEvent> {
        self.urgent.pop_front().or_else(|| self.requests.pop_front()).or_else(|| self.wakes.pop_front())
    }

    fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.requests.is_empty() && self.wakes.is_empty()
    }
}

impl World {
    /// Returns the event if the receiving member can handle it at once. Otherwise queues the event and returns `None`.
    pub(crate) fn on_time(&mut self, event: WorldEvent) -> Option<WorldEvent> {
        let Some(id) = event.receiver() else { return Some(event) };
        let Some(member) = self.members.get_mut(&id) else { return Some(event) };
        if !member.paused && !member.is_behind && member.handling_us == 0 {
            return Some(event);
        }
        member.waiting.push(event);
        if !member.paused {
            self.work_off(id);
        }
        None
    }

    /// Makes a driver process its queued inputs.
    pub(crate) fn work_off(&mut self, id: MemberId) {
        let Some(member) = self.members.get_mut(&id) else { return };
        if member.is_behind || member.waiting.is_empty() {
            return;
        }
        member.is_behind = true;
        let life = member.life;
        self.plan_work(id, life);
    }

    fn plan_work(&mut self, id: MemberId, life: u64) {
        let handling_us = self.members.get(&id).map_or(0, |member| member.handling_us);
        let took = self.rng.between(1, 2 * handling_us + 2);
        self.at(self.now + took, WorldEvent::Work { member: id, life });
    }

    pub(crate) fn work(&mut self, id: MemberId, life: u64) -> Result<(), SimViolation> {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.life == life) else { return Ok(()) };
        if member.paused {
            member.is_behind = false;
            return Ok(());
        }
        let Some(event) = member.waiting.pop() else {
            member.is_behind = false;
            return Ok(());
        };
        self.plan_work(id, life);
        self.take(event)
    }

    /// Delivers a client request to the driver, with the same delay as other inputs.
    pub(crate) fn request(&mut self, id: MemberId, input: MemberInput) -> Result<(), SimViolation> {
        let life = self.members.get(&id).map_or(0, |member| member.life);
        self.handle(WorldEvent::Request { member: id, life, input: Box::new(input) })
    }

    /// Sets the approximate time that a member needs for each input. 0 means no delay.
    pub fn slow_driver(&mut self, id: MemberId, handling_us: u64) {
        if let Some(member) = self.members.get_mut(&id) {
            member.handling_us = handling_us;
        }
    }
}
