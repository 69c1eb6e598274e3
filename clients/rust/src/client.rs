//! The client and the options of its calls.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::HeaderValue;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::service::{Interceptor, InterceptorLayer};
use tonic::{Response, Status};

use crate::connection::UnaryCall;
use crate::fence::{Fences, Fencing};
use crate::idempotency::MarkerLeases;
use crate::request_ids::RequestIds;
use crate::retry::CallKind;
use crate::session::SeenTokens;
use crate::{
    ClientConfig, Connection, Consistency, Error, IdempotencyKey, Outcome, Reason, Result, SessionToken, locked,
};

pub(crate) const SESSION: &str = "quorate-session";
pub(crate) const FENCE: &str = "quorate-fence";

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest timeout that the `grpc-timeout` header can express in seconds.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(99_999_999);

/// A client of one cluster. Clones, including those made by the `with_` methods, share the connection and the session.
///
/// In the [scope of a lock](crate::Lock::run) and under `quoratectl lock`, its writes carry the lock's fence. A clone
/// that is made in a scope keeps that fence.
///
/// Calls are retried until their timeout. If the future of a write is dropped, the write may still be applied.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) connection: Connection,
    pub(crate) request_ids: Arc<RequestIds>,
    pub(crate) marker_leases: Arc<MarkerLeases>,
    pub(crate) session: Arc<Mutex<SeenTokens>>,
    pub(crate) timeout: Duration,
    pub(crate) consistency: Option<Consistency>,
    pub(crate) replication: Replication,
    pub(crate) fencing: Fencing,
    pub(crate) request_id: Option<String>,
    pub(crate) idempotency_key: Option<IdempotencyKey>,
}

/// Overrides the cluster's synchronous replication settings. Unset fields keep the cluster's value.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Replication {
    /// For example `ALL` or `ANY 2 (a, b, c)`.
    pub policy: Option<String>,
    pub timeout: Option<Duration>,
    pub on_timeout: Option<OnTimeout>,
}

/// The handling of a write that does not satisfy its replication policy in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnTimeout {
    /// The write stays committed, and fails with [`Reason::NotReplicated`].
    Report,
    /// The write is discarded, and fails with [`Reason::RolledBack`].
    Rollback,
}

impl From<&str> for Replication {
    fn from(policy: &str) -> Replication {
        Replication { policy: Some(policy.to_owned()), ..Replication::default() }
    }
}

impl From<Connection> for Client {
    fn from(connection: Connection) -> Client {
        Client {
            connection,
            request_ids: Arc::default(),
            marker_leases: Arc::default(),
            session: Arc::default(),
            timeout: DEFAULT_TIMEOUT,
            consistency: None,
            replication: Replication::default(),
            fencing: Fencing::from_env(),
            request_id: None,
            idempotency_key: None,
        }
    }
}

impl Client {
    /// Connects and logs in. If no endpoint responds, the error gives the cause for each endpoint.
    pub async fn connect(config: ClientConfig) -> Result<Client> {
        Connection::open(config).await.map(Client::from)
    }

    /// Connects with the settings of [`ClientConfig::from_env`]. If `quoratectl lock` started this process, connects to
    /// that command's cluster unless the process configures its own.
    pub async fn from_env() -> Result<Client> {
        Client::connect(ClientConfig::inherited(crate::config::variable)).await
    }

    /// Returns the underlying connection, for use with generated gRPC stubs.
    pub fn connection(&self) -> Connection {
        self.connection.clone()
    }

    /// Sets the time limit for each call, including its retries. The default is 30 seconds. The limit does not apply to
    /// waiting for a lock or an event.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { timeout: timeout.min(MAX_TIMEOUT), ..self.clone() }
    }

    #[must_use]
    pub fn with_consistency(&self, level: Consistency) -> Client {
        Client { consistency: Some(level), ..self.clone() }
    }

    #[must_use]
    pub fn with_replication(&self, replication: impl Into<Replication>) -> Client {
        Client { replication: replication.into(), ..self.clone() }
    }

    /// Makes writes conditional on a lock that another process holds, in addition to the locks that already apply.
    /// `fence` is the result of [`Lock::fence`](crate::Lock::fence), or several of them separated by commas.
    #[must_use]
    pub fn with_fence(&self, fence: impl Into<String>) -> Client {
        let mut client = self.clone();
        client.fencing.own.extend(&Fences::parse(&fence.into()));
        client
    }

    /// Makes writes independent of any lock, also of the locks of the scopes in which the result is used later.
    #[must_use]
    pub fn without_fence(&self) -> Client {
        Client { fencing: Fencing::NONE, ..self.clone() }
    }

    /// Makes one put, delete, `txn`, `execute` or update take effect at most once, across processes and restarts. Until
    /// the [retention](IdempotencyKey::retention) has passed, a repeated call fails with [`Reason::AlreadyApplied`],
    /// and a call that writes other keys fails with [`Reason::InvalidArgument`].
    ///
    /// If a call writes nothing, for example because a condition is false, the idempotency key can be used again.
    #[must_use]
    pub fn with_idempotency_key(&self, key: impl Into<IdempotencyKey>) -> Client {
        Client { idempotency_key: Some(key.into()), ..self.clone() }
    }

    /// Passes each attempt of each call through a tonic interceptor, which can add metadata or reject the call.
    #[must_use]
    pub fn with_interceptor(&self, interceptor: impl Interceptor + Clone + Send + Sync + 'static) -> Client {
        self.with_connection(self.connection.layer(InterceptorLayer::new(interceptor)))
    }

    /// Sends calls through `connection`, which must lead to the same cluster. It can be the result of
    /// [`Connection::layer`], for example.
    #[must_use]
    pub fn with_connection(&self, connection: Connection) -> Client {
        Client { connection, ..self.clone() }
    }

    /// Returns a client for the library's internal calls. Its reads are linearizable, and its writes use none of the
    /// caller's options.
    pub(crate) fn plain(&self) -> Client {
        let replication = Replication::default();
        Client { consistency: None, replication, request_id: None, idempotency_key: None, ..self.without_fence() }
    }

    /// Uses `id` instead of an automatic request ID, so that another process can retry the same write. `id` has the
    /// form `LEASE.NUMBER`.
    #[must_use]
    pub fn with_request_id(&self, id: impl Into<String>) -> Client {
        Client { request_id: Some(id.into()), ..self.clone() }
    }

    /// Returns a token that covers everything that this client has read or written. After [`Client::advance_session`]
    /// with a token of another cluster, it returns that token until the next read or write has succeeded.
    pub fn session_token(&self) -> Option<SessionToken> {
        locked(&self.session).first()
    }

    /// Makes later reads include everything that `token` covers.
    pub fn advance_session(&self, token: SessionToken) {
        locked(&self.session).adopt(token);
    }

    /// Revokes the idle leases that the client uses for request IDs. Without this call, the leases expire a minute
    /// after the process exits.
    pub async fn close(self) {
        self.request_ids.close().await;
    }

    /// Runs a read-only call of a generated stub with this client's retries and timeout.
    pub async fn call_read<T, F>(&self, call: impl Fn(Connection) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_stub(CallKind::Read, call).await
    }

    /// Runs a write call of a generated stub. Unlike [`Client::call_read`], this retries an attempt only if it was
    /// certainly not applied. No lock fence is sent.
    pub async fn call_write<T, F>(&self, call: impl Fn(Connection) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_stub(CallKind::Unrepeatable, call).await
    }

    async fn call_stub<T, F>(&self, kind: CallKind, call: impl Fn(Connection) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let attempt = || async { Ok(call(self.connection()).await?.into_inner()) };
        self.connection.retry(kind, self.deadline(), attempt).await
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    pub(crate) fn write_headers(&self, fences: &Fences) -> Result<MetadataMap> {
        let Replication { policy, timeout, on_timeout } = &self.replication;
        let on_timeout = on_timeout.map(|action| if action == OnTimeout::Report { "report" } else { "rollback" });
        headers([
            (FENCE, fences.header()),
            ("quorate-ack", policy.clone()),
            ("quorate-ack-timeout", timeout.map(|timeout| format!("{}ms", timeout.as_millis()))),
            ("quorate-on-timeout", on_timeout.map(str::to_owned)),
            (crate::request_ids::HEADER, self.request_id.clone()),
        ])
    }

    /// Makes a call that only the primary serves, so that its response includes everything that the client has seen.
    pub(crate) async fn call<Q, R>(
        &self,
        kind: CallKind,
        path: &'static str,
        request: &Q,
        headers: &MetadataMap,
        deadline: Instant,
    ) -> Result<Response<R>>
    where
        Q: prost::Message,
        R: prost::Message + Default,
    {
        self.call_including(&self.seen_tokens(), kind, path, request, headers, deadline).await
    }

    pub(crate) async fn call_including<Q, R>(
        &self,
        included: &SeenTokens,
        kind: CallKind,
        path: &'static str,
        request: &Q,
        headers: &MetadataMap,
        deadline: Instant,
    ) -> Result<Response<R>>
    where
        Q: prost::Message,
        R: prost::Message + Default,
    {
        let call = UnaryCall::new(path, request)?.with_headers(headers);
        let timeout = || grpc_timeout(deadline.saturating_duration_since(Instant::now()));
        let attempt = || self.connection.unary(&call, Some(timeout()));
        let result = self.connection.retry(kind, deadline, attempt).await;
        match &result {
            Ok(response) => self.record_session(response.metadata(), included),
            Err(error) if error.outcome() == Outcome::Applied => {
                self.record_session(error.status().metadata(), included)
            }
            // The write may have been applied, so record the session token of this error too.
            Err(error) if error.outcome() == Outcome::Unknown => {
                self.record_session(error.status().metadata(), &SeenTokens::default());
            }
            Err(_) => {}
        }
        result
    }

    pub(crate) fn seen_tokens(&self) -> SeenTokens {
        locked(&self.session).clone()
    }

    pub(crate) fn record_session(&self, trailers: &MetadataMap, included: &SeenTokens) {
        if let Some(token) = SessionToken::of(trailers) {
            locked(&self.session).record(token, included);
        }
    }
}

/// Formats the `grpc-timeout` header. Long timeouts are rounded up to seconds, so that successive requests have the
/// same value and HPACK can compress it.
fn grpc_timeout(left: Duration) -> HeaderValue {
    let millis = left.as_millis() + 1;
    let text = if millis > 20_000 { format!("{}S", millis.div_ceil(1_000)) } else { format!("{millis}m") };
    text.try_into().expect("digits and a unit letter form a valid header value")
}

pub(crate) fn headers<const N: usize>(values: [(&'static str, Option<String>); N]) -> Result<MetadataMap> {
    let mut headers = MetadataMap::new();
    for (name, value) in values {
        let Some(value) = value else { continue };
        let invalid = |_| Error::new(Reason::InvalidArgument, format!("{name}: {value:?}: remove control characters"));
        headers.insert(name, value.as_bytes().try_into().map_err(invalid)?);
    }
    Ok(headers)
}

pub(crate) fn trailer<T>(response: &Response<T>, name: &str) -> Option<String> {
    Some(response.metadata().get(name)?.to_str().ok()?.to_owned())
}
