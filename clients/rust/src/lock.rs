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
use tonic::Response;

use crate::client::{FENCE, trailer};
use crate::connection::UnaryCall;
use crate::retry::RetryDelay;
use crate::{Client, Error, KeyValue, Keys, Lease, Outcome, Reason, Result, bytes};

/// A held lock. It dereferences to a [`Client`] whose writes are applied only while the lock is held.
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

/// Notices a lock that was broken by deleting its key, which leaves the lease alive.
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

/// A won election: a [`Lock`] with a published value.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership(Lock);

/// Follows the leader of an election. A slow reader skips to the newest leader.
#[derive(Debug)]
pub struct LeaderObserver {
    client: Client,
    queue: Keys,
    last: Option<KeyValue>,
}

impl Client {
    /// Waits for a lock. If this process stops, others can acquire it after `ttl`. Locks are not reentrant.
    ///
    /// Dropping the future, for example with `tokio::time::timeout`, leaves the queue.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock> {
        // The Lock and Election services use the same queue keys.
        Ok(self.campaign(name, "", ttl).await?.0)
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
        // A failed release must not hide the result of the work. The lease then expires.
        let _ = lock.release().await;
        result
    }

    /// Waits to be elected and publishes `value`. See [`Client::lock`].
    pub async fn campaign(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) -> Result<Leadership> {
        if name.as_ref().is_empty() {
            return Err(Error::new(Reason::InvalidArgument, "the name of a lock or election must not be empty"));
        }
        let mut request = CampaignRequest { name: bytes(name), value: bytes(value), lease: 0 };
        loop {
            match self.acquire(&mut request, ttl).await {
                Err(error) if error.reason() == Reason::LeaseNotFound => {}
                // The lease is being revoked, which removes any key from the queue.
                result => return result.map(Leadership).map_err(|error| error.with_outcome(Outcome::NotApplied)),
            }
        }
    }

    async fn acquire(&self, request: &mut CampaignRequest, ttl: Duration) -> Result<Lock> {
        let lease = self.lease(ttl).await?;
        request.lease = lease.id();
        let response = tokio::select! {
            response = self.wait_in_queue(request) => Some(response?),
            () = lease.lost() => None,
        };
        let response = response.filter(|_| !lease.is_lost());
        let response = response.ok_or_else(|| Error::new(Reason::LeaseNotFound, "the lease expired in the queue"))?;
        self.record_session(response.metadata());
        let Some((fence, holder)) = trailer(&response, FENCE).zip(response.into_inner().leader) else {
            let message = "the server issued no fence; connect to Quorate, and use a lock name shorter than 1 KiB";
            return Err(Error::new(Reason::Unsupported, message));
        };
        let monitor = KeyMonitor::start(self.clone(), &holder, ttl);
        Ok(Lock { client: self.with_fence(fence), lease, holder, monitor })
    }

    async fn wait_in_queue(&self, request: &CampaignRequest) -> Result<Response<CampaignResponse>> {
        let campaign = UnaryCall::new("/v3electionpb.Election/Campaign", request)?;
        let (mut delay, mut previous) = (RetryDelay::default(), None);
        loop {
            let mut call = Box::pin(self.connection.unary(&campaign, None));
            tokio::select! {
                biased;
                result = &mut call => match result {
                    Err(error) if error.is_transient() => delay.wait().await,
                    result => return result,
                },
                // The old call stays open while the new one takes over its key, which keeps the place in the queue.
                () = self.member_left() => drop(previous.replace(call)),
            }
        }
    }

    /// A partitioned member would never see the lock become free.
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

    /// A number that increases with each holder, for fencing other systems.
    pub fn token(&self) -> i64 {
        self.holder.rev
    }

    /// The value for [`Client::with_fence`] in another process.
    pub fn fence(&self) -> &str {
        self.client.fence.as_deref().unwrap_or_default()
    }

    pub fn lease_id(&self) -> i64 {
        self.lease.id()
    }

    /// Whether the lock's lease [is lost](Lease::is_lost) or its key is deleted. The key is checked three times per TTL.
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost() || self.monitor.is_deleted.load(Ordering::Relaxed)
    }

    /// Completes when the lease is lost or the lock's key is deleted. Stop all work that the fence does not protect.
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
    /// Publishes a new value without an election.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<()> {
        let (key, value, lease) = (self.key().clone(), bytes(value), self.lease_id());
        self.put_with(PutRequest { key, value, lease, ..PutRequest::default() }).await.map(drop)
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

impl Deref for Leadership {
    type Target = Lock;

    fn deref(&self) -> &Lock {
        &self.0
    }
}
