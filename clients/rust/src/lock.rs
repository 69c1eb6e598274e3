//! Fenced locks and elections.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use quorate_proto::v3electionpb::{CampaignRequest, CampaignResponse, LeaderKey};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tonic::Response;

use crate::client::{FENCE, trailer};
use crate::connection::UnaryCall;
use crate::retry::{RetryDelay, timed_out};
use crate::{Client, Error, KeyValue, Keys, Lease, LockOptions, Outcome, Reason, Result, bytes};

/// The extra time allowed for the member's response after the wait limit of a lock has passed.
const ANSWER_GRACE: Duration = Duration::from_secs(1);
/// The minimum time allowed for the member's response. Even with a short wait limit, creating the lease and the queue
/// key takes time on a slow link.
const ANSWER_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// A held lock or semaphore permit. It dereferences to a [`Client`] whose writes are applied only while the lock is
/// held.
///
/// Dropping it releases the lock in the background. Call [`Lock::release`] before the process exits.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    client: Client,
    lease: Lease,
    holder: LeaderKey,
    monitor: KeyMonitor,
}

/// Detects the deletion of the lock's key. The lease stays alive when the key is deleted, so lease renewals alone would
/// not reveal that the lock is lost.
#[derive(Debug)]
struct KeyMonitor {
    is_deleted: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl KeyMonitor {
    fn start(client: Client, holder: &LeaderKey, ttl: Duration) -> KeyMonitor {
        let is_deleted = Arc::new(AtomicBool::new(false));
        let (flag, key, token) = (is_deleted.clone(), holder.key.clone(), holder.rev);
        let task = tokio::spawn(async move {
            loop {
                tokio::time::sleep(ttl.max(Duration::from_secs(1)) / 3).await;
                let read = client.get(key.clone()).await;
                if read.is_ok_and(|found| found.is_none_or(|kv| kv.create_revision != token)) {
                    break;
                }
            }
            flag.store(true, Ordering::Relaxed);
        });
        KeyMonitor { is_deleted, task }
    }
}

impl Drop for KeyMonitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The leadership of an election: a [`Lock`] with a published value.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership(Lock);

/// Observes which candidate is the leader of an election. A slow reader skips to the newest leader.
#[derive(Debug)]
pub struct LeaderObserver {
    client: Client,
    queue: Keys,
    last: Option<KeyValue>,
}

impl Client {
    /// Waits for a lock and acquires it. If this process stops, other processes can acquire the lock after `ttl`. Locks
    /// are not reentrant.
    ///
    /// Dropping the future, for example with `tokio::time::timeout`, removes the caller from the lock's wait queue.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock> {
        self.lock_with(name, LockOptions::new(ttl)).await
    }

    /// Takes a lock only if it is free, and otherwise fails with [`Reason::LockBusy`].
    pub async fn try_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock> {
        self.lock_with(name, LockOptions::new(ttl).wait(Duration::ZERO)).await
    }

    /// Like [`Client::lock`], with options to take a shared lock or a semaphore permit, or to limit the wait.
    pub async fn lock_with(&self, name: impl AsRef<[u8]>, options: LockOptions) -> Result<Lock> {
        // A lock can be acquired with a campaign request, because the Lock and Election services use the same queue
        // keys.
        self.contend(CampaignRequest { name: bytes(name), ..CampaignRequest::default() }, options).await
    }

    /// Runs `work` under a lock and then releases it, whether or not `work` succeeds.
    pub async fn locked<T, E: From<Error>>(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        work: impl AsyncFnOnce(&Lock) -> Result<T, E>,
    ) -> Result<T, E> {
        let lock = self.lock(name, ttl).await?;
        let result = work(&lock).await;
        // Ignore a failed release, so that it does not hide the result of `work`. The lock is then released when its
        // lease expires.
        let _ = lock.release().await;
        result
    }

    /// Waits to be elected and publishes `value`. See [`Client::lock`].
    pub async fn campaign(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) -> Result<Leadership> {
        self.campaign_with(name, value, LockOptions::new(ttl)).await
    }

    /// Like [`Client::campaign`], with a limit on the wait. An election cannot be shared.
    pub async fn campaign_with(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: LockOptions,
    ) -> Result<Leadership> {
        if !options.is_exclusive() {
            return Err(Error::new(
                Reason::InvalidArgument,
                "an election has only one leader: remove `shared` and `permits` from the lock options",
            ));
        }
        self.contend(CampaignRequest { name: bytes(name), value: bytes(value), lease: 0 }, options)
            .await
            .map(Leadership)
    }

    async fn contend(&self, mut request: CampaignRequest, options: LockOptions) -> Result<Lock> {
        if request.name.is_empty() {
            return Err(Error::new(Reason::InvalidArgument, "the name of a lock or election must not be empty"));
        }
        options.validate()?;
        let wait_until = options.wait.map(|wait| Instant::now() + wait);
        let acquire = async {
            loop {
                match self.acquire(&mut request, options, wait_until).await {
                    Err(error) if error.reason() == Reason::LeaseNotFound => {}
                    // A failed call leaves no effect: its lease is being revoked, which removes the caller's key from
                    // the lock's queue.
                    result => return result.map_err(|error| error.with_outcome(Outcome::NotApplied)),
                }
            }
        };
        let Some(wait) = options.wait else { return acquire.await };
        // The member itself times out the wait for a busy lock, so this client-side limit is reached only if no member
        // answers.
        let limit = if wait.is_zero() { self.timeout } else { ANSWER_TIMEOUT_MIN.max(wait + ANSWER_GRACE) };
        timeout(limit, acquire).await.unwrap_or_else(|_| Err(timed_out("a member to grant or refuse the lock")))
    }

    async fn acquire(
        &self,
        request: &mut CampaignRequest,
        options: LockOptions,
        wait_until: Option<Instant>,
    ) -> Result<Lock> {
        let lease = self.lease(options.ttl).await?;
        request.lease = lease.id();
        let included = self.seen_tokens();
        let response = tokio::select! {
            response = self.wait_in_queue(request, options, wait_until) => Some(response?),
            () = lease.lost() => None,
        };
        let response = response.filter(|_| !lease.is_lost());
        let response = response
            .ok_or_else(|| Error::new(Reason::LeaseNotFound, "the lease expired while waiting for the lock"))?;
        self.record_session(response.metadata(), &included);
        let Some((fence, holder)) = trailer(&response, FENCE).zip(response.into_inner().leader) else {
            let message = "the server issued no fencing token; connect to a Quorate server, and use a lock name shorter than 1 KiB";
            return Err(Error::new(Reason::Unsupported, message));
        };
        let monitor = KeyMonitor::start(self.clone(), &holder, options.ttl);
        Ok(Lock { client: self.with_fence(fence), lease, holder, monitor })
    }

    async fn wait_in_queue(
        &self,
        request: &CampaignRequest,
        options: LockOptions,
        wait_until: Option<Instant>,
    ) -> Result<Response<CampaignResponse>> {
        let (mut delay, mut previous) = (RetryDelay::default(), None);
        loop {
            let wait_left = wait_until.map(|until| until.saturating_duration_since(Instant::now()));
            let mut call = Box::pin(self.send_campaign(request, options, wait_left));
            tokio::select! {
                biased;
                result = &mut call => match result {
                    Err(error) if error.is_transient() => delay.wait_after(&error).await,
                    result => return result,
                },
                // The client has failed over, so repeat the call on the new member. Keep the old call open until the
                // new call has taken over its queue key, so that the client keeps its position in the lock queue.
                () = self.member_left() => drop(previous.replace(call)),
            }
        }
    }

    async fn send_campaign(
        &self,
        request: &CampaignRequest,
        options: LockOptions,
        wait_left: Option<Duration>,
    ) -> Result<Response<CampaignResponse>> {
        let headers = options.headers(wait_left)?;
        let call = UnaryCall::new("/v3electionpb.Election/Campaign", request)?.with_headers(&headers);
        self.connection.unary(&call, None).await
    }

    /// Completes when the client fails over to another member. A waiting call must then move too, because a partitioned
    /// member would never see the lock become free.
    async fn member_left(&self) {
        let isolated = async { Some(self.connection.isolation().await.ok()?.detected().await) };
        tokio::select! {
            () = self.connection.failed_over() => {}
            Some(_) = isolated => {}
        }
    }

    /// The key and value of the current leader of an election, or holder of a lock.
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<KeyValue>> {
        Ok(self.observe(name).read().await?.kvs.pop())
    }

    pub fn observe(&self, name: impl AsRef<[u8]>) -> LeaderObserver {
        LeaderObserver { client: self.clone(), queue: Keys::prefix([name.as_ref(), b"/"].concat()), last: None }
    }
}

impl Lock {
    pub fn key(&self) -> &Bytes {
        &self.holder.key
    }

    /// Returns a fencing token for use with other systems. It increases with each new holder, so concurrent holders of
    /// a shared lock have different tokens.
    pub fn token(&self) -> i64 {
        self.holder.rev
    }

    /// Returns the value that another process passes to [`Client::with_fence`] to make its writes conditional on this
    /// lock.
    pub fn fence(&self) -> &str {
        self.client.fence.as_deref().unwrap_or_default()
    }

    pub fn lease_id(&self) -> i64 {
        self.lease.id()
    }

    /// Whether the lock's lease [is lost](Lease::is_lost) or its key is deleted. The key is checked three times per
    /// TTL.
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost() || self.monitor.is_deleted.load(Ordering::Relaxed)
    }

    /// Completes when the lease is lost or the lock's key is deleted. The caller should then stop all work other than
    /// fenced writes.
    pub async fn lost(&self) {
        let deleted = async {
            let mut delay = RetryDelay::default();
            while self.key_deleted().await.is_err() {
                delay.wait().await;
            }
            self.monitor.is_deleted.store(true, Ordering::Relaxed);
        };
        tokio::select! {
            () = self.lease.lost() => {}
            () = deleted => {}
        }
    }

    async fn key_deleted(&self) -> Result<()> {
        loop {
            let read = self.range(Keys::from(self.key())).await?;
            if read.kvs.first().is_none_or(|kv| kv.create_revision != self.token()) {
                return Ok(());
            }
            self.changed_since(self.key().into(), &read).await?;
        }
    }

    pub async fn release(self) -> Result<()> {
        self.lease.revoke().await
    }
}

impl Leadership {
    /// Replaces the value that this leader publishes, without a new election.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<()> {
        let (key, value, lease) = (self.key().clone(), bytes(value), self.lease_id());
        self.send_put(PutRequest { key, value, lease, ..PutRequest::default() }).await.map(drop)
    }

    pub async fn resign(self) -> Result<()> {
        self.0.release().await
    }
}

impl LeaderObserver {
    /// Returns the current leader first, and then each new leader or value.
    pub async fn next(&mut self) -> Result<KeyValue> {
        loop {
            let mut read = self.read().await?;
            if let Some(leader) = read.kvs.pop().filter(|leader| self.last.as_ref() != Some(leader)) {
                return Ok(self.last.insert(leader).clone());
            }
            self.client.changed_since(self.queue.clone(), &read).await?;
        }
    }

    async fn read(&self) -> Result<RangeResponse> {
        let (sort_target, sort_order) = (SortTarget::Create.into(), SortOrder::Ascend.into());
        self.client.range(RangeRequest { limit: 1, sort_target, sort_order, ..self.queue.clone().into() }).await
    }
}

impl Deref for Lock {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl From<Leadership> for Lock {
    fn from(leadership: Leadership) -> Lock {
        leadership.0
    }
}

impl Deref for Leadership {
    type Target = Lock;

    fn deref(&self) -> &Lock {
        &self.0
    }
}
