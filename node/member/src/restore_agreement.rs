//! Lets members that restore the same snapshot, each on its own machine, agree on the identity of the restored cluster.
//!
//! A restore draws a cluster ID, and derives its incarnation and revision from the clock. Members can share a log only
//! if they start from the same state, so they choose these values with one round of Paxos before they write anything.
//!
//! The acceptors keep their promises only in memory. A crash can therefore make members choose different identities,
//! but it cannot split the cluster: each member writes one identity to its data directory, and only an identity that a
//! majority has written can elect a leader.
//!
//! A member whose flags list only itself needs no agreement, but several such members would become several clusters.
//! Each therefore asks the members that it knows of whether it can join one of them. If none has begun, the one with
//! the lowest ID restores.

use quorate_raft::types::MemberId;
use quorate_state::RestoreStamp;

/// What a member restores. Members form one cluster only if both digests are equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestoreSubject {
    /// A digest of the snapshot's contents.
    pub snapshot: u64,
    /// A digest of the initial members and of the flags that affect the restored state.
    pub setup: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestoreIdentity {
    pub cluster_id: u64,
    pub stamp: RestoreStamp,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RestoreBallot {
    pub round: u64,
    pub proposer: MemberId,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreRequest {
    Prepare(RestoreBallot),
    Accept(RestoreBallot, RestoreIdentity),
    /// Asks a cluster that was restored from the same snapshot without the caller to add the caller as a member.
    Join {
        is_alone: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreReply {
    /// The ballot is the highest so far. The reply has the last proposal that the member accepted.
    Granted(Option<(RestoreBallot, RestoreIdentity)>),
    Outbid {
        round: u64,
    },
    Decided(RestoreIdentity),
    /// The caller has already run in the cluster with this identity, so it would return without its votes and
    /// acknowledgements.
    AlreadyRan(RestoreIdentity),
    OtherSnapshot,
    OtherSetup,
    /// The member did not start from the output of etcdutl.
    NotRestored,
    /// The member restores the same snapshot, and will add the caller once it runs.
    Busy,
    /// The cluster has added the caller, which must now join it with an empty directory.
    Added,
}

impl RestoreSubject {
    /// Returns the reply to a caller that restores `other`, if the difference rules out its request.
    pub fn mismatch(self, other: RestoreSubject, request: RestoreRequest) -> Option<RestoreReply> {
        if self.snapshot != other.snapshot {
            return Some(RestoreReply::OtherSnapshot);
        }
        let is_join = matches!(request, RestoreRequest::Join { .. });
        (self.setup != other.setup && !is_join).then_some(RestoreReply::OtherSetup)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreAcceptor {
    /// This member's ID, if it is the only initial member.
    alone: Option<MemberId>,
    /// Whether this member has let another one go first since it last tried to decide.
    has_yielded: bool,
    promised: Option<RestoreBallot>,
    accepted: Option<(RestoreBallot, RestoreIdentity)>,
    decided: Option<RestoreIdentity>,
}

impl RestoreAcceptor {
    pub fn new(alone: Option<MemberId>) -> RestoreAcceptor {
        RestoreAcceptor { alone, ..RestoreAcceptor::default() }
    }

    /// Answers a request for which there is no [`RestoreSubject::mismatch`].
    pub fn answer(&mut self, caller: MemberId, request: RestoreRequest) -> RestoreReply {
        let (ballot, proposal) = match (self.decided, request) {
            (Some(_), RestoreRequest::Join { .. }) => return RestoreReply::Busy,
            (Some(identity), _) => return RestoreReply::Decided(identity),
            (None, RestoreRequest::Join { is_alone }) => {
                let yields = self.alone.is_some_and(|own| is_alone && caller < own);
                self.has_yielded |= yields;
                return if yields || self.alone.is_none() { RestoreReply::OtherSetup } else { RestoreReply::Busy };
            }
            (None, RestoreRequest::Prepare(ballot)) => (ballot, None),
            (None, RestoreRequest::Accept(ballot, identity)) => (ballot, Some((ballot, identity))),
        };
        if let Some(higher) = self.promised.filter(|promised| ballot < *promised) {
            return RestoreReply::Outbid { round: higher.round };
        }
        (self.promised, self.accepted) = (Some(ballot), proposal.or(self.accepted));
        RestoreReply::Granted(self.accepted)
    }

    /// Returns false if this member has yielded in the meantime, and must ask the others again.
    pub fn decide(&mut self, identity: RestoreIdentity) -> bool {
        if !std::mem::take(&mut self.has_yielded) {
            self.decided = Some(identity);
        }
        self.decided.is_some()
    }
}

/// What a proposer does after the members have replied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreStep {
    Ask(RestoreRequest),
    /// No majority has granted the request. After a pause, the proposer starts again in this round.
    Retry {
        round: u64,
    },
    Restore(RestoreIdentity),
}

/// Decides the step that follows `request`. `replies` has one reply from each member that answered, including the
/// proposer. `fresh` is proposed if no member has accepted a proposal.
pub fn next_step(
    request: RestoreRequest,
    replies: &[RestoreReply],
    member_count: usize,
    fresh: RestoreIdentity,
) -> RestoreStep {
    let (mut grants, mut newest, mut round) = (0, None, 0);
    for reply in replies {
        match *reply {
            RestoreReply::Decided(identity) if !replies.contains(&RestoreReply::AlreadyRan(identity)) => {
                return RestoreStep::Restore(identity);
            }
            RestoreReply::Granted(accepted) => {
                grants += 1;
                newest = newest.into_iter().chain(accepted).max_by_key(|(ballot, _)| *ballot);
            }
            RestoreReply::Outbid { round: higher } => round = round.max(higher),
            _ => {}
        }
    }
    let has_majority = 2 * grants > member_count && !replies.contains(&RestoreReply::Busy);
    match request {
        RestoreRequest::Prepare(ballot) if has_majority => {
            RestoreStep::Ask(RestoreRequest::Accept(ballot, newest.map_or(fresh, |(_, identity)| identity)))
        }
        RestoreRequest::Accept(_, identity) if has_majority => RestoreStep::Restore(identity),
        RestoreRequest::Prepare(ballot) | RestoreRequest::Accept(ballot, _) => {
            RestoreStep::Retry { round: round.max(ballot.round).saturating_add(1) }
        }
        RestoreRequest::Join { .. } => RestoreStep::Retry { round },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster_id: u64) -> RestoreIdentity {
        RestoreIdentity { cluster_id, stamp: RestoreStamp::default() }
    }

    fn prepare(round: u64, at: usize) -> RestoreRequest {
        RestoreRequest::Prepare(RestoreBallot { round, proposer: MemberId(at as u64) })
    }

    /// Delivers the requests of three proposers one at a time, in a seeded order, and loses a quarter of them.
    #[test]
    fn members_that_start_together_choose_one_identity() {
        for seed in 1..500_u64 {
            let mut state = seed;
            let mut below = |bound: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                ((state >> 33) % bound) as usize
            };
            let mut acceptors = [RestoreAcceptor::default(); 3];
            let mut proposers = [0, 1, 2].map(|at| (prepare(1, at), 0, Vec::new()));
            while acceptors.iter().any(|acceptor| acceptor.decided.is_none()) {
                let at = below(3);
                let (request, asked, replies) = &mut proposers[at];
                if acceptors[at].decided.is_some() {
                    continue;
                }
                if *asked < 3 {
                    replies.extend((below(4) > 0).then(|| acceptors[(at + *asked) % 3].answer(MemberId(0), *request)));
                    *asked += 1;
                    continue;
                }
                *asked = 0;
                match next_step(*request, &std::mem::take(replies), 3, identity(at as u64)) {
                    RestoreStep::Ask(next) => *request = next,
                    RestoreStep::Retry { round } => *request = prepare(round, at),
                    RestoreStep::Restore(chosen) => assert!(acceptors[at].decide(chosen)),
                }
            }
            assert!(acceptors.iter().all(|acceptor| acceptor.decided == acceptors[0].decided), "seed {seed}");
        }
    }

    #[test]
    fn of_two_members_that_restore_alone_only_one_goes_first() {
        let join = RestoreRequest::Join { is_alone: true };
        let [mut low, mut high] = [1, 2].map(|id| RestoreAcceptor::new(Some(MemberId(id))));
        assert_eq!(low.answer(MemberId(2), join), RestoreReply::Busy);
        assert_eq!(high.answer(MemberId(1), join), RestoreReply::OtherSetup);
        assert!(!high.decide(identity(2)), "its last round may have missed the other member");
        assert!(high.decide(identity(2)));
        assert_eq!(high.answer(MemberId(1), join), RestoreReply::Busy);
    }

    #[test]
    fn a_member_does_not_return_to_a_cluster_in_which_it_has_run() {
        let replies =
            [RestoreReply::Granted(None), RestoreReply::Decided(identity(1)), RestoreReply::AlreadyRan(identity(1))];
        assert_eq!(next_step(prepare(1, 0), &replies, 3, identity(2)), RestoreStep::Retry { round: 2 });
        assert_eq!(next_step(prepare(1, 0), &replies[..2], 3, identity(2)), RestoreStep::Restore(identity(1)));
    }
}
