//! Checks member identity against stale, cloned, empty and swapped data directories (I14).
//!
//! The check under test is the production function `quorate_member::check_identity`. A member is restarted on a copy of
//! its volume only if every other member can detect the copy. Quorate makes no guarantee about a copy that is
//! indistinguishable from the original.

use quorate_log::Boot;
use quorate_member::check_identity;
use quorate_raft::types::MemberId;

use crate::oracle::{SimViolation, hold};
use crate::world::{VolumeCopy, World};

/// Maximum number of copies that are kept of one member's volume.
const COPIES_MAX: usize = 3;

impl World {
    /// Whether `to` accepts messages from this boot of `from`.
    pub(crate) fn admits(&mut self, to: MemberId, from: MemberId, boot: Boot) -> Result<bool, SimViolation> {
        // Fetch the sender's boot lineage only if `boot` is its current boot. A connection from an earlier boot is
        // rejected by its generation number alone, so it needs no lineage.
        let before = self.members.get(&from).and_then(|member| member.process.as_ref());
        let before = before.filter(|process| process.boot == boot).map(|process| *process.log.lineage());
        let before = before.unwrap_or_default();
        if self.halts_for_call(to, from, boot)? {
            return Ok(false);
        }
        let Some(member) = self.members.get_mut(&to) else { return Ok(false) };
        let seen = member.seen.get(&from).copied();
        let Some(process) = member.process.as_mut() else { return Ok(true) };
        if process.admitted.get(&from) == Some(&boot) {
            return Ok(true);
        }
        let verdict = check_identity(seen, boot, &before);
        let Some(sender) = self.members.get(&from) else { return Ok(false) };
        let is_current = sender.process.as_ref().is_some_and(|process| process.boot == boot);
        let is_impostor = is_current && sender.lost.is_some();
        let Err(why) = verdict else {
            hold!(
                !is_impostor,
                "I14 {to} accepts {from} as a peer, although that peer runs on a stale copy of its own volume: {boot:?}"
            );
            let member = self.members.get_mut(&to).expect("it was there");
            member.seen.insert(from, boot);
            if let Some(process) = member.process.as_mut() {
                process.admitted.insert(from, boot);
            }
            return Ok(true);
        };
        if !is_current {
            self.count("stale connection refused");
            return Ok(false);
        }
        hold!(is_impostor, "I14 {to} refuses {from}, which is itself: {why}");
        self.count("old copy refused");
        self.say(|| format!("{to} refuses {from}: {why}"));
        self.halt(from).map(|()| false)
    }

    /// Takes a copy of a running member's volume.
    pub fn copy_volume(&mut self, id: MemberId) {
        let seed = self.rng.next_u64();
        let Some(member) =
            self.members.get_mut(&id).filter(|member| member.lost.is_none() && !member.storage.is_damaged)
        else {
            return;
        };
        let Some(process) = member.process.as_ref() else { return };
        // The copy may include writes that are not durable yet, so use the higher of the durable and in-memory last
        // indexes.
        let status = process.member.node().status();
        let last_index = member.durable.last_index().max(status.last_index);
        let needs_others = status.committed_config.config.voters.iter().any(|voter| *voter != id)
            && status.committed_config.at.index <= member.durable.last_index();
        let generation = process.boot.generation;
        let copy = VolumeCopy { storage: member.storage.fork(seed), generation, last_index, needs_others };
        member.copies.push(copy);
        if member.copies.len() > COPIES_MAX {
            member.copies.remove(0);
        }
    }

    /// Whether every other live member has seen `id` start with at least this generation (boot count), and would
    /// therefore reject a new start with this generation.
    fn all_know_better(&self, id: MemberId, generation: u64) -> bool {
        let knows = |seen: Option<&Boot>| seen.is_some_and(|seen| seen.generation >= generation);
        let others = self.members.iter().filter(|(other, member)| **other != id && !member.is_dead);
        others.map(|(_, member)| member.seen.get(&id)).all(knows)
    }

    /// Restarts a member on an old copy of its volume, and returns whether it did.
    pub fn restore_copy(&mut self, id: MemberId) -> Result<bool, SimViolation> {
        let Some(copy) = self.members.get(&id).and_then(|member| member.copies.first()) else { return Ok(false) };
        // Add 1, because starting from the copy increments its generation (boot count).
        if !self.all_know_better(id, copy.generation + 1) {
            return Ok(false);
        }
        self.crash(id, true)?;
        let Some(member) = self.members.get_mut(&id) else { return Ok(false) };
        let copy = member.copies.remove(0);
        self.replace_volume(id, copy.storage, !copy.needs_others);
        Ok(true)
    }

    /// Restarts a member with its old ID on an empty disk, and returns whether it did.
    pub fn lose_volume(&mut self, id: MemberId) -> Result<bool, SimViolation> {
        // An empty disk starts with generation 1.
        if !self.all_know_better(id, 1) {
            return Ok(false);
        }
        self.crash(id, true)?;
        let seed = self.rng.next_u64();
        let Some(member) = self.members.get(&id) else { return Ok(false) };
        self.replace_volume(id, member.storage.empty(seed), member.storage.founded_alone());
        Ok(true)
    }

    fn replace_volume(&mut self, id: MemberId, storage: crate::storage::Storage, may_be_alone: bool) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.storage = storage;
        member.lost = Some(std::mem::take(&mut member.durable));
        member.lone_impostor = may_be_alone.then_some(false);
        member.copies.clear();
        member.under_way.clear();
        member.is_corrupt = true;
        let back = self.rng.between(1_000, 500_000);
        self.schedule_restart(id, back);
    }

    /// Starts a duplicate of a running member from a volume copy taken during that member's previous boot. Every peer
    /// must reject the duplicate.
    pub fn start_twin(&mut self, id: MemberId) -> Result<bool, SimViolation> {
        let nonce = self.rng.next_u64();
        let Some(member) = self.members.get_mut(&id).filter(|member| member.lost.is_none()) else { return Ok(false) };
        let Some(boot) = member.process.as_ref().map(|process| process.boot) else { return Ok(false) };
        let Some(at) = member.copies.iter().position(|copy| copy.generation + 1 == boot.generation) else {
            return Ok(false);
        };
        let copy = member.copies.remove(at);
        let Ok(log) = copy.storage.open_log(nonce, None) else { return Ok(false) };
        let twin = Boot { generation: log.generation(), nonce };
        let others: Vec<MemberId> = self.ids().into_iter().filter(|other| *other != id).collect();
        for other in others {
            let seen = self.members[&other].seen.get(&id).copied();
            if seen != Some(boot) {
                continue;
            }
            let is_refused = check_identity(seen, twin, log.lineage()).is_err();
            hold!(is_refused, "I14 {other} would accept a duplicate of {id}: {twin:?}, while the original is {boot:?}");
            self.count("twin refused");
        }
        Ok(true)
    }

    /// Checks that a member refuses to start on another member's volume or on a volume of another cluster.
    pub fn misplace_volume(&mut self, id: MemberId, other: MemberId) -> Result<(), SimViolation> {
        let seeds = (self.rng.next_u64(), self.rng.next_u64());
        let (Some(own), Some(others)) = (self.members.get(&id), self.members.get(&other)) else { return Ok(()) };
        let swapped = others.storage.fork(seeds.0).is_refused_as(own.storage.identity());
        hold!(swapped, "I14 {id} starts on the volume of {other}");
        let foreign = own.storage.fork(seeds.1).is_refused_as(own.storage.foreign_identity());
        hold!(foreign, "I14 {id} starts on a volume of another cluster");
        self.count("swapped volume refused");
        self.count("foreign volume refused");
        Ok(())
    }
}
