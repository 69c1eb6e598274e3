//! Chooses the member for each call, and attaches the auth token to the call.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::{Code, Status};

use super::dial::{self, DialOptions, MemberLink};
use super::isolation::{self, Isolation, PROBE_INTERVAL};
use super::probe::QuorumProbe;
use super::server_kind::require_quorate;
use super::unary;
use crate::config::url;
use crate::{Error, Outcome, Reason, Result, locked};

/// `None` if there is no password or authentication is disabled.
type AuthToken = Option<HeaderValue>;

pub(super) struct MemberSelector {
    this: Weak<MemberSelector>,
    config: DialOptions,
    link: watch::Sender<Option<Arc<MemberLink>>>,
    /// The auth token, or `None` if the client must log in. The token is kept when the connection changes, because
    /// logging in needs a leader.
    token: Mutex<Option<AuthToken>>,
    /// The index of the next endpoint to try. This mutex is held while connecting or logging in.
    next: tokio::sync::Mutex<usize>,
    /// How long a call is retried while it reaches only replica clusters and not the primary cluster.
    pub primary_wait: Mutex<Duration>,
}

impl MemberSelector {
    pub async fn open(config: DialOptions) -> Result<Arc<MemberSelector>> {
        let mut next = 0;
        let link = dial::any(&config, &mut next, None).await?;
        let members = Arc::new_cyclic(|this| MemberSelector {
            this: this.clone(),
            config,
            link: watch::Sender::new(None),
            token: Mutex::new(None),
            next: next.into(),
            primary_wait: Mutex::new(Duration::MAX),
        });
        members.adopt(link);
        // Log in now, so that a wrong password is reported immediately. If the cluster has no leader, the login is left
        // to the first call.
        let login = tokio::time::timeout(members.config.dial_timeout, members.prepare()).await;
        match login {
            Ok(Err(error)) if !error.is_transient() => Err(error),
            _ => Ok(members),
        }
    }

    /// Sends later calls through `link`.
    fn adopt(&self, link: MemberLink) -> Arc<MemberLink> {
        tracing::info!(endpoint = url(&link.endpoint), "connected to a member");
        let link = Arc::new(link);
        // Notify subscribers only if an existing link is replaced.
        self.link.send_if_modified(|current| current.replace(link.clone()).is_some());
        tokio::spawn(MemberSelector::watch_quorum(self.this.clone(), Arc::downgrade(&link)));
        link
    }

    /// Probes the member of `link` for as long as the link has open calls, even after new calls have moved to another
    /// link. The future is boxed because it is recursive: it starts the same task for the replacement link.
    fn watch_quorum(members: Weak<MemberSelector>, link: Weak<MemberLink>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(PROBE_INTERVAL).await;
                let Some((members, link)) = members.upgrade().zip(link.upgrade()) else { return };
                if link.is_closed() {
                    return;
                }
                if link.is_isolated.receiver_count() == 0 {
                    continue;
                }
                let probe = QuorumProbe { token: members.token().flatten() };
                if let Some(other) = isolation::replacement(&members.config, &link, &probe).await {
                    tracing::info!(endpoint = url(&link.endpoint), "leaving a member that cannot reach its peers");
                    let is_needed = members.open_link().is_none_or(|current| Arc::ptr_eq(&current, &link));
                    let turn = is_needed.then(|| members.adopt(other).turn);
                    link.is_isolated.send_replace(true);
                    if let Some(turn) = turn {
                        *members.next.lock().await = turn + 1;
                    }
                    return;
                }
            }
        })
    }

    pub async fn isolation(&self) -> Result<Isolation> {
        Ok(isolation_of(&self.prepare().await?.0))
    }

    pub fn fail_over(&self) {
        self.link.send_if_modified(|current| current.take().is_some());
    }

    pub async fn failed_over(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self.link.subscribe().changed().await;
    }

    pub fn reauthenticate(&self) {
        *locked(&self.token) = None;
        if let Some(link) = self.open_link().filter(|link| self.is_outdated(link)) {
            self.abandon(&link);
        }
    }

    fn is_outdated(&self, link: &MemberLink) -> bool {
        self.config.load().is_ok_and(|config| config != *link.config)
    }

    /// Stops using `link` if it is still the current link, so that concurrent failures on it cause a single failover.
    fn abandon(&self, link: &Arc<MemberLink>) {
        self.link.send_if_modified(|current| current.take_if(|current| Arc::ptr_eq(current, link)).is_some());
    }

    fn open_link(&self) -> Option<Arc<MemberLink>> {
        self.link.borrow().clone().filter(|link| !link.is_closed())
    }

    fn token(&self) -> Option<AuthToken> {
        locked(&self.token).clone()
    }

    async fn prepare(&self) -> Result<(Arc<MemberLink>, AuthToken)> {
        match self.open_link().zip(self.token()) {
            Some(ready) => Ok(ready),
            // The future is boxed so that it does not enlarge the future of every call.
            None => self.reconnect().boxed().await,
        }
    }

    async fn reconnect(&self) -> Result<(Arc<MemberLink>, AuthToken)> {
        let mut next = self.next.lock().await;
        let link = match self.open_link() {
            Some(link) => link,
            None => {
                // Report every connection error as transient. This configuration has worked before, so a certificate
                // error may only mean that a rotation is in progress.
                let dialed = dial::any(&self.config, &mut next, None).await;
                self.adopt(dialed.map_err(|error| Error::new(Reason::Unavailable, error.message()))?)
            }
        };
        if let Some(token) = self.token() {
            return Ok((link, token));
        }
        let mut isolation = isolation_of(&link);
        let token = tokio::select! {
            token = self.log_in(link.clone()) => token.inspect_err(|error| self.note_failure(&link, error))?,
            error = isolation.detected() => return Err(error.with_outcome(Outcome::NotApplied)),
        };
        *locked(&self.token) = Some(token.clone());
        Ok((link, token))
    }

    async fn log_in(&self, link: Arc<MemberLink>) -> Result<AuthToken> {
        let Some((name, password)) = self.config.load()?.login else { return Ok(None) };
        let service = tower::service_fn(move |request| -> BoxFuture<'static, Result<_, Status>> {
            let link = link.clone();
            Box::pin(async move { Ok(link.send(request).await?) })
        });
        let service = tower::util::BoxService::new(service);
        match AuthClient::new(service).authenticate(AuthenticateRequest { name, password }).await {
            Ok(response) => {
                let token = HeaderValue::try_from(response.into_inner().token);
                token.map(Some).map_err(|_| Error::new(Reason::Other, "the member issued a malformed token"))
            }
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            Err(status) if status.message().ends_with("authentication is not enabled") => Ok(None),
            Err(status) => Err(Error::from(status).with_outcome(Outcome::NotApplied)),
        }
    }

    fn note_failure(&self, link: &Arc<MemberLink>, error: &Error) {
        if error.needs_failover() {
            if self.link.borrow().as_ref().is_some_and(|current| Arc::ptr_eq(current, link)) {
                tracing::info!(endpoint = url(&link.endpoint), %error, "leaving a member after a failed call");
            }
            self.abandon(link);
        }
    }

    /// Sends a request from a generated stub.
    pub async fn call(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>> {
        let (head, body) = request.into_parts();
        let (link, response) = match buffer(body) {
            Ok(message) => {
                let request = || Request::from_parts(head.clone(), Body::new(Full::new(message.clone())));
                self.send(request(), Some(&request)).await?
            }
            Err(stream) => self.send(Request::from_parts(head, stream), None).await?,
        };
        Ok(response.map(|body| self.monitor(link, body)))
    }

    pub async fn unary<R>(&self, request: impl Fn() -> Request<Body> + Sync) -> Result<tonic::Response<R>>
    where
        R: prost::Message + Default,
    {
        let (link, response) = self.send(request(), Some(&request)).await?;
        let was_refused = response.headers().contains_key(Status::GRPC_STATUS);
        let response =
            unary::read(response).await.inspect(|response| link.server.note_trailers(response.metadata().as_ref()));
        response.map_err(Error::from).inspect_err(|error| {
            if !was_refused {
                self.note_late_failure(&link, error);
            }
        })
    }

    /// Sends the request. If access is denied and new credentials may help, renews them and retries once with the
    /// request that `again` builds.
    async fn send(
        &self,
        mut request: Request<Body>,
        mut again: Option<&(dyn Fn() -> Request<Body> + Sync)>,
    ) -> Result<(Arc<MemberLink>, Response<Body>)> {
        loop {
            let (link, token) = self.prepare().await?;
            if let Some(token) = &token {
                request.headers_mut().insert("token", token.clone());
            }
            if link.server.must_be_checked_for(request.headers()) {
                let check = require_quorate(&link, token.as_ref()).boxed();
                check.await.inspect_err(|error| self.note_failure(&link, error))?;
            }
            let response = link.send(request).await.inspect_err(|error| self.note_failure(&link, error))?;
            let Some(error) = Status::from_header_map(response.headers()).map(Error::from) else {
                return Ok((link, response));
            };
            self.note_failure(&link, &error);
            let may_help = error.is_access_denied() && self.renew_credentials(&link, &token, &error);
            let Some(again) = again.take().filter(|_| may_help) else { return Ok((link, response)) };
            request = again();
        }
    }

    /// Handles a call that fails after its response headers were received, by the same rules as
    /// [`MemberSelector::send`].
    fn note_late_failure(&self, link: &Arc<MemberLink>, error: &Error) {
        self.note_failure(link, error);
        if error.reason() == Reason::Unauthenticated {
            self.reauthenticate();
        }
    }

    fn monitor(self: Arc<Self>, link: Arc<MemberLink>, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| {
            if let Some(trailers) = frame.trailers_ref() {
                link.server.note_trailers(trailers);
            }
            let failed = frame
                .trailers_ref()
                .filter(|trailers| trailers.get(Status::GRPC_STATUS).is_some_and(|code| code != "0"));
            if let Some(error) = failed.and_then(Status::from_header_map).map(Error::from) {
                self.note_late_failure(&link, &error);
            }
            frame
        }))
    }

    /// Returns whether the next attempt will present different credentials.
    fn renew_credentials(&self, link: &Arc<MemberLink>, sent: &AuthToken, error: &Error) -> bool {
        // A request without a token also calls for a login, whatever the error. This happens if authentication was
        // enabled after the client connected; the member then takes the user name from the client certificate.
        let needs_login = link.config.login.is_some() && (sent.is_none() || error.reason() == Reason::Unauthenticated);
        if self.is_outdated(link) {
            self.abandon(link);
        } else if !needs_login {
            return false;
        }
        locked(&self.token).take_if(|current| current == sent);
        true
    }
}

fn isolation_of(link: &MemberLink) -> Isolation {
    Isolation(Some(link.is_isolated.subscribe()))
}

/// Returns the body's data if all of it is available without waiting, as in a unary call. Otherwise returns `Err` with
/// an equivalent body.
fn buffer(mut body: Body) -> Result<Bytes, Body> {
    let Some(first) = body.frame().now_or_never() else { return Err(body) };
    let Some(first) = first else { return Ok(Bytes::new()) };
    let second = body.frame().now_or_never();
    if let (Ok(frame), Some(None)) = (&first, &second)
        && let Some(message) = frame.data_ref()
    {
        return Ok(message.clone());
    }
    let taken = std::iter::once(first).chain(second.flatten());
    Err(Body::new(StreamBody::new(stream::iter(taken).chain(BodyStream::new(body)))))
}
