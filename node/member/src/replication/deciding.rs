//! The leader's part in writes that are executed only once enough members hold them: it decides on each that waits, whoever brought it.
//!
//! The decision is an entry of the log, and whoever brought the write hears of it by applying that entry: nothing is said before it
//! is committed, as the next leader could decide otherwise.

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

/// A decision that the core did not take is made again after this long, or sooner if something changes.
const AGAIN_US: u64 = 50_000;

impl Member {
    /// Begins to watch the writes that came into the state since the last look. A new leader finds those of its predecessors, and gives
    /// each its whole time again.
    pub(crate) fn watch_pending(&mut self, now: Time, out: &mut Vec<MemberEffect>) {
        if !self.is_serving_leader() {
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

    /// None: it was brought before a backup was restored, or by a later release.
    fn demand_of(&self, pending: &PendingWrite) -> Option<Arc<ReplicationDemand>> {
        let is_ours = pending.incarnation == self.settings.incarnation;
        ReplicationDemand::decode(&mut pending.demand.clone()).filter(|_| is_ours).map(Arc::new)
    }

    fn watch_write(&mut self, index: Index, demand: Arc<ReplicationDemand>, until: Time) {
        self.watching.add(Awaiter::PendingWrite(index), Awaited { demand, index, until, due: until });
    }

    /// Executes the writes that are held as demanded, and drops the others.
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

    /// The core did not take this decision.
    pub(crate) fn decide_again(&mut self, now: Time, index: Index) {
        let pending = self.overview.catalog().pending_writes(index).next().filter(|(found, _)| *found == index);
        if let Some(demand) =
            pending.and_then(|(_, pending)| self.demand_of(&pending)).filter(|_| self.node().is_leader())
        {
            self.watch_write(index, demand, now.after(AGAIN_US));
        }
    }
}
