//! The leader's part: who waits until an entry is held as demanded, and who holds what since when.
//!
//! Whoever asks repeats the question while it waits, so a leader forgets what is not repeated: nothing is left of members and clients that
//! are gone, and a lost message costs no answer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_raft::PeerStatus;
use quorate_raft::types::{Index, MemberId, Membership, Time};

use super::judge::{FailureDomains, ReplicaState, is_there};
use super::{ReplicationDemand, ReplicationReport};
use crate::io::{MemberEffect, PeerMessage};
use crate::member::Member;

/// Whoever waits repeats the question this often.
pub(super) const ASK_EVERY_US: u64 = 1_000_000;
/// A question that was not repeated for so long is forgotten.
const FORGOTTEN_AFTER_US: u64 = 3 * ASK_EVERY_US;
/// Questions at one time; more are not taken, and their callers hear that nobody could tell.
const WAITING_MAX: usize = 200_000;
/// Times that are remembered of appends, and of acknowledgements by each member.
const TIMES_MAX: usize = 1_024;

/// For whom a leader watches an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Awaiter {
    /// A member, perhaps this one, asks for a client; `number` is its name for the question.
    Client { member: MemberId, number: u64 },
    /// The write that this entry brought will be executed or dropped.
    PendingWrite(Index),
}

/// A question that waits.
#[derive(Debug)]
pub(super) struct Awaited {
    pub(super) demand: Arc<ReplicationDemand>,
    pub(super) index: Index,
    /// Then it is answered, whatever is true by then.
    pub(super) until: Time,
    /// It is forgotten unless it is repeated; never later than `until`.
    pub(super) due: Time,
}

/// Times at which an index was reached that only rises.
#[derive(Debug, Default)]
struct Course(VecDeque<(Index, Time)>);

impl Course {
    fn note(&mut self, now: Time, index: Index) {
        if self.0.back().is_some_and(|(last, _)| *last > index) {
            // It began again from an earlier state.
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

    /// None: not yet, or so long ago that it is forgotten.
    fn reached(&self, index: Index) -> Option<Time> {
        let at = self.0.partition_point(|(reached, _)| *reached < index);
        let is_forgotten = at == 0 && self.0.len() >= TIMES_MAX;
        self.0.get(at).filter(|_| !is_forgotten).map(|(_, time)| *time)
    }
}

/// # Invariants
/// - Each question of `awaited` stands once in `by_demand` and once in `due`.
#[derive(Debug, Default)]
pub(crate) struct Watching {
    awaited: BTreeMap<Awaiter, Awaited>,
    /// If one of these is not met, none behind it is.
    by_demand: BTreeMap<Arc<ReplicationDemand>, BTreeSet<(Index, Awaiter)>>,
    due: BTreeSet<(Time, Awaiter)>,
    /// Something has changed since the last look.
    has_news: bool,
    /// When this leadership began.
    began: Time,
    appended: Course,
    /// What each member holds durably, and what it said that it has applied.
    held: BTreeMap<MemberId, Course>,
    applied: BTreeMap<MemberId, Course>,
    /// Up to where the others were asked to say that, and when.
    asked_upto: (Index, Time),
    /// Pending writes up to here are watched, or were.
    pub(super) pending_seen: Index,
}

impl Watching {
    pub(crate) fn due(&self) -> Option<Time> {
        self.due.first().map(|(due, _)| *due)
    }

    /// A leadership begins or ends. Whoever waits asks again.
    pub(crate) fn begin(&mut self, now: Time) {
        *self = Watching { began: now, ..Watching::default() };
    }

    pub(crate) fn note_news(&mut self) {
        self.has_news = true;
    }

    /// This leader appended entries up to this one.
    pub(crate) fn note_appended(&mut self, now: Time, last: Index) {
        self.appended.note(now, last);
    }

    /// A member, perhaps this one, holds everything up to this entry durably.
    pub(crate) fn note_held(&mut self, now: Time, id: MemberId, durable: Index) {
        self.has_news = true;
        self.held.entry(id).or_default().note(now, durable);
    }

    pub(crate) fn note_applied(&mut self, now: Time, id: MemberId, applied: Index) {
        self.has_news = true;
        self.applied.entry(id).or_default().note(now, applied);
    }

    /// It may come back from an earlier state, and serves nothing meanwhile.
    pub(crate) fn forget_applied(&mut self, id: MemberId) {
        self.applied.remove(&id);
    }

    pub(super) fn add(&mut self, awaiter: Awaiter, awaited: Awaited) {
        self.remove(awaiter);
        self.by_demand.entry(awaited.demand.clone()).or_default().insert((awaited.index, awaiter));
        self.due.insert((awaited.due, awaiter));
        self.awaited.insert(awaiter, awaited);
        self.has_news = true;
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

    /// The last entry that replicas must have applied, not only hold.
    fn last_to_apply(&self) -> Option<Index> {
        let questions = self.by_demand.iter().filter(|(demand, _)| demand.needs_applied);
        questions.filter_map(|(_, questions)| questions.last().map(|(index, _)| *index)).max()
    }
}

/// What one look at the others tells, for all questions of that moment.
struct Sight {
    config: Arc<Membership>,
    domains: FailureDomains,
    peers: Vec<PeerStatus>,
    /// This leadership is so young that it may not have heard of everybody yet.
    is_early: bool,
}

impl Member {
    /// Whoever leads answers once the entry is held as demanded, or when the time is over.
    pub(crate) fn on_replicas_asked(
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

    /// Answers everybody who has waited for enough, or for long enough.
    pub(crate) fn answer_awaited(&mut self, now: Time, out: &mut Vec<MemberEffect>) {
        let is_due = self.watching.due().is_some_and(|due| due <= now);
        let has_news = std::mem::take(&mut self.watching.has_news);
        if self.watching.awaited.is_empty() || !(has_news || is_due) {
            return;
        }
        let mut decided = Vec::new();
        for (awaiter, report) in self.answers(now) {
            self.watching.remove(awaiter);
            match (awaiter, report) {
                (Awaiter::Client { member, number }, Some(report)) => self.answer_replicas(member, number, report, out),
                (Awaiter::PendingWrite(index), Some(report)) => decided.push((index, report)),
                (Awaiter::Client { .. } | Awaiter::PendingWrite(_), None) => {}
            }
        }
        self.decide(now, decided, out);
        self.ask_what_is_applied(now, out);
    }

    /// None: that question is forgotten.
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

    fn sight(&self, now: Time) -> Sight {
        let config = self.committed_config.clone();
        Sight {
            domains: FailureDomains::of(&config, self.overview.catalog()),
            config,
            peers: self.node().peers(),
            is_early: now.since(self.watching.began) <= self.settings.election_us,
        }
    }

    fn judge(&self, sight: &Sight, demand: &ReplicationDemand, index: Index) -> ReplicationReport {
        let (node, watching) = (self.node(), &self.watching);
        let state_of = |id: MemberId| {
            let peer = sight.peers.iter().find(|peer| peer.id == id);
            let (durable, is_there) = match peer {
                _ if id == node.id() => (node.durable_index(), true),
                Some(peer) => (peer.matched, is_there(peer, sight.is_early)),
                None => (0, false),
            };
            let course = if demand.needs_applied { watching.applied.get(&id) } else { watching.held.get(&id) };
            let is_applied = !demand.needs_applied || course.is_some_and(|applied| applied.last() >= index);
            let reached = course.and_then(|course| course.reached(index));
            ReplicaState {
                has_it: index <= node.commit() && durable >= index && is_applied,
                is_there,
                after_us: reached.and_then(|at| Some(at.since(watching.appended.reached(index)?))),
            }
        };
        demand.policy.judge(&sight.config, &sight.domains, &state_of, demand.may_degrade)
    }

    /// Followers say what they have applied only while somebody wants to know.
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
        out.extend(others.map(|id| MemberEffect::Tell { to: *id, message: PeerMessage::AppliedAsked { upto } }));
    }

    /// Says so at once, and whenever more is applied until that is reached.
    pub(crate) fn on_applied_asked(&mut self, leader: MemberId, upto: Index, out: &mut Vec<MemberEffect>) {
        self.applied_asked = Some((leader, upto));
        self.tell_applied(out);
    }

    pub(crate) fn tell_applied(&mut self, out: &mut Vec<MemberEffect>) {
        let Some((to, upto)) = self.applied_asked else { return };
        let index = self.overview.applied_index();
        out.push(MemberEffect::Tell { to, message: PeerMessage::AppliedTold { index } });
        if index >= upto {
            self.applied_asked = None;
        }
    }
}
