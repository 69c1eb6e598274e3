//! `quorate.v1.Transactions` for clients, and `quorate.v1.Participant` for other clusters.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quorate_patterns::consensus::ACCEPTORS_MIN;
use quorate_patterns::coordinator::fate_of;
use quorate_patterns::doubt::{PersonsWord, may_person_decide};
use quorate_patterns::drive::PREPARE_TIMEOUT_MS;
use quorate_patterns::participant::still_waits;
use quorate_patterns::{
    Addressed, Ballot, ClusterHistory, CoordinatorStep, Enlisted, Fate, NoVote, ParticipantState, Participation,
    Protocol, TransactionId, TransactionRecord, TransactionState,
};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::participant_server::Participant;
use quorate_proto::quorate::v1::resolve_request::Decision;
use quorate_proto::quorate::v1::transactions_server::Transactions;
use quorate_state::transaction::{PARTICIPANTS_MAX, made_ms, share_keys};
use quorate_state::{BeginTransaction, Command, Feature, Overview, TransactionAnswer, TransactionCommand, Txn};
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status};

use crate::api::etcd::kv;
use crate::api::quorate::transaction_watch::{TransactionStates, TransactionWatch};
use crate::api::request::{convert, status};
use crate::api::{Api, ForLearner};
use crate::config::settings::{REFUSED, TRANSACTIONS};
use crate::features::transactions::wire::{answer_to_wire, ballot_of, fate_to_wire, to_wire};
use crate::features::transactions::{PREPARE_TIMEOUT, REASON_CHARS_MAX, unix_ms};
use crate::replica::handle::{CallError, TransactionNews};

/// Clocks of clients may be ahead by this.
const CLOCKS_DIFFER_MS: u64 = 60_000;
const LISTED_UNLESS_TOLD: u32 = 100;
const LISTED_MAX: u32 = 10_000;

/// A UUID of version 7 begins with the time when it was made.
fn client_id(text: &str, now_ms: u64) -> Result<Option<u128>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let refused = |why: &str| Status::invalid_argument(format!("client_id: {text:?} {why}"));
    let digits: String = text.chars().filter(|letter| *letter != '-').collect();
    let id = u128::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 32);
    let id = id.filter(|id| id >> 76 & 0xf == 7).ok_or_else(|| {
        refused("is no UUID of version 7: make one with the library of your language, as it must tell its age")
    })?;
    if made_ms(id) > now_ms + CLOCKS_DIFFER_MS {
        return Err(refused("was made in the future: set the clock of the client right"));
    }
    Ok(Some(id))
}

/// What one cluster is to do, as its machine knows it.
fn share(share: pb::Share) -> Result<Txn, Status> {
    let pb::Share { participant, compare, operations } = share;
    let refused = |why: &str| Status::invalid_argument(format!("shares of {participant:?}: {why}"));
    let (txn, _) = convert::txn(TxnRequest { compare, success: operations, failure: Vec::new() })?;
    let keys = share_keys(&txn).map_err(|why| refused(&why))?;
    if keys.is_empty() { Err(refused("nothing to do: leave this participant out")) } else { Ok(txn) }
}

fn id(text: &str) -> Result<TransactionId, Status> {
    text.parse().map_err(|error| Status::invalid_argument(format!("id: {error}")))
}

fn history(history: Option<pb::ClusterHistory>, field: &str) -> Result<ClusterHistory, Status> {
    let pb::ClusterHistory { cluster_id, incarnation } =
        history.ok_or_else(|| Status::invalid_argument(format!("{field} is not given")))?;
    Ok(ClusterHistory { cluster: cluster_id, incarnation })
}

fn state(state: TransactionState) -> pb::TransactionState {
    match state {
        TransactionState::Initiated => pb::TransactionState::Initiated,
        TransactionState::Preparing => pb::TransactionState::Preparing,
        TransactionState::Prepared => pb::TransactionState::Prepared,
        TransactionState::Committing => pb::TransactionState::Committing,
        TransactionState::Committed => pb::TransactionState::Committed,
        TransactionState::Aborting => pb::TransactionState::Aborting,
        TransactionState::Aborted => pb::TransactionState::Aborted,
        TransactionState::PreCommitting => pb::TransactionState::PreCommitting,
        TransactionState::PreCommitted => pb::TransactionState::PreCommitted,
    }
}

pub(crate) fn not_known(id: TransactionId) -> Status {
    Status::not_found(format!("transaction {id} is not known here any more: every participant has ended it"))
}

pub(crate) fn told(id: TransactionId, record: TransactionRecord, now_ms: u64) -> pb::Transaction {
    let is_applying = record.decision() == Some(true) && !record.state.is_over();
    let participant = |one: Enlisted| pb::ParticipantResult {
        participant: one.name,
        revision: one.revision,
        // Written by this program.
        kvs: pb::Reads::decode(one.results).unwrap_or_default().kvs,
    };
    pb::Transaction {
        id: id.to_string(),
        state: state(record.state).into(),
        message: if is_applying { "decided, applying".to_owned() } else { record.why },
        age_ms: now_ms.saturating_sub(record.began_ms),
        participants: record.participants.into_iter().map(participant).collect(),
    }
}

impl Api {
    async fn transact(&self, command: TransactionCommand) -> Result<TransactionAnswer, Status> {
        // Members of an earlier release could not read the entry.
        self.current_overview().await?.require(Feature::Transactions).map_err(status::of_state)?;
        match self.propose(&Command::Transaction(command)).await? {
            quorate_state::Response::Transaction { answer, .. } => Ok(answer),
            _ => Err(kv::mismatch()),
        }
    }

    /// Whether new transactions are taken.
    async fn check_open(&self) -> Result<(), Status> {
        why_refused(&*self.current_overview().await?).map_or(Ok(()), |why| Err(Status::unavailable(why)))
    }

    pub(crate) fn coordinated(&self, number: u64) -> TransactionId {
        TransactionId { coordinator: self.transactions().own(), number }
    }

    /// The id of a transaction that this cluster coordinates.
    fn own_id(&self, text: &str) -> Result<TransactionId, Status> {
        let id = id(text)?;
        if id.coordinator == self.transactions().own() {
            return Ok(id);
        }
        let coordinator = id.coordinator;
        Err(Status::not_found(format!("transaction {id} has another coordinator: ask cluster {coordinator}")))
    }

    /// Each participant by its name, and which cluster that is now.
    async fn enlist(&self, shares: Vec<pb::Share>) -> Result<Vec<Enlisted>, Status> {
        if shares.is_empty() || shares.len() > PARTICIPANTS_MAX {
            let count = shares.len();
            return Err(Status::invalid_argument(format!(
                "shares: {count} are given: name 1 to {PARTICIPANTS_MAX} participants"
            )));
        }
        let (mut enlisted, mut clusters) = (Vec::with_capacity(shares.len()), BTreeSet::new());
        for one in shares {
            share(one.clone())?.validate(self.options().limits).map_err(|error| {
                let refused = status::of_state(error);
                Status::new(refused.code(), format!("shares of {:?}: {}", one.participant, refused.message()))
            })?;
            let (name, operations) = (one.participant.clone(), Bytes::from(one.encode_to_vec()));
            let history = self.transactions().links.history(&name).await?;
            if !clusters.insert(history.cluster) {
                return Err(Status::invalid_argument(format!(
                    "shares: {name:?} is a cluster that another share names too: put all that one cluster does into one share"
                )));
            }
            enlisted.push(Enlisted { name, history, operations, ..Enlisted::default() });
        }
        Ok(enlisted)
    }

    /// The transaction that the client has begun before under the same id.
    async fn begun(&self, client_id: Option<u128>, request_hash: u64) -> Result<Option<u64>, Status> {
        let Some(client_id) = client_id else { return Ok(None) };
        let overview = self.handle().linearizable_overview().await.map_err(status::of_call)?;
        overview.catalog().begun(client_id, request_hash).map_err(status::of_state)
    }

    async fn tell_outcome(&self, number: u64) -> Result<Response<pb::Transaction>, Status> {
        let record = self.outcome(number).await?;
        if record.decision() == Some(false) {
            // A participant may be another cluster by now, or was restored. The leader has heard that, and this member may have not.
            record.participants.iter().for_each(|one| self.transactions().links.forget_history(&one.name));
        }
        Ok(Response::new(told(self.coordinated(number), record, unix_ms())))
    }

    /// The record once it is over, or decided when the time is up. An abort is told as soon as it is decided.
    async fn outcome(&self, number: u64) -> Result<TransactionRecord, Status> {
        let mut news = self.handle().transaction_news();
        let deadline = Instant::now() + PREPARE_TIMEOUT + self.handle().request_timeout();
        loop {
            let record = self.handle().overview().catalog().transaction(number).map(|(record, _)| record);
            let decision = record.as_ref().and_then(TransactionRecord::decision);
            if let Some(record) = record
                && (record.state.is_over() || record.decision() == Some(false))
            {
                return Ok(record);
            }
            loop {
                match timeout_at(deadline, news.recv()).await {
                    Ok(Ok(TransactionNews::Changed { number: other, .. })) if other != number => {}
                    Ok(_) => break,
                    Err(_) if decision.is_some() => {
                        let record = self.handle().overview().catalog().transaction(number).map(|(record, _)| record);
                        return record.ok_or_else(|| status::of_call(CallError::Unknown));
                    }
                    Err(_) => {
                        return Err(Status::unavailable(format!(
                            "etcdserver: transaction {} is not decided yet, and goes on: ask for it by Get",
                            self.coordinated(number)
                        )));
                    }
                }
            }
        }
    }
}

fn protocol(request: &pb::ExecuteRequest) -> Result<Protocol, Status> {
    let count = request.shares.len();
    match pb::Protocol::try_from(request.protocol) {
        Ok(pb::Protocol::TwoPhase) => Ok(Protocol::TwoPhase),
        Ok(pb::Protocol::ThreePhase) if count >= ACCEPTORS_MIN => Ok(Protocol::ThreePhase),
        Ok(pb::Protocol::ThreePhase) => Err(Status::invalid_argument(format!(
            "protocol: THREE_PHASE needs at least {ACCEPTORS_MIN} participants, as a majority of them decides, and {count} are \
             given: use TWO_PHASE"
        ))),
        Err(_) => Err(Status::invalid_argument(format!("protocol: {} is not known", request.protocol))),
    }
}

impl Api {
    /// Ends what was prepared here, by the coordinator's word. Where it cannot know, a person's word counts.
    async fn resolve_doubt(
        &self,
        id: TransactionId,
        request: &pb::ResolveRequest,
    ) -> Result<Response<pb::Transaction>, Status> {
        let decision = request.decision();
        let overview = self.handle().linearizable_overview().await.map_err(status::of_call)?;
        let noted = overview.catalog().participation(id).filter(|noted| noted.state == ParticipantState::Prepared);
        let prepared = noted.ok_or_else(|| {
            Status::not_found(format!(
                "transaction {id} is not in doubt here, and cluster {} coordinates it",
                id.coordinator
            ))
        })?;
        let coordinator_is_gone = request.coordinator_is_gone;
        let fate =
            if coordinator_is_gone { Fate::Unknowable } else { self.transactions().fate(id, prepared.history).await? };
        let persons = match decision {
            Decision::AsDecided => None,
            Decision::Commit => Some(true),
            Decision::Abort => Some(false),
        };
        let refused = |why: &str| Err(Status::failed_precondition(format!("transaction {id} {why}")));
        let commits = match (fate, persons) {
            (Fate::Commit, None | Some(true)) => true,
            (Fate::Abort, None | Some(false)) => false,
            (Fate::Commit | Fate::Abort, Some(_)) => return refused("was decided otherwise: leave decision out"),
            // With three phases it never will be, if most of those who decide are gone.
            (Fate::Undecided, Some(commits)) if prepared.acceptor.is_some() => {
                self.check_persons_word(id, &prepared, request, commits).await?
            }
            (Fate::Undecided, _) => return refused("is not decided yet: it is waited for"),
            (Fate::Unknowable, None) => {
                return refused(
                    "is in doubt: a cluster was restored or is gone, so nobody knows what was decided: compare the clusters and give \
                     decision",
                );
            }
            (Fate::Unknowable, Some(commits)) => self.check_persons_word(id, &prepared, request, commits).await?,
        };
        // As the history that prepared it would have done.
        let message = Addressed { id, to: prepared.history, own: prepared.history };
        tracing::warn!(%id, commits, ?decision, "a person ends a transaction in doubt");
        let command = if commits { TransactionCommand::Commit(message) } else { TransactionCommand::Abort(message) };
        let TransactionAnswer::Ended(ended) = self.transact(command).await? else { return Err(kv::mismatch()) };
        ended.map_err(|why| Status::failed_precondition(why.to_string()))?;
        let state = if commits { pb::TransactionState::Committed } else { pb::TransactionState::Aborted };
        Ok(Response::new(pb::Transaction { id: id.to_string(), state: state.into(), ..Default::default() }))
    }

    /// Gives back the decision, if it can count.
    async fn check_persons_word(
        &self,
        id: TransactionId,
        prepared: &Participation,
        request: &pb::ResolveRequest,
        commits: bool,
    ) -> Result<bool, Status> {
        let links = &self.transactions().links;
        let known = links.names();
        if let Some(unknown) = request.gone.iter().find(|name| !known.contains(name)) {
            return Err(Status::invalid_argument(format!(
                "gone: no setting participant/{unknown} is there: give names of {}",
                known.join(", ")
            )));
        }
        let word = PersonsWord { commits, coordinator_is_gone: request.coordinator_is_gone };
        let named = links.ask_all(&request.gone).await;
        may_person_decide(id, prepared, self.transactions().own(), word, &named)
            .map_err(|why| Status::failed_precondition(why.to_string()))?;
        Ok(commits)
    }

    /// Why this cluster takes no part in a transaction that it does not know yet.
    async fn why_no_part(&self, overview: &Overview, acceptors: &[ClusterHistory]) -> Option<String> {
        if let Some(why) = why_refused(overview) {
            return Some(why.to_owned());
        }
        // Without the coordinator the participants decide together. Who cannot reach the others would hold its locks for ever.
        let own = self.transactions().own().cluster;
        for ClusterHistory { cluster, .. } in acceptors {
            if *cluster != own && self.transactions().links.name_of(*cluster).await.is_none() {
                return Some(format!(
                    "this cluster does not reach cluster {cluster:x}, with which it would have to decide: let all participants of \
                     THREE_PHASE name each other, in spec.transactions.participants or by settings participant/<name>"
                ));
            }
        }
        None
    }
}

fn waiting_for<T>(vote: &Result<T, NoVote>) -> Option<pb::Waiting> {
    match vote {
        Err(NoVote::Waiting { holder, .. }) => {
            Some(pb::Waiting { id: holder.id.to_string(), began_ms: holder.began_ms })
        }
        Err(NoVote::Locked { .. } | NoVote::OtherHistory { .. } | NoVote::Ended | NoVote::Refused(_)) | Ok(_) => None,
    }
}

/// The coordinator ends a transaction by the votes alone. A person can only keep it from being decided.
fn check_at_coordinator(request: &pb::ResolveRequest) -> Result<(), Status> {
    let refused = |why: &str| Err(Status::failed_precondition(format!("transaction {}: {why}", request.id)));
    if request.coordinator_is_gone {
        return refused("coordinator_is_gone: this cluster coordinates it: leave that out");
    }
    match request.decision() {
        Decision::AsDecided | Decision::Abort => Ok(()),
        Decision::Commit => refused(
            "decision: this cluster coordinates it, and commits it by itself once all have voted for that: leave COMMIT out, or ask a \
             participant in doubt",
        ),
    }
}

fn hash_of(shares: &[pb::Share]) -> u64 {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for one in shares.iter().map(Message::encode_to_vec) {
        context.update(&(one.len() as u64).to_le_bytes());
        context.update(&one);
    }
    context.finish().as_ref()[..8].iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

/// Why no new transactions are taken.
fn why_refused(overview: &Overview) -> Option<&'static str> {
    (overview.catalog().setting(TRANSACTIONS) == Some(REFUSED))
        .then_some("this cluster is being stopped, and takes part in no new transactions: try again once it runs again")
}

#[tonic::async_trait]
impl Transactions for Api {
    async fn execute(&self, request: Request<pb::ExecuteRequest>) -> Result<Response<pb::Transaction>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        self.check_size(request.get_ref())?;
        let protocol = protocol(request.get_ref())?;
        let pb::ExecuteRequest { client_id: given, shares, protocol: _, lock_wait_ms } = request.into_inner();
        if lock_wait_ms >= PREPARE_TIMEOUT_MS {
            return Err(Status::invalid_argument(format!(
                "lock_wait_ms: {lock_wait_ms} is too long, as a transaction without all votes is aborted after {PREPARE_TIMEOUT_MS} \
                 ms: give less"
            )));
        }
        let now_ms = unix_ms();
        let client_id = client_id(&given, now_ms)?;
        let request_hash = hash_of(&shares);
        // What became of it is told even if its participants are gone by now, or if nothing new is taken.
        if let Some(number) = self.begun(client_id, request_hash).await? {
            return self.tell_outcome(number).await;
        }
        self.check_open().await?;
        let participants = self.enlist(shares).await?;
        let begin = BeginTransaction { client_id, request_hash, now_ms, lock_wait_ms, protocol, participants };
        let TransactionAnswer::Begun { number } = self.transact(TransactionCommand::Begin(begin)).await? else {
            return Err(kv::mismatch());
        };
        self.tell_outcome(number).await
    }

    async fn get(&self, request: Request<pb::GetTransactionRequest>) -> Result<Response<pb::Transaction>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let id = self.own_id(&request.get_ref().id)?;
        let overview = self.handle().linearizable_overview().await.map_err(status::of_call)?;
        let (record, _) = overview.catalog().transaction(id.number).ok_or_else(|| not_known(id))?;
        Ok(Response::new(told(id, record, unix_ms())))
    }

    async fn list(
        &self,
        request: Request<pb::ListTransactionsRequest>,
    ) -> Result<Response<pb::ListTransactionsResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let pb::ListTransactionsRequest { over, limit } = request.into_inner();
        let limit = if limit == 0 { LISTED_UNLESS_TOLD } else { limit.min(LISTED_MAX) } as usize;
        let overview = self.handle().linearizable_overview().await.map_err(status::of_call)?;
        let now_ms = unix_ms();
        let mut listed: Vec<_> = overview.catalog().transactions(false, 0).take(limit).collect();
        if over {
            let all = overview.catalog().transactions(true, 0).count();
            listed.extend(overview.catalog().transactions(true, 0).skip(all.saturating_sub(limit)));
        }
        let in_doubt = overview.catalog().in_doubt(TransactionId::default()).take(limit).map(|(id, prepared)| {
            pb::InDoubt { id: id.to_string(), age_ms: now_ms.saturating_sub(prepared.since_ms), keys: prepared.keys }
        });
        Ok(Response::new(pb::ListTransactionsResponse {
            in_doubt: in_doubt.collect(),
            coordinated: listed
                .into_iter()
                .map(|(number, record)| told(self.coordinated(number), record, now_ms))
                .collect(),
        }))
    }

    type WatchStream = TransactionStates;

    async fn watch(
        &self,
        request: Request<pb::WatchTransactionsRequest>,
    ) -> Result<Response<TransactionStates>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let id = &request.get_ref().id;
        let wanted = if id.is_empty() { None } else { Some(self.own_id(id)?.number) };
        Ok(Response::new(TransactionWatch::begin(self, wanted).await?))
    }

    async fn resolve(&self, request: Request<pb::ResolveRequest>) -> Result<Response<pb::Transaction>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let id = id(&request.get_ref().id)?;
        if id.coordinator != self.transactions().own() {
            return self.resolve_doubt(id, request.get_ref()).await;
        }
        check_at_coordinator(request.get_ref())?;
        let step = CoordinatorStep::Abort { why: "a person aborted it".to_owned() };
        let stepped = self.transact(TransactionCommand::Step { number: id.number, step }).await?;
        let TransactionAnswer::Stepped(state) = stepped else { return Err(kv::mismatch()) };
        match state.map(|state| (state, matches!(state, TransactionState::Aborting | TransactionState::Aborted))) {
            Some((_, true)) => self.get(Request::new(pb::GetTransactionRequest { id: id.to_string() })).await,
            Some((state, false)) => Err(Status::failed_precondition(format!(
                "transaction {id} is {}: all have voted to commit it, and it goes on by itself",
                state.name()
            ))),
            None => Err(Status::not_found(format!("transaction {id} is not known here"))),
        }
    }
}

#[tonic::async_trait]
impl Participant for Api {
    async fn identify(&self, request: Request<pb::IdentifyRequest>) -> Result<Response<pb::ClusterHistory>, Status> {
        self.admit(request.metadata(), ForLearner::Allowed)?;
        Ok(Response::new(to_wire(self.transactions().own())))
    }

    async fn prepare(&self, request: Request<pb::PrepareRequest>) -> Result<Response<pb::PrepareResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let pb::PrepareRequest { id: text, to, share: asked, acceptors, began_ms, waits } = request.into_inner();
        let message = Addressed { id: id(&text)?, to: history(to, "to")?, own: self.transactions().own() };
        let share = share(asked.unwrap_or_default())?;
        if acceptors.len() > PARTICIPANTS_MAX {
            return Err(Status::invalid_argument(format!(
                "acceptors: {} are given, at most {PARTICIPANTS_MAX} can be",
                acceptors.len()
            )));
        }
        let acceptors: Vec<_> =
            acceptors.into_iter().map(|one| history(Some(one), "acceptors")).collect::<Result<_, _>>()?;
        // A member that cannot tell gives no vote, and another one is asked.
        let overview = self.current_overview().await?;
        if overview.catalog().participation(message.id).is_none()
            && let Some(reason) = self.why_no_part(&overview, &acceptors).await
        {
            return Ok(Response::new(pb::PrepareResponse { reason, ..Default::default() }));
        }
        let may_wait = waits && message.to == message.own;
        let no_vote_yet = if may_wait { still_waits(overview.catalog(), message.id) } else { None };
        let vote = match no_vote_yet {
            Some(no_vote_yet) => Err(no_vote_yet),
            None => {
                let now_ms = unix_ms();
                let command = TransactionCommand::Prepare { message, now_ms, began_ms, waits, share, acceptors };
                let TransactionAnswer::Voted(vote) = self.transact(command).await? else { return Err(kv::mismatch()) };
                vote
            }
        };
        let reads = vote.as_ref().map(|kvs| pb::Reads { kvs: kvs.iter().map(|one| convert::kv(one)).collect() });
        Ok(Response::new(pb::PrepareResponse {
            yes: vote.is_ok(),
            reads: reads.ok(),
            waiting_for: waiting_for(&vote),
            reason: vote.err().map_or_else(String::new, |why| why.to_string()),
        }))
    }

    async fn give_way(&self, request: Request<pb::GiveWayRequest>) -> Result<Response<pb::GiveWayResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let pb::GiveWayRequest { id: text, reason } = request.into_inner();
        let id = id(&text)?;
        if id.coordinator == self.transactions().own() {
            let why = reason.chars().take(REASON_CHARS_MAX).collect();
            let step = CoordinatorStep::Abort { why };
            self.transact(TransactionCommand::Step { number: id.number, step }).await?;
        }
        Ok(Response::new(pb::GiveWayResponse {}))
    }

    async fn agree(&self, request: Request<pb::AgreeRequest>) -> Result<Response<pb::AgreeResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let pb::AgreeRequest { id: text, to, ballot, commit } = request.into_inner();
        let message = Addressed { id: id(&text)?, to: history(to, "to")?, own: self.transactions().own() };
        let ballot = ballot.map_or(Ballot::default(), ballot_of);
        let command = match commit {
            None => TransactionCommand::Promise { message, ballot },
            Some(commits) => TransactionCommand::Accept { message, ballot, commits },
        };
        let TransactionAnswer::Acceptor(answer) = self.transact(command).await? else { return Err(kv::mismatch()) };
        let answer = answer.map_err(|why| Status::failed_precondition(why.to_string()))?;
        Ok(Response::new(answer_to_wire(answer)))
    }

    async fn decide(&self, request: Request<pb::DecideRequest>) -> Result<Response<pb::DecideResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let pb::DecideRequest { id: text, to, commit } = request.into_inner();
        let message = Addressed { id: id(&text)?, to: history(to, "to")?, own: self.transactions().own() };
        let command = if commit { TransactionCommand::Commit(message) } else { TransactionCommand::Abort(message) };
        let TransactionAnswer::Ended(ended) = self.transact(command).await? else { return Err(kv::mismatch()) };
        match ended {
            Ok(revision) => Ok(Response::new(pb::DecideResponse { revision })),
            Err(why) => {
                tracing::error!("a transaction needs a person: {why}");
                Err(Status::failed_precondition(why.to_string()))
            }
        }
    }

    /// Read linearizably: a member that is behind would take a transaction that it has not seen for one that was aborted.
    async fn fate(&self, request: Request<pb::FateRequest>) -> Result<Response<pb::FateResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let pb::FateRequest { id: text, participant } = request.into_inner();
        let (id, asker) = (id(&text)?, history(participant, "participant")?);
        self.transactions().heard_from_another_cluster();
        let own = self.transactions().own();
        if id.coordinator.cluster != own.cluster {
            // Not that it is unknowable: whoever asks has a wrong address, and the right cluster may know.
            return Err(Status::not_found(format!(
                "this is cluster {:x}, and cluster {:x} coordinates transaction {id}",
                own.cluster, id.coordinator.cluster
            )));
        }
        let overview = self.handle().linearizable_overview().await.map_err(status::of_call)?;
        let record = overview.catalog().transaction(id.number).map(|(record, _)| record);
        let fate = fate_to_wire(fate_of(id, own, asker, overview.applied_index(), record.as_ref()));
        Ok(Response::new(pb::FateResponse { fate: fate.into() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_id_tells_its_age_or_is_refused_with_a_remedy() {
        let made = 0x0190_0000_0000;
        assert_eq!(client_id("", 0).unwrap(), None);
        let id = client_id("01900000-0000-7abc-8000-000000000001", made).unwrap().unwrap();
        assert_eq!(made_ms(id), made);
        for (text, part) in [
            ("01900000-0000-4abc-8000-000000000001", "no UUID of version 7"),
            ("order 12", "no UUID of version 7"),
            ("01910000-0000-7abc-8000-000000000001", "made in the future"),
        ] {
            let refused = client_id(text, made).unwrap_err();
            assert!(refused.message().contains(part), "{refused:?}");
        }
    }
}
