//! How members are fed while nothing is wrong: no entry is sent twice, and who was away is level soon (I17, I18).

use std::collections::BTreeSet;

use quorate_raft::types::{Index, MemberId, Term};
use quorate_raft::wire::Msg;

use crate::oracle::{BrokenPromise, hold};
use crate::world::World;

/// Appends that may repeat entries from one disturbance to the next: what was under way when it ended may have been lost.
const REPEATS_MAX: u32 = 8;
/// Who was away is level after this long without any fault, under load.
const LEVEL_US: u64 = 3_000_000;
/// Level means no further behind than what is on its way.
const LAG_MAX: u64 = 100;
/// With a shorter log members are fed by snapshots, which have a pace of their own.
const KEPT_MIN: u64 = 2_000;

/// What a leader has sent a member since the last disturbance.
#[derive(Default, Debug)]
pub(crate) struct Fed {
    calm_since: u64,
    term: Term,
    entries: BTreeSet<Index>,
    repeats: u32,
}

impl World {
    /// An append leaves.
    pub(crate) fn check_fed(&mut self, from: MemberId, to: MemberId, msg: &Msg) -> Result<(), BrokenPromise> {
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
            "I17 {from} sends {to} what it has sent before, {} times since all is well, now {repeated:?}",
            fed.repeats
        );
        Ok(())
    }

    /// Nobody stays behind while nothing is wrong.
    pub(crate) fn lag_is_bounded(&self) -> Result<(), BrokenPromise> {
        let is_due = self.calm_since.is_some_and(|since| self.now - since >= LEVEL_US);
        let leader = self.leader().and_then(|id| self.members[&id].process.as_ref());
        let (true, Some(leader)) = (is_due && self.shape.keep_entries >= KEPT_MIN, leader) else { return Ok(()) };
        let last = leader.member.node().status().last_index;
        for id in self.config().members.keys() {
            let held = self.members[id].process.as_ref().map_or(0, |process| process.member.node().status().last_index);
            hold!(
                held + LAG_MAX >= last,
                "I18 {id} holds {held} of {last} entries, and nothing has been wrong for {LEVEL_US} µs; {}",
                self.describe()
            );
        }
        Ok(())
    }
}
