//! Membership changes on the leader: whether one may be made now, and leaving a joint configuration.
//!
//! One change at a time, under compare-and-set, never into a configuration that has no live majority. What a change
//! makes of a configuration is [`crate::membership`]. Source: Ongaro, thesis chapter 4; the rule that a leader waits
//! for its own term is from the raft-dev list, 2015 ("bug in single-server membership changes").

use crate::io::{Change, Effect, Refusal, RequestOutcome, StepDown};
use crate::membership::{ConfigEntry, changed, left_joint};
use crate::quorum::worst_half;
use crate::types::{ConfigId, Index, MemberId, Membership, Payload, Token};
use crate::wire::Msg;

use super::leader::Leader;
use super::{Node, Role};

/// A change that is in the log and whose caller waits for it to commit.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct PendingChange {
    token: Token,
    index: Index,
    /// The entry is a joint configuration, so the caller waits for the configuration after it.
    is_joint: bool,
}

impl Node {
    pub(super) fn change(&mut self, token: Token, expect: Option<ConfigId>, change: &Change, out: &mut Vec<Effect>) {
        let next = match self.check_change(expect, change) {
            Ok(next) => next,
            Err(refusal) => return out.push(Effect::Resolve { token, outcome: RequestOutcome::Refused(refusal) }),
        };
        if !next.voters.contains(&self.settings.id) && self.config().is_voter(self.settings.id) {
            // A leader that is leaving the voters transfers leadership first, which avoids waiting for an election
            // timeout.
            if let Some(to) = self.best_transferee(|id| next.voters.contains(&id)) {
                self.start_transfer(None, to, out);
                let outcome = RequestOutcome::Refused(Refusal::Transferring { to });
                return out.push(Effect::Resolve { token, outcome });
            }
        }
        let is_joint = next.is_joint();
        self.append_config(next, out);
        let index = self.log.last_index();
        if let Role::Leader(leader) = &mut self.role {
            leader.change = Some(PendingChange { token, index, is_joint });
        }
    }

    fn check_change(&self, expect: Option<ConfigId>, change: &Change) -> Result<Membership, Refusal> {
        let Role::Leader(leader) = &self.role else {
            return Err(Refusal::NotLeader { leader: self.leader });
        };
        if self.is_stalled {
            return Err(Refusal::DiskStalled);
        }
        if let Some(transfer) = &leader.transfer {
            return Err(Refusal::Transferring { to: transfer.to });
        }
        if !leader.is_ready {
            return Err(Refusal::NotReady);
        }
        let newest = self.history.newest();
        if newest.at.index > self.commit || newest.config.is_joint() {
            return Err(Refusal::ChangeInFlight);
        }
        let current = self.committed_config().at;
        if let Some(expected) = expect.filter(|expected| *expected != current) {
            return Err(Refusal::ConfigMismatch { expected, current });
        }
        let next = changed(&newest.config, change)?;
        self.check_caught_up(leader, change)?;
        self.check_live(leader, &newest.config, &next)?;
        Ok(next)
    }

    /// A learner is promoted only if it has nearly the whole log and has responded within the election timeout.
    fn check_caught_up(&self, leader: &Leader, change: &Change) -> Result<(), Refusal> {
        let (id, lag_max) = match change {
            Change::Promote { id, lag_max } => (*id, *lag_max),
            Change::Swap { new, lag_max, .. } => (*new, *lag_max),
            Change::AddLearner { .. } | Change::Demote { .. } | Change::Remove { .. } | Change::UpdateInfo { .. } => {
                return Ok(());
            }
        };
        let peer = leader.peers.get(&id).ok_or(Refusal::UnknownMember { id })?;
        if !peer.is_active(self.now, self.settings.et_us()) {
            return Err(Refusal::MemberSilent { id });
        }
        let behind = self.log.last_index() - peer.matched;
        if behind > lag_max { Err(Refusal::LearnerBehind { id, behind, lag_max }) } else { Ok(()) }
    }

    /// Refuses a change after which no majority would be alive and nearly up to date.
    fn check_live(&self, leader: &Leader, before: &Membership, next: &Membership) -> Result<(), Refusal> {
        let is_vote_kept = before.voters == next.voters && before.voters_outgoing == next.voters_outgoing;
        if is_vote_kept {
            return Ok(());
        }
        let (live_after, quorum_after) = worst_half(next, |id| self.is_live(leader, id));
        if live_after < quorum_after { Err(Refusal::QuorumAtRisk { live_after, quorum_after }) } else { Ok(()) }
    }

    fn is_live(&self, leader: &Leader, id: MemberId) -> bool {
        id == self.settings.id
            || leader.peers.get(&id).is_some_and(|peer| {
                peer.is_active(self.now, self.settings.et_us())
                    && self.log.last_index() - peer.matched <= self.settings.live_lag_max
            })
    }

    /// Appends a configuration, which takes effect immediately.
    pub(crate) fn append_config(&mut self, config: Membership, out: &mut Vec<Effect>) {
        self.append_payloads([Payload::Config(config)], out);
        self.align_peers();
        self.replicate_all(out);
    }

    /// A ready leader leaves a committed joint configuration, even one from an earlier term.
    pub(super) fn maybe_leave_joint(&mut self, out: &mut Vec<Effect>) {
        let newest = self.history.newest();
        let is_due = newest.config.is_joint() && newest.at.index <= self.commit;
        let Role::Leader(leader) = &self.role else { return };
        if !is_due || !leader.is_ready || leader.transfer.is_some() {
            return;
        }
        let next = left_joint(&newest.config);
        self.append_config(next, out);
        let index = self.log.last_index();
        if let Role::Leader(leader) = &mut self.role
            && let Some(pending) = &mut leader.change
        {
            pending.index = index;
            pending.is_joint = false;
        }
    }

    /// Resolves the change, notifies removed members, leaves a joint configuration, and steps down if this leader no
    /// longer votes.
    pub(super) fn on_configs_committed(
        &mut self,
        before: &Membership,
        committed: &[ConfigEntry],
        out: &mut Vec<Effect>,
    ) {
        let mut removed_before = &before.removed;
        for placed in committed {
            self.resolve_change(placed.at, out);
            for id in placed.config.removed.difference(removed_before) {
                let config = placed.at.position();
                self.send(*id, Msg::YouAreRemoved { term: self.hard.term, config }, out);
            }
            removed_before = &placed.config.removed;
        }
        self.maybe_leave_joint(out);
        let newest = self.history.newest();
        if self.is_leader() && newest.at.index <= self.commit && !newest.config.is_voter(self.settings.id) {
            self.leave_removed(out);
        }
    }

    fn resolve_change(&mut self, at: ConfigId, out: &mut Vec<Effect>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(done) = leader.change.take_if(|pending| pending.index == at.index && !pending.is_joint) {
            let outcome = RequestOutcome::Committed { term: at.term, index: at.index };
            out.push(Effect::Resolve { token: done.token, outcome });
        }
    }

    /// Steps down after this leader's own removal. It first announces the commit index and asks a voter to start an
    /// election.
    fn leave_removed(&mut self, out: &mut Vec<Effect>) {
        self.send_commit_to_all(out);
        if let Some(to) = self.best_transferee(|_| true) {
            self.send(to, Msg::TimeoutNow { term: self.hard.term }, out);
        }
        self.step_down(StepDown::Removed, out);
    }

    pub(super) fn fail_change(pending: Option<PendingChange>, out: &mut Vec<Effect>) {
        if let Some(pending) = pending {
            out.push(Effect::Resolve { token: pending.token, outcome: RequestOutcome::Unknown });
        }
    }
}
