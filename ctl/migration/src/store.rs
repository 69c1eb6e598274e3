//! The calls that a migration makes to either cluster. Every error names the cluster that caused it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_client::{Client, ClientConfig, Consistency, Reason};
pub(crate) use quorate_cutover::ClusterKind;
use quorate_cutover::etcd_full;
use quorate_follower::{FollowError, FollowReason, FollowReasonExt, ReplicaCall};
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    AuthRoleListRequest, AuthStatusRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader,
    StatusRequest, StatusResponse,
};
use quorate_proto::quorate::v1::{ReplicaSource, ReplicaStatus, ReplicaStatusRequest, replica_source};
use tonic::{Code, Status};

pub(crate) type Result<T, E = FollowError> = std::result::Result<T, E>;

/// As a key, this is the lowest possible key. As a range end, it means no upper bound.
pub(crate) const ZERO: Bytes = Bytes::from_static(b"\0");
/// The number of small calls in flight at once.
pub(crate) const CONCURRENT_CALLS: usize = 32;

/// Calls a method of a generated stub on a [`ClusterConnection`]. The call is retried after transient errors, so it
/// must be safe to repeat.
macro_rules! call {
    ($store:expr, $stub:ident::$method:ident, $request:expr) => {{
        let (store, request) = (&$store, $request);
        let attempt = |connection: quorate_client::Connection| {
            let request = Clone::clone(&request);
            async move { $stub::new(connection).max_decoding_message_size(usize::MAX).$method(request).await }
        };
        store.client.call_read(attempt).await
    }};
}
pub(crate) use call;

/// Creates errors that name the side that caused them.
pub(crate) trait SideErrors {
    fn error(self, error: &quorate_client::Error) -> FollowError;
    /// Creates a transient error, after which the call may be retried.
    fn unavailable(self, message: impl fmt::Display) -> FollowError;
}

impl SideErrors for ClusterKind {
    fn error(self, error: &quorate_client::Error) -> FollowError {
        if self == ClusterKind::Etcd && error.message().contains("database space exceeded") {
            return etcd_full().into();
        }
        let reason = match self {
            _ if error.reason() == Reason::Compacted => FollowReason::LogGap,
            ClusterKind::Etcd => FollowError::of_source(error).reason,
            ClusterKind::Quorate => FollowError::of_replica(error).reason,
        };
        let remedy = match (self, reason) {
            (ClusterKind::Etcd, FollowReason::AccessDenied) => "; use the credentials of a user with etcd's root role",
            (ClusterKind::Quorate, FollowReason::AccessDenied) => {
                "; use a user with the root role. After the copy, Quorate has etcd's users, so a certificate for Quorate must have the name \
                 of such a user as its common name. If a password has since changed in Quorate, pass the new one in --user, and keep \
                 etcd's in --source-user"
            }
            (ClusterKind::Quorate, FollowReason::Unsupported) => {
                "; --endpoints must name a Quorate cluster, and --source-endpoints must name etcd"
            }
            _ => "",
        };
        reason.error(format!("{self}: {error}{remedy}"))
    }

    fn unavailable(self, message: impl fmt::Display) -> FollowError {
        let reason =
            if self == ClusterKind::Etcd { FollowReason::SourceUnavailable } else { FollowReason::ReplicaUnavailable };
        reason.error(format!("{self}: {message}"))
    }
}

/// A connection to the etcd cluster or to the Quorate cluster.
#[derive(Clone, Debug)]
pub(crate) struct ClusterConnection {
    pub client: Client,
    pub side: ClusterKind,
    pub cluster_id: u64,
    /// The configured endpoints, for messages.
    pub name: String,
}

impl ClusterConnection {
    pub async fn etcd(config: &ClientConfig) -> Result<ClusterConnection> {
        let client =
            Box::pin(Client::connect(config.clone())).await.map_err(|error| ClusterKind::Etcd.error(&error))?;
        let mut store = ClusterConnection {
            client,
            side: ClusterKind::Etcd,
            cluster_id: 0,
            name: config.urls().unwrap_or_default().join(","),
        };
        store.cluster_id = store.member_status().await?.header.unwrap_or_default().cluster_id;
        Ok(store)
    }

    pub async fn quorate(client: Client) -> Result<ClusterConnection> {
        let mut store =
            ClusterConnection { client, side: ClusterKind::Quorate, cluster_id: 0, name: "the target".to_owned() };
        store.cluster_id = store.status().await?.cluster_id;
        Ok(store)
    }

    pub fn with_timeout(&self, timeout: Duration) -> ClusterConnection {
        ClusterConnection { client: self.client.with_timeout(timeout), ..self.clone() }
    }

    /// Converts the error of a call to this cluster.
    pub fn check<T>(&self, result: Result<T, impl Into<quorate_client::Error>>) -> Result<T> {
        result.map_err(|error| self.side.error(&error.into()))
    }

    /// Fails if the response came from a different cluster. That happens if the configured endpoint is the address that
    /// clients use, and the migration has redirected that address.
    pub fn check_header(&self, header: Option<ResponseHeader>) -> Result<ResponseHeader> {
        let header = header.unwrap_or_default();
        if header.cluster_id == self.cluster_id {
            return Ok(header);
        }
        Err(FollowReason::SourceChanged.error(format!(
            "{} now leads to cluster {:x} instead of {} cluster {:x}: name each cluster by an address of its own",
            self.name, header.cluster_id, self.side, self.cluster_id
        )))
    }

    pub async fn member_status(&self) -> Result<StatusResponse> {
        self.check(call!(self, MaintenanceClient::status, StatusRequest {}))
    }

    /// The current revision of etcd, by a linearizable read.
    pub async fn revision(&self) -> Result<i64> {
        let response = self.check(self.client.range(RangeRequest { key: ZERO, ..RangeRequest::default() }).await)?;
        Ok(self.check_header(response.header)?.revision)
    }

    /// Reads at a fixed revision. Quorate is read locally, because a replica refuses linearizable reads.
    pub async fn range_at(&self, revision: i64, request: RangeRequest) -> Result<RangeResponse> {
        let request = RangeRequest { revision, serializable: self.side == ClusterKind::Quorate, ..request };
        let result = match self.side {
            ClusterKind::Etcd => self.client.range(request).await,
            ClusterKind::Quorate => self.client.with_consistency(Consistency::Eventual).range(request).await,
        };
        match result {
            Err(error) if error.status().code() == Code::OutOfRange && error.reason() != Reason::Compacted => {
                Err(self.side.unavailable(format_args!("the member has not reached revision {revision}")))
            }
            result => {
                let response = self.check(result)?;
                self.check_header(response.header).map(|_| response)
            }
        }
    }

    /// Finds the compacted revision between `known` and `current` by binary search. etcd reports that revision directly
    /// only in a call that hashes all keys.
    pub async fn compact_revision(&self, known: i64, current: i64) -> Result<i64> {
        let (mut low, mut high) = (known.max(1), current);
        let mut probe = low;
        while low < high {
            match self.range_at(probe, RangeRequest { key: ZERO, ..RangeRequest::default() }).await {
                Ok(_) => high = probe,
                Err(error) if error.reason == FollowReason::LogGap => low = probe + 1,
                Err(error) => return Err(error),
            }
            probe = low.midpoint(high);
        }
        Ok(if low > 1 { low } else { known })
    }

    pub async fn lease_ids(&self) -> Result<BTreeSet<i64>> {
        let response = self.check(call!(self, LeaseClient::lease_leases, LeaseLeasesRequest {}))?;
        self.check_header(response.header)?;
        Ok(response.leases.into_iter().map(|lease| lease.id).collect())
    }

    /// Returns `None` if the lease has been revoked. A fenced etcd cannot revoke an expired lease, and reports a
    /// negative TTL for it.
    pub async fn lease(&self, id: i64, keys: bool) -> Result<Option<LeaseTimeToLiveResponse>> {
        let response = self.check(call!(self, LeaseClient::lease_time_to_live, LeaseTimeToLiveRequest { id, keys }))?;
        Ok((response.granted_ttl > 0).then_some(response))
    }

    /// Like [`ClusterConnection::lease`] for several leases. Revoked leases are omitted.
    pub async fn leases(&self, ids: Vec<i64>) -> Result<BTreeMap<i64, LeaseTimeToLiveResponse>> {
        let calls = stream::iter(ids).map(|id| self.lease(id, false)).buffer_unordered(CONCURRENT_CALLS);
        let found: Vec<_> = calls.try_collect().await?;
        Ok(found.into_iter().flatten().map(|lease| (lease.id, lease)).collect())
    }

    /// Grants a lease with the given ID, unless it exists.
    pub async fn grant(&self, id: i64, ttl: i64) -> Result<()> {
        match call!(self, LeaseClient::lease_grant, LeaseGrantRequest { id, ttl }) {
            Err(error) if error.status().code() == Code::FailedPrecondition && error.reason() == Reason::Other => {
                Ok(())
            }
            result => self.check(result).map(drop),
        }
    }

    /// Revokes a lease, if it exists.
    pub async fn revoke(&self, id: i64) -> Result<()> {
        match call!(self, LeaseClient::lease_revoke, LeaseRevokeRequest { id }) {
            Err(error) if error.reason() == Reason::LeaseNotFound => Ok(()),
            result => self.check(result).map(drop),
        }
    }

    /// Renews the leases that still exist. On a fenced etcd, the renewal of an expired lease times out.
    pub async fn renew(&self, ids: &[i64]) -> Result<()> {
        let attempt = |connection: quorate_client::Connection| {
            let requests: Vec<_> = ids.iter().map(|&id| LeaseKeepAliveRequest { id }).collect();
            async move {
                let count = requests.len();
                let requests = stream::iter(requests).chain(stream::pending());
                let mut responses = LeaseClient::new(connection).lease_keep_alive(requests).await?.into_inner();
                for _ in 0..count {
                    responses.message().await?.ok_or_else(|| Status::unavailable("the renewal stream ended"))?;
                }
                Ok::<_, Status>(tonic::Response::new(()))
            }
        };
        if ids.is_empty() { Ok(()) } else { self.check(self.client.call_read(attempt).await) }
    }

    /// Returns a number that increases whenever users, roles or passwords change, and whenever authentication is
    /// enabled or disabled.
    pub async fn auth_version(&self) -> Result<u64> {
        let status = self.check(call!(self, AuthClient::auth_status, AuthStatusRequest {}))?;
        // Include the enabled flag, because etcd does not raise its auth revision when it enables authentication.
        Ok(2 * status.auth_revision + u64::from(status.enabled))
    }

    pub async fn has_auth(&self) -> Result<bool> {
        Ok(self.auth_version().await? % 2 == 1)
    }

    /// Lists the roles. It requires the root role.
    pub async fn roles(&self) -> Result<Vec<String>> {
        Ok(self.check(call!(self, AuthClient::role_list, AuthRoleListRequest {}))?.roles)
    }

    /// Calls the Replica service of the Quorate cluster, and returns the status after the call.
    pub async fn send(&self, call: ReplicaCall) -> Result<ReplicaStatus> {
        self.check(call.status_after(&self.client).await)
    }

    pub async fn status(&self) -> Result<ReplicaStatus> {
        self.send(ReplicaCall::Status(ReplicaStatusRequest::default())).await
    }

    /// The status of the Quorate cluster, and the granted TTL of each of its leases at the same moment.
    pub async fn status_with_leases(&self) -> Result<(ReplicaStatus, BTreeMap<i64, i64>)> {
        let call = ReplicaCall::Status(ReplicaStatusRequest { with_leases: true });
        let response = self.check(call.send(&self.client).await)?;
        Ok((response.status.unwrap_or_default(), response.leases.into_iter().collect()))
    }

    /// The identity of this etcd cluster in the calls of the Replica service.
    pub fn as_source(&self) -> ReplicaSource {
        ReplicaSource {
            kind: replica_source::Kind::Etcd.into(),
            cluster_id: self.cluster_id,
            ..ReplicaSource::default()
        }
    }
}

/// Both clusters of a migration.
#[derive(Clone, Debug)]
pub(crate) struct Clusters {
    pub etcd: ClusterConnection,
    pub quorate: ClusterConnection,
}
