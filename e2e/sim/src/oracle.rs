//! Cluster-wide safety invariants, checked throughout a run. Each invariant has its own function.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::Node;
use quorate_raft::types::{
    Entry, HardState, Index, MemberId, Membership, Payload, Record, Recovered, SnapshotMeta, Term, Token, WriteSeq,
};

use crate::starting::StartedMember;
use crate::storage::Storage;

/// An invariant violation. The text names the invariant, the members and the values involved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimViolation(pub String);

/// Fails the run with the given message unless the condition holds.
macro_rules! hold {
    ($condition:expr, $($text:tt)*) => {
        if !$condition {
            return Err($crate::oracle::SimViolation(format!($($text)*)));
        }
    };
}

pub(crate) use hold;

/// The data that is guaranteed to be on a member's disk. It consists of exactly the records whose flush was reported
/// complete.
#[derive(Clone, Debug, Default)]
pub struct DurableRecords {
    pub hard: HardState,
    pub snapshot: SnapshotMeta,
    pub entries: Vec<Entry>,
}

impl DurableRecords {
    pub fn last_index(&self) -> Index {
        self.snapshot.index + self.entries.len() as u64
    }

    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.snapshot.index {
            return Some(self.snapshot.term);
        }
        let at = index.checked_sub(self.snapshot.index + 1)?;
        self.entries.get(usize::try_from(at).ok()?).map(|e| e.term)
    }

    /// Applies one durable record. Checks that terms never decrease and that a vote never changes within a term (I5).
    pub fn follow(&mut self, who: MemberId, record: &Record) -> Result<(), SimViolation> {
        match record {
            Record::HardState(hard) => {
                hold!(
                    hard.term >= self.hard.term,
                    "I5 term of {who} regressed from {} to {}",
                    self.hard.term,
                    hard.term
                );
                let same = hard.term == self.hard.term;
                let kept = !same || self.hard.vote.is_none() || hard.vote == self.hard.vote;
                hold!(
                    kept,
                    "I5 {who} changed its vote in term {} from {:?} to {:?}",
                    hard.term,
                    self.hard.vote,
                    hard.vote
                );
                self.hard = *hard;
            }
            Record::Append(entries) => {
                for entry in entries {
                    hold!(
                        entry.index == self.last_index() + 1,
                        "I5 {who} appended index {} behind {}",
                        entry.index,
                        self.last_index()
                    );
                    self.entries.push(entry.clone());
                }
            }
            Record::TruncateTo(index) => {
                hold!(
                    *index >= self.snapshot.index,
                    "I1 {who} truncated to {index}, below its snapshot {}",
                    self.snapshot.index
                );
                let keep = usize::try_from(index - self.snapshot.index).expect("simulated log indexes fit in usize");
                self.entries.truncate(keep);
            }
            Record::SnapshotMark(meta) => {
                if self.term_at(meta.index) == Some(meta.term) {
                    let drop =
                        usize::try_from(meta.index - self.snapshot.index).expect("simulated log indexes fit in usize");
                    self.entries.drain(..drop);
                } else {
                    self.entries.clear();
                }
                self.snapshot = meta.clone();
            }
        }
        Ok(())
    }

    /// Applies every record of a batch.
    pub fn follow_all(&mut self, who: MemberId, batch: &[(WriteSeq, Record)]) -> Result<(), SimViolation> {
        batch.iter().try_for_each(|(_, record)| self.follow(who, record))
    }

    /// Applies a snapshot mark that the log has written without a request from the core.
    fn advance_to(&mut self, who: MemberId, mark: Option<&SnapshotMeta>) -> Result<(), SimViolation> {
        let Some(mark) = mark.filter(|mark| mark.index > self.snapshot.index) else { return Ok(()) };
        if mark.term > self.hard.term {
            self.hard = HardState { term: mark.term, vote: None };
        }
        self.follow(who, &Record::SnapshotMark(mark.clone()))
    }

    fn equals(&self, found: &Recovered) -> bool {
        self.hard == found.hard && self.snapshot == found.snapshot && self.entries == found.entries
    }

    /// Checks that recovery found all durable records and nothing else, except possibly the entire batch that was in
    /// flight (I1, I5, I14). Updates `self` to match the recovered state.
    pub(crate) fn check_started(
        &mut self,
        storage: &Storage,
        started: &StartedMember,
        under_way: &[(WriteSeq, Record)],
    ) -> Result<(), SimViolation> {
        let (who, found, checkpoint) = (storage.member(), &started.opened.recovered, started.checkpoint());
        // The log adopts a checkpoint that is ahead of it, and a repair gives up entries that a checkpoint covers.
        let is_adopted = found.entries.is_empty() && found.snapshot == *checkpoint;
        let is_covered = started.opened.state.is_some() && found.snapshot.index <= checkpoint.index;
        let own_mark = (is_covered && (is_adopted || storage.was_damaged)).then_some(&found.snapshot);
        let mut before = self.clone();
        before.advance_to(who, own_mark)?;
        if before.equals(found) {
            *self = before;
            return Ok(());
        }
        self.follow_all(who, under_way)?;
        self.advance_to(who, own_mark)?;
        hold!(
            self.equals(found),
            "I1 the disk of {who} recovered {}; expected {}, or {} if the in-flight batch was written",
            summary(found.hard, &found.snapshot, &found.entries),
            summary(before.hard, &before.snapshot, &before.entries),
            summary(self.hard, &self.snapshot, &self.entries)
        );
        Ok(())
    }

    /// Checks that the in-memory log, term and vote match the disk. No write may be in flight.
    pub fn check_memory(&self, who: MemberId, node: &Node) -> Result<(), SimViolation> {
        let same = node.entries().eq(self.entries.iter());
        let status = node.status();
        hold!(
            same && (status.term, status.vote) == (self.hard.term, self.hard.vote),
            "I5 memory of {who} differs from its disk: term {} vote {:?} entries {} to {}, disk {}",
            status.term,
            status.vote,
            status.compacted + 1,
            status.last_index,
            summary(self.hard, &self.snapshot, &self.entries)
        );
        Ok(())
    }
}

fn summary(hard: HardState, snapshot: &SnapshotMeta, entries: &[Entry]) -> String {
    let last = entries.last().map_or((snapshot.term, snapshot.index), |entry| (entry.term, entry.index));
    format!(
        "(term {}, vote {:?}, mark {} of term {}, last {} of term {})",
        hard.term, hard.vote, snapshot.index, snapshot.term, last.1, last.0
    )
}

/// The cluster-wide record of leaders, votes, log entries and configurations, collected from every member during the
/// run.
#[derive(Debug, Default)]
pub struct Oracle {
    leaders: BTreeMap<Term, MemberId>,
    /// Every entry that any member ever reported committed, from index 1.
    pub committed: Vec<Entry>,
    /// The term in which each committed entry was first seen to be committed.
    committed_in: Vec<Term>,
    hashes: BTreeMap<Index, u64>,
    /// The fingerprint of every entry ever stored, and the term of the entry before it, keyed by index and term. The
    /// log matching check uses this map.
    stored: BTreeMap<(Index, Term), (u64, Term)>,
    /// Every configuration ever stored, by index and term.
    configs: BTreeMap<(Index, Term), Membership>,
    bootstrap: Membership,
    /// Durable votes: for each term, a map from voter to candidate.
    votes: BTreeMap<Term, BTreeMap<MemberId, MemberId>>,
    /// Committed commands, by origin and token. `refused` holds the commands that were reported as definitely not
    /// executed.
    executed: BTreeSet<(MemberId, Token)>,
    refused: BTreeSet<(MemberId, Token)>,
    /// The last committed configuration.
    pub config: Membership,
}

impl Oracle {
    pub fn new(bootstrap: Membership) -> Oracle {
        Oracle { config: bootstrap.clone(), bootstrap, ..Oracle::default() }
    }

    /// Checks election safety (invariant I5): a term has at most one leader. Source: Raft thesis, figure 3.2.
    pub fn leader(&mut self, term: Term, who: MemberId) -> Result<(), SimViolation> {
        let first = *self.leaders.entry(term).or_insert(who);
        hold!(first == who, "I5 two leaders in term {term}: {first} and {who}");
        Ok(())
    }

    /// Checks invariant I5 for a new leader: its log has every committed entry, and a majority of its newest
    /// configuration voted for it. Source: Raft thesis §3.6.3, figure 3.2.
    pub fn elected(&self, node: &Node) -> Result<(), SimViolation> {
        let (id, term) = (node.id(), node.term());
        // Require only the entries that were committed before this leader's term. Compare the term of the commit, not
        // the entry's own term, because a stale leader may lack an old entry that was committed in a later term.
        let before = self.committed_in.partition_point(|committed_in| *committed_in < term);
        if let Some(last) = self.committed[..before].last() {
            let held = node.term_at(last.index);
            let is_in_log = held == Some(last.term) || (held.is_none() && node.status().compacted > last.index);
            hold!(is_in_log, "I5 {id} leads term {term} without committed entry {} of term {}", last.index, last.term);
        }
        let none = BTreeMap::new();
        let votes = self.votes.get(&term).unwrap_or(&none);
        let mine: BTreeSet<MemberId> = votes.iter().filter(|(_, to)| **to == id).map(|(from, _)| *from).collect();
        let config = self.newest_config(node);
        for voters in [&config.voters, &config.voters_outgoing] {
            let count = voters.intersection(&mine).count();
            hold!(
                voters.is_empty() || count > voters.len() / 2,
                "I5 {id} is leader of term {term}, but only {mine:?} of the voters {voters:?} durably voted for it"
            );
        }
        Ok(())
    }

    /// Finds the newest configuration in a member's log, independently of the member's own bookkeeping.
    pub fn newest_config(&self, node: &Node) -> &Membership {
        let compacted = node.status().compacted;
        let in_log = |at: &(Index, Term)| at.0 <= compacted || node.term_at(at.0) == Some(at.1);
        let is_valid = |at: &(Index, Term)| {
            // In the compacted part of the log, only committed configurations count.
            at.0 > compacted || self.committed.get(at.0 as usize - 1).is_some_and(|entry| entry.term == at.1)
        };
        self.configs.iter().rev().find(|(at, _)| in_log(at) && is_valid(at)).map_or(&self.bootstrap, |(_, c)| c)
    }

    /// I5, log matching: entries with the same index and term are equal, and so are their predecessors. Source: Raft
    /// thesis, figure 3.2.
    pub fn stored(&mut self, who: MemberId, entry: &Entry, term_before: Option<Term>) -> Result<(), SimViolation> {
        let print = fingerprint(entry);
        let Some(term_before) = term_before else { return Ok(()) };
        let first = *self.stored.entry((entry.index, entry.term)).or_insert((print, term_before));
        hold!(
            first == (print, term_before),
            "I5 {who} holds another entry at {} of term {}: after term {term_before} instead of {}",
            entry.index,
            entry.term,
            first.1
        );
        Ok(())
    }

    /// Records a configuration that a leader appended. The configuration takes effect immediately, even before it is
    /// durable.
    pub fn config_placed(&mut self, at: (Index, Term), config: &Membership) {
        self.configs.entry(at).or_insert_with(|| config.clone());
    }

    /// Records a durable vote.
    pub fn voted(&mut self, who: MemberId, hard: &HardState) {
        if let Some(to) = hard.vote {
            self.votes.entry(hard.term).or_default().insert(who, to);
        }
    }

    /// The newest configuration that was committed at or before this index.
    pub fn config_at(&self, index: Index) -> &Membership {
        let before = self.committed.iter().rev().skip_while(|entry| entry.index > index);
        let configs = before.filter_map(|entry| match &entry.payload {
            Payload::Config(config) => Some(config),
            Payload::Noop | Payload::Data(_) => None,
        });
        configs.into_iter().next().unwrap_or(&self.bootstrap)
    }

    pub fn has_committed_in(&self, term: Term) -> bool {
        self.committed.last().is_some_and(|entry| entry.term >= term)
    }

    /// I5 (state machine safety) and I6: all members commit the same entry at each index. Returns true if the entry is
    /// newly committed.
    pub fn commit(&mut self, who: MemberId, term: Term, entry: &Entry) -> Result<bool, SimViolation> {
        let at = usize::try_from(entry.index - 1).expect("simulated log indexes fit in usize");
        if let Some(known) = self.committed.get(at) {
            hold!(
                known == entry,
                "I5 {who} committed another entry at {}: term {} instead of {}",
                entry.index,
                entry.term,
                known.term
            );
            return Ok(false);
        }
        hold!(at == self.committed.len(), "I5 {who} committed {} before {} was", entry.index, self.committed.len() + 1);
        if let Some(last) = self.committed.last() {
            hold!(
                entry.term >= last.term,
                "I5 committed terms decrease at {}: {} after {}",
                entry.index,
                entry.term,
                last.term
            );
        }
        if let Payload::Config(next) = &entry.payload {
            successive(&self.config, next)?;
            self.config = next.clone();
        }
        if let Payload::Data(data) = &entry.payload
            && let Some(proposal) = quorate_member::decode_proposal(data.clone())
        {
            let request = (proposal.origin, proposal.token);
            hold!(!self.refused.contains(&request), "I2 {request:?} was refused, and is committed at {}", entry.index);
            hold!(
                self.executed.insert(request),
                "I2 {request:?} was committed a second time, at index {}",
                entry.index
            );
        }
        self.committed.push(entry.clone());
        let not_before = self.committed_in.last().copied().unwrap_or_default();
        self.committed_in.push(term.max(not_before));
        Ok(true)
    }

    /// I5: a committed entry is durable on a quorum of the newest configuration in the leader's log.
    pub fn on_a_quorum(entry: &Entry, config: &Membership, holders: &BTreeSet<MemberId>) -> Result<(), SimViolation> {
        let half =
            |voters: &BTreeSet<MemberId>| voters.is_empty() || voters.intersection(holders).count() > voters.len() / 2;
        hold!(
            half(&config.voters) && half(&config.voters_outgoing),
            "I1 entry {} of term {} committed, but durable only on {holders:?} of {:?} / {:?}",
            entry.index,
            entry.term,
            config.voters,
            config.voters_outgoing
        );
        Ok(())
    }

    /// I2: a command that was reported as definitely not executed must never commit.
    pub fn refused(&mut self, who: MemberId, token: Token) -> Result<(), SimViolation> {
        let is_true = !self.executed.contains(&(who, token));
        hold!(is_true, "I2 {who} says that {token:?} was certainly not executed, and it is committed");
        self.refused.insert((who, token));
        Ok(())
    }

    /// I3: members with the same applied index have the same state.
    pub fn applied(&mut self, who: MemberId, index: Index, hash: u64) -> Result<(), SimViolation> {
        let first = *self.hashes.entry(index).or_insert(hash);
        hold!(first == hash, "I3 the state of {who} at {index} hashes to {hash:x}, elsewhere to {first:x}");
        Ok(())
    }
}

fn fingerprint(entry: &Entry) -> u64 {
    let fold = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    match &entry.payload {
        Payload::Noop => 1,
        Payload::Data(data) => data.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| fold(hash, *byte)),
        Payload::Config(config) => format!("{config:?}").bytes().fold(7, fold),
    }
}

/// Checks invariant I6: membership changes happen one at a time, quorums of successive configurations intersect, and a
/// removed ID is never reused.
fn successive(old: &Membership, new: &Membership) -> Result<(), SimViolation> {
    hold!(!new.voters.is_empty(), "I6 a configuration without voters: {new:?}");
    let back: Vec<_> = new.members.keys().filter(|id| old.removed.contains(id)).collect();
    hold!(back.is_empty(), "I6 removed members came back: {back:?}");
    hold!(
        old.removed.is_subset(&new.removed),
        "I6 removed ids were forgotten: {:?} then {:?}",
        old.removed,
        new.removed
    );
    match (old.is_joint(), new.is_joint()) {
        (false, false) => {
            let moved = old.voters.symmetric_difference(&new.voters).count();
            hold!(moved <= 1, "I6 {moved} voters changed at once: {:?} to {:?}", old.voters, new.voters);
        }
        (false, true) => hold!(
            new.voters_outgoing == old.voters,
            "I6 the joint configuration has the wrong outgoing voters: {old:?} to {new:?}"
        ),
        (true, false) => hold!(
            new.voters == old.voters,
            "I6 the voters changed on leaving the joint configuration: {old:?} to {new:?}"
        ),
        (true, true) => {
            hold!(old.voters == new.voters && old.voters_outgoing == new.voters_outgoing, "I6 a change while joint")
        }
    }
    let promoted =
        new.voters.difference(&old.voters).find(|id| !old.learners.contains(id) && !old.voters_outgoing.contains(id));
    hold!(promoted.is_none(), "I6 {promoted:?} became a voter without having been a learner");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_leader_in_one_term_is_a_violation() {
        let mut oracle = Oracle::default();
        assert!(oracle.leader(3, MemberId(1)).is_ok());
        assert!(oracle.leader(3, MemberId(2)).is_err());
    }

    #[test]
    fn changing_a_vote_within_a_term_is_a_violation() {
        let mut durable = DurableRecords::default();
        let vote = |n| Record::HardState(HardState { term: 2, vote: Some(MemberId(n)) });
        assert!(durable.follow(MemberId(9), &vote(1)).is_ok());
        assert!(durable.follow(MemberId(9), &vote(2)).is_err());
    }
}
