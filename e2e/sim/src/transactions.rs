//! Simulates transactions across several clusters. Clients transfer money, read balances and change permissions while
//! members crash and the links between clusters are slow or cut.
//!
//! Each cluster is a [`World`] with its own faults. Its leaders coordinate transactions and resolve in-doubt
//! transactions with the production code of `quorate_commit`, in the same order as the member's `transactions`
//! module. Messages between clusters may be delayed, lost or duplicated. At the end, the total balance must be
//! unchanged and no transaction may be open. Each transaction must have committed in all of its clusters or in none,
//! and the history of calls must be strictly serializable.

mod calls;
mod combined;
mod history;
mod recreation;
mod users;
mod votes;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_commit::drive::{Drive, DueQuestion, PREPARE_TIMEOUT_MS, ParticipantResponse};
use quorate_commit::in_doubt::{ASK_EVERY_MS, InDoubtAction, after_asking};
use quorate_commit::visibility::WriterReport;
use quorate_commit::{
    AbortKind, AbortReason, Addressed, Ballot, ClusterHistory, Enlisted, Fate, NoVote, ParticipantState, Protocol,
    Question, Takeover, TakeoverMove, TransactionId, TransactionRecord, Vote, WaitGraph,
};
use quorate_member::{MemberInput, ReadLevel, encode_proposal};
use quorate_raft::types::{MemberId, Term, Token};
use quorate_state::request::holds::HoldUpdate;
use quorate_state::request::validation::WriterTicket;
use quorate_state::{
    BeginTransaction, Command, Compare, CompareResult, CompareTarget, KeyRange, Put, Response, StateError, StateReader,
    TransactionAnswer, TransactionCommand, Txn, TxnOp, View,
};

use crate::faults::{self, Faults, Profile};
use crate::locks::LeaderQuery;
use crate::oracle::{SimViolation, hold};
use crate::process::TokenPurpose;
use crate::rng::Rng;
use crate::run::{converge, heal};
use crate::world::World;
use history::{FederationHistory, HistoryCall};
pub(crate) use workload::FederationWorkload;

const CLUSTERS: usize = 3;
const ACCOUNT_PREFIX: &str = "account/";
const ACCOUNTS: u64 = 12;
const OPENING_BALANCE: i64 = 100;
/// The length of one tick of the multi-cluster simulation.
const CHECK_INTERVAL_US: u64 = 5_000;
/// The timeout of a call between clusters.
const ANSWER_US: u64 = 2_500_000;
const BETWEEN_CUTS_US: (u64, u64) = (500_000, 4_000_000);
const CUT_US: (u64, u64) = (100_000, 14_000_000);
/// After the faults have ended, every transaction must finish within this time.
const SETTLED_US: u64 = 45_000_000;
const ROUND_MS: u64 = 300;
const ROUNDS_MAX: u64 = 10;
/// The possible offsets between the members' wall clocks. The largest offset exceeds the lock wait timeout of
/// transactions.
const SKEWS_MS: [u64; 3] = [0, 500, 90_000];
const PROFILES: [Profile; 6] =
    [Profile::Calm, Profile::Lossy, Profile::Partition, Profile::CrashStorm, Profile::Churn, Profile::Clock];

/// A member's response to a call.
#[derive(Debug)]
pub(crate) enum FederationAnswer {
    Applied(Box<Result<Response, StateError>>),
    /// A view of the state that satisfies the requested consistency level.
    Latest(Arc<View>),
}

impl World {
    fn transact(&mut self, target: MemberId, call: u64, command: &Command) -> Result<Token, SimViolation> {
        let token = self.token();
        self.ask(target, token, TokenPurpose::Transaction(call));
        let payload = encode_proposal(target, token, command);
        self.request(target, MemberInput::Write { token, payload }).map(|()| token)
    }

    fn request_view(&mut self, target: MemberId, call: u64, level: ReadLevel) -> Result<(), SimViolation> {
        let token = self.token();
        self.ask(target, token, TokenPurpose::Leader(LeaderQuery::Latest { call }, self.min_read_index(level)));
        self.request(target, MemberInput::Read { token, level })
    }

    /// Returns the state of the member with the highest applied index.
    fn newest_view(&self) -> Option<Arc<View>> {
        let running = self.members.values().filter_map(|member| member.process.as_ref());
        running.max_by_key(|process| process.machine.applied()).map(|process| process.machine.view())
    }
}

/// Identifies a leader by its member ID, the member's start count and its term.
type Leadership = (MemberId, u64, Term);
/// A placeholder sender, used for a request if no leader is waiting for the response.
const NO_LEADERSHIP: Leadership = (MemberId(0), 0, 0);
/// Identifies a process by its cluster, its member ID and the member's start count.
type ProcessId = (usize, MemberId, u64);

/// A leader's volatile state, which is lost with the leadership.
#[derive(Debug, Default)]
struct LeaderMemory {
    drives: BTreeMap<u64, Driven>,
    waits: WaitGraph,
    in_doubt: BTreeMap<TransactionId, Option<Deciding>>,
    seen_in_doubt: BTreeSet<TransactionId>,
    asks_again_ms: u64,
}

#[derive(Debug)]
struct Driven {
    drive: Drive,
    /// Whether a coordinator step has been proposed and is not applied yet.
    is_stepping: bool,
}

/// The state of a participant that is deciding a transaction in place of its coordinator.
#[derive(Debug)]
struct Deciding {
    takeover: Takeover,
    acceptors: Vec<ClusterHistory>,
    round: u64,
    next_ms: u64,
}

#[derive(Debug)]
struct Federated {
    world: World,
    faults: Faults,
    leaders: BTreeMap<Leadership, LeaderMemory>,
    users: users::SimUsers,
}

#[derive(Clone, Debug)]
enum FederationRequest {
    Write(Box<Command>),
    /// Asks for the outcome of a transaction. The second field identifies the participant cluster, and its incarnation,
    /// that prepared the transaction.
    Fate(TransactionId, ClusterHistory),
    Inspect(TransactionId),
}

/// The purpose of a call between clusters, which determines how its response is handled.
#[derive(Clone, Copy, Debug)]
enum RemoteCallKind {
    Question {
        number: u64,
        ask: DueQuestion,
    },
    Step {
        number: u64,
    },
    Fate(TransactionId),
    TakeOver(TransactionId),
    Acceptor {
        id: TransactionId,
        at: usize,
    },
    /// Sends the commit or abort decision to a participant.
    Decision,
    /// Validates a read. The number identifies the client call that made the read.
    Read {
        number: u64,
        ticket: WriterTicket,
    },
    Nothing,
}

#[derive(Debug)]
struct FederationCall {
    from: usize,
    by: Leadership,
    to: usize,
    call_kind: RemoteCallKind,
    until: u64,
    request: FederationRequest,
}

#[derive(Clone, Debug)]
enum FederationReply {
    Transaction(Option<TransactionAnswer>),
    Report(WriterReport),
}

#[derive(Clone, Debug)]
enum Letter {
    Request { call: u64, to: usize, target: Option<MemberId>, request: FederationRequest },
    Reply(u64, FederationReply),
    Hold(ProcessId, HoldUpdate),
}

/// The clusters and the network between them.
#[derive(Debug)]
pub(crate) struct Federation {
    now: u64,
    clusters: Vec<Federated>,
    rng: Rng,
    post: BTreeMap<(u64, u64), Letter>,
    sequence: u64,
    calls: BTreeMap<u64, FederationCall>,
    /// For each ordered pair of clusters, the time until which messages from the first to the second are dropped.
    cuts: BTreeMap<(usize, usize), u64>,
    /// The operations of each transaction participant, paired with the time in the call history at which the
    /// transaction was invoked.
    shares: Vec<(Txn, u64)>,
    skew_ms: u64,
    next_cut: u64,
    has_faults: bool,
    begun: u64,
    fenced: combined::FencedTransfers,
    workload: FederationWorkload,
    clients: calls::ClientCalls,
    votes: votes::PendingVotes,
    history: FederationHistory,
}

fn history(cluster: usize) -> ClusterHistory {
    ClusterHistory { cluster: 1 + cluster as u64, incarnation: 1 }
}

fn place(history: ClusterHistory) -> usize {
    usize::try_from(history.cluster - 1).expect("a few clusters")
}

fn account(number: u64) -> Bytes {
    format!("{ACCOUNT_PREFIX}{number}").into()
}

fn balance(view: &View, number: u64) -> Option<i64> {
    let kv = view.get(&account(number))?;
    std::str::from_utf8(kv.value()).ok()?.parse().ok()
}

/// The statistics of one multi-cluster run.
#[derive(Default, Debug)]
pub(crate) struct FederationReport {
    pub begun: u64,
    pub simulated_us: u64,
    pub trace_hash: u64,
    pub slowest_read_us: u64,
    pub counts: BTreeMap<&'static str, u64>,
}

impl Federation {
    pub(crate) fn new(rng: &mut Rng, workload: FederationWorkload) -> Federation {
        let cluster = |_| {
            let profile = *rng.pick(&PROFILES).filter(|_| !workload.is_contended).unwrap_or(&Profile::Calm);
            let mut shape = faults::shape(rng, profile);
            (shape.clients, shape.watchers, shape.voters) = (1, 0, 3);
            if workload.is_contended {
                // Raise the replication limits, because small limits would make the cluster itself the bottleneck.
                (shape.max_append_bytes, shape.inflight_bytes_max, shape.wire) = (1 << 20, 1 << 20, None);
                (shape.keep_entries, shape.persist_every, shape.volume_bytes) = (2_000, 500, None);
            }
            let mut world = World::new(rng.next_u64(), shape);
            world.calls.has_users = workload.has_users;
            world.old_messages.are_replayed = !workload.is_contended;
            let faults = Faults::new(rng.fork(), profile, u64::MAX, BTreeSet::new());
            Federated { world, faults, leaders: BTreeMap::new(), users: users::SimUsers::new() }
        };
        let clusters: Vec<Federated> = (0..CLUSTERS).map(cluster).collect();
        let now = clusters[0].world.now;
        Federation {
            now,
            clusters,
            rng: rng.fork(),
            post: BTreeMap::new(),
            sequence: 0,
            calls: BTreeMap::new(),
            cuts: BTreeMap::new(),
            shares: Vec::new(),
            skew_ms: *rng.pick(&SKEWS_MS).expect("there are some"),
            next_cut: now + BETWEEN_CUTS_US.1,
            has_faults: !workload.is_contended,
            begun: 0,
            fenced: combined::FencedTransfers::default(),
            workload,
            clients: calls::ClientCalls::default(),
            votes: votes::PendingVotes::default(),
            history: FederationHistory::default(),
        }
    }

    pub(crate) fn trace(&mut self, is_traced: bool) {
        self.clusters.iter_mut().for_each(|cluster| cluster.world.trace = is_traced);
    }

    /// Runs the workload and the faults for this long, and then lets the clusters settle.
    ///
    /// # Errors
    /// Fails with the first invariant violation.
    pub(crate) fn run(&mut self, faulty_us: u64, report: &mut FederationReport) -> Result<(), SimViolation> {
        let began = self.now;
        let lived = self.live(faulty_us);
        for Federated { world, .. } in &self.clusters {
            report.trace_hash = report.trace_hash.rotate_left(1) ^ world.trace_hash();
            for (what, count) in &world.counts {
                *report.counts.entry(what).or_default() += count;
            }
        }
        (report.begun, report.simulated_us) = (self.begun, self.now - began);
        report.slowest_read_us = self.clients.slowest_read_us;
        lived
    }

    fn live(&mut self, faulty_us: u64) -> Result<(), SimViolation> {
        for cluster in &mut self.clusters {
            cluster.world.start()?;
        }
        self.open_accounts()?;
        if self.workload.recreates_coordinator {
            return self.recreate_coordinator();
        }

        self.clusters.iter_mut().for_each(|cluster| cluster.world.schedule_fault(1_000_000));
        let until = self.now + faulty_us;
        while self.now < until {
            self.tick()?;
            self.run_clients()?;
        }
        if std::mem::take(&mut self.has_faults) {
            self.cuts.clear();
            for cluster in &mut self.clusters {
                heal(&mut cluster.world, &mut self.rng)?;
                self.now = cluster.world.now;
            }
        }
        let until = self.now + SETTLED_US;
        while !self.is_settled() {
            hold!(
                self.now < until,
                "I19 nothing is wrong for {SETTLED_US} µs, and transactions are open: {}",
                self.describe()
            );
            self.tick()?;
        }
        for cluster in &mut self.clusters {
            converge(&mut cluster.world)?;
        }
        self.check_agreement()?;
        let total: i64 =
            self.views().iter().flatten().flat_map(|view| (0..ACCOUNTS).filter_map(|one| balance(view, one))).sum();
        let expected = OPENING_BALANCE * (CLUSTERS as u64 * ACCOUNTS).cast_signed();
        hold!(total == expected, "I19 the accounts hold {total}, and {expected} were paid in");
        self.check_history()
    }

    fn check_history(&mut self) -> Result<(), SimViolation> {
        for (at, Federated { world, users, .. }) in self.clusters.iter_mut().enumerate() {
            history::replay(&world.oracle.committed, |proposal, applied| {
                self.history.record_entry(at, proposal, applied);
                users.check_entry(proposal, applied, self.history.proposer(at, proposal))
            })?;
            users.check_results()?;
        }
        self.history.check()
    }

    /// Returns each cluster's newest state, or `None` if all of its members are down.
    fn views(&self) -> Vec<Option<Arc<View>>> {
        self.clusters.iter().map(|cluster| cluster.world.newest_view()).collect()
    }

    /// Creates the accounts, and returns once they exist in every cluster.
    fn open_accounts(&mut self) -> Result<(), SimViolation> {
        let range = |number| KeyRange::one(account(number));
        let compares =
            vec![Compare { range: range(0), result: CompareResult::Equal, target: CompareTarget::Version(0) }];
        let put = |number| {
            let value = OPENING_BALANCE.to_string().into();
            TxnOp::Put(Put { key: account(number), value, ..Put::default() })
        };
        let opening = Txn { compares, success: (0..ACCOUNTS).map(put).collect(), failure: Vec::new() };
        for cluster in &mut self.clusters {
            let world = &mut cluster.world;
            while world.newest_view().is_none_or(|view| balance(&view, 0).is_none()) {
                hold!(world.now < self.now + 60_000_000, "I18 no account was opened; {}", world.describe());
                if let Some(leader) = world.leader() {
                    world.transact(leader, 0, &Command::Txn(opening.clone()))?;
                }
                let next = world.now + 300_000;
                world.run(next, &mut |_| Ok(()))?;
            }
        }
        self.now = self.clusters.iter().map(|cluster| cluster.world.now).max().unwrap_or_default();
        Ok(())
    }

    fn tick(&mut self) -> Result<(), SimViolation> {
        self.now += CHECK_INTERVAL_US;
        for Federated { world, faults, .. } in &mut self.clusters {
            world.run(self.now, &mut |world| if self.has_faults { faults.next(world) } else { Ok(()) })?;
        }
        for at in 0..self.clusters.len() {
            for (call, answer) in std::mem::take(&mut self.clusters[at].world.answered_calls) {
                if self.clients.open.contains_key(&call) {
                    self.resume_call(call, answer)?;
                } else {
                    self.reply(call, answer);
                }
            }
        }
        while let Some(entry) = self.post.first_entry().filter(|entry| entry.key().0 <= self.now) {
            match entry.remove() {
                Letter::Request { call, to, target, request } => self.deliver(call, (to, target), request)?,
                Letter::Reply(call, reply) => self.hear(call, Some(reply))?,
                Letter::Hold(process, update) => self.update_hold(process, update),
            }
        }
        let late: Vec<u64> = self.calls.iter().filter(|(_, call)| call.until <= self.now).map(|(id, _)| *id).collect();
        late.into_iter().try_for_each(|call| self.hear(call, None))?;
        self.poll_calls();
        self.propose_due_votes()?;
        self.note_lost_fences();
        (0..self.clusters.len()).for_each(|at| self.run_leaders(at));
        if self.has_faults {
            self.cut();
        }
        if self.now.is_multiple_of(100 * CHECK_INTERVAL_US) { self.check_agreement() } else { Ok(()) }
    }

    /// Returns a reader of the process's local state, or `None` if the process has exited.
    fn local_state(&mut self, (cluster, member, life): ProcessId) -> Option<StateReader> {
        self.clusters[cluster].world.alive(member, life).map(|process| process.machine.reader())
    }

    fn count(&mut self, what: &'static str) {
        self.clusters[0].world.count(what);
    }

    fn say(&self, text: impl FnOnce() -> String) {
        self.clusters[0].world.say(|| format!("between clusters: {}", text()));
    }

    fn cut(&mut self) {
        if self.now < self.next_cut {
            return;
        }
        self.next_cut = self.now + self.rng.between(BETWEEN_CUTS_US.0, BETWEEN_CUTS_US.1);
        let (a, b) = (self.any_cluster(), self.any_cluster());
        let until = self.now + self.rng.between(CUT_US.0, CUT_US.1);
        self.cuts.insert((a, b), until);
        if self.rng.chance(600) {
            self.cuts.insert((b, a), until);
        }
        self.count("clusters cut off from each other");
    }

    fn wall_ms(&self, cluster: usize, member: MemberId) -> u64 {
        let ahead = (member.0 * 7 + cluster as u64 * 3) % 5 * self.skew_ms / 4;
        self.now / 1_000 + ahead
    }

    // Messages between clusters.

    fn send(
        &mut self,
        (from, by): (usize, Leadership),
        (to, target): (usize, Option<MemberId>),
        call_kind: RemoteCallKind,
        request: FederationRequest,
    ) {
        self.sequence += 1;
        let call = self.sequence;
        let letter = Letter::Request { call, to, target, request: request.clone() };
        self.calls.insert(call, FederationCall { from, by, to, call_kind, until: self.now + ANSWER_US, request });
        self.carry(from, to, letter);
    }

    fn carry(&mut self, from: usize, to: usize, letter: Letter) {
        if from == to {
            return self.post_at(self.now, letter);
        }
        let is_cut = self.cuts.get(&(from, to)).is_some_and(|until| *until > self.now);
        if is_cut || (self.has_faults && self.rng.chance(20)) {
            return;
        }
        let copies = if self.has_faults && self.rng.chance(20) { 2 } else { 1 };
        for _ in 0..copies {
            let is_straggler = !self.workload.is_contended && self.rng.chance(20);
            let delay = if is_straggler { self.rng.between(1_000, 4_000_000) } else { self.rng.between(200, 20_000) };
            self.post_at(self.now + self.workload.link_delays_us[from][to] + delay, letter.clone());
        }
    }

    fn post_at(&mut self, when: u64, letter: Letter) {
        self.sequence += 1;
        self.post.insert((when, self.sequence), letter);
    }

    /// Delivers a request to `target`, or to any running member. The member executes it even if the caller has timed
    /// out.
    fn deliver(
        &mut self,
        call: u64,
        (to, target): (usize, Option<MemberId>),
        request: FederationRequest,
    ) -> Result<(), SimViolation> {
        let world = &self.clusters[to].world;
        let mut up = world.up();
        // A removed member that has not been told keeps running without a leader, which is a fault for its callers.
        up.retain(|id| self.has_faults || target.is_some() || world.config().contains(*id));
        let leader = world.leader().filter(|leader| up.contains(leader) && self.rng.chance(700));
        let target = target.or(leader).or_else(|| self.rng.pick(&up).copied()).filter(|one| up.contains(one));
        let Some(target) = target else { return Ok(()) };
        let asked_ms = self.wall_ms(to, target);
        self.say(|| format!("call {call} reaches {target} of cluster {to}: {request:?}"));
        let Federated { world, leaders, .. } = &mut self.clusters[to];
        match request {
            FederationRequest::Fate(..) => {
                leaders
                    .values_mut()
                    .flat_map(|leader| leader.drives.values_mut())
                    .for_each(|one| one.drive.reset_backoff());
                world.request_view(target, call, ReadLevel::LINEARIZABLE)
            }
            FederationRequest::Inspect(_) => world.request_view(target, call, ReadLevel::LINEARIZABLE),
            FederationRequest::Write(mut command) => {
                if let Command::Transaction(
                    TransactionCommand::Prepare { now_ms, .. }
                    | TransactionCommand::BeginFenced { begin: BeginTransaction { now_ms, .. }, .. }
                    | TransactionCommand::Begin(BeginTransaction { now_ms, .. }),
                ) = &mut *command
                {
                    *now_ms = asked_ms;
                }
                let process = (to, target, world.members[&target].life);
                self.propose_after_reads(call, process, *command)
            }
        }
    }

    fn reply(&mut self, number: u64, answer: FederationAnswer) {
        let Some(FederationCall { from, to, request, .. }) = self.calls.get(&number) else { return };
        let (from, to, cluster) = (*from, *to, history(*to).cluster);
        let reply = match (answer, request) {
            (FederationAnswer::Latest(view), FederationRequest::Fate(id, asker)) => {
                FederationReply::Report(WriterReport::Coordinator(view.fate(cluster, *id, *asker)))
            }
            (FederationAnswer::Latest(view), FederationRequest::Inspect(id)) => {
                FederationReply::Report(WriterReport::Acceptor(view.catalog().evidence(cluster, *id)))
            }
            (FederationAnswer::Applied(outcome), _) => FederationReply::Transaction(match *outcome {
                Ok(Response::Transaction { answer, .. }) => Some(answer),
                // The coordinator treats a permission error as a vote to abort.
                Err(StateError::Auth(denied)) => {
                    let why = AbortReason::new(AbortKind::PermissionDenied, denied.message());
                    Some(TransactionAnswer::Voted(Err(NoVote::Refused(why))))
                }
                Ok(_) | Err(_) => None,
            }),
            (FederationAnswer::Latest(_), FederationRequest::Write(_)) => return,
        };
        self.carry(to, from, Letter::Reply(number, reply));
    }

    /// Handles the reply to a call, where `None` means a timeout. Only the first reply to each call is used.
    fn hear(&mut self, number: u64, reply: Option<FederationReply>) -> Result<(), SimViolation> {
        let Some(FederationCall { from, by, call_kind, .. }) = self.calls.remove(&number) else { return Ok(()) };
        let answer = match &reply {
            Some(FederationReply::Transaction(answer)) => answer.clone(),
            Some(FederationReply::Report(_)) | None => None,
        };
        self.say(|| format!("call {number} of cluster {from} ends for {call_kind:?}: {reply:?}"));
        let (now_ms, random) = (self.now / 1_000, self.rng.next_u64());
        if let (RemoteCallKind::Read { number, ticket }, Some(FederationReply::Report(report))) = (call_kind, &reply)
            && let Some(read) = self.validation_of(number)
        {
            read.record(ticket, report.clone(), now_ms);
        }
        let wall_ms = self.wall_ms(from, by.0);
        let Some(leader) = self.clusters[from].leaders.get_mut(&by) else { return Ok(()) };
        match call_kind {
            RemoteCallKind::Question { number, ask } => {
                let word = word_of(answer)?;
                // Occasionally replace the vote with `Deferred`, to simulate an external database that asks to be
                // prepared last. Discarding the real vote is harmless, because Prepare can be repeated.
                let word = if ask.may_defer && random % 16 == 0 { ParticipantResponse::Deferred } else { word };
                let Some(driven) = leader.drives.get_mut(&number) else { return Ok(()) };
                if let Some(victim) = driven.drive.hear(ask, word, &mut leader.waits, now_ms, random) {
                    let command = TransactionCommand::Step { number: victim.id.number, step: victim.abort_step() };
                    self.count("transactions that gave way");
                    self.write((from, by), (place(victim.id.coordinator), None), RemoteCallKind::Nothing, command);
                }
            }
            RemoteCallKind::Step { number } => {
                leader.drives.get_mut(&number).into_iter().for_each(|driven| driven.is_stepping = false);
            }
            RemoteCallKind::Fate(id) => {
                let fate = match reply {
                    Some(FederationReply::Report(WriterReport::Coordinator(fate))) => Some(fate),
                    _ => None,
                };
                self.settle((from, by), id, fate, wall_ms);
            }
            RemoteCallKind::TakeOver(id) => {
                let Some(TransactionAnswer::TakenOver(Some(ballot))) = answer else {
                    leader.in_doubt.remove(&id);
                    return Ok(());
                };
                self.count("transactions decided without their coordinator");
                self.decide_with_others((from, by), id, ballot);
            }
            RemoteCallKind::Acceptor { id, at } => {
                if let (Some(Some(deciding)), Some(TransactionAnswer::Acceptor(Ok(answer)))) =
                    (leader.in_doubt.get_mut(&id), answer)
                {
                    deciding.takeover.hear(at, answer);
                }
            }
            RemoteCallKind::Decision => drop(word_of(answer)?),
            RemoteCallKind::Read { .. } | RemoteCallKind::Nothing => {}
        }
        Ok(())
    }

    fn write(
        &mut self,
        from: (usize, Leadership),
        to: (usize, Option<MemberId>),
        call_kind: RemoteCallKind,
        command: TransactionCommand,
    ) {
        self.send(from, to, call_kind, FederationRequest::Write(Box::new(Command::Transaction(command))));
    }

    // The periodic work of leaders.

    fn run_leaders(&mut self, at: usize) {
        let world = &mut self.clusters[at].world;
        let served: Vec<Leadership> = world
            .ids()
            .into_iter()
            .filter_map(|id| Some((id, world.members.get(&id)?.life, world.term_served(id)?)))
            .collect();
        self.clusters[at].leaders.retain(|by, _| served.contains(by));
        for by in served {
            let view = self.clusters[at].world.process(by.0).map(|process| process.machine.view());
            let Some(view) = view else { continue };
            // Remove the leader's state from the map temporarily, so that `self` can be borrowed to send calls.
            let mut leader = self.clusters[at].leaders.remove(&by).unwrap_or_default();
            self.drive(at, by, &mut leader, &view);
            self.check_in_doubt(at, by, &mut leader, &view);
            self.forget_waiting(at, by, &view);
            self.clusters[at].leaders.insert(by, leader);
        }
    }

    fn drive(&mut self, at: usize, by: Leadership, leader: &mut LeaderMemory, view: &View) {
        let now_ms = self.now / 1_000;
        for number in view.catalog().open_transactions(0) {
            let id = TransactionId { coordinator: history(at), number };
            let Some((record, _)) = view.catalog().transaction(number) else { continue };
            let has_short_commits = view.cluster_version() >= quorate_state::ClusterVersion::V0_8;
            let drive = || Drive::new(id, &record, by.2, now_ms).with_short_commit(has_short_commits);
            let new = || Driven { drive: drive(), is_stepping: false };
            leader.drives.entry(number).or_insert_with(new);
        }
        let numbers: Vec<u64> = leader.drives.keys().copied().collect();
        for number in numbers {
            let record = view.catalog().transaction(number).map(|(record, _)| record);
            if record.as_ref().is_some_and(|record| record.decision() == Some(true)) {
                // Record the transaction as complete in the call history, because `Get` reports it as committed from
                // this point on.
                self.history.complete(HistoryCall::Transaction(TransactionId { coordinator: history(at), number }));
            }
            let Some(driven) = leader.drives.get_mut(&number) else { continue };
            let Some(record) = record.filter(|record| !record.state.is_over()) else {
                driven.drive.end(&mut leader.waits);
                leader.drives.remove(&number);
                continue;
            };
            if driven.is_stepping {
                continue;
            }
            let moves = driven.drive.poll_actions(&record, now_ms);
            driven.is_stepping = moves.step.is_some();
            for ask in moves.asks {
                let to = place(record.participants[ask.at].history);
                let command = self.question(TransactionId { coordinator: history(at), number }, &record, ask);
                self.write((at, by), (to, None), RemoteCallKind::Question { number, ask }, command);
            }
            if let Some(step) = moves.step {
                let command = TransactionCommand::Step { number, step };
                self.write((at, by), (at, Some(by.0)), RemoteCallKind::Step { number }, command);
            }
        }
    }

    fn question(&mut self, id: TransactionId, record: &TransactionRecord, ask: DueQuestion) -> TransactionCommand {
        let one = &record.participants[ask.at];
        let message = Addressed { id, to: one.history, own: one.history };
        match ask.question {
            Question::Prepare => {
                let number = one.operations[..].try_into().map_or(0, u64::from_le_bytes);
                let (share, invoked) = self.shares[usize::try_from(number).unwrap_or_default()].clone();
                self.history.invoke(HistoryCall::Transaction(id), invoked);
                let acceptors = match record.protocol {
                    Protocol::TwoPhase => Vec::new(),
                    Protocol::ThreePhase => record.participants.iter().map(|one| one.history).collect(),
                };
                TransactionCommand::Prepare {
                    message,
                    now_ms: 0,
                    began_ms: record.began_ms,
                    waits: ask.waits,
                    share,
                    acceptors,
                }
            }
            Question::Accept => TransactionCommand::Accept { message, ballot: Ballot::default(), commits: true },
            Question::Commit => TransactionCommand::Commit(message),
            Question::Abort => TransactionCommand::Abort(message),
        }
    }

    fn check_in_doubt(&mut self, at: usize, by: Leadership, leader: &mut LeaderMemory, view: &View) {
        let now_ms = self.now / 1_000;
        let own = history(at);
        let ids: Vec<TransactionId> = leader.in_doubt.keys().copied().collect();
        for id in ids {
            let Some(Some(deciding)) = leader.in_doubt.get_mut(&id) else { continue };
            if deciding.next_ms > now_ms {
                continue;
            }
            (deciding.round, deciding.next_ms) = (deciding.round + 1, now_ms + ROUND_MS);
            if self.ask_acceptors((at, by), id, deciding) || deciding.round > ROUNDS_MAX {
                leader.in_doubt.remove(&id);
            }
        }
        if now_ms < leader.asks_again_ms {
            return;
        }
        leader.asks_again_ms = now_ms + ASK_EVERY_MS;
        let in_doubt: BTreeSet<TransactionId> =
            view.catalog().in_doubt(TransactionId::default()).map(|(id, _)| id).collect();
        for id in in_doubt.intersection(&leader.seen_in_doubt) {
            if !leader.in_doubt.contains_key(id) {
                leader.in_doubt.insert(*id, None);
                self.send(
                    (at, by),
                    (place(id.coordinator), None),
                    RemoteCallKind::Fate(*id),
                    FederationRequest::Fate(*id, own),
                );
            }
        }
        leader.seen_in_doubt = in_doubt;
    }

    /// Runs one round of a takeover, in which the participants decide a transaction without its coordinator. Returns
    /// whether the takeover has ended.
    fn ask_acceptors(&mut self, from: (usize, Leadership), id: TransactionId, deciding: &Deciding) -> bool {
        let Deciding { takeover, acceptors, .. } = deciding;
        let ballot = takeover.ballot;
        let (whom, value) = match takeover.next() {
            TakeoverMove::AskForPromises(whom) => (whom, None),
            TakeoverMove::AskToAccept { commits, whom } => (whom, Some(commits)),
            TakeoverMove::Announce { commits } => {
                for to in acceptors {
                    let command = TransactionCommand::decide(Addressed { id, to: *to, own: *to }, commits);
                    self.write(from, (place(*to), None), RemoteCallKind::Decision, command);
                }
                return true;
            }
            TakeoverMove::GiveWay => return true,
        };
        for at in whom {
            let message = Addressed { id, to: acceptors[at], own: acceptors[at] };
            let command = match value {
                None => TransactionCommand::Promise { message, ballot },
                Some(commits) => TransactionCommand::Accept { message, ballot, commits },
            };
            self.write(from, (place(acceptors[at]), None), RemoteCallKind::Acceptor { id, at }, command);
        }
        false
    }

    /// Aborts transactions that have waited too long for locks. This runs far more often than in a real member, to
    /// trigger races that have only a short time window.
    fn forget_waiting(&mut self, at: usize, by: Leadership, view: &View) {
        let own = history(at);
        let wall_ms = self.wall_ms(at, by.0);
        let is_old = |since_ms: u64| wall_ms.saturating_sub(since_ms) > 2 * PREPARE_TIMEOUT_MS;
        let waiting = view.catalog().waiting_for_locks(TransactionId::default());
        let old: Vec<TransactionId> = waiting.filter(|(_, one)| is_old(one.since_ms)).map(|(id, _)| id).collect();
        for id in old {
            let command = TransactionCommand::Abort(Addressed { id, to: ClusterHistory::default(), own });
            self.write((at, by), (at, Some(by.0)), RemoteCallKind::Nothing, command);
        }
    }

    /// Acts on the coordinator's response about a transaction in doubt. `None` is a timeout.
    fn settle(&mut self, (at, by): (usize, Leadership), id: TransactionId, fate: Option<Fate>, wall_ms: u64) {
        let own = history(at);
        let Federated { world, leaders, .. } = &mut self.clusters[at];
        let noted = world.process(by.0).and_then(|process| process.machine.view().catalog().participation(id));
        let prepared = noted.filter(|noted| noted.state == ParticipantState::Prepared);
        let next = prepared.map_or(InDoubtAction::Wait, |prepared| after_asking(&prepared, fate, wall_ms));
        let message = Addressed { id, to: own, own };
        if next != InDoubtAction::TakeOver {
            leaders.get_mut(&by).into_iter().for_each(|leader| drop(leader.in_doubt.remove(&id)));
        }
        match next {
            InDoubtAction::End { commits } => {
                self.count("transactions settled by asking");
                self.write(
                    (at, by),
                    (at, Some(by.0)),
                    RemoteCallKind::Decision,
                    TransactionCommand::decide(message, commits),
                );
            }
            InDoubtAction::TakeOver => {
                self.write(
                    (at, by),
                    (at, Some(by.0)),
                    RemoteCallKind::TakeOver(id),
                    TransactionCommand::TakeOver(message),
                );
            }
            InDoubtAction::Wait => {}
        }
    }

    fn decide_with_others(&mut self, (at, by): (usize, Leadership), id: TransactionId, ballot: Ballot) {
        let Federated { world, leaders, .. } = &mut self.clusters[at];
        let noted = world.process(by.0).and_then(|process| process.machine.view().catalog().participation(id));
        let acceptors = noted.and_then(|noted| noted.acceptor).map(|acceptor| acceptor.acceptors).unwrap_or_default();
        let takeover = Takeover::new(ballot, acceptors.len());
        let deciding = Deciding { takeover, acceptors, round: 0, next_ms: 0 };
        if let Some(leader) = leaders.get_mut(&by) {
            leader.in_doubt.insert(id, Some(deciding));
        }
    }

    // Invariant checks.

    fn is_settled(&self) -> bool {
        let is_idle = |view: &Arc<View>| {
            let catalog = view.catalog();
            catalog.in_doubt_count() + catalog.open_transaction_count() == 0
        };
        self.clients.open.is_empty() && self.views().iter().all(|view| view.as_ref().is_some_and(is_idle))
    }

    fn describe(&self) -> String {
        let views = self.views();
        let open = |view: &Arc<View>| {
            let catalog = view.catalog();
            let open: Vec<_> = catalog.transactions(false, 0).map(|(number, record)| (number, record.state)).collect();
            let in_doubt: Vec<_> = catalog.in_doubt(TransactionId::default()).map(|(id, _)| id.to_string()).collect();
            format!("open {open:?}, in doubt {in_doubt:?}")
        };
        views.iter().flatten().map(open).collect::<Vec<_>>().join("; ")
    }

    /// I19: a transaction is committed in all of its clusters, or in none.
    fn check_agreement(&mut self) -> Result<(), SimViolation> {
        let views = self.views();
        let (mut committed, mut aborted) = (0, 0);
        for (coordinator, view) in views.iter().enumerate().filter_map(|(at, view)| Some((at, view.as_ref()?))) {
            for over in [false, true] {
                for (number, record) in view.catalog().transactions(over, 0) {
                    let id = TransactionId { coordinator: history(coordinator), number };
                    let decision = record.decision();
                    if decision == Some(true) {
                        self.fenced.check_commit(id)?;
                    }
                    *if decision == Some(true) { &mut committed } else { &mut aborted } += 1;
                    let state = |one: &Enlisted| {
                        views[place(one.history)].as_ref()?.catalog().participation(id).map(|one| one.state)
                    };
                    let states: Vec<_> = record.participants.iter().map(state).collect();
                    // Collect each cluster's record of whether the transaction committed.
                    let ends = states.iter().flatten().filter_map(|state| match state {
                        ParticipantState::Committed => Some(true),
                        ParticipantState::Aborted => Some(false),
                        ParticipantState::Active | ParticipantState::Prepared => None,
                    });
                    let said: BTreeSet<bool> = ends.chain(decision).collect();
                    hold!(
                        said.len() <= 1,
                        "I19 transaction {id} is {} for its coordinator, and its participants say {states:?}",
                        record.state.name()
                    );
                }
            }
        }
        let counts = &mut self.clusters[0].world.counts;
        counts.insert("transactions committed", committed);
        counts.insert("transactions aborted", aborted);
        Ok(())
    }
}

/// Converts a participant's response to the form in which the coordinator handles it.
fn word_of(answer: Option<TransactionAnswer>) -> Result<ParticipantResponse, SimViolation> {
    Ok(match answer {
        Some(TransactionAnswer::Voted(Ok(_))) => ParticipantResponse::Voted(Vote::Yes(Bytes::new())),
        Some(TransactionAnswer::Voted(Err(NoVote::Waiting { holder, .. }))) => ParticipantResponse::Behind(holder),
        Some(TransactionAnswer::Voted(Err(why))) => ParticipantResponse::Voted(Vote::No(why.into())),
        Some(TransactionAnswer::Ended(Ok(revision))) => ParticipantResponse::Done(revision),
        Some(TransactionAnswer::Ended(Err(why))) => return Err(SimViolation(format!("I19 {why}"))),
        Some(TransactionAnswer::Acceptor(Ok(answer))) => ParticipantResponse::Acceptor(answer),
        Some(TransactionAnswer::Acceptor(Err(_)))
        | Some(TransactionAnswer::Begun { .. } | TransactionAnswer::Stepped(_) | TransactionAnswer::TakenOver(_))
        | None => ParticipantResponse::Silence,
    })
}
