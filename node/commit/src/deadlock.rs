//! Detects and prevents deadlocks between transactions.
//!
//! A cluster knows the lock waits of the transactions that it coordinates. If they form a cycle, it aborts the youngest
//! transaction in the cycle. No cluster can see a cycle that includes another coordinator's transactions, so such
//! cycles are prevented with wound-wait. Under wound-wait, a transaction may wait for an older transaction, but it
//! *wounds* (aborts) a younger transaction instead of waiting for it. Source: Rosenkrantz, Stearns, Lewis, "System
//! level concurrency control for distributed database systems".
//!
//! A deadlock victim can be aborted only before its outcome is decided. A decided transaction finishes and releases its
//! locks anyway.

use std::collections::{BTreeMap, BTreeSet};

use crate::abort::{AbortKind, AbortReason};
use crate::coordinator::CoordinatorStep;
use crate::id::TransactionId;

/// The age of a transaction, which orders transactions from oldest to youngest. The order compares timestamps from
/// different clusters. Clock skew is harmless, because it affects only which transaction is aborted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct TransactionAge {
    pub began_ms: u64,
    pub id: TransactionId,
}

/// The wait-for graph of the transactions that one cluster coordinates.
#[derive(Clone, Default, Debug)]
pub struct WaitGraph(BTreeMap<TransactionAge, BTreeSet<TransactionAge>>);

/// A transaction that is to be aborted, and why.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Victim {
    pub id: TransactionId,
    pub why: String,
}

impl Victim {
    /// Returns the state transition that the victim's coordinator must log to abort it.
    pub fn abort_step(&self) -> CoordinatorStep {
        CoordinatorStep::Abort { why: AbortReason::new(AbortKind::Conflict, &self.why) }
    }
}

impl WaitGraph {
    pub fn wait(&mut self, who: TransactionAge, holder: TransactionAge) {
        if who != holder {
            self.0.entry(who).or_default().insert(holder);
        }
    }

    /// Removes all lock waits of the transaction `who`.
    pub fn end(&mut self, who: TransactionAge) {
        self.0.remove(&who);
    }

    /// Returns the transaction that must be aborted, if any, to keep the transaction `who` from waiting forever.
    pub fn victim(&self, who: TransactionAge) -> Option<Victim> {
        if let Some(cycle) = self.cycle_through(who) {
            let youngest = cycle.iter().max().expect("a cycle has members");
            let names: Vec<String> = cycle.iter().chain([&who]).map(|one| one.id.to_string()).collect();
            let why = format!("deadlock: {}; the youngest is aborted", names.join(" waits for "));
            return Some(Victim { id: youngest.id, why });
        }
        let mut younger = self.holders(who).filter(|holder| *holder > who);
        let wounded = younger.find(|holder| self.reaches_another_cluster(who, *holder))?;
        Some(Victim { id: wounded.id, why: format!("it holds a lock that the older transaction {} needs", who.id) })
    }

    fn holders(&self, who: TransactionAge) -> impl Iterator<Item = TransactionAge> {
        self.0.get(&who).into_iter().flatten().copied()
    }

    /// Returns a wait-for cycle that starts at the transaction `who`, if there is one. Each transaction in the result
    /// waits for the next.
    fn cycle_through(&self, who: TransactionAge) -> Option<Vec<TransactionAge>> {
        let mut came_from = BTreeMap::new();
        let mut open = vec![who];
        while let Some(one) = open.pop() {
            for holder in self.holders(one) {
                if holder == who {
                    let mut cycle = vec![one];
                    while let Some(before) = cycle.last().and_then(|last| came_from.get(last)) {
                        cycle.push(*before);
                    }
                    cycle.reverse();
                    return Some(cycle);
                }
                if let std::collections::btree_map::Entry::Vacant(entry) = came_from.entry(holder) {
                    entry.insert(one);
                    open.push(holder);
                }
            }
        }
        None
    }

    /// Whether the transaction `holder`, or any transaction that it transitively waits for, has a different coordinator
    /// than the transaction `who`. If so, there may be a cycle that this cluster cannot see.
    fn reaches_another_cluster(&self, who: TransactionAge, holder: TransactionAge) -> bool {
        let (mut seen, mut open) = (BTreeSet::new(), vec![holder]);
        while let Some(one) = open.pop() {
            if one.id.coordinator != who.id.coordinator {
                return true;
            }
            if seen.insert(one) {
                open.extend(self.holders(one));
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ClusterHistory;

    const COUNT: usize = 4;

    /// Builds the age of transaction `number`, where 0 is the oldest. Bit `number` of `owners` selects one of two
    /// coordinators.
    fn age(number: usize, owners: usize) -> TransactionAge {
        let coordinator = ClusterHistory { cluster: (owners >> number & 1) as u64, incarnation: 1 };
        TransactionAge { began_ms: number as u64, id: TransactionId { coordinator, number: number as u64 } }
    }

    /// Whether all transactions can finish in some order, which means that there is no deadlock.
    fn ends_by_itself(waits: &[usize; COUNT]) -> bool {
        let mut ended = 0;
        for _ in 0..COUNT {
            ended = (0..COUNT).filter(|who| waits[*who] & !ended == 0).fold(ended, |ended, who| ended | 1 << who);
        }
        ended == (1 << COUNT) - 1
    }

    /// Checks every wait-for graph of four transactions with two coordinators.
    #[test]
    fn every_deadlock_is_broken_and_a_single_coordinator_aborts_only_real_deadlocks() {
        let (mut deadlocks, mut graphs) = (0, 0);
        for owners in 0..1 << COUNT {
            for all in 0_usize..1 << (COUNT * COUNT) {
                let waits: [usize; COUNT] = std::array::from_fn(|who| all >> (who * COUNT) & ((1 << COUNT) - 1));
                if (0..COUNT).any(|who| waits[who] >> who & 1 == 1) {
                    continue;
                }
                // Each cluster knows only the waits of its own transactions.
                let mut known = [WaitGraph::default(), WaitGraph::default()];
                for who in 0..COUNT {
                    for holder in (0..COUNT).filter(|holder| waits[who] >> holder & 1 == 1) {
                        known[owners >> who & 1].wait(age(who, owners), age(holder, owners));
                    }
                }
                let victims: Vec<Victim> =
                    (0..COUNT).filter_map(|who| known[owners >> who & 1].victim(age(who, owners))).collect();
                let is_deadlock = !ends_by_itself(&waits);
                assert!(!is_deadlock || !victims.is_empty(), "{waits:?} of {owners:b}: deadlock without a victim");
                let is_one_cluster = owners == 0 || owners == (1 << COUNT) - 1;
                assert!(is_deadlock || !is_one_cluster || victims.is_empty(), "{waits:?}: victim without a deadlock");
                deadlocks += usize::from(is_deadlock);
                graphs += 1;
            }
        }
        assert!(deadlocks > 1_000 && graphs - deadlocks > 1_000, "{deadlocks} deadlocks of {graphs}");
    }

    #[test]
    fn the_abort_message_names_the_deadlock_cycle() {
        let mut graph = WaitGraph::default();
        for (who, holder) in [(0, 1), (1, 2), (2, 0), (0, 3)] {
            graph.wait(age(who, 0), age(holder, 0));
        }
        let victim = graph.victim(age(0, 0)).unwrap();
        assert_eq!(victim.id, age(2, 0).id);
        assert_eq!(
            victim.why,
            "deadlock: 0.1.0 waits for 0.1.1 waits for 0.1.2 waits for 0.1.0; the youngest is aborted"
        );
        graph.end(age(2, 0));
        assert_eq!(graph.victim(age(0, 0)), None);
    }
}
