//! Logs and configurations. Commands are left out, because the protocol does not read them.

use crate::copy_on_write::CopyOnWrite;
use crate::{Id, Index, Term};

/// A set of members, with one bit for each.
pub type IdSet = u64;

pub fn ids(set: IdSet) -> impl Iterator<Item = Id> {
    (0..IdSet::BITS - set.leading_zeros()).filter(move |id| set >> id & 1 == 1).map(|id| id as Id)
}

/// A configuration. Every member that is not a voter is treated as a learner.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct SpecConfig {
    pub voters: IdSet,
    /// The previous voters while the configuration is joint, and otherwise empty.
    pub outgoing: IdSet,
    pub removed: IdSet,
}

impl SpecConfig {
    pub fn is_voter(self, id: Id) -> bool {
        (self.voters | self.outgoing) >> id & 1 == 1
    }

    /// Whether a majority of the voters agrees, and also a majority of the outgoing voters if there are any.
    pub fn has_quorum(self, agrees: impl Fn(Id) -> bool) -> bool {
        let is_majority = |set: IdSet| 2 * ids(set).filter(|id| agrees(*id)).count() > set.count_ones() as usize;
        is_majority(self.voters) && (self.outgoing == 0 || is_majority(self.outgoing))
    }

    /// Whether `next` changes at most one voter, enters a joint configuration or leaves one. A removed member never
    /// returns.
    pub fn may_become(self, next: SpecConfig) -> bool {
        let is_one_change = match (self.outgoing, next.outgoing) {
            (0, 0) => (self.voters ^ next.voters).count_ones() <= 1,
            (0, outgoing) => outgoing == self.voters,
            (_, outgoing) => outgoing == 0 && next.voters == self.voters,
        };
        is_one_change && next.voters != 0 && self.removed & !next.removed == 0 && next.voters & next.removed == 0
    }
}

/// A log entry, with the newest configuration at or before it. A configuration takes effect when it is appended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SpecEntry {
    pub term: Term,
    pub config: SpecConfig,
    /// The index of the entry that introduced `config`.
    pub config_index: Index,
}

/// A log that is never compacted. Index 0 holds the initial configuration.
///
/// Each run of equal entries is stored once, with its last index, so that the long logs of the simulator are cheap to
/// copy.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SpecLog(CopyOnWrite<Vec<(SpecEntry, Index)>>);

impl SpecLog {
    pub fn new(config: SpecConfig) -> SpecLog {
        SpecLog(vec![(SpecEntry { term: 0, config, config_index: 0 }, 0)].into())
    }

    pub fn last(&self) -> SpecEntry {
        self.0[self.0.len() - 1].0
    }

    pub fn last_index(&self) -> Index {
        self.0[self.0.len() - 1].1
    }

    /// The term and index of the last entry. Elections compare logs by this pair.
    pub fn end(&self) -> (Term, Index) {
        (self.last().term, self.last_index())
    }

    pub fn get(&self, index: Index) -> Option<SpecEntry> {
        self.0.get(self.run_of(index)).map(|(entry, _)| *entry)
    }

    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.get(index).map(|entry| entry.term)
    }

    /// Whether both logs have an entry of the same term at `index`. A follower can compare no more than this.
    pub fn matches_at(&self, other: &SpecLog, index: Index) -> bool {
        self.term_at(index).is_some_and(|term| other.term_at(index) == Some(term))
    }

    /// The highest index up to which all entries of the two logs are equal.
    pub fn equal_upto(&self, other: &SpecLog) -> Index {
        let mut upto = 0;
        for ((_, last), (_, other_last)) in self.0.iter().zip(&*other.0).take_while(|(a, b)| a.0 == b.0) {
            upto = *last.min(other_last);
            if last != other_last {
                break;
            }
        }
        upto
    }

    pub fn push(&mut self, entry: SpecEntry) {
        let index = self.last_index() + 1;
        if self.last() == entry {
            self.0.pop();
        }
        self.0.push((entry, index));
    }

    /// The entries up to `index`, which must be in the log.
    pub fn prefix(&self, index: Index) -> SpecLog {
        let run = self.run_of(index);
        let mut runs = self.0[..=run].to_vec();
        runs[run].1 = index;
        SpecLog(runs.into())
    }

    fn run_of(&self, index: Index) -> usize {
        self.0.partition_point(|(_, last)| *last < index)
    }
}
