//! Runs a client's call through a member. The call first passes the admission check, which authenticates the caller. A
//! read is then executed and validated, and a write is proposed together with its caller's identity.
//!
//! This is the simulator's counterpart of `node/src/api`. [`quorate_state::request`] and [`ReadLevel::start`] make
//! every decision. This module only fetches the state that they request and carries out their decisions.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_commit::Addressed;
use quorate_member::ReadLevel;
use quorate_raft::types::Index;
use quorate_state::request::access::{
    self, AccessRule, CallAdmission, Freshness, PresentedCredentials, TokenRefusal, WriteAdmission,
};
use quorate_state::request::holds::HoldUpdate;
use quorate_state::request::query::ReadQuery;
use quorate_state::request::validation::{ReadEffect, ReadProgress, ReadStart, ReadValidation};
use quorate_state::{Caller, Command, Overview, Range, StateError, TransactionCommand, Txn, View};

use super::history::{HistoryCall, ranges_read};
use super::users::{Login, RECENT_US};
use super::{
    Federation, FederationAnswer, FederationRequest, NO_LEADERSHIP, ProcessId, RemoteCallKind, history, place,
};
use crate::oracle::SimViolation;

/// A member's request timeout.
const CALL_US: u64 = 5_300_000;

#[derive(Debug)]
pub(super) enum ClientRequest {
    Range(Range, ReadLevel),
    ReadOnlyTxn(Txn, ReadLevel),
    Write(Command),
    /// An RPC that only root may call. Its permission is checked only at admission.
    RootOnly,
}

impl ClientRequest {
    fn as_read(&self) -> Option<(ReadQuery<'_>, ReadLevel)> {
        match self {
            ClientRequest::Range(range, level) => Some((ReadQuery::Range(range), *level)),
            ClientRequest::ReadOnlyTxn(txn, level) => Some((ReadQuery::Txn(txn), *level)),
            ClientRequest::Write(_) | ClientRequest::RootOnly => None,
        }
    }
}

/// What a call is currently waiting for.
#[derive(Debug)]
enum CallStage {
    Admission(Freshness),
    View(ReadLevel),
    Validation {
        read: Box<ReadValidation>,
        poll_at: u64,
    },
    /// The call waits for a linearizable read, which confirms that the write must be denied.
    Confirmation,
    Outcome(Command),
}

#[derive(Debug)]
pub(super) struct ClientCall {
    process: ProcessId,
    request: ClientRequest,
    login: Login,
    /// The caller's identity, as determined by the admission check.
    caller: Caller,
    stage: CallStage,
    began: u64,
    committed_before: Index,
    holds_votes: bool,
}

#[derive(Debug, Default)]
pub(super) struct ClientCalls {
    pub open: BTreeMap<u64, ClientCall>,
    /// For each process, the start time of its most recent successful linearizable read.
    confirmed_at: BTreeMap<ProcessId, u64>,
    pub slowest_read_us: u64,
}

/// The progress of a call.
enum CallProgress {
    Waiting,
    Permitted,
    Denied,
    /// The call ended with a result that does not indicate whether the caller has the required permission.
    Ended,
}

impl PresentedCredentials for Login {
    fn caller(&self, state: &Overview) -> Result<Caller, TokenRefusal> {
        match &self.caller {
            Caller::Token { user, revision } => access::token_caller(state, user.clone(), *revision),
            caller => Ok(caller.clone()),
        }
    }

    fn is_participant(&self, _: &Overview) -> bool {
        false
    }
}

type CallResult = Result<CallProgress, SimViolation>;

impl Federation {
    /// Sends a request to a random member of a cluster.
    pub(super) fn call(&mut self, cluster: usize, request: ClientRequest) -> Result<(), SimViolation> {
        let federated = &mut self.clusters[cluster];
        let (Some(member), Some(newest)) =
            (self.rng.pick(&federated.world.up()).copied(), federated.world.newest_view())
        else {
            return Ok(());
        };
        let mut call = ClientCall {
            process: (cluster, member, federated.world.members[&member].life),
            request,
            login: federated.users.login(&newest, &mut self.rng),
            caller: Caller::Anonymous,
            stage: CallStage::Admission(Freshness::Local),
            began: self.now,
            committed_before: federated.world.oracle.committed.len() as Index,
            holds_votes: false,
        };
        self.sequence += 1;
        let (number, now) = (self.sequence, self.history.now());
        self.history.invoke(HistoryCall::Client(number), now);
        let progress = self.admit(number, &mut call, Freshness::Local)?;
        self.keep_or_end(number, call, progress);
        Ok(())
    }

    /// Continues a call with the response that it was waiting for.
    pub(super) fn resume_call(&mut self, number: u64, answer: FederationAnswer) -> Result<(), SimViolation> {
        let Some(mut call) = self.clients.open.remove(&number) else { return Ok(()) };
        let progress = match (&call.stage, answer) {
            (CallStage::Admission(freshness), FederationAnswer::Latest(_)) => {
                let freshness = *freshness;
                self.clients.confirmed_at.insert(call.process, call.began);
                self.admit(number, &mut call, freshness)?
            }
            (CallStage::View(level), FederationAnswer::Latest(view)) => {
                let level = *level;
                self.start_read(number, &mut call, level, view)?
            }
            (CallStage::Confirmation, FederationAnswer::Latest(_)) => self.propose_write(number, &mut call, true)?,
            (CallStage::Outcome(proposed), FederationAnswer::Applied(outcome)) => {
                let state = self.local_overview(call.process);
                if state.is_none() && matches!(*outcome, Err(StateError::Auth(quorate_state::AuthError::UserEmpty))) {
                    // The member crashed before it could propose the write again with the caller's identity, so the
                    // client got no response.
                    CallProgress::Ended
                } else if state.is_some_and(|state| access::lacked_caller(proposed, &outcome, &call.caller, &state)) {
                    self.count("writes proposed again to add the caller's identity");
                    self.propose_write(number, &mut call, false)?
                } else {
                    match *outcome {
                        Ok(_) => CallProgress::Permitted,
                        Err(StateError::Auth(_)) => CallProgress::Denied,
                        Err(_) => CallProgress::Ended,
                    }
                }
            }
            (stage, answer) => unreachable!("{answer:?} does not answer {stage:?}"),
        };
        self.keep_or_end(number, call, progress);
        Ok(())
    }

    pub(super) fn poll_calls(&mut self) {
        let is_due = |call: &ClientCall| {
            self.now >= call.began + CALL_US
                || matches!(call.stage, CallStage::Validation { poll_at, .. } if poll_at <= self.now)
        };
        let due: Vec<u64> = self.clients.open.iter().filter(|(_, call)| is_due(call)).map(|(id, _)| *id).collect();
        for number in due {
            let Some(mut call) = self.clients.open.remove(&number) else { continue };
            let is_late = self.now >= call.began + CALL_US;
            let progress = if is_late { CallProgress::Ended } else { self.validate(number, &mut call) };
            self.keep_or_end(number, call, progress);
        }
    }

    /// Returns the validation state of a read that is still in progress.
    pub(super) fn validation_of(&mut self, number: u64) -> Option<&mut ReadValidation> {
        let CallStage::Validation { read, poll_at } = &mut self.clients.open.get_mut(&number)?.stage else {
            return None;
        };
        *poll_at = 0;
        Some(read)
    }

    fn keep_or_end(&mut self, number: u64, call: ClientCall, progress: CallProgress) {
        let is_permitted = match progress {
            CallProgress::Waiting => return drop(self.clients.open.insert(number, call)),
            CallProgress::Permitted => Some(true),
            CallProgress::Denied => Some(false),
            CallProgress::Ended => None,
        };
        if call.holds_votes {
            self.broadcast_hold(call.process, HoldUpdate { read: number, ranges: Vec::new() });
        }
        let level = call.request.as_read().map(|(_, level)| level);
        if level.is_some() {
            self.clients.slowest_read_us = self.clients.slowest_read_us.max(self.now - call.began);
        }
        // Do not check a permitted read that may be stale. A read of the local state may still use a permission that
        // has been revoked.
        let may_be_stale = level.is_some_and(|level| !matches!(level, ReadLevel::Latest(_)));
        let Some(is_permitted) = is_permitted.filter(|is_permitted| !(*is_permitted && may_be_stale)) else { return };
        if is_permitted {
            self.history.complete(HistoryCall::Client(number));
        } else {
            self.count("calls denied");
        }
        let federated = &mut self.clusters[call.process.0];
        let indexes = (call.committed_before, federated.world.oracle.committed.len() as Index);
        let needs_root = matches!(call.request, ClientRequest::RootOnly);
        federated.users.record_result(call.login, needs_root, is_permitted, indexes);
    }

    fn local_overview(&mut self, process: ProcessId) -> Option<Arc<Overview>> {
        self.local_state(process).map(|state| state.overview())
    }

    fn await_view(&mut self, number: u64, call: &mut ClientCall, level: ReadLevel, stage: CallStage) -> CallResult {
        call.stage = stage;
        self.clusters[call.process.0].world.request_view(call.process.1, number, level)?;
        Ok(CallProgress::Waiting)
    }

    /// Runs the admission check against the member's current state. `freshness` states how up to date that state is
    /// known to be.
    fn admit(&mut self, number: u64, call: &mut ClientCall, freshness: Freshness) -> CallResult {
        let Some(state) = self.local_overview(call.process) else { return Ok(CallProgress::Ended) };
        let rule = if matches!(call.request, ClientRequest::RootOnly) { AccessRule::Root } else { AccessRule::User };
        let is_recent = self.clients.confirmed_at.get(&call.process).is_some_and(|at| self.now < at + RECENT_US);
        match rule.admit(&call.login, &state, freshness, false) {
            CallAdmission::Refresh(needed @ (Freshness::Recent | Freshness::RecentOrLocal)) if is_recent => {
                self.admit(number, call, needed)
            }
            CallAdmission::Refresh(needed) => {
                self.await_view(number, call, ReadLevel::LINEARIZABLE, CallStage::Admission(needed))
            }
            CallAdmission::Deny(_) | CallAdmission::UnknownCluster => Ok(CallProgress::Denied),
            CallAdmission::Admit(caller) => {
                call.caller = caller;
                match call.request {
                    ClientRequest::Range(_, level) | ClientRequest::ReadOnlyTxn(_, level) => {
                        self.fetch_view(number, call, level)
                    }
                    ClientRequest::Write(_) => self.propose_write(number, call, false),
                    ClientRequest::RootOnly => Ok(CallProgress::Permitted),
                }
            }
        }
    }

    fn propose_write(&mut self, number: u64, call: &mut ClientCall, is_latest: bool) -> CallResult {
        let (ClientRequest::Write(command), Some(state)) = (&call.request, self.local_overview(call.process)) else {
            return Ok(CallProgress::Ended);
        };
        let proposed = match access::admit_write(command, &call.caller, &state, is_latest) {
            WriteAdmission::Propose => command.clone(),
            WriteAdmission::ProposeAs(command) => *command,
            WriteAdmission::Refresh => {
                return self.await_view(number, call, ReadLevel::LINEARIZABLE, CallStage::Confirmation);
            }
            WriteAdmission::Deny(_) => return Ok(CallProgress::Denied),
        };
        let (cluster, member, _) = call.process;
        let token = self.clusters[cluster].world.transact(member, number, &proposed)?;
        self.history.propose(number, cluster, member, token);
        self.clusters[cluster].users.record_writer(number, call.login.clone());
        call.stage = CallStage::Outcome(proposed);
        Ok(CallProgress::Waiting)
    }

    fn fetch_view(&mut self, number: u64, call: &mut ClientCall, level: ReadLevel) -> CallResult {
        match (level, self.local_state(call.process)) {
            (_, None) => Ok(CallProgress::Ended),
            (ReadLevel::From { from: 0 }, Some(state)) => self.start_read(number, call, level, state.view()),
            (_, Some(_)) => self.await_view(number, call, level, CallStage::View(level)),
        }
    }

    fn start_read(&mut self, number: u64, call: &mut ClientCall, level: ReadLevel, view: Arc<View>) -> CallResult {
        let Some((query, _)) = call.request.as_read() else { return Ok(CallProgress::Ended) };
        match level.start(query, &call.caller, view, || self.now / 1_000) {
            ReadStart::Answer(view) => Ok(self.answer_read(number, call, &view)),
            ReadStart::Deny(_) => Ok(CallProgress::Denied),
            ReadStart::Escalate => self.fetch_view(number, call, ReadLevel::LINEARIZABLE),
            ReadStart::Validate(read) => {
                self.count("reads that found a prepared write");
                call.stage = CallStage::Validation { read, poll_at: 0 };
                Ok(self.validate(number, call))
            }
        }
    }

    fn validate(&mut self, number: u64, call: &mut ClientCall) -> CallProgress {
        let (Some((query, _)), Some(state), CallStage::Validation { read, poll_at }) =
            (call.request.as_read(), self.local_state(call.process), &mut call.stage)
        else {
            return CallProgress::Ended;
        };
        let mut effects = Vec::new();
        match read.poll(query, &call.caller, &state, self.now / 1_000, &mut effects) {
            ReadProgress::Answer(view) => return self.answer_read(number, call, &view),
            ReadProgress::Deny(_) => return CallProgress::Denied,
            ReadProgress::Wait { pause_ms } => *poll_at = self.now + pause_ms * 1_000,
        }
        effects.into_iter().for_each(|effect| self.execute_for_read(number, call, effect));
        CallProgress::Waiting
    }

    fn execute_for_read(&mut self, number: u64, call: &mut ClientCall, effect: ReadEffect) {
        let (cluster, member, _) = call.process;
        let from = (cluster, NO_LEADERSHIP);
        match effect {
            ReadEffect::AskCoordinator { ticket, participant } => {
                let (call_kind, request) =
                    (RemoteCallKind::Read { number, ticket }, FederationRequest::Fate(ticket.id, participant));
                self.send(from, (place(ticket.id.coordinator), None), call_kind, request);
            }
            ReadEffect::AskAcceptor { ticket, acceptor } => {
                let (call_kind, request) =
                    (RemoteCallKind::Read { number, ticket }, FederationRequest::Inspect(ticket.id));
                self.send(from, (place(acceptor), None), call_kind, request);
            }
            ReadEffect::ApplyDecision { id, participant, commits } => {
                let command =
                    TransactionCommand::decide(Addressed { id, to: participant, own: history(cluster) }, commits);
                self.write(from, (cluster, Some(member)), RemoteCallKind::Nothing, command);
            }
            ReadEffect::HoldVotes(ranges) => {
                call.holds_votes = true;
                self.broadcast_hold(call.process, HoldUpdate { read: number, ranges });
            }
        }
    }

    fn answer_read(&mut self, number: u64, call: &ClientCall, view: &View) -> CallProgress {
        let ranges = match &call.request {
            ClientRequest::Range(range, ReadLevel::Latest(_)) => vec![range.range.clone()],
            ClientRequest::ReadOnlyTxn(txn, ReadLevel::Latest(_)) => {
                ranges_read(txn, view.txn(txn).is_ok_and(|result| result.succeeded))
            }
            _ => return CallProgress::Permitted,
        };
        self.count("reads beside transactions");
        self.history.read(HistoryCall::Client(number), call.process.0, view.applied_index(), ranges);
        CallProgress::Permitted
    }
}
