//! Decides when a client must reconnect because the user in its certificate is being replaced or was deleted.
//!
//! Clients such as kube-apiserver read their certificate only when they connect. An open connection would keep the old
//! user until every call is denied.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use quorate_state::auth::ROOT;
use quorate_state::quota::tenant_name;
use quorate_state::{AuthError, Overview, StateReader};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use super::budgeted::ClientContext;
use crate::api::request::status;
use crate::system::tasks;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A connection with a replaced login is drained at this age, so that it picks up a new certificate before the login is
/// deleted.
const REPLACED_AGE_MAX: Duration = Duration::from_secs(10);

/// Follows the changes of users for all connections of a listener.
#[derive(Clone)]
pub(super) struct LoginWatch {
    state: StateReader,
    auth_revision: watch::Receiver<Option<u64>>,
}

impl LoginWatch {
    pub(super) fn start(state: StateReader) -> LoginWatch {
        let (sender, auth_revision) = watch::channel(None);
        let polled = state.clone();
        tasks::spawn(async move {
            while !sender.is_closed() {
                let overview = polled.overview();
                let users = overview.catalog().auth();
                let revision = users.is_enabled().then(|| users.revision());
                drop(overview);
                sender.send_if_modified(|known| std::mem::replace(known, revision) != revision);
                sleep(POLL_INTERVAL).await;
            }
        });
        LoginWatch { state, auth_revision }
    }

    pub(super) fn of_connection(self, login: Bytes) -> ConnectionLogin {
        ConnectionLogin { logins: self, login, has_existed: AtomicBool::new(false) }
    }
}

/// The user that the certificate of one connection names.
pub(super) struct ConnectionLogin {
    logins: LoginWatch,
    login: Bytes,
    has_existed: AtomicBool,
}

/// Marks a watch of a deleted login.
#[derive(Clone, Copy)]
struct DeletedLogin;

/// A client resumes its watchers before its connection is drained. A denial would end them permanently, so they get an
/// error that clients retry.
pub(super) fn refusal<B>(request: &Request<B>) -> Option<Status> {
    request.extensions().get::<DeletedLogin>().map(|_| status::deleted_login())
}

/// Refuses the certificate of a login that the operator has deleted, after authentication was turned off. The operator
/// creates root when it first enables authentication. Before that, applications may rely on a replaced certificate.
pub(super) fn revocation<B>(state: &StateReader, request: &Request<B>) -> Option<Status> {
    let certificate = request.extensions().get::<ClientContext>()?.origin.certificate.as_ref();
    let login = certificate.filter(|login| tenant_name(login) != **login)?;
    is_revoked(&state.overview(), login).then(|| status::of_auth(AuthError::PermissionDenied))
}

pub(super) fn is_revoked(state: &Overview, login: &Bytes) -> bool {
    let users = state.catalog().auth();
    tenant_name(login) != *login && !users.is_enabled() && users.user(ROOT).is_some() && users.user(login).is_none()
}

impl ConnectionLogin {
    pub(super) fn mark<B>(&self, request: &mut Request<B>) {
        if request.uri().path() == WATCH && self.was_deleted() {
            request.extensions_mut().insert(DeletedLogin);
        }
    }

    /// A login that never existed on the connection does not count, so a client with a revoked certificate gets its
    /// errors without reconnecting.
    fn was_deleted(&self) -> bool {
        let exists = self.logins.state.overview().catalog().auth().user(&self.login).is_some();
        self.has_existed.fetch_or(exists, Ordering::Relaxed) && !exists
    }

    /// Completes when the connection should be drained.
    pub(super) async fn outdated(&self) {
        let (drain_at, mut auth_revision) = (Instant::now() + REPLACED_AGE_MAX, self.logins.auth_revision.clone());
        while !self.was_deleted() {
            let is_replaced = {
                let overview = self.logins.state.overview();
                let users = overview.catalog().auth();
                users.is_enabled() && users.is_replaced(&self.login)
            };
            let changed = auth_revision.changed();
            let is_running = if is_replaced {
                timeout_at(drain_at, changed).await.is_ok_and(|changed| changed.is_ok())
            } else {
                changed.await.is_ok()
            };
            if !is_running {
                return;
            }
        }
    }
}
