//! Metrics on member lag and elections. They are sampled from the core's status and affect no decision.

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::types::{Index, MemberId, Term, Time};
use quorate_raft::{PeerStatus, Status};

const SECOND_US: u64 = 1_000_000;

/// The lag thresholds that raise alerts, by severity.
pub const LAG_LIMITS_US: [(&str, u64); 2] = [("warning", 5 * SECOND_US), ("critical", 60 * SECOND_US)];
/// The maximum number of samples of the leader's last log index. Above this limit, one sample is dropped. The dropped
/// sample is the one whose two neighbors are closest together in time, relative to the sample's age. This keeps every
/// measured lag accurate to a few percent, however long the lag is.
const INSTANTS_MAX: usize = 512;
/// The minimum time between samples.
const APART_US: u64 = 100_000;

/// The lag of one member.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MemberLag {
    /// The age of the oldest entry that the member lacks, or 0 if it has every entry.
    pub behind_us: u64,
    /// For each threshold in [`LAG_LIMITS_US`], the number of times that the lag has exceeded it in this term.
    pub alerts: [u64; LAG_LIMITS_US.len()],
}

/// Measures member lag on the leader. A new leader measures from the start of its term.
#[derive(Debug, Default)]
pub struct MemberLags {
    term: Term,
    /// Samples of the leader's last log index, each with the time at which that index was first seen, in ascending
    /// order.
    ends: VecDeque<(Index, Time)>,
    /// The lag of each peer. Empty unless this member is the leader.
    members: BTreeMap<MemberId, MemberLag>,
}

impl MemberLags {
    /// Updates the lags from the Raft status. `status.progress` is empty unless this member is the leader.
    pub fn observe(&mut self, now: Time, status: &Status) {
        self.examine(now, (status.term, status.last_index), &status.progress);
    }

    fn examine(&mut self, now: Time, (term, end): (Term, Index), peers: &[PeerStatus]) {
        if term != std::mem::replace(&mut self.term, term) || peers.is_empty() {
            *self = MemberLags { term, ..MemberLags::default() };
        }
        self.members.retain(|id, _| peers.iter().any(|peer| peer.id == *id));
        self.note_end(now, end);
        let furthest_behind = peers.iter().map(|peer| peer.matched).min().unwrap_or(end);
        while self.ends.front().is_some_and(|(end, _)| *end <= furthest_behind) {
            self.ends.pop_front();
        }
        for PeerStatus { id, matched, .. } in peers {
            let lacks = self.ends.get(self.ends.partition_point(|(end, _)| end <= matched));
            let behind_us = lacks.map_or(0, |(_, since)| now.since(*since));
            let lag = self.members.entry(*id).or_default();
            for ((_, limit_us), alerts) in LAG_LIMITS_US.iter().zip(&mut lag.alerts) {
                *alerts += u64::from(lag.behind_us <= *limit_us && behind_us > *limit_us);
            }
            lag.behind_us = behind_us;
        }
    }

    fn note_end(&mut self, now: Time, end: Index) {
        let is_apart = |(last, at): &(Index, Time)| end > *last && now.since(*at) >= APART_US;
        if !self.ends.back().is_none_or(is_apart) {
            return;
        }
        self.ends.push_back((end, now));
        if self.ends.len() > INSTANTS_MAX {
            let at = |at: usize| self.ends[at].1;
            let gap = |one: &usize| at(one + 1).since(at(one - 1)).saturating_mul(1_000) / now.since(at(*one)).max(1);
            // Never drop the first sample, because the lag of the slowest member is computed from it.
            let least = (1..self.ends.len() - 1).min_by_key(gap);
            least.map(|one| self.ends.remove(one));
        }
    }
}

/// More than this number of elections within [`STORM_US`] counts as an election storm.
const STORM_ELECTIONS: usize = 5;
const STORM_US: u64 = 60 * SECOND_US;

/// Counts elections by counting new terms, including terms in which no leader was elected.
#[derive(Debug, Default)]
pub struct Elections {
    term: Option<Term>,
    count: u64,
    /// The number of election storms. A storm that continues is counted repeatedly.
    storm_count: u64,
    /// The times of the last minute's elections, excluding those already counted as part of an election storm.
    lately: VecDeque<Time>,
}

impl Elections {
    pub fn observe(&mut self, now: Time, term: Term) {
        let before = self.term.replace(term);
        if before.is_none_or(|before| term <= before) {
            return;
        }
        self.count += 1;
        self.lately.retain(|at| now.since(*at) < STORM_US);
        self.lately.push_back(now);
        if self.lately.len() > STORM_ELECTIONS {
            self.lately.clear();
            self.storm_count += 1;
        }
    }
}

/// The values that are exported as metrics.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Monitored {
    pub elections: u64,
    pub election_storms: u64,
    pub lags: BTreeMap<MemberId, MemberLag>,
}

impl Monitored {
    pub fn of(elections: &Elections, lags: &MemberLags) -> Monitored {
        Monitored { elections: elections.count, election_storms: elections.storm_count, lags: lags.members.clone() }
    }
}

#[cfg(test)]
mod tests;
