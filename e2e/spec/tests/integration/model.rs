//! Presents the specification to stateright, within the bounds of a scope.

use quorate_spec::SpecAction::{self, *};
use quorate_spec::log::{IdSet, SpecConfig};
use quorate_spec::state::{LeaderMessages, OlderReleases, SpecRole};
use quorate_spec::{Id, SpecState, Term, invariants};
use stateright::{Model, Property};

use crate::situations::Situation;

#[derive(Clone, Debug, Default)]
pub struct Scope {
    pub voters: Id,
    /// The number of those voters that never campaign.
    pub passive: Id,
    pub learners: Id,
    pub terms: Term,
    /// The number of entries that leaders append in total, besides the first of each term.
    pub entries: u64,
    /// Whether those entries change the voters. If not, they are commands.
    pub changes: Changes,
    /// The number of members that can have unflushed writes at the same time, and the number of such writes on each.
    pub slow_disks: usize,
    pub unflushed: usize,
    /// Whether members restart. The number of restarts is not limited.
    pub restarts: bool,
    /// Whether followers learn the commit index, and members write checkpoints and install snapshots.
    pub snapshots: bool,
    pub reads: usize,
    /// The number of heartbeat rounds in each term.
    pub rounds: u64,
    /// Whether voters make promises and leaders transfer.
    pub leases: bool,
    pub releases: OlderReleases,
    /// Situations that the search must reach, so that the bounds cannot make it vacuous.
    pub reaches: Vec<Situation>,
}

pub type Condition = fn(&Scope, &Explored) -> bool;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Changes {
    #[default]
    None,
    /// Promotions and demotions. A removal has the same quorums as a demotion.
    Single,
    Swaps,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Explored {
    pub spec: SpecState,
    /// The voters that campaign are interchangeable, so they take their first steps in the order of their numbers. This many have done so.
    started: Id,
}

/// A member enters the term, unless it is already in it, and then takes the action.
///
/// Entering a term and stepping down only disable actions, so a member does neither until its next action requires it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Move(pub Id, pub Term, pub SpecAction);

impl Scope {
    /// Offers the actions that do not depend on the member's term.
    fn local_actions(&self, spec: &SpecState, id: Id, offer: &mut impl FnMut(SpecAction)) {
        let member = spec.member(id);
        let optional = [
            (member.unflushed() > 0, Flush),
            (self.restarts, Restart),
            (member.role == SpecRole::Candidate, Lead),
            (spec.sent.read_requests.len() < self.reads, BeginRead),
        ];
        optional.into_iter().filter(|(is_offered, _)| *is_offered).for_each(|(_, action)| offer(action));
        if self.snapshots {
            (member.checkpoint.last_index() + 1..=member.commit).map(Checkpoint).for_each(&mut *offer);
        }
        spec.sent.promises.keys().filter(|(_, voter)| *voter == id).for_each(|(term, _)| offer(ExpirePromise(*term)));
    }

    /// Offers the actions of a member that is in `term`, or is about to enter it.
    fn term_actions(&self, spec: &SpecState, id: Id, term: Term, offer: &mut impl FnMut(SpecAction)) {
        let member = spec.member(id);
        if term < self.terms && !(self.voters - self.passive..self.voters).contains(&id) {
            offer(Campaign);
        }
        if member.installing.is_some() {
            offer(FinishInstall);
        }
        spec.sent.vote_requests.keys().filter(|(at, _)| *at == term).for_each(|(_, candidate)| offer(Vote(*candidate)));
        for (&term, sent) in spec.sent.leaders.range(..=term) {
            let rounds = self.releases.first_round(term)..sent.next_round;
            rounds.for_each(|round| offer(AnswerHeartbeat { term, round, promises: self.leases }));
        }
        let Some(sent) = spec.sent.leaders.get(&term).filter(|sent| sent.leader != id) else { return };
        // An acknowledgement stands for all lower ones, so only the longest match is offered.
        let common = member.memory().log.equal_upto(&sent.log);
        offer(Truncate(common));
        offer(Match(common.max(member.commit)));
        (member.memory().log.last_index() + 1..=sent.log.last_index()).map(Append).for_each(&mut *offer);
        if self.snapshots {
            (member.commit + 1..=sent.commit)
                .flat_map(|index| [LearnCommit(index), BeginInstall(index)])
                .for_each(offer);
        }
    }

    fn leader_actions(&self, spec: &SpecState, id: Id, offer: &mut impl FnMut(SpecAction)) {
        let term = spec.member(id).memory().term;
        let sent = &spec.sent.leaders[&term];
        (sent.commit + 1..=sent.log.last_index()).map(Commit).for_each(&mut *offer);
        if sent.log.last().config_index > sent.commit {
            offer(Withdraw);
        }
        if appended(spec) < self.entries {
            self.entries_after(sent.log.last().config, offer);
        }
        if sent.next_round < self.releases.first_round(term) + self.rounds {
            offer(Heartbeat(sent.next_round));
        }
        if self.leases && !sent.has_transferred {
            offer(Transfer);
        }
        for read in spec.sent.read_requests.keys() {
            offer(AcceptRead(*read));
            (1..=sent.commit).for_each(|index| offer(ConfirmRead(*read, index)));
        }
    }

    fn entries_after(&self, config: SpecConfig, offer: &mut impl FnMut(SpecAction)) {
        let members = || (0..self.voters + self.learners).map(|id| 1 << id);
        let mut change = |voters: IdSet, outgoing: IdSet| offer(Reconfigure(SpecConfig { voters, outgoing, ..config }));
        match self.changes {
            Changes::None => offer(Propose),
            Changes::Single => members().for_each(|member: IdSet| change(config.voters ^ member, 0)),
            Changes::Swaps if config.outgoing != 0 => change(config.voters, 0),
            Changes::Swaps => {
                for old in members().filter(|old| config.voters & old != 0) {
                    let learners = members().filter(|new| config.voters & new == 0);
                    learners.for_each(|new| change(config.voters ^ old ^ new, config.voters));
                }
            }
        }
    }

    /// Flushes the member that has just written until the disks are within the bounds.
    fn bound_disks(&self, spec: &mut SpecState, id: Id) {
        let others = (0..).zip(&spec.members).filter(|(other, member)| *other != id && member.unflushed() > 0).count();
        let limit = if others < self.slow_disks { self.unflushed } else { 0 };
        while spec.member(id).unflushed() > limit {
            spec.step(id, Flush).expect("a write is pending");
        }
    }
}

/// The number of entries that leaders have appended, besides the first of each term.
fn appended(spec: &SpecState) -> u64 {
    let own = |(term, sent): (&Term, &LeaderMessages)| {
        (1..sent.log.last_index()).filter(|index| sent.log.term_at(*index) == Some(*term)).count() as u64
    };
    spec.sent.leaders.iter().map(own).sum()
}

/// Drops the responses that no member can use any more, so that states which differ only in them are explored once. These are the
/// responses to a candidate whose durable term has ended its candidacy, and those to a former leader. A vote for such a candidate
/// would only prevent another vote, so its request is dropped too.
fn drop_useless_messages(spec: &mut SpecState) {
    let SpecState { members, sent, .. } = spec;
    let has_role = |id: Id, term: Term, role: SpecRole| {
        let member = &members[usize::from(id)];
        member.role == role && member.memory().term == term
    };
    let is_candidate =
        |term: Term, id: Id| has_role(id, term, SpecRole::Candidate) || members[usize::from(id)].disk().term < term;
    let leaders = sent.leaders.clone();
    let is_over = |term: &Term| leaders.get(term).is_some_and(|sent| !has_role(sent.leader, *term, SpecRole::Leader));
    if sent.vote_requests.keys().any(|(term, id)| !is_candidate(*term, *id)) {
        sent.vote_requests.retain(|(term, id), _| is_candidate(*term, *id));
    }
    if sent.votes.iter().any(|(term, id, _)| !is_candidate(*term, *id)) {
        sent.votes.retain(|(term, id, _)| is_candidate(*term, *id));
    }
    if sent.answers.keys().any(|(term, _)| is_over(term)) {
        sent.answers.retain(|(term, _), _| !is_over(term));
    }
    if sent.acks.keys().any(|(term, _)| is_over(term)) {
        sent.acks.retain(|(term, _), _| !is_over(term));
    }
}

impl Model for Scope {
    type State = Explored;
    type Action = Move;

    fn init_states(&self) -> Vec<Explored> {
        let config = SpecConfig { voters: (1 << self.voters) - 1, ..SpecConfig::default() };
        vec![Explored { spec: SpecState::new(self.voters + self.learners, config, self.releases), started: 0 }]
    }

    fn actions(&self, Explored { spec, started }: &Explored, moves: &mut Vec<Move>) {
        let newest_term = spec.members.iter().map(|member| member.memory().term).max().unwrap_or(0);
        for (id, member) in
            (0..).zip(&spec.members).filter(|(id, _)| id <= started || *id >= self.voters - self.passive)
        {
            let own_term = member.memory().term;
            let mut offer = |action| moves.push(Move(id, own_term, action));
            self.local_actions(spec, id, &mut offer);
            if member.role == SpecRole::Leader {
                self.leader_actions(spec, id, &mut offer);
            }
            for term in own_term..=newest_term {
                self.term_actions(spec, id, term, &mut |action| moves.push(Move(id, term, action)));
            }
        }
    }

    fn next_state(&self, state: &Explored, Move(id, term, action): Move) -> Option<Explored> {
        let mut spec = state.spec.clone();
        if term > spec.member(id).memory().term {
            spec.step(id, EnterTerm(term)).ok()?;
        } else if action == Campaign && spec.member(id).role == SpecRole::Leader {
            spec.step(id, StepDown).ok()?;
        }
        spec.step(id, action).ok()?;
        self.bound_disks(&mut spec, id);
        drop_useless_messages(&mut spec);
        let is_first = id == state.started && id < self.voters - self.passive && spec != state.spec;
        Some(Explored { spec, started: state.started + Id::from(is_first) })
    }

    fn properties(&self) -> Vec<Property<Scope>> {
        let always: [(&str, Condition); 7] = [
            ("one leader per term", |_, state| invariants::one_leader_per_term(&state.spec)),
            ("logs match", |_, state| invariants::logs_match(&state.spec)),
            ("leaders are complete", |_, state| invariants::leaders_are_complete(&state.spec)),
            ("commits agree", |_, state| invariants::commits_agree(&state.spec)),
            ("reads are fresh", |_, state| invariants::reads_are_fresh(&state.spec)),
            ("leases exclude later leaders", |_, state| invariants::leases_exclude_later_leaders(&state.spec)),
            ("no false halt", |_, state| invariants::no_false_halt(&state.spec)),
        ];
        let always = always.into_iter().map(|(name, holds)| Property::always(name, holds));
        always.chain(self.reaches.iter().map(|(name, holds)| Property::sometimes(name, *holds))).collect()
    }
}
