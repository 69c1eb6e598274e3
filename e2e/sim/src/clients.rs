//! Simulated clients. Each has one call in flight at a time, caches the leader's ID, and learns about the cluster only
//! from responses.
//!
//! Every call is recorded in a history that is checked at the end of the run. Each read is also checked against its
//! consistency level as soon as it returns (see `levels`). A client with a session retries a write whose outcome is
//! unknown, and the write must still be executed only once.

use std::collections::BTreeMap;

use quorate_checker::history::{KeyCompare, Relation, Target};
use quorate_checker::{Answer, Call, Operation, Outcome};
use quorate_member::{CallError, MemberInput, ReadLevel, encode_proposal};
use quorate_raft::types::{Index, MemberId, Token};
use quorate_state::{Caller, Command, Guard, RequestId, StateError};

use crate::locks::LOCKERS;
use crate::machine::{self, AppliedCommand};
use crate::oracle::{SimViolation, hold};
use crate::process::TokenPurpose;
use crate::replication::UnreportedWrites;
use crate::rng::Rng;
use crate::transactions::FederationAnswer;
use crate::world::{World, WorldEvent};

/// How long a client waits for a response before it records the outcome as unknown.
const CLIENT_TIMEOUT_US: u64 = 1_500_000;
/// The number of keys that the clients share. It is small, so that reads see other clients' writes.
const KEYS: u64 = 12;
/// The client number assigned to writes whose responses are ignored.
const IGNORED_CLIENT: u64 = 1_000;
/// The maximum number of times that a client resends a write.
const SENT_AGAIN_MAX: u64 = 4;
/// The TTL of a client's session in seconds, which is longer than any run.
const SESSION_TTL: i64 = 1_000_000;
/// The number of recent revisions that a compaction keeps.
const KEPT_REVISIONS: i64 = 20;

/// Identifies one client call by the number of its request token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Ticket(u64);

#[derive(Debug)]
pub(crate) struct Client {
    rng: Rng,
    busy: Option<Ticket>,
    leader_hint: Option<MemberId>,
    /// The key and mod revision that the client last saw, which its next compare-and-set expects.
    seen: Option<(String, i64)>,
    /// The log index in the client's session token, which marks the newest state that the client has seen, and the
    /// revision at that index.
    pub(crate) newest: (Index, i64),
    /// Whether the client's session is open.
    has_session: bool,
    /// The number of writes that the client has made.
    writes: u64,
}

impl Client {
    pub(crate) fn new(rng: Rng) -> Client {
        Client { rng, busy: None, leader_hint: None, seen: None, newest: (0, 1), has_session: false, writes: 0 }
    }
}

/// A call that has no response yet.
#[derive(Debug)]
struct OpenCall {
    /// The call's position in the history.
    at: usize,
    /// The lowest revision that the response may have.
    pending_replies: i64,
    /// The command that is proposed for the call, or `None` for a read.
    command: Option<Command>,
    /// Whether the call has a request ID, so that it may be resent.
    is_repeatable: bool,
    sent_again: u64,
    /// Whether an attempt got no response. If so, the rejection of a later attempt does not prove that the call was not
    /// executed.
    is_in_doubt: bool,
}

/// The operations of all clients, in order of invocation.
#[derive(Debug, Default)]
pub struct Calls {
    order: u64,
    operations: Vec<Operation>,
    open: BTreeMap<Ticket, OpenCall>,
    /// The time of each acknowledged write, and the highest revision acknowledged by that time.
    acknowledged: Vec<(u64, i64)>,
    /// Whether authentication may be enabled during this run. See [`World::as_system`].
    pub(crate) has_users: bool,
    pub(crate) unreported: UnreportedWrites,
}

impl Calls {
    fn tick(&mut self) -> u64 {
        self.order += 1;
        self.order
    }

    fn invoke(&mut self, ticket: Ticket, client: u64, call: Call) {
        let invoked = self.tick();
        let at = self.operations.len();
        self.open.insert(
            ticket,
            OpenCall { at, pending_replies: 1, command: None, is_repeatable: false, sent_again: 0, is_in_doubt: false },
        );
        self.operations.push(Operation { id: ticket.0, client, call, invoked, outcome: Outcome::Unknown });
    }

    /// Ends an open call and returns its client.
    fn end(&mut self, ticket: Ticket, outcome: Outcome) -> Option<u64> {
        let operation = &mut self.operations[self.open.remove(&ticket)?.at];
        operation.outcome = outcome;
        Some(operation.client)
    }

    fn call(&self, ticket: Ticket) -> Option<&Call> {
        self.open.get(&ticket).map(|open| &self.operations[open.at].call)
    }

    /// The highest revision that had been acknowledged at the time `when`.
    pub(crate) fn acknowledged_by(&self, when: u64) -> i64 {
        let after = self.acknowledged.partition_point(|(at, _)| *at <= when);
        after.checked_sub(1).map_or(1, |last| self.acknowledged[last].1)
    }

    fn acknowledge(&mut self, now: u64, revision: i64) {
        let highest = self.acknowledged.last().map_or(1, |(_, highest)| *highest);
        self.acknowledged.push((now, highest.max(revision)));
    }

    pub fn count(&self) -> usize {
        self.operations.len()
    }

    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }
}

/// Returns the ID of the lease that serves as the client's session.
fn session_of(client: u64) -> i64 {
    i64::try_from(client).unwrap_or(i64::MAX - 1) + 1
}

impl World {
    /// Marks a command as sent by the system if this run may enable authentication. The command then passes the
    /// permission checks without a login.
    pub(crate) fn as_system(&self, command: Command) -> Command {
        if self.calls.has_users { command.on_behalf_of(Caller::System) } else { command }
    }

    pub(crate) fn client_mut(&mut self, client: u64) -> Option<&mut Client> {
        self.clients.get_mut(usize::try_from(client).ok()?)
    }

    /// Starts a client's next call. The call is sent to the member that the client believes to be the leader, or else
    /// to any member.
    pub(crate) fn client(&mut self, client: u64) -> Result<(), SimViolation> {
        if self.clients_stopped {
            return Ok(());
        }
        let mut up = self.up();
        if up.iter().any(|id| self.config().contains(*id)) && !self.rng.chance(50) {
            // Usually choose only among current members. Skipping this filter occasionally simulates service discovery
            // that is out of date.
            up.retain(|id| self.oracle.config.contains(*id));
        }
        self.values += 1;
        let value = format!("v{}", self.values);
        let Some(state) = self.client_mut(client) else { return Ok(()) };
        if state.busy.is_some() {
            return Ok(());
        }
        let hint = state.leader_hint.filter(|id| up.contains(id)).filter(|_| !state.rng.chance(150));
        let Some(target) = hint.or_else(|| state.rng.pick(&up).copied()) else {
            self.next_call(client);
            return Ok(());
        };
        let call = state.draw(value);
        let ticket = Ticket(self.token().0);
        if let Some(state) = self.client_mut(client) {
            state.busy = Some(ticket);
        }
        self.at(self.now + CLIENT_TIMEOUT_US, WorldEvent::ClientTimeout { ticket });
        if matches!(call, Call::Range { .. }) {
            return self.read(client, ticket, call, target);
        }
        let command = machine::command(&call);
        self.calls.invoke(ticket, client, call);
        let Some(state) = self.client_mut(client) else { return Ok(()) };
        let mut id = None;
        if state.has_session {
            state.writes += 1;
            id = Some(RequestId { session: session_of(client), number: state.writes });
        } else if state.rng.chance(300) {
            self.open_session(client, target)?;
        }
        if let Some(open) = self.calls.open.get_mut(&ticket) {
            open.is_repeatable = id.is_some();
            open.command = Some(machine::guarded(command, Guard { request: id, fences: Vec::new() }));
        }
        self.propose(ticket, target)
    }

    /// Sends a write that must be executed at most once. The client resends it only if it has a request ID.
    pub(crate) fn write_once(
        &mut self,
        who: u64,
        target: MemberId,
        call: Call,
        command: Command,
    ) -> Result<Ticket, SimViolation> {
        let ticket = Ticket(self.token().0);
        self.at(self.now + CLIENT_TIMEOUT_US, WorldEvent::ClientTimeout { ticket });
        self.calls.invoke(ticket, who, call);
        if let Some(open) = self.calls.open.get_mut(&ticket) {
            open.is_repeatable = matches!(&command, Command::Guarded { guard, .. } if guard.request.is_some());
            open.command = Some(command);
        }
        self.propose(ticket, target).map(|()| ticket)
    }

    /// Starts a read at the requested consistency level. The production member code decides when to serve the read.
    fn read(&mut self, client: u64, ticket: Ticket, call: Call, leader: MemberId) -> Result<(), SimViolation> {
        let (level, pending_replies) = self.draw_level(client);
        let is_latest = matches!(level, ReadLevel::Latest(_));
        let Call::Range { key, range_end, revision, limit, .. } = call else { unreachable!("it is a read") };
        self.calls.invoke(ticket, client, Call::Range { key, range_end, revision, limit, serializable: !is_latest });
        if let Some(open) = self.calls.open.get_mut(&ticket) {
            open.pending_replies = pending_replies;
        }
        let mut up = self.up();
        if up.iter().any(|id| self.config().contains(*id)) {
            // Exclude removed members. A member that has not learned of its removal would wait for a leader until the
            // timeout.
            up.retain(|id| self.oracle.config.contains(*id));
        }
        let target = if is_latest { leader } else { self.rng.pick(&up).copied().unwrap_or(leader) };
        // A linearizable read also meets the requested level, so it replaces the read instead of preceding it.
        let has_read_latest = self.process(target).is_some_and(|process| process.has_read_latest());
        let level = ReadLevel::needed_after_start(has_read_latest).unwrap_or(level);
        let token = Token(ticket.0);
        self.ask(target, token, TokenPurpose::Read(ticket, self.min_read_index(level)));
        self.request(target, MemberInput::Read { token, level })
    }

    /// Sends a write to a member, for the first time or again.
    fn propose(&mut self, ticket: Ticket, target: MemberId) -> Result<(), SimViolation> {
        let token = self.token();
        let Some(command) = self.calls.open.get(&ticket).and_then(|open| open.command.clone()) else { return Ok(()) };
        self.ask(target, token, TokenPurpose::Write(ticket));
        self.write(target, token, command)
    }

    pub(crate) fn send_again(&mut self, ticket: Ticket) -> Result<(), SimViolation> {
        let up = self.up();
        match self.rng.pick(&up).copied() {
            _ if self.calls.call(ticket).is_none() => Ok(()),
            Some(target) => {
                self.count("writes sent again");
                self.at(self.now + CLIENT_TIMEOUT_US, WorldEvent::ClientTimeout { ticket });
                self.propose(ticket, target)
            }
            None => {
                self.client_unknown(ticket);
                Ok(())
            }
        }
    }

    /// Opens a client's session. The cluster refuses the request if the store is full.
    fn open_session(&mut self, client: u64, target: MemberId) -> Result<(), SimViolation> {
        let token = self.token();
        self.ask(target, token, TokenPurpose::Session(client));
        let grant = self.as_system(Command::LeaseGrant { id: session_of(client), ttl: SESSION_TTL });
        let payload = encode_proposal(target, token, &grant);
        self.request(target, MemberInput::Write { token, payload })
    }

    /// Proposes many writes without waiting for their responses.
    pub fn burst(&mut self, target: MemberId, count: u64) -> Result<(), SimViolation> {
        for _ in 0..count {
            self.values += 1;
            let call = Call::Put { key: format!("k{}", self.rng.below(KEYS)), value: format!("v{}", self.values) };
            let token = self.token();
            let payload = encode_proposal(target, token, &self.as_system(machine::command(&call)));
            self.calls.invoke(Ticket(token.0), IGNORED_CLIENT, call);
            self.ask(target, token, TokenPurpose::Write(Ticket(token.0)));
            self.input(target, MemberInput::Write { token, payload })?;
        }
        Ok(())
    }

    /// Requests a compaction of old revisions.
    pub fn compact(&mut self, target: MemberId) -> Result<(), SimViolation> {
        let Some(revision) = self.process(target).map(|process| process.machine.revision() - KEPT_REVISIONS) else {
            return Ok(());
        };
        let token = self.token();
        self.ask(target, token, TokenPurpose::Compaction);
        let payload = encode_proposal(target, token, &Command::Compact { revision: revision.max(1) });
        self.input(target, MemberInput::Write { token, payload })
    }

    fn next_call(&mut self, client: u64) {
        let think_us = self.shape.think_us;
        let Some(state) = self.client_mut(client) else { return };
        let wait = state.rng.between(1, think_us * 2);
        self.at(self.now + wait, WorldEvent::Client { client });
    }

    /// Ends a call, and schedules the client's next call.
    fn end_call(&mut self, ticket: Ticket, outcome: Outcome, hint: Option<MemberId>) {
        let Some(client) = self.calls.end(ticket, outcome.clone()) else { return };
        if client >= LOCKERS {
            return self.handle_locker_outcome(client, &outcome);
        }
        if let Some(state) = self.client_mut(client) {
            state.busy = None;
            state.leader_hint = hint;
        }
        self.next_call(client);
    }

    fn answered(&mut self, id: MemberId, ticket: Ticket, answer: Answer) {
        let shown = self.process(id).map_or((0, 1), |process| (process.machine.applied(), process.machine.revision()));
        if let Some(client) = self.calls.open.get(&ticket).map(|open| self.calls.operations[open.at].client)
            && let Some(state) = self.client_mut(client)
        {
            state.newest = state.newest.max(shown);
            if let Answer::Range { kvs, .. } = &answer
                && let Some(kv) = kvs.first()
            {
                state.seen = Some((kv.key.clone(), kv.mod_revision));
            }
        }
        let returned = self.calls.tick();
        self.end_call(ticket, Outcome::Returned { returned, answer }, Some(id));
    }

    /// Delivers the state machine's result for a command that was proposed at this member.
    pub(crate) fn answer_write(&mut self, id: MemberId, applied: AppliedCommand) -> Result<(), SimViolation> {
        let ticket = match self.process(id).and_then(|process| process.asked.remove(&applied.token)) {
            Some((_, TokenPurpose::Write(ticket))) if self.calls.call(ticket).is_some() => ticket,
            Some((_, TokenPurpose::Session(client))) => {
                let is_open = applied.opens_session();
                self.client_mut(client).into_iter().for_each(|state| state.has_session |= is_open);
                return Ok(());
            }
            Some((_, TokenPurpose::Transaction(call))) => {
                self.answered_calls.push((call, FederationAnswer::Applied(Box::new(applied.outcome().clone()))));
                return Ok(());
            }
            Some((_, TokenPurpose::Remainders)) => {
                self.remainders_written(id, applied.token, applied.is_done());
                return Ok(());
            }
            Some((_, TokenPurpose::Lease(lease, asked))) => {
                self.lease_granted(lease, asked, applied.opens_session());
                return Ok(());
            }
            _ => return Ok(()),
        };
        let Some(operation) = self.calls.open.get(&ticket).map(|open| &self.calls.operations[open.at]) else {
            return Ok(());
        };
        let (client, call) = (operation.client, operation.call.clone());
        if let Some(command) = self.calls.open.get(&ticket).and_then(|open| open.command.clone()) {
            self.report_outcome(id, &command, &applied)?;
        }
        let revision = applied.revision();
        match applied.into_answer() {
            // A lock client uses its lease as its session, so this error is expected once that lease has ended.
            Err(StateError::SessionNotFound) if client >= LOCKERS => {
                self.not_executed(ticket);
                Ok(())
            }
            Err(StateError::AttemptPending) => {
                self.count("retries dropped while another attempt awaits replication");
                self.client_unknown(ticket);
                Ok(())
            }
            Err(late) if client >= LOCKERS && machine::is_too_late(late) => {
                self.end_call(ticket, Outcome::Refused, Some(id));
                Ok(())
            }
            Ok(answer) => {
                self.check_expiry(client, &call)?;
                self.count("writes acknowledged");
                self.last_ack = self.now;
                self.calls.acknowledge(self.now, answer.revision());
                self.answered(id, ticket, answer);
                Ok(())
            }
            // Record a rolled-back write as refused in the call history, so that the history check fails if any read
            // returns its value.
            Err(StateError::RolledBack) => {
                self.check_rolled_back(id, &call, revision)?;
                self.count("writes rolled back");
                self.not_executed(ticket);
                Ok(())
            }
            Err(error) => Err(SimViolation(format!("I13 {id} refuses a right command: {error}"))),
        }
    }

    /// Checks invariant I10: if a put is reported as rolled back at `revision`, no attempt of that put took effect up
    /// to that revision. Each put has a unique value, which identifies its attempts in the store.
    fn check_rolled_back(&mut self, id: MemberId, call: &Call, revision: Option<i64>) -> Result<(), SimViolation> {
        let (Call::Put { key, value }, Some(process)) = (call, self.process(id)) else { return Ok(()) };
        let versions = process.machine.view().versions();
        let made = versions.iter().find(|kv| {
            kv.key() == key.as_bytes() && kv.value() == value.as_bytes() && Some(kv.mod_revision()) <= revision
        });
        hold!(made.is_none(), "I10 {id} reports a rollback of {call:?}, which was executed: {made:?}");
        Ok(())
    }

    /// Answers the waiting reads whose read index this member has applied.
    pub(crate) fn answer_reads(&mut self, id: MemberId) -> Result<(), SimViolation> {
        loop {
            let Some(process) = self.process(id) else { return Ok(()) };
            let applied = process.machine.applied();
            let Some(at) = process.reads_ready.iter().position(|(index, _)| *index <= applied) else {
                return self.answer_queries(id);
            };
            let (_, ticket) = process.reads_ready.swap_remove(at);
            let Some(Call::Range { key, .. }) = self.calls.call(ticket).cloned() else { continue };
            let Some(process) = self.process(id) else { return Ok(()) };
            let answer = process.machine.read(&key);
            hold!(answer.revision() >= 1, "I3 {id} answers at revision {}", answer.revision());
            let pending_replies = self.calls.open.get(&ticket).map_or(1, |open| open.pending_replies);
            hold!(
                answer.revision() >= pending_replies,
                "I8 {id} answers at revision {}, and owes {pending_replies}",
                answer.revision()
            );
            let highest = self.members[&id].highest_applied;
            hold!(
                applied >= highest,
                "I8 {id} answers at index {applied}, and had applied {highest} before it restarted"
            );
            self.count("reads answered");
            self.answered(id, ticket, answer);
        }
    }

    /// Handles an error response. The error shows whether the call may have been executed.
    pub(crate) fn client_failed(&mut self, ticket: Ticket, error: &CallError) {
        if error.is_certain() { self.not_executed(ticket) } else { self.client_unknown(ticket) }
    }

    /// Handles an attempt that was rejected without being executed. An earlier attempt of the same call may still have
    /// been executed.
    fn not_executed(&mut self, ticket: Ticket) {
        if self.calls.open.get(&ticket).is_some_and(|open| !open.is_in_doubt) {
            self.end_call(ticket, Outcome::Refused, None);
        } else {
            self.client_unknown(ticket);
        }
    }

    pub(crate) fn client_unknown(&mut self, ticket: Ticket) {
        let may_repeat = !self.clients_stopped;
        match self.calls.open.get_mut(&ticket) {
            Some(open) if may_repeat && open.is_repeatable && open.sent_again < SENT_AGAIN_MAX => {
                (open.sent_again, open.is_in_doubt) = (open.sent_again + 1, true);
                let wait = self.rng.between(1_000, 100_000);
                return self.at(self.now + wait, WorldEvent::SendAgain { ticket });
            }
            Some(_) => self.count("unknown outcomes"),
            None => {}
        }
        self.end_call(ticket, Outcome::Unknown, None);
    }

    /// Handles a client timeout. If the member is running, it is notified of the cancellation, as it would be by a
    /// closed connection.
    pub(crate) fn client_gives_up(&mut self, ticket: Ticket) -> Result<(), SimViolation> {
        if self.calls.call(ticket).is_none() {
            return Ok(());
        }
        self.client_unknown(ticket);
        let attempt = self.members.iter().find_map(|(id, member)| {
            let mut asked = member.process.as_ref()?.asked.iter();
            let (token, _) =
                asked.find(|(_, (_, asked))| matches!(asked, TokenPurpose::Write(asked) if *asked == ticket))?;
            Some((*id, *token))
        });
        let Some((id, token)) = attempt else { return Ok(()) };
        if let Some(process) = self.process(id) {
            process.asked.remove(&token);
            process.given_up.insert(token);
        }
        self.request(id, MemberInput::GiveUp { token })
    }

    pub fn stop_clients(&mut self) {
        self.clients_stopped = true;
    }
}

impl Client {
    fn draw(&mut self, value: String) -> Call {
        let key = format!("k{}", self.rng.below(KEYS));
        let read = |key: &str| Call::Range {
            key: key.to_owned(),
            range_end: String::new(),
            revision: 0,
            limit: 0,
            serializable: false,
        };
        match self.rng.below(10) {
            0..=3 => read(&key),
            4..=6 => Call::Put { key, value },
            7 => Call::DeleteRange { key, range_end: String::new() },
            _ => match self.seen.take() {
                Some((key, revision)) => Call::Txn {
                    compares: vec![KeyCompare {
                        key: key.clone(),
                        relation: Relation::Equal,
                        target: Target::Mod(revision),
                    }],
                    success: vec![Call::Put { key: key.clone(), value }],
                    failure: vec![read(&key)],
                },
                None => read(&key),
            },
        }
    }
}
