//! `Transactions.Execute`: begins a transaction and waits for its outcome.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quorate_commit::drive::PREPARE_TIMEOUT_MS;
use quorate_commit::{ClusterHistory, Enlisted, TransactionId, TransactionRecord};
use quorate_proto::quorate::v1 as pb;
use quorate_state::transaction::PARTICIPANTS_MAX;
use quorate_state::{BeginTransaction, Overview, TransactionAnswer, TransactionCommand};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::TransactionsApi;
use super::messages::{client_id, protocol, share, summary};
use super::why_refused;
use crate::api::request::details::{self, ErrorDetails};
use crate::api::request::{Call, guards, headers, status};
use crate::engine::handle::{CallError, TransactionNotice};
use crate::features::transactions::wire::ShareCaller;
use crate::features::transactions::{PREPARE_TIMEOUT, aborts, unix_ms};
use crate::system::clock;

fn hash_of(shares: &[pb::Share]) -> u64 {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for one in shares.iter().map(Message::encode_to_vec) {
        context.update(&(one.len() as u64).to_le_bytes());
        context.update(&one);
    }
    context.finish().as_ref()[..8].iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

fn append(share: &mut pb::Share, other: pb::Share) {
    share.compare.extend(other.compare);
    share.operations.extend(other.operations);
}

/// How `Execute` reports a commit that a participant has not applied yet.
#[derive(Clone, Copy, Debug)]
struct PartialCommit {
    /// Whether the caller accepts a partly applied commit as a successful response instead of an error.
    is_allowed: bool,
    /// When to report the partly applied commit. This is shortly before the caller's deadline, so that the caller still
    /// receives the result.
    report_by: Option<Instant>,
}

impl PartialCommit {
    fn of(metadata: &MetadataMap) -> Result<PartialCommit, Status> {
        let is_allowed = match headers::text(metadata, headers::ALLOW_COMMITTING)? {
            None | Some("false") => false,
            Some("true") => true,
            Some(other) => {
                let message = format!("{}: {other:?}: use true or false", headers::ALLOW_COMMITTING);
                return Err(details::rejected(Status::invalid_argument(message)));
            }
        };
        let timeout = headers::text(metadata, headers::GRPC_TIMEOUT)?.and_then(headers::grpc_timeout);
        Ok(PartialCommit { is_allowed, report_by: timeout.map(|timeout| Instant::now() + timeout * 9 / 10) })
    }
}

fn naming(id: TransactionId, mut status: Status) -> Status {
    headers::set_text(status.metadata_mut(), details::TRANSACTION, id.to_string());
    status
}

/// The error for a commit that a participant has not applied yet. Such a commit is not reported as a success, because a
/// later write could still be ordered before it: each participant assigns the revision only when it applies the commit.
fn still_committing(id: TransactionId) -> Status {
    let message = format!(
        "etcdserver: transaction {id} is committed, but a participant has not applied it yet: do not repeat it; \
         wait until Get reports COMMITTED before a write that must follow it"
    );
    naming(id, status::unrepeatable(message).applied("COMMITTING"))
}

impl Call<TransactionsApi> {
    pub(super) async fn execute_transaction(
        &self,
        metadata: &MetadataMap,
        request: pb::ExecuteRequest,
    ) -> Result<pb::Transaction, Status> {
        let partial = protocol(&request).and_then(|_| PartialCommit::of(metadata))?;
        let pb::ExecuteRequest { client_id: given, shares, protocol: requested, lock_wait_ms } = request;
        if lock_wait_ms >= PREPARE_TIMEOUT_MS {
            return Err(Status::invalid_argument(format!(
                "lock_wait_ms: {lock_wait_ms} is too long, as a transaction without all votes is aborted after {PREPARE_TIMEOUT_MS} \
                 ms: give less"
            )));
        }
        let now_ms = unix_ms();
        let client_id = client_id(&given, now_ms)?;
        let request_hash = hash_of(&shares);
        let overview =
            if client_id.is_some() { self.latest_overview().await? } else { self.current_overview().await? };
        let caller = self.authorize_shares(&shares).await?;
        let incarnation = overview.catalog().incarnation();
        let fences = guards::guard(self.handle(), metadata).await?.unwrap_or_default().fences;
        // A retry of a transaction that has already begun gets its outcome, even if the participants are gone or new
        // transactions are refused.
        if let Some(client_id) = client_id
            && let Some(number) = overview.catalog().begun(client_id, request_hash).map_err(status::of_state)?
        {
            return self.report_outcome(&overview, number, partial).await;
        }
        if let Some(why) = why_refused(&overview) {
            return Err(details::rejected(Status::unavailable(why)));
        }
        // Merging operations for the same participant can leave too few participants for three-phase commit, so check
        // the protocol again.
        let merged = pb::ExecuteRequest {
            shares: self.name_own_share(shares).await?,
            protocol: requested,
            ..Default::default()
        };
        let (protocol, participants) = (protocol(&merged)?, self.enlist(merged.shares, &caller).await?);
        let begin = BeginTransaction { client_id, request_hash, now_ms, lock_wait_ms, protocol, participants };
        let command = if fences.is_empty() {
            TransactionCommand::Begin(begin)
        } else {
            TransactionCommand::BeginFenced { begin, fences, incarnation }
        };
        let TransactionAnswer::Begun { number } = self.transact(command).await? else { return Err(status::mismatch()) };
        if self.handle().incarnation() != incarnation {
            return Err(Status::unavailable(
                "etcdserver: the cluster was restored while the transaction was starting, so its outcome is unknown: use the List call to find the transaction",
            ));
        }
        self.report_outcome(&overview, number, partial).await
    }

    /// A share holds one participant's operations. This assigns each share without a participant name to this cluster,
    /// so that clients need not know the cluster's name. If another share names this cluster, the unnamed operations
    /// are appended to that share.
    async fn name_own_share(&self, mut shares: Vec<pb::Share>) -> Result<Vec<pb::Share>, Status> {
        let unnamed = shares.extract_if(.., |one| one.participant.is_empty()).reduce(|mut own, next| {
            append(&mut own, next);
            own
        });
        let Some(mut own) = unnamed else { return Ok(shares) };
        let (links, cluster) = (&self.transactions.links, self.transactions.cluster());
        for one in &mut shares {
            if self.identify_participant(&one.participant).await?.cluster == cluster {
                append(one, own);
                return Ok(shares);
            }
        }
        own.participant = links.name_of(cluster).await.ok_or_else(|| {
            details::rejected(Status::failed_precondition(
                "shares: a share without a participant name, which an idempotency key adds, is for the coordinating cluster, but \
                 no reachable participant is this cluster: set participant/NAME to its own client URLs",
            ))
        })?;
        shares.push(own);
        Ok(shares)
    }

    /// Returns the current identity of a participant, and records the wait for it.
    async fn identify_participant(&self, name: &str) -> Result<ClusterHistory, Status> {
        let began = clock::now();
        let history = self.transactions.links.history(name).await;
        self.requester.note_identify_wait(name, began);
        history.map_err(details::rejected)
    }

    /// Validates each participant's operations, and resolves each participant name to its current cluster.
    async fn enlist(&self, shares: Vec<pb::Share>, caller: &ShareCaller) -> Result<Vec<Enlisted>, Status> {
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
            let operations = Bytes::from([one.encode_to_vec(), caller.encode_to_vec()].concat());
            let name = one.participant;
            let history = self.identify_participant(&name).await?;
            if !clusters.insert(history.cluster) {
                return Err(Status::invalid_argument(format!(
                    "shares: {name:?} is a cluster that another share names too: put all operations for one cluster into one element of `shares`"
                )));
            }
            enlisted.push(Enlisted { name, history, operations, ..Enlisted::default() });
        }
        Ok(enlisted)
    }

    /// Waits for the outcome of the transaction `number`, and builds the response. `overview` must be from the same
    /// cluster incarnation as `number`.
    async fn report_outcome(
        &self,
        overview: &Overview,
        number: u64,
        partial: PartialCommit,
    ) -> Result<pb::Transaction, Status> {
        let id = overview.catalog().transaction_id(self.transactions.cluster(), number);
        self.note(|record| record.transaction = Some(id.to_string()));
        self.requester.note_transaction_wait(number);
        let record = self.outcome(id, partial.report_by).await?;
        if record.decision() == Some(false)
            && record.cause.as_ref().is_none_or(|cause| aborts::may_follow_a_restore(cause.kind))
        {
            // Discard the cached identities of the participants. The abort may mean that a participant was replaced or
            // restored, and only the leader may have noticed that so far.
            record.participants.iter().for_each(|one| self.transactions.links.forget_history(&one.name));
        }
        if record.decision() == Some(true) && !record.state.is_over() && !partial.is_allowed {
            return Err(still_committing(id));
        }
        Ok(summary(overview.catalog(), id, &record))
    }

    /// Waits for the outcome. An abort is returned as soon as it is decided. A commit is returned once all participants
    /// have applied it, or at `report_by` if that comes first.
    async fn outcome(&self, id: TransactionId, report_by: Option<Instant>) -> Result<TransactionRecord, Status> {
        let mut notices = self.handle().transaction_notices();
        let limit = Instant::now() + PREPARE_TIMEOUT + self.handle().request_timeout();
        loop {
            let record = self.record(&self.handle().overview(), id).map_err(|_| status::of_call(CallError::Unknown))?;
            let deadline = report_by.filter(|_| record.decision().is_some()).map_or(limit, |by| by.min(limit));
            match (record.decision(), Instant::now() >= deadline) {
                (Some(commits), is_late) if !commits || is_late || record.state.is_over() => return Ok(record),
                (None, true) => {
                    let message = format!("etcdserver: transaction {id} is not decided yet: call Get for its outcome");
                    return Err(naming(id, Status::unavailable(message).outcome_unknown("UNAVAILABLE")));
                }
                _ => {}
            }
            while let Ok(Ok(TransactionNotice::Changed { number, .. })) = timeout_at(deadline, notices.recv()).await {
                if number == id.number {
                    break;
                }
            }
        }
    }
}
