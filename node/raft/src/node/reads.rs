//! Linearizable reads. One heartbeat round confirms every read that was queued before the round was sent.
//!
//! A lease read needs no heartbeat round. While the leader's lease lasts, a majority refuses to vote, so no other
//! leader can have committed anything. The read index of a lease read is the commit index at the moment when the lease
//! is checked.
//!
//! A follower asks the leader for a read index, and the caller waits until that index is applied. A read that fails has
//! no effect and can be retried. The request is sent after its reads have arrived and carries the follower's term, so
//! it proves as much for those reads as a heartbeat response. If the two members are a majority, no round is needed.
//!
//! Source: Ongaro, thesis §6.4.

use std::collections::VecDeque;

use crate::io::{Effect, ReadMode, Refusal, RequestOutcome};
use crate::quorum::reached;
use crate::types::{Index, MemberId, Term, Time, Token};
use crate::wire::Msg;

use super::leader::{Leader, ReadRound};
use super::{NEVER, Node, Role};

/// Where a read came from: this member's own caller, or a follower.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum ReadOrigin {
    Local(Token),
    Remote { member: MemberId, ctx: u64 },
}

/// A follower's reads that are waiting for a read index from the leader.
///
/// Read index requests are numbered. A response resolves every read that arrived before the corresponding request was
/// sent. A late response is therefore still useful. If a response is lost, the next response resolves its reads too.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct ForwardedReads {
    /// A random offset that is added to request numbers on the wire. A response that was sent to this member before it
    /// restarted therefore matches no current request.
    ctx_base: u64,
    /// The number of read index requests sent so far. `sent_at` is when the last request was sent.
    sent: u64,
    sent_at: Time,
    /// The waiting reads, in order of arrival.
    reads: VecDeque<WaitingRead>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct WaitingRead {
    token: Token,
    mode: ReadMode,
    deadline: Time,
    /// The number of the first read index request that is sent after this read arrived.
    first_request: u64,
}

impl ForwardedReads {
    pub(super) fn new(seed: u64) -> ForwardedReads {
        ForwardedReads { ctx_base: seed.rotate_left(32), sent: 0, sent_at: Time(0), reads: VecDeque::new() }
    }

    pub(super) fn deadline(&self) -> Time {
        self.reads.front().map_or(NEVER, |read| read.deadline)
    }

    fn awaits_response(&self) -> bool {
        self.reads.front().is_some_and(|read| read.first_request <= self.sent)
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
        if self.forwarded.reads.len() >= self.settings.reads_waiting_max {
            let refusal = Refusal::TooManyReads { limit: self.settings.reads_waiting_max };
            return out.push(Effect::Resolve { token, outcome: RequestOutcome::Refused(refusal) });
        }
        let deadline = self.now.after(self.settings.read_timeout_us());
        self.forwarded.reads.push_back(WaitingRead { token, mode, deadline, first_request: self.forwarded.sent + 1 });
        self.request_read_index_if_idle(out);
    }

    /// Whether a heartbeat round or a read index request is outstanding for earlier reads. If so, a new read waits
    /// until it finishes, and is then confirmed together with the other waiting reads.
    pub fn is_confirming_reads(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => !leader.rounds_with_reads.is_empty() && !self.holds_lease(),
            _ => self.forwarded.awaits_response(),
        }
    }

    // Handling of reads on the leader.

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
            self.read_round(out);
        }
    }

    /// Attaches the waiting reads to the heartbeat round that is being sent. The current commit index is their read
    /// index, because it covers every write that was acknowledged before the reads arrived.
    pub(super) fn attach_reads(&mut self, late_at: Time) {
        let commit = self.commit;
        let Role::Leader(leader) = &mut self.role else { return };
        if !leader.reads_waiting.is_empty() && leader.is_ready {
            let readers = std::mem::take(&mut leader.reads_waiting);
            leader.rounds_with_reads.push_back(ReadRound { round: leader.round, index: commit, readers, late_at });
        }
    }

    /// Answers the reads that a majority has confirmed, and starts another heartbeat round if more reads are waiting.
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
            self.read_round(out);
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

    // Leases for reads on the leader.

    fn holds_lease(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.is_ready && self.lease_until(leader).is_some_and(|until| self.now < until)
    }

    /// Returns when the read lease expires, which is when a majority may vote again. Each voter refuses to vote for
    /// some time after it answers a heartbeat. That period is measured from the heartbeat's send time, and is shortened
    /// to allow for clock drift. Returns `None` if lease reads are disabled, or if a leadership transfer was started in
    /// this term.
    pub(super) fn lease_until(&self, leader: &Leader) -> Option<Time> {
        let leases = self.settings.leases?;
        if leader.has_transferred {
            return None;
        }
        Some(reached(self.config(), |id| {
            if id == self.settings.id {
                // A leader never grants a vote, so its own refusal to vote does not expire.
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
        if !self.is_leader() || term != self.hard.term {
            self.answer_read(from, ctx, None, out);
        } else if self.is_confirmed_by_request(from) {
            self.answer_read(from, ctx, Some(self.commit), out);
        } else {
            self.queue_read(ReadOrigin::Remote { member: from, ctx }, mode, out);
        }
    }

    fn is_confirmed_by_request(&self, from: MemberId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let is_intact = leader.peers.get(&from).is_some_and(|peer| peer.is_intact(self.now, self.settings.et_us()));
        leader.is_ready && is_intact && self.is_quorum_with(&[from])
    }

    // Handling of reads on a follower.

    /// Sends one request for all waiting reads, if there are any and a leader is known.
    pub(super) fn request_read_index(&mut self, out: &mut Vec<Effect>) {
        let Some(leader) = self.leader.filter(|leader| *leader != self.settings.id) else { return };
        let forwarded = &mut self.forwarded;
        if forwarded.reads.is_empty() {
            return;
        }
        forwarded.sent += 1;
        forwarded.sent_at = self.now;
        let ctx = forwarded.ctx_base.wrapping_add(forwarded.sent);
        let lease = forwarded.reads.iter().all(|read| read.mode == ReadMode::Lease);
        self.send(leader, Msg::ReadIndex { term: self.hard.term, ctx, lease }, out);
    }

    /// Requests a read index unless a request is already outstanding. Reads that arrive while a request is outstanding
    /// share the next request.
    fn request_read_index_if_idle(&mut self, out: &mut Vec<Effect>) {
        if !self.forwarded.awaits_response() {
            self.request_read_index(out);
        }
    }

    /// Sends another read index request after a heartbeat interval without a response, in case a message was lost. On a
    /// slow link, the extra request also keeps new reads from waiting for two round trips.
    pub(super) fn repeat_read_index(&mut self, out: &mut Vec<Effect>) {
        if self.now.since(self.forwarded.sent_at) >= self.settings.heartbeat_us {
            self.request_read_index(out);
        }
    }

    /// Called when this member becomes the leader. The reads that were waiting for the previous leader's read index are
    /// now confirmed by this member itself.
    pub(super) fn adopt_forwarded(&mut self, out: &mut Vec<Effect>) {
        for read in std::mem::take(&mut self.forwarded.reads) {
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
        let request = ctx.wrapping_sub(self.forwarded.ctx_base);
        // Accept a read index even if this member has since lost contact with its leader. Only the leader of the term
        // sends a read index, so the index is valid.
        let is_from_leader = index.is_some() || self.leader == Some(from);
        if term != self.hard.term || !is_from_leader || self.is_leader() || request > self.forwarded.sent {
            return;
        }
        if let Some(index) = index {
            // The entries up to the read index are committed, so advance the commit index now. Waiting for the leader
            // to announce the commit index could take another round trip.
            self.follow_matched_commit(index, out);
        }
        while let Some(read) = self.forwarded.reads.pop_front_if(|read| read.first_request <= request) {
            out.push(match index {
                Some(index) => Effect::ReadAt { token: read.token, index },
                None => refused_read(read.token, self.leader),
            });
        }
        self.request_read_index_if_idle(out);
    }

    pub(super) fn expire_forwarded(&mut self, out: &mut Vec<Effect>) {
        let now = self.now;
        while let Some(read) = self.forwarded.reads.pop_front_if(|read| read.deadline <= now) {
            out.push(refused_read(read.token, self.leader));
        }
    }

    pub(super) fn fail_forwarded(&mut self, out: &mut Vec<Effect>) {
        out.extend(self.forwarded.reads.drain(..).map(|read| refused_read(read.token, None)));
    }
}

fn refused_read(token: Token, leader: Option<MemberId>) -> Effect {
    Effect::Resolve { token, outcome: RequestOutcome::Refused(Refusal::NotLeader { leader }) }
}
