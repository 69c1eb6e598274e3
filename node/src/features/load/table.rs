//! Counts load by name, such as a key, a prefix or a user, in bounded memory. The table uses the Space-Saving algorithm
//! and evicts names in batches. It ranks names by three measures at once: requests, bytes and keys visited.

use std::cmp::Reverse;
use std::collections::HashMap;

/// Requests, bytes and keys visited.
pub(super) type Counts = [u64; 3];

pub(super) fn add_counts(sum: &mut Counts, more: Counts) {
    for (sum, more) in sum.iter_mut().zip(more) {
        *sum = sum.saturating_add(more);
    }
}

#[derive(Clone, Copy, Debug)]
struct Counted {
    /// The load that was counted since the name entered the table. This is a lower bound on the name's true load.
    seen: Counts,
    /// An upper bound on the name's true load. Eviction ranks names by this bound, so that a busy name that entered the
    /// table late can displace older names.
    at_most: Counts,
}

#[derive(Clone, Default, Debug)]
pub(super) struct LoadTable {
    entries: HashMap<Box<[u8]>, Counted>,
    /// An upper bound on the load of each name that is not in the table.
    evicted_max: Counts,
    /// Whether any load has been lost by eviction, here or in a table that was merged into this table.
    pub is_approximate: bool,
}

impl LoadTable {
    pub fn add(&mut self, name: &[u8], counts: Counts) {
        if let Some(counted) = self.entries.get_mut(name) {
            add_counts(&mut counted.seen, counts);
            add_counts(&mut counted.at_most, counts);
            return;
        }
        let mut at_most = self.evicted_max;
        add_counts(&mut at_most, counts);
        self.entries.insert(name.into(), Counted { seen: counts, at_most });
    }

    pub fn merge(&mut self, other: &LoadTable) {
        self.is_approximate |= other.is_approximate;
        other.iter().for_each(|(name, counts)| self.add(name, counts));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Counts)> {
        self.entries.iter().map(|(name, counted)| (&name[..], counted.seen))
    }

    pub fn size(&self) -> usize {
        self.entries.len()
    }

    /// Keeps the `count` busiest names. Each measure has its own ranking, and the names are taken alternately from the
    /// tops of these rankings. The table keeps its allocated capacity, because a stream of distinct keys would soon
    /// fill it again.
    pub fn keep_busiest(&mut self, count: usize) {
        if self.entries.len() <= count {
            return;
        }
        let entries: Vec<(Box<[u8]>, Counted)> = self.entries.drain().collect();
        let rankings = [0, 1, 2].map(|measure| {
            let ranks = entries.iter().map(|(_, counted)| Reverse((counted.at_most[measure], counted.seen[measure])));
            let mut ranking: Vec<(Reverse<(u64, u64)>, usize)> = ranks.zip(0..).collect();
            ranking.sort_unstable_by_key(|(rank, _)| *rank);
            ranking
        });
        let (mut is_kept, mut kept) = (vec![false; entries.len()], 0);
        for at in (0..count).flat_map(|rank| rankings.iter().map(move |ranking| ranking[rank].1)) {
            if kept < count && !std::mem::replace(&mut is_kept[at], true) {
                kept += 1;
            }
        }
        for ((name, counted), is_kept) in entries.into_iter().zip(is_kept) {
            if is_kept {
                self.entries.insert(name, counted);
            } else {
                self.evicted_max = [0, 1, 2].map(|measure| self.evicted_max[measure].max(counted.at_most[measure]));
            }
        }
        self.is_approximate = true;
    }

    pub fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }
}
