//! On the leader, tracks the requests that wait for an entry to be replicated, and each member's progress.
//!
//! A waiting member repeats its request periodically, and the leader drops any request that is not repeated. Members
//! and clients that have disconnected therefore leave no state behind on the leader, and a lost message only delays the
//! response.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_raft::PeerStatus;
use quorate_raft::types::{Index, MemberId, Membership, Time};

use super::judge::{FailureDomains, TargetState, is_available};
use super::{ReplicationDemand, ReplicationReport};
use crate::io::{MemberEffect, PeerMessage};
use crate::member::Member;

/// Interval at which a waiting member repeats its request.
pub(super) const ASK_EVERY_US: u64 = 1_000_000;
/// A request is dropped if it is not repeated within this time.
const FORGOTTEN_AFTER_US: u64 = 3 * ASK_EVERY_US;
/// Maximum number of waiting requests. Requests above the limit are ignored, and their callers get an unknown result.
const WAITING_MAX: usize = 200_000;
/// Number of timestamps kept for the leader's appends and for each member's acknowledgements.
const TIMES_MAX: usize = 1_024;

/// The party that waits for an entry to be replicated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Awaiter {
    /// A member, possibly this one, waits on behalf of a client. `number` is that member's ID for the request.
    Client { member: MemberId, number: u64 },
    /// The pending write at this index waits to be executed or discarded.
    PendingWrite(Index),
}

/// A request that waits for an entry to be replicated.
#[derive(Debug)]
pub(super) struct Awaited {
    pub(super) demand: Arc<ReplicationDemand>,
    pub(super) index: Index,
    /// The deadline, at which the request is answered whether or not its requirement is met.
    pub(super) until: Time,
    /// When the request is dropped unless it is repeated. Never later than `until`.
    pub(super) due: Time,
}

/// The recent values of an increasing log index, each with the time at which it was reached.
#[derive(Debug, Default)]
struct IndexTimeline(VecDeque<(Index, Time)>);

impl IndexTimeline {
    fn note(&mut self, now: Time, index: Index) {
        if self.0.back().is_some_and(|(last, _)| *last > index) {
            // The index decreased because the member restarted from an earlier state, so discard its history.
            self.0.clear();
        }
        if self.0.len() >= TIMES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((index, now));
    }

    fn last(&self) -> Index {
        self.0.back().map_or(0, |(index, _)| *index)
    }

    /// When `index` was reached. `None` if it has not been reached or its timestamp was evicted.
    fn reached(&self, index: Index) -> Option<Time> {
        let at = self.0.partition_point(|(reached, _)| *reached < index);
        let is_forgotten = at == 0 && self.0.len() >= TIMES_MAX;
        self.0.get(at).filter(|_| !is_forgotten).map(|(_, time)| *time)
    }
}

/// # Invariants
/// - Each request in `awaited` appears once in `by_demand` and once in `due`.
#[derive(Debug, Default)]
pub(crate) struct Watching {
    awaited: BTreeMap<Awaiter, Awaited>,
    /// The waiting requests, grouped by replication requirement and ordered by log index within each group. A request
    /// can be satisfied only if all earlier requests in its group are satisfied.
    by_demand: BTreeMap<Arc<ReplicationDemand>, BTreeSet<(Index, Awaiter)>>,
    due: BTreeSet<(Time, Awaiter)>,
    /// Whether anything changed since the requests were last evaluated.
    has_changes: bool,
    /// When this member became the leader.
    began: Time,
    appended: IndexTimeline,
    /// `held` records each member's durable index over time. `applied` records each member's reported applied index
    /// over time.
    held: BTreeMap<MemberId, IndexTimeline>,
    applied: BTreeMap<MemberId, IndexTimeline>,
    /// The index up to which followers were last asked to report their applied index, and the time of that request.
    asked_upto: (Index, Time),
    /// The index of the last pending write that this leader has started to track.
    pub(super) pending_seen: Index,
}

impl Watching {
    pub(crate) fn due(&self) -> Option<Time> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Resets the state when leadership starts or ends. Waiting members repeat their requests.
    pub(crate) fn begin(&mut self, now: Time) {
        *self = Watching { began: now, ..Watching::default() };
    }

    pub(crate) fn note_change(&mut self) {
        self.has_changes = true;
    }

    /// Records that this leader appended entries up to `last`.
    pub(crate) fn note_appended(&mut self, now: Time, last: Index) {
        self.appended.note(now, last);
    }

    /// Records that a member, possibly this one, has stored all entries up to `durable`.
    pub(crate) fn note_held(&mut self, now: Time, id: MemberId, durable: Index) {
        self.has_changes = true;
        self.held.entry(id).or_default().note(now, durable);
    }

    pub(crate) fn note_applied(&mut self, now: Time, id: MemberId, applied: Index) {
        self.has_changes = true;
        self.applied.entry(id).or_default().note(now, applied);
    }

    /// Discards the applied index that a member reported, after the connection to that member is lost. The member may
    /// restart from an earlier state, and serves no reads until it has caught up: see
    /// [`crate::ReadLevel::needed_after_start`].
    pub(crate) fn forget_applied(&mut self, id: MemberId) {
        self.applied.remove(&id);
    }

    pub(super) fn add(&mut self, awaiter: Awaiter, awaited: Awaited) {
        self.remove(awaiter);
        self.by_demand.entry(awaited.demand.clone()).or_default().insert((awaited.index, awaiter));
        self.due.insert((awaited.due, awaiter));
        self.awaited.insert(awaiter, awaited);
        self.has_changes = true;
    }

    fn remove(&mut self, awaiter: Awaiter) {
        let Some(awaited) = self.awaited.remove(&awaiter) else { return };
        self.due.remove(&(awaited.due, awaiter));
        if let Some(questions) = self.by_demand.get_mut(&awaited.demand) {
            questions.remove(&(awaited.index, awaiter));
            if questions.is_empty() {
                self.by_demand.remove(&awaited.demand);
            }
        }
    }

    /// Returns the highest index among the waiting requests that require members to apply an entry, and not only to
    /// store it.
    fn last_to_apply(&self) -> Option<Index> {
        let questions = self.by_demand.iter().filter(|(demand, _)| demand.needs_applied);
        questions.filter_map(|(_, questions)| questions.last().map(|(index, _)| *index)).max()
    }
}

/// A snapshot of the peers' status, shared by all requests in one evaluation.
struct PeerSnapshot {
    config: Arc<Membership>,
    domains: FailureDomains,
    peers: Vec<PeerStatus>,
    /// Whether the leader was elected so recently that it may not have heard from every peer yet.
    is_early: bool,
}

impl Member {
    /// Registers a request on the leader. It is answered when its requirement is met or its deadline passes.
    pub(crate) fn on_replication_asked(
        &mut self,
        now: Time,
        (member, number): (MemberId, u64),
        (index, demand): (Index, Arc<ReplicationDemand>),
        within_us: u64,
    ) {
        if self.node().is_leader() && self.watching.awaited.len() < WAITING_MAX {
            let until = now.after(within_us);
            let due = until.min(now.after(FORGOTTEN_AFTER_US));
            self.watching.add(Awaiter::Client { member, number }, Awaited { demand, index, until, due });
        }
    }

    /// Answers the requests whose requirement is met or whose deadline has passed.
    pub(crate) fn answer_awaited(&mut self, now: Time, out: &mut Vec<MemberEffect>) {
        let is_due = self.watching.due().is_some_and(|due| due <= now);
        let has_changes = std::mem::take(&mut self.watching.has_changes);
        if self.watching.awaited.is_empty() || !(has_changes || is_due) {
            return;
        }
        let mut decided = Vec::new();
        for (awaiter, report) in self.answers(now) {
            self.watching.remove(awaiter);
            match (awaiter, report) {
                (Awaiter::Client { member, number }, Some(report)) => {
                    self.answer_replication(member, number, report, out)
                }
                (Awaiter::PendingWrite(index), Some(report)) => decided.push((index, report)),
                (Awaiter::Client { .. } | Awaiter::PendingWrite(_), None) => {}
            }
        }
        self.decide(now, decided, out);
        self.ask_what_is_applied(now, out);
    }

    /// Returns the finished requests, each with its replication report. The report is `None` if the requesting member
    /// stopped repeating the request, which is then dropped without a response.
    fn answers(&self, now: Time) -> BTreeMap<Awaiter, Option<ReplicationReport>> {
        let sight = self.sight(now);
        let mut answers = BTreeMap::new();
        for (demand, questions) in &self.watching.by_demand {
            let reports = questions.iter().map(|(index, awaiter)| (*awaiter, self.judge(&sight, demand, *index)));
            let met = reports.take_while(|(_, report)| report.is_met());
            answers.extend(met.map(|(awaiter, report)| (awaiter, Some(report))));
        }
        for (_, awaiter) in self.watching.due.iter().take_while(|(due, _)| *due <= now) {
            let Awaited { demand, index, until, .. } = &self.watching.awaited[awaiter];
            answers.entry(*awaiter).or_insert_with(|| (*until <= now).then(|| self.judge(&sight, demand, *index)));
        }
        answers
    }

    fn sight(&self, now: Time) -> PeerSnapshot {
        let config = self.committed_config.clone();
        PeerSnapshot {
            domains: FailureDomains::of(&config, self.overview.catalog()),
            config,
            peers: self.node().peers(),
            is_early: now.since(self.watching.began) <= self.settings.election_us,
        }
    }

    fn judge(&self, sight: &PeerSnapshot, demand: &ReplicationDemand, index: Index) -> ReplicationReport {
        let (node, watching) = (self.node(), &self.watching);
        let state_of = |id: MemberId| {
            let peer = sight.peers.iter().find(|peer| peer.id == id);
            let (durable, is_available) = match peer {
                _ if id == node.id() => (node.durable_index(), true),
                Some(peer) => (peer.matched, is_available(peer, sight.is_early)),
                None => (0, false),
            };
            let course = if demand.needs_applied { watching.applied.get(&id) } else { watching.held.get(&id) };
            let is_applied = !demand.needs_applied || course.is_some_and(|applied| applied.last() >= index);
            let reached = course.and_then(|course| course.reached(index));
            TargetState {
                has_it: index <= node.commit() && durable >= index && is_applied,
                is_available,
                after_us: reached.and_then(|at| Some(at.since(watching.appended.reached(index)?))),
            }
        };
        demand.policy.judge(&sight.config, &sight.domains, &state_of, demand.may_degrade)
    }

    /// Asks followers for their applied index, which they report only on request.
    fn ask_what_is_applied(&mut self, now: Time, out: &mut Vec<MemberEffect>) {
        let Some(upto) = self.watching.last_to_apply() else { return };
        let (before, asked) = self.watching.asked_upto;
        if upto <= before && now.since(asked) < ASK_EVERY_US {
            return;
        }
        self.watching.asked_upto = (upto, now);
        let own = self.node().id();
        let others =
            self.committed_config.members.keys().filter(|id| **id != own && self.committed_config.is_voter(**id));
        out.extend(
            others.map(|id| MemberEffect::SendPeerMessage { to: *id, message: PeerMessage::AppliedRequest { upto } }),
        );
    }

    /// Reports the applied index to the leader now, and after each change until it reaches `upto`.
    pub(crate) fn on_applied_asked(&mut self, leader: MemberId, upto: Index, out: &mut Vec<MemberEffect>) {
        self.applied_asked = Some((leader, upto));
        self.report_applied(out);
    }

    pub(crate) fn report_applied(&mut self, out: &mut Vec<MemberEffect>) {
        let Some((to, upto)) = self.applied_asked else { return };
        let index = self.overview.applied_index();
        out.push(MemberEffect::SendPeerMessage { to, message: PeerMessage::ApplyReported { index } });
        if index >= upto {
            self.applied_asked = None;
        }
    }
}
