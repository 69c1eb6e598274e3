//! The leader's decisions on pending writes, which are executed only after enough members have stored them.
//!
//! The leader decides whether to execute or discard each pending write, whichever member proposed it. The decision is a
//! log entry, and the proposing member learns the outcome by applying that entry. No outcome is reported before the
//! entry is committed, because the next leader could decide differently.

use std::sync::Arc;

use bytes::BytesMut;
use quorate_raft::io as core;
use quorate_raft::types::{Index, MemberId, Time, Token};
use quorate_state::{Command, PendingWrite, WriteDecision};

use super::watching::{Awaited, Awaiter};
use super::{ReplicationDemand, ReplicationReport};
use crate::io::MemberEffect;
use crate::member::Member;
use crate::proposal::encode_proposal;
use crate::requests::Request;

/// Maximum delay before retrying a decision that the Raft core rejected.
const AGAIN_US: u64 = 50_000;

impl Member {
    /// Starts tracking the pending writes applied since the last call. A new leader takes over the pending writes of
    /// its predecessors and restarts their timeouts.
    pub(crate) fn watch_pending(&mut self, now: Time, out: &mut Vec<MemberEffect>) {
        // On a replica cluster, pending writes come from the source cluster, which also decides them.
        if !self.is_serving_leader() || self.overview.catalog().site().followed().is_some() {
            return;
        }
        let overview = self.overview.clone();
        let mut dropped = Vec::new();
        for (index, pending) in overview.catalog().pending_writes(self.watching.pending_seen + 1) {
            self.watching.pending_seen = index;
            match self.demand_of(&pending) {
                Some(demand) => self.watch_write(index, demand, now.after(pending.timeout_us)),
                None => dropped.push((index, ReplicationReport { needed: 1, ..ReplicationReport::default() })),
            }
        }
        self.decide(now, dropped, out);
    }

    /// Returns the replication requirement of a pending write. Returns `None` if the write predates a restore, or if
    /// the requirement was written by a later release and cannot be decoded.
    fn demand_of(&self, pending: &PendingWrite) -> Option<Arc<ReplicationDemand>> {
        let is_ours = pending.incarnation == self.settings.incarnation;
        ReplicationDemand::decode(&mut pending.demand.clone()).filter(|_| is_ours).map(Arc::new)
    }

    fn watch_write(&mut self, index: Index, demand: Arc<ReplicationDemand>, until: Time) {
        self.watching.add(Awaiter::PendingWrite(index), Awaited { demand, index, until, due: until });
    }

    /// Proposes to execute the writes whose requirement is met, and to discard the others.
    pub(super) fn decide(&mut self, now: Time, writes: Vec<(Index, ReplicationReport)>, out: &mut Vec<MemberEffect>) {
        let overview = self.overview.clone();
        let mut batch = Vec::new();
        for (index, report) in writes {
            let Some((_, pending)) =
                overview.catalog().pending_writes(index).next().filter(|(found, _)| *found == index)
            else {
                continue;
            };
            let (token, is_executed) = (self.next_token(), report.is_met());
            if is_executed {
                self.space.quota.count(token, pending.write.growth(&|key| self.state.value_bytes(key)));
            }
            let mut bytes = BytesMut::new();
            report.encode(&mut bytes);
            let command = Command::DecideWrite(WriteDecision { index, is_executed, report: bytes.freeze() });
            let (origin, asked) = (MemberId(pending.origin), Token(pending.token));
            batch.push((token, encode_proposal(origin, asked, &command)));
            self.requests.insert(token, Request::OwnCommand(command));
        }
        if !batch.is_empty() {
            self.step_core(now, core::Input::Propose { batch }, out);
        }
    }

    /// Schedules a retry of a decision that the Raft core rejected.
    pub(crate) fn decide_again(&mut self, now: Time, index: Index) {
        let pending = self.overview.catalog().pending_writes(index).next().filter(|(found, _)| *found == index);
        if let Some(demand) =
            pending.and_then(|(_, pending)| self.demand_of(&pending)).filter(|_| self.node().is_leader())
        {
            self.watch_write(index, demand, now.after(AGAIN_US));
        }
    }
}
