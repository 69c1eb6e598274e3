//! Helpers that only the exhaustive search uses. They remove time and randomness from a member's state, and trigger elections,
//! heartbeats and membership changes without waiting for a timer.

use std::collections::BTreeMap;

use crate::io::Effect;
use crate::rng::SplitMix;
use crate::types::{Index, MemberId, Membership, Time};

use super::{NEVER, Node, Role};

impl Node {
    /// Resets all times, the random generator and the write sequence numbers, so that there is no leader contact and every deadline is
    /// due. Returns the amount by which the sequence numbers were lowered.
    pub fn forget_time(&mut self) -> u64 {
        self.now = Time(0);
        self.rng = SplitMix::new(0);
        self.contact = None;
        self.last_contact = Time(0);
        self.refuse_until = Time(0);
        self.election_due = Time(0);
        self.sealed.clear();
        if let Role::Leader(leader) = &mut self.role {
            leader.forget_time();
        }
        self.durable.rebase()
    }

    /// Acts as if the election timeout had passed and the pre-vote had succeeded.
    pub fn start_election(&mut self, out: &mut Vec<Effect>) {
        self.campaign(false, out);
    }

    pub fn send_heartbeats(&mut self, out: &mut Vec<Effect>) {
        self.heartbeat_round(out);
    }

    /// Appends a configuration without the usual preconditions. The member acts as if the new voters had acknowledged the preceding
    /// no-op entry (the barrier) and all time-dependent checks had passed.
    pub fn append_change(&mut self, config: Membership, out: &mut Vec<Effect>) {
        self.append_config(config, out);
    }

    pub fn last_index(&self) -> Index {
        self.log.last_index()
    }

    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Whether this member is a leader that has applied the no-op entry of its term and has no membership change in progress.
    pub fn may_change(&self) -> bool {
        let newest = self.history.newest();
        matches!(&self.role, Role::Leader(leader) if leader.is_ready)
            && newest.at.index <= self.commit
            && !newest.config.is_joint()
    }

    /// The number of heartbeat rounds in this leader's term.
    pub fn rounds(&self) -> u64 {
        match &self.role {
            Role::Leader(leader) => leader.round,
            Role::Follower | Role::PreCandidate { .. } | Role::Candidate { .. } => 0,
        }
    }
}

impl super::leader::Leader {
    fn forget_time(&mut self) {
        self.since = Time(0);
        self.heartbeat_due = Time(0);
        self.quorum_due = NEVER;
        self.rounds_sent.clear();
        for peer in self.peers.values_mut() {
            peer.acked_sent = None;
            peer.last_ack = peer.last_ack.map(|_| Time(0));
            peer.snapshot_due = Time(0);
            peer.loss_check_due = Time(0);
        }
    }
}

/// Symmetry reduction: the behavior of a group does not depend on its member IDs.
impl Node {
    /// Returns a copy with every member ID mapped by `name`. IDs in reads, leadership transfers and snapshots are not mapped, because
    /// the search never performs those operations.
    pub fn renamed(&self, name: &dyn Fn(MemberId) -> MemberId) -> Node {
        let mut node = self.clone();
        let config = |config: &Membership| Membership {
            voters: config.voters.iter().map(|id| name(*id)).collect(),
            voters_outgoing: config.voters_outgoing.iter().map(|id| name(*id)).collect(),
            learners: config.learners.iter().map(|id| name(*id)).collect(),
            members: config.members.iter().map(|(id, info)| (name(*id), info.clone())).collect(),
            removed: config.removed.iter().map(|id| name(*id)).collect(),
        };
        node.settings.id = name(self.settings.id);
        node.hard.vote = self.hard.vote.map(name);
        node.leader = self.leader.map(name);
        node.history.rewrite(config);
        let votes =
            |votes: &BTreeMap<MemberId, bool>| votes.iter().map(|(id, granted)| (name(*id), *granted)).collect();
        node.role = match &self.role {
            Role::Follower => Role::Follower,
            Role::PreCandidate { votes: old, term_votes } => {
                Role::PreCandidate { votes: votes(old), term_votes: term_votes.as_ref().map(votes) }
            }
            Role::Candidate { votes: old } => Role::Candidate { votes: votes(old) },
            Role::Leader(leader) => {
                let mut leader = leader.clone();
                leader.peers = leader.peers.into_iter().map(|(id, peer)| (name(id), peer)).collect();
                Role::Leader(leader)
            }
        };
        node
    }
}
