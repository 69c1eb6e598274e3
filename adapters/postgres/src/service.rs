//! Implements the gRPC service `quorate.v1.Participant` by translating its requests into calls of the `ledger` module.
//!
//! The adapter normally runs its statements while the other participants vote. It waits for their
//! votes instead if the transaction has a `lock_wait_ms`, or if another transaction aborted within
//! the last second. Rows are then locked only by transactions that already hold their keys, so keys
//! and rows cannot deadlock.
//!
//! An abort releases its rows at once. If its statements are still running after 50 ms, the adapter
//! terminates their backend, even if another adapter with the same login role started them.

use std::sync::Arc;

use quorate_commit::{AbortCause, AbortKind, AbortReason, TransactionId};
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::participant_server::Participant;
use tonic::{Request, Response, Status};

use crate::error::AdapterError;
use crate::ledger::Ledger;

const NO_THREE_PHASE: &str = "the PostgreSQL adapter does not support THREE_PHASE: use TWO_PHASE";
const NO_COORDINATOR: &str = "the PostgreSQL adapter does not coordinate transactions";

type Reply<T> = Result<Response<T>, Status>;

pub struct PostgresParticipant(pub Arc<Ledger>);

impl From<AdapterError> for Status {
    fn from(error: AdapterError) -> Status {
        tracing::warn!("{error}");
        match error {
            AdapterError::Unavailable(message) => Status::unavailable(message),
            AdapterError::Rejected(why) => Status::failed_precondition(why.message),
        }
    }
}

fn transaction_id(text: &str) -> Result<TransactionId, Status> {
    text.parse().map_err(|error| Status::invalid_argument(format!("id: {error}")))
}

fn addressee(to: Option<pb::ClusterHistory>) -> Result<pb::ClusterHistory, Status> {
    to.ok_or_else(|| Status::invalid_argument("field `to` is required: set it to the response of Identify"))
}

fn no_vote(why: AbortReason) -> pb::PrepareResponse {
    let AbortCause { kind, participant, statement, sqlstate, key } = *why.cause.unwrap_or_default();
    let cause =
        pb::AbortCause { kind: kind as i32, participant, retryable: kind.is_retryable(), statement, sqlstate, key };
    pb::PrepareResponse { reason: why.message, abort_cause: Some(cause), ..Default::default() }
}

#[tonic::async_trait]
impl Participant for PostgresParticipant {
    async fn identify(&self, _: Request<pb::IdentifyRequest>) -> Reply<pb::ClusterHistory> {
        Ok(Response::new(self.0.identity().await?))
    }

    async fn prepare(&self, request: Request<pb::PrepareRequest>) -> Reply<pb::PrepareResponse> {
        let request = request.into_inner();
        let (id, to) = (transaction_id(&request.id)?, addressee(request.to)?);
        // Defer the SQL statements if the transaction may wait for locked keys, because holding row locks during that
        // wait can cause a deadlock that the coordinator cannot detect. Also defer them after a recent abort. Under
        // contention, a participating cluster aborts most transactions, and deferral keeps those transactions from
        // locking any rows.
        if request.may_defer && (request.waits || self.0.has_recent_abort()) {
            return Ok(Response::new(pb::PrepareResponse { deferred: true, ..Default::default() }));
        }
        let vote = if request.acceptors.is_empty() {
            self.0.prepare(id, to, &request).await
        } else {
            Err(AdapterError::rejected(AbortKind::InvalidShare, NO_THREE_PHASE))
        };
        Ok(Response::new(match vote {
            Ok(reads) => pb::PrepareResponse { yes: true, reads: Some(reads), ..Default::default() },
            Err(AdapterError::Rejected(why)) => no_vote(why),
            Err(error) => return Err(error.into()),
        }))
    }

    async fn decide(&self, request: Request<pb::DecideRequest>) -> Reply<pb::DecideResponse> {
        let request = request.into_inner();
        self.0.decide(transaction_id(&request.id)?, addressee(request.to)?, request.commit).await?;
        Ok(Response::new(pb::DecideResponse::default()))
    }

    async fn inspect(&self, request: Request<pb::InspectRequest>) -> Reply<pb::InspectResponse> {
        Ok(Response::new(self.0.inspect(transaction_id(&request.get_ref().id)?).await?))
    }

    async fn agree(&self, _: Request<pb::AgreeRequest>) -> Reply<pb::AgreeResponse> {
        Err(Status::unimplemented(NO_THREE_PHASE))
    }

    async fn give_way(&self, _: Request<pb::GiveWayRequest>) -> Reply<pb::GiveWayResponse> {
        Err(Status::unimplemented(NO_COORDINATOR))
    }

    async fn fate(&self, _: Request<pb::FateRequest>) -> Reply<pb::FateResponse> {
        Err(Status::not_found(NO_COORDINATOR))
    }
}
