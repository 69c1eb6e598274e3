//! Linearizable reads. One heartbeat round confirms every read that was queued before the round was sent.
//!
//! A lease read needs no round. A majority has promised not to vote until some future time, so no other leader can have
//! committed anything. Its read index is the commit index at the moment when the lease is checked.
//!
//! A follower asks the leader for a read index, and the shell waits until that index is applied. A read that fails has
//! no effect and can be retried.
//!
//! Source: Ongaro, thesis §6.4.

use crate::io::{Effect, ReadMode, Refusal, RequestOutcome};
use crate::quorum::reached;
use crate::types::{Index, MemberId, Term, Time, Token};
use crate::wire::Msg;

use super::leader::{Leader, ReadRound};
use super::{NEVER, Node, Role};

/// Where a read came from: this member's shell, or a follower.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum ReadOrigin {
    Local(Token),
    Remote { member: MemberId, ctx: u64 },
}

/// Reads of a follower that wait for an index from the leader. One request is under way; later reads wait for the next.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct ForwardedReads {
    /// Number of the last request. It starts at random, so that the answer to a request of an earlier process run is not
    /// taken for one of this run.
    ctx: u64,
    asked: Option<ReadRequest>,
    waiting: Vec<WaitingRead>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ReadRequest {
    ctx: u64,
    at: Time,
    /// All of its reads accept a lease.
    lease: bool,
    reads: Vec<WaitingRead>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct WaitingRead {
    token: Token,
    mode: ReadMode,
    deadline: Time,
}

impl ForwardedReads {
    pub(super) fn new(seed: u64) -> ForwardedReads {
        ForwardedReads { ctx: seed.rotate_left(32), asked: None, waiting: Vec::new() }
    }

    pub(super) fn deadline(&self) -> Time {
        let asked = self.asked.as_ref().and_then(|asked| asked.reads.first());
        // Deadlines ascend in each list: every read gets the same time to live.
        asked.into_iter().chain(self.waiting.first()).map(|read| read.deadline).min().unwrap_or(NEVER)
    }

    fn count(&self) -> usize {
        self.waiting.len() + self.asked.as_ref().map_or(0, |asked| asked.reads.len())
    }
}

impl Node {
    pub(super) fn read(&mut self, token: Token, mode: ReadMode, out: &mut Vec<Effect>) {
        if self.is_removed {
            return out.push(Effect::Resolve { token, outcome: RequestOutcome::Refused(Refusal::Stopped) });
        }
        if self.is_leader() {
            return self.queue_read(ReadOrigin::Local(token), mode, out);
        }
        if self.forwarded.count() >= self.settings.reads_waiting_max {
            let refusal = Refusal::TooManyReads { limit: self.settings.reads_waiting_max };
            return out.push(Effect::Resolve { token, outcome: RequestOutcome::Refused(refusal) });
        }
        let deadline = self.now.after(self.settings.election_us.1);
        self.forwarded.waiting.push(WaitingRead { token, mode, deadline });
        self.ask_leader(out);
    }

    /// Whether a new read would wait for an outstanding confirmation and then share the next one.
    pub fn is_confirming_reads(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => !leader.rounds_with_reads.is_empty() && !self.holds_lease(),
            _ => self.forwarded.asked.is_some(),
        }
    }

    // The leader's side.

    fn queue_read(&mut self, reader: ReadOrigin, mode: ReadMode, out: &mut Vec<Effect>) {
        if mode == ReadMode::Lease && self.holds_lease() {
            return self.release(self.commit, vec![reader], out);
        }
        let limit = self.settings.reads_waiting_max;
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.reads_waiting.len() >= limit {
            return match reader {
                ReadOrigin::Local(token) => {
                    let outcome = RequestOutcome::Refused(Refusal::TooManyReads { limit });
                    out.push(Effect::Resolve { token, outcome });
                }
                ReadOrigin::Remote { member, ctx } => self.answer_read(member, ctx, None, out),
            };
        }
        leader.reads_waiting.push(reader);
        if leader.is_ready && leader.rounds_with_reads.is_empty() {
            self.heartbeat_round(out);
        }
    }

    /// Attaches the waiting reads to the round that is being sent. Every write that was acknowledged before they
    /// arrived is at or below the current commit index.
    pub(super) fn attach_reads(&mut self) {
        let commit = self.commit;
        let Role::Leader(leader) = &mut self.role else { return };
        if !leader.reads_waiting.is_empty() && leader.is_ready {
            let readers = std::mem::take(&mut leader.reads_waiting);
            leader.rounds_with_reads.push_back(ReadRound { round: leader.round, index: commit, readers });
        }
    }

    /// Releases the reads that a majority has confirmed, and starts another round if more are waiting.
    pub(super) fn confirm_reads(&mut self, out: &mut Vec<Effect>) {
        let confirmed = {
            let Role::Leader(leader) = &self.role else { return };
            if leader.rounds_with_reads.is_empty() {
                return;
            }
            self.confirmed_round(leader)
        };
        loop {
            let Role::Leader(leader) = &mut self.role else { return };
            let Some(round) = leader.rounds_with_reads.pop_front_if(|front| front.round <= confirmed) else { break };
            self.release(round.index, round.readers, out);
        }
        let Role::Leader(leader) = &self.role else { return };
        if leader.is_ready && leader.rounds_with_reads.is_empty() && !leader.reads_waiting.is_empty() {
            self.heartbeat_round(out);
        }
    }

    /// The highest round that a majority has answered, counting the leader itself.
    fn confirmed_round(&self, leader: &Leader) -> u64 {
        reached(self.config(), |id| {
            if id == self.settings.id { leader.round } else { leader.peers.get(&id).map_or(0, |peer| peer.acked_round) }
        })
    }

    /// The send time of the newest round that a majority has answered.
    pub(super) fn quorum_confirmed(&self, leader: &Leader) -> Option<Time> {
        reached(self.config(), |id| {
            if id == self.settings.id { Some(self.now) } else { leader.peers.get(&id).and_then(|peer| peer.acked_sent) }
        })
    }

    // Leases.

    fn holds_lease(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.is_ready && self.lease_until(leader).is_some_and(|until| self.now < until)
    }

    /// When the promises of a majority expire. Each is measured from the send time of its heartbeat, allowing for
    /// drift. `None` if lease reads are disabled, or if a transfer was started in this term.
    pub(super) fn lease_until(&self, leader: &Leader) -> Option<Time> {
        let leases = self.settings.leases?;
        if leader.has_transferred {
            return None;
        }
        Some(reached(self.config(), |id| {
            if id == self.settings.id {
                // A leader grants no votes.
                return NEVER;
            }
            let promise = leader.peers.get(&id).and_then(|peer| Some((peer.acked_sent?, peer.promise_us)));
            promise.map_or(Time(0), |(sent, promise_us)| sent.after(leases.trusted_us(promise_us)))
        }))
    }

    fn release(&self, index: Index, readers: Vec<ReadOrigin>, out: &mut Vec<Effect>) {
        for reader in readers {
            match reader {
                ReadOrigin::Local(token) => out.push(Effect::ReadAt { token, index }),
                ReadOrigin::Remote { member, ctx } => self.answer_read(member, ctx, Some(index), out),
            }
        }
    }

    fn answer_read(&self, to: MemberId, ctx: u64, index: Option<Index>, out: &mut Vec<Effect>) {
        self.send(to, Msg::ReadIndexReply { term: self.hard.term, ctx, index }, out);
    }

    /// Refuses all unconfirmed reads when leadership ends.
    pub(super) fn fail_reads(&self, leader: &mut Leader, out: &mut Vec<Effect>) {
        let rounds = std::mem::take(&mut leader.rounds_with_reads);
        let waiting = std::mem::take(&mut leader.reads_waiting);
        for reader in rounds.into_iter().flat_map(|round| round.readers).chain(waiting) {
            match reader {
                ReadOrigin::Local(token) => {
                    let outcome = RequestOutcome::Refused(Refusal::NotLeader { leader: None });
                    out.push(Effect::Resolve { token, outcome });
                }
                ReadOrigin::Remote { member, ctx } => self.answer_read(member, ctx, None, out),
            }
        }
    }

    pub(super) fn on_read_index(
        &mut self,
        from: MemberId,
        term: Term,
        ctx: u64,
        mode: ReadMode,
        out: &mut Vec<Effect>,
    ) {
        if self.is_leader() && term == self.hard.term {
            self.queue_read(ReadOrigin::Remote { member: from, ctx }, mode, out);
        } else {
            self.answer_read(from, ctx, None, out);
        }
    }

    // The follower's side.

    /// Sends the waiting reads as one question, unless one is under way or nobody leads.
    pub(super) fn ask_leader(&mut self, out: &mut Vec<Effect>) {
        let Some(leader) = self.leader.filter(|leader| *leader != self.settings.id) else { return };
        if self.forwarded.asked.is_some() || self.forwarded.waiting.is_empty() {
            return;
        }
        self.forwarded.ctx = self.forwarded.ctx.wrapping_add(1);
        let ctx = self.forwarded.ctx;
        let reads = std::mem::take(&mut self.forwarded.waiting);
        let lease = reads.iter().all(|read| read.mode == ReadMode::Lease);
        self.forwarded.asked = Some(ReadRequest { ctx, at: self.now, lease, reads });
        self.send(leader, Msg::ReadIndex { term: self.hard.term, ctx, lease }, out);
    }

    /// A question may have been lost: asks again, with the same number, after a heartbeat without an answer.
    pub(super) fn ask_again(&mut self, out: &mut Vec<Effect>) {
        let (now, patience) = (self.now, self.settings.heartbeat_us);
        if let (Some(leader), Some(asked)) = (self.leader, &mut self.forwarded.asked)
            && now.since(asked.at) >= patience
        {
            asked.at = now;
            let msg = Msg::ReadIndex { term: self.hard.term, ctx: asked.ctx, lease: asked.lease };
            self.send(leader, msg, out);
        }
    }

    /// Another leader: the question under way is asked anew, under a new number.
    pub(super) fn requeue_forwarded(&mut self) {
        if let Some(asked) = self.forwarded.asked.take() {
            let later = std::mem::replace(&mut self.forwarded.waiting, asked.reads);
            self.forwarded.waiting.extend(later);
        }
    }

    /// This member leads now and answers its own reads.
    pub(super) fn adopt_forwarded(&mut self, out: &mut Vec<Effect>) {
        self.requeue_forwarded();
        for read in std::mem::take(&mut self.forwarded.waiting) {
            self.queue_read(ReadOrigin::Local(read.token), read.mode, out);
        }
    }

    pub(super) fn on_read_index_reply(
        &mut self,
        from: MemberId,
        term: Term,
        ctx: u64,
        index: Option<Index>,
        out: &mut Vec<Effect>,
    ) {
        let is_answer = term == self.hard.term && self.leader == Some(from);
        let Some(asked) = self.forwarded.asked.take_if(|asked| is_answer && asked.ctx == ctx) else { return };
        for read in asked.reads {
            out.push(match index {
                Some(index) => Effect::ReadAt { token: read.token, index },
                None => refused_read(read.token, self.leader),
            });
        }
        self.ask_leader(out);
    }

    pub(super) fn expire_forwarded(&mut self, out: &mut Vec<Effect>) {
        let (now, leader) = (self.now, self.leader);
        let asked = self.forwarded.asked.as_mut().map(|asked| &mut asked.reads);
        for reads in asked.into_iter().chain([&mut self.forwarded.waiting]) {
            for read in reads.extract_if(.., |read| read.deadline <= now) {
                out.push(refused_read(read.token, leader));
            }
        }
        self.forwarded.asked.take_if(|asked| asked.reads.is_empty());
        self.ask_leader(out);
    }

    pub(super) fn fail_forwarded(&mut self, out: &mut Vec<Effect>) {
        self.requeue_forwarded();
        for read in std::mem::take(&mut self.forwarded.waiting) {
            out.push(refused_read(read.token, None));
        }
    }
}

fn refused_read(token: Token, leader: Option<MemberId>) -> Effect {
    Effect::Resolve { token, outcome: RequestOutcome::Refused(Refusal::NotLeader { leader }) }
}
