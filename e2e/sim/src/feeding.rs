//! Checks replication while no fault is active: entries are not resent, and lagging members catch up promptly (I17,
//! I18).

use std::collections::BTreeSet;

use quorate_raft::types::{Index, MemberId, Term};
use quorate_raft::wire::Msg;

use crate::oracle::{SimViolation, hold};
use crate::world::World;

/// Maximum number of appends that may resend entries in one fault-free period. Some resends are normal, because
/// messages that were in flight when the last fault ended may have been lost.
const REPEATS_MAX: u32 = 8;
/// A lagging member must catch up within this fault-free time, even under load.
const LEVEL_US: u64 = 3_000_000;
/// A member counts as caught up if it lags by at most this many entries, which allows for entries in flight.
const LAG_MAX: u64 = 100;
/// If the leader retains fewer log entries than this, members catch up by snapshot and the catch-up time limit does not
/// apply.
const KEPT_MIN: u64 = 2_000;

/// The entries that a leader has sent to one follower since the last fault.
#[derive(Default, Debug)]
pub(crate) struct Fed {
    calm_since: u64,
    term: Term,
    entries: BTreeSet<Index>,
    repeats: u32,
}

impl World {
    /// Checks whether an outgoing append resends entries, and fails if the leader has resent entries to this follower
    /// too often.
    pub(crate) fn check_fed(&mut self, from: MemberId, to: MemberId, msg: &Msg) -> Result<(), SimViolation> {
        let Msg::Append { term, entries, .. } = msg else { return Ok(()) };
        let (Some(calm_since), false) = (self.calm_since, entries.is_empty()) else { return Ok(()) };
        let Some(process) = self.process(from) else { return Ok(()) };
        let fed = process.fed.entry(to).or_default();
        if (fed.calm_since, fed.term) != (calm_since, *term) {
            *fed = Fed { calm_since, term: *term, ..Fed::default() };
        }
        let repeated: Vec<Index> =
            entries.iter().map(|entry| entry.index).filter(|index| !fed.entries.insert(*index)).collect();
        fed.repeats += u32::from(!repeated.is_empty());
        hold!(
            fed.repeats <= REPEATS_MAX,
            "I17 {from} resent entries to {to} {} times since the last fault, most recently {repeated:?}",
            fed.repeats
        );
        Ok(())
    }

    /// Checks that every member catches up while no fault is active.
    pub(crate) fn lag_is_bounded(&self) -> Result<(), SimViolation> {
        let is_due = self.calm_since.is_some_and(|since| self.now - since >= LEVEL_US);
        let leader = self.leader().and_then(|id| self.members[&id].process.as_ref());
        let (true, Some(leader)) = (is_due && self.shape.keep_entries >= KEPT_MIN, leader) else { return Ok(()) };
        let last = leader.member.node().status().last_index;
        for id in self.config().members.keys() {
            let held = self.members[id].process.as_ref().map_or(0, |process| process.member.node().status().last_index);
            hold!(
                held + LAG_MAX >= last,
                "I18 {id} has only {held} of {last} entries, although no fault was active for {LEVEL_US} µs; {}",
                self.describe()
            );
        }
        Ok(())
    }
}
