//! Calls to a cluster's `Replica` service.

use std::time::Duration;

use quorate_client::{Client, ClientConfig, Connection, Error, Outcome, Result};
use quorate_proto::quorate::v1::replica_client::ReplicaClient;
use quorate_proto::quorate::v1::replica_source::Kind;
use quorate_proto::quorate::v1::{
    LogHistory, ReplicaApplyRequest, ReplicaDeclineRequest, ReplicaDemoteRequest, ReplicaFollowRequest,
    ReplicaPromoteRequest, ReplicaResponse, ReplicaResumeRequest, ReplicaSeedRequest, ReplicaSource, ReplicaStatus,
    ReplicaStatusRequest,
};
use tonic::{Response, Status};

/// The time limit for one call by a follower, including retries. It is short, so that the follower reports an outage
/// promptly.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub enum ReplicaCall {
    Status(ReplicaStatusRequest),
    Follow(ReplicaFollowRequest),
    Seed(ReplicaSeedRequest),
    Apply(ReplicaApplyRequest),
    Demote(ReplicaDemoteRequest),
    Promote(ReplicaPromoteRequest),
    Decline(ReplicaDeclineRequest),
    Resume(ReplicaResumeRequest),
}

/// A refusal that only the `Replica` service returns. The call has changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    /// The cluster has not yet learned of the other cluster's demotion or promotion.
    Behind,
    TransactionsOpen,
    /// The cluster's role or data does not permit the call.
    State,
}

impl Refusal {
    pub fn of(error: &Error) -> Option<Refusal> {
        match error.status().metadata().get("quorate-reason")?.to_str().ok()? {
            "REPLICA_BEHIND" => Some(Refusal::Behind),
            "TRANSACTIONS_OPEN" => Some(Refusal::TransactionsOpen),
            "REPLICA_STATE" => Some(Refusal::State),
            _ => None,
        }
    }
}

impl ReplicaCall {
    /// Retries the call until the client's timeout. The error has [`Outcome::Unknown`] if an attempt may have taken
    /// effect.
    pub async fn send(&self, client: &Client) -> Result<ReplicaResponse> {
        let attempt = |connection| self.clone().attempt(connection);
        if matches!(self, ReplicaCall::Status(_)) {
            return Box::pin(client.call_read(attempt)).await;
        }
        match Box::pin(client.call_write(attempt)).await {
            // Retry a call whose outcome is unknown. Every call is idempotent, so the response to the retry determines
            // the outcome.
            Err(first) if first.outcome() == Outcome::Unknown => {
                let repeated = Box::pin(client.call_read(attempt)).await;
                repeated.map_err(|second| if Refusal::of(&second).is_some() { second } else { first })
            }
            result => result,
        }
    }

    /// Like [`ReplicaCall::send`], but returns only the cluster's status after the call.
    pub async fn status_after(&self, client: &Client) -> Result<ReplicaStatus> {
        Ok(self.send(client).await?.status.unwrap_or_default())
    }

    async fn attempt(self, connection: Connection) -> Result<Response<ReplicaResponse>, Status> {
        let mut stub = ReplicaClient::new(connection).max_decoding_message_size(usize::MAX);
        match self {
            ReplicaCall::Status(request) => stub.status(request).await,
            ReplicaCall::Follow(request) => stub.follow(request).await,
            ReplicaCall::Seed(request) => stub.seed(request).await,
            ReplicaCall::Apply(request) => stub.apply(request).await,
            ReplicaCall::Demote(request) => stub.demote(request).await,
            ReplicaCall::Promote(request) => stub.promote(request).await,
            ReplicaCall::Decline(request) => stub.decline(request).await,
            ReplicaCall::Resume(request) => stub.resume(request).await,
        }
    }
}

pub async fn replica_status(client: &Client) -> Result<ReplicaStatus> {
    ReplicaCall::Status(ReplicaStatusRequest::default()).status_after(client).await
}

pub(crate) async fn connect(config: &ClientConfig) -> Result<Client> {
    Ok(Box::pin(Client::connect(config.clone())).await?.with_timeout(FOLLOWER_TIMEOUT))
}

/// Returns the source identity that replicas record when they follow the cluster with this status.
pub(crate) fn identity(status: &ReplicaStatus) -> ReplicaSource {
    let LogHistory { cluster_id, incarnation, dataset_id } = status.history.unwrap_or_default();
    ReplicaSource { kind: Kind::Quorate.into(), cluster_id, incarnation, dataset_id }
}
