//! Chooses the members that confirm a read.
//!
//! A heartbeat round that is sent only for reads is *narrow*: it goes to the fastest majority. If that majority is
//! late, the leader asks everyone, and keeps doing so for a while. A member that stalls repeatedly therefore delays few
//! reads. Only latency depends on this choice, because a read is confirmed by the responses.

use crate::io::Effect;
use crate::quorum::reached;
use crate::types::{MemberId, Time};

use super::leader::Leader;
use super::{NEVER, Node, Role};

/// A narrow round is late after this many of its usual round trips, plus `LATE_AFTER_US`. With a shorter limit, the
/// timer would cost more than the omitted messages.
const LATE_AFTER_ROUND_TRIPS: u64 = 4;
const LATE_AFTER_US: u64 = 20_000;
/// How long every member is asked after a narrow round was late.
const WIDE_FOR_US: u64 = 10_000_000;

impl Leader {
    /// When the narrow round that is in flight becomes late. No other round with reads precedes a narrow one.
    pub(super) fn widening_due(&self) -> Time {
        self.rounds_with_reads.front().map_or(NEVER, |round| round.late_at)
    }
}

impl Node {
    /// Whether this member and `others` are a majority of every voter set.
    pub(super) fn is_quorum_with(&self, others: &[MemberId]) -> bool {
        reached(self.config(), |id| id == self.settings.id || others.contains(&id))
    }

    /// Starts a round for the waiting reads. A narrow round does not postpone the next heartbeat, because the omitted
    /// members would start an election.
    pub(super) fn read_round(&mut self, out: &mut Vec<Effect>) {
        let Some((fastest, round_trip_us)) = self.fastest_majority() else { return self.heartbeat_round(out) };
        self.send_round(|id| fastest.contains(&id), out);
        self.attach_reads(self.now.after(LATE_AFTER_ROUND_TRIPS * round_trip_us + LATE_AFTER_US));
    }

    /// Returns the peers of a narrow round and their longest round trip, or `None` if everyone must be asked.
    fn fastest_majority(&self) -> Option<(Vec<MemberId>, u64)> {
        let Role::Leader(leader) = &self.role else { return None };
        if self.now < leader.wide_until {
            return None;
        }
        let voters = leader.peers.iter().filter(|(id, _)| self.config().is_voter(**id));
        let active = voters.filter(|(_, peer)| peer.is_active(self.now, self.settings.et_us()));
        let mut ranked = Vec::from_iter(active.map(|(id, peer)| (peer.round_trip_us(), *id)));
        ranked.sort_unstable();
        let mut fastest = Vec::new();
        for (round_trip_us, id) in ranked {
            fastest.push(id);
            if self.is_quorum_with(&fastest) {
                return Some((fastest, round_trip_us));
            }
        }
        None
    }

    /// Stops relying on a peer whose connection has ended.
    pub(super) fn doubt_peer(&mut self, id: MemberId) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(peer) = leader.peers.get_mut(&id) {
            peer.gone_after_round = leader.round;
            self.widen_rounds();
        }
    }

    /// Asks every member from now on. If a narrow round is in flight, a heartbeat becomes due, which also confirms it.
    pub(super) fn widen_rounds(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.wide_until = self.now.after(WIDE_FOR_US);
        if let Some(round) = leader.rounds_with_reads.front_mut().filter(|round| round.late_at != NEVER) {
            (round.late_at, leader.heartbeat_due) = (NEVER, self.now);
        }
    }
}
