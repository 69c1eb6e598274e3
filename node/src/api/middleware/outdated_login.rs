//! Decides when a client must reconnect because the user in its certificate is being replaced or was deleted.
//!
//! Clients such as kube-apiserver read their certificate only when they connect. An open connection would keep the old user until
//! every call is denied.

use std::time::Duration;

use bytes::Bytes;
use quorate_state::StateReader;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::system::tasks;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A connection with a replaced login is drained at this age, so that it picks up a new certificate before the login is deleted.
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

    /// Completes when a new connection whose certificate names `login` should be drained. A login that never existed on the connection
    /// does not count, so a client with a revoked certificate gets its errors without reconnecting.
    pub(super) async fn outdated(mut self, login: Bytes) {
        let (drain_at, mut has_existed) = (Instant::now() + REPLACED_AGE_MAX, false);
        loop {
            let (exists, is_replaced) = {
                let overview = self.state.overview();
                let users = overview.catalog().auth();
                (users.user(&login).is_some(), users.is_enabled() && users.is_replaced(&login))
            };
            if has_existed && !exists {
                return;
            }
            has_existed = exists;
            let changed = self.auth_revision.changed();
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
