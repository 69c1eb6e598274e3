//! Leases that renew themselves.

use std::time::Duration;

use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::client::SESSION;
use crate::connection::UnaryCall;
use crate::retry::{CallKind, RetryDelay};
use crate::{Client, Connection, Error, Reason, Result};

const REVOKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The fraction by which the leader's clock may run faster than the client's.
const CLOCK_DRIFT: f64 = 0.05;

/// A lease that is renewed in the background. Dropping it revokes it in the background.
#[derive(Debug)]
#[must_use = "dropping a lease revokes it"]
pub struct Lease {
    id: i64,
    /// The earliest time at which the cluster may expire the lease. `None` once the lease has ended or may have
    /// expired.
    valid_until: watch::Receiver<Option<Instant>>,
    task: JoinHandle<Result<()>>,
    pub(crate) is_from_quorate: bool,
}

impl Client {
    /// Grants a lease. `ttl` is rounded up to whole seconds and to the cluster's minimum.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease> {
        Lease::grant(&self.connection, ttl, self.deadline()).await
    }

    /// Renews the lease `id` once and returns its TTL. The lease need not belong to this client.
    pub async fn renew_lease(&self, id: i64) -> Result<Duration> {
        let deadline = self.deadline();
        match renew(&self.connection, id, deadline).await {
            // Retry once. The connection does not resend a streaming call whose error arrived in the trailers, but it
            // logs in again before the next call.
            Err(error) if error.reason() == Reason::Unauthenticated => {
                Ok(renew(&self.connection, id, deadline).await?.1)
            }
            result => Ok(result?.1),
        }
    }
}

impl Lease {
    pub(crate) async fn grant(connection: &Connection, ttl: Duration, deadline: Instant) -> Result<Lease> {
        let request = LeaseGrantRequest { id: 0, ttl: ttl.as_millis().div_ceil(1_000).try_into().unwrap_or(i64::MAX) };
        let attempt =
            || async { Ok((Instant::now(), LeaseClient::new(connection.clone()).lease_grant(request).await?)) };
        // The grant is retried like a read: if its response is lost, the lease has no keys and simply expires.
        let (mut sent, response) = connection.retry(CallKind::Read, deadline, attempt).await?;
        let (id, ttl) = (response.get_ref().id, Duration::from_secs(response.get_ref().ttl.unsigned_abs()));
        if sent.elapsed() > ttl / 2 {
            // The grant took more than half of the TTL, for example because of an election. The lease may expire soon,
            // so renew it now.
            sent = renew(connection, id, deadline).await?.0;
        }
        let ttl = ttl.mul_f64(1.0 - CLOCK_DRIFT);
        let (validity, valid_until) = watch::channel(Some(sent + ttl));
        let connection = connection.clone();
        let task = tokio::spawn(async move {
            tokio::select! {
                () = keep_alive(&connection, id, ttl, sent, &validity) => {
                    tracing::warn!(lease = format_args!("{id:x}"), "the lease has ended or could not be renewed in time");
                }
                () = validity.closed() => {}
            }
            validity.send_replace(None);
            validity.closed().await;
            revoke(&connection, id).await
        });
        Ok(Lease { id, valid_until, task, is_from_quorate: response.metadata().contains_key(SESSION) })
    }

    pub fn id(&self) -> i64 {
        self.id
    }

    pub(crate) fn is_valid_at(&self, now: Instant) -> bool {
        self.valid_until.borrow().is_some_and(|until| now < until)
    }

    /// Whether the lease has ended, or may have expired because no renewal was confirmed for a whole TTL.
    pub fn is_lost(&self) -> bool {
        !self.is_valid_at(Instant::now())
    }

    /// Completes when the lease [is lost](Lease::is_lost).
    pub async fn lost(&self) {
        // An error means that the renewal task has ended, so the lease is lost in that case too.
        let _ = self.valid_until.clone().wait_for(|until| until.is_none_or(|until| until <= Instant::now())).await;
    }

    /// Revokes the lease and deletes its keys. It succeeds if the lease has already ended.
    pub async fn revoke(self) -> Result<()> {
        drop(self.valid_until);
        self.task.await.map_err(|error| Error::new(Reason::Other, error.to_string()))?
    }
}

/// Renews the lease until it is lost. `confirmed` is the time at which the last successful request was sent.
async fn keep_alive(
    connection: &Connection,
    id: i64,
    ttl: Duration,
    mut confirmed: Instant,
    validity: &watch::Sender<Option<Instant>>,
) {
    let mut delay = RetryDelay::default();
    loop {
        sleep_until(confirmed + ttl / 3).await;
        let (now, expiry) = (Instant::now(), confirmed + ttl);
        if now >= expiry {
            return;
        }
        match renew(connection, id, expiry.min(now + ttl / 3)).await {
            Ok((sent, _)) if Instant::now() < expiry => {
                (confirmed, delay) = (sent, RetryDelay::default());
                validity.send_replace(Some(sent + ttl));
            }
            Err(error) if error.reason() != Reason::LeaseNotFound => {
                let _ = tokio::time::timeout_at(expiry, delay.wait()).await;
            }
            _ => return,
        }
    }
}

/// Returns the time at which the renewal was sent, and the TTL.
async fn renew(connection: &Connection, id: i64, deadline: Instant) -> Result<(Instant, Duration)> {
    let call = UnaryCall::new("/etcdserverpb.Lease/LeaseKeepAlive", &LeaseKeepAliveRequest { id })?;
    let attempt = || async {
        let sent = Instant::now();
        let response: LeaseKeepAliveResponse = connection.unary(&call, None).await?.into_inner();
        match response.ttl {
            ..=0 => Err(Error::new(Reason::LeaseNotFound, format!("lease {id:x} has expired or was revoked"))),
            ttl => Ok((sent, Duration::from_secs(ttl.unsigned_abs()))),
        }
    };
    connection.retry(CallKind::Read, deadline, attempt).await
}

async fn revoke(connection: &Connection, id: i64) -> Result<()> {
    let attempt = || async { Ok(LeaseClient::new(connection.clone()).lease_revoke(LeaseRevokeRequest { id }).await?) };
    match connection.retry(CallKind::Idempotent, Instant::now() + REVOKE_TIMEOUT, attempt).await {
        Err(error) if error.reason() != Reason::LeaseNotFound => Err(error),
        _ => Ok(()),
    }
}
