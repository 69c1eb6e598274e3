//! A local copy of the keys under a prefix, kept current by a watch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quorate_proto::mvccpb::event::EventType;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::retry::{RetryDelay, timed_out};
use crate::session::{ReadPosition, restored};
use crate::watch::WatchUpdate;
use crate::{Client, Error, Event, KeyValue, Keys, Result, bytes};

/// How often [`PrefixCache::sync`] asks the member how far the watch has advanced.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A local copy of the keys under a prefix. It reloads them after a compaction or a restore, and keeps its last
/// contents while the cluster is unreachable.
///
/// Clones share the copy. Dropping the last clone ends the watch.
#[derive(Clone, Debug)]
pub struct PrefixCache {
    source: CacheSource,
    state: watch::Receiver<CacheState>,
    /// The value of [`CacheState::changes`] when [`PrefixCache::changed`] last returned.
    seen_changes: u64,
    _task: Arc<AbortOnDrop>,
}

/// The keys under a prefix at one revision. A snapshot contains either all or none of the changes of each transaction.
///
/// A snapshot is immutable. If a snapshot is still held at the cache's next update, the cache copies its key index.
#[derive(Clone, Debug)]
pub struct CacheSnapshot {
    position: ReadPosition,
    /// Counts the loads of the cache, from 1.
    load_number: u64,
    kvs: Arc<BTreeMap<Bytes, KeyValue>>,
}

#[derive(Clone, Debug)]
struct CacheSource {
    client: Client,
    keys: Keys,
    /// Sending on this channel makes the watch request a progress notification.
    progress_requests: watch::Sender<()>,
    /// The highest [`CacheSnapshot::load_number`] whose contents the cluster no longer has.
    outdated_load: watch::Sender<u64>,
}

#[derive(Debug)]
struct CacheState {
    snapshot: CacheSnapshot,
    /// The number of reloads, plus the number of watch updates that contained events.
    changes: u64,
    error: Option<Error>,
}

#[derive(Debug)]
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Client {
    /// Loads the keys under `prefix`, and keeps them current in a background task.
    pub async fn cache(&self, prefix: impl AsRef<[u8]>) -> Result<PrefixCache> {
        let source = CacheSource {
            client: self.plain(),
            keys: Keys::prefix(prefix),
            progress_requests: watch::Sender::new(()),
            outdated_load: watch::Sender::new(0),
        };
        let (publisher, state) =
            watch::channel(CacheState { snapshot: source.load(1).await?, changes: 0, error: None });
        let task = tokio::spawn(source.clone().maintain(publisher)).abort_handle();
        Ok(PrefixCache { source, state, seen_changes: 0, _task: Arc::new(AbortOnDrop(task)) })
    }
}

impl PrefixCache {
    /// The current contents, which may lag behind the cluster.
    pub fn snapshot(&self) -> CacheSnapshot {
        self.state.borrow().snapshot.clone()
    }

    /// Returns the error that ended the watch or made the last reload fail. A successful reload clears the error.
    pub fn error(&self) -> Option<Error> {
        self.state.borrow().error.clone()
    }

    /// Waits until the contents have changed since this method last returned. A slow caller skips to the newest
    /// contents.
    pub async fn changed(&mut self) -> CacheSnapshot {
        let seen = self.seen_changes;
        // An error means that the background task has ended because its runtime shut down. The contents never change
        // after that, so wait forever.
        if self.state.wait_for(|state| state.changes != seen).await.is_err() {
            std::future::pending::<()>().await;
        }
        let state = self.state.borrow();
        self.seen_changes = state.changes;
        state.snapshot.clone()
    }

    /// Returns a snapshot that includes every write acknowledged before this call. Fails if the cache does not catch up
    /// within the client's timeout.
    pub async fn sync(&self) -> Result<CacheSnapshot> {
        let (deadline, mut state) = (self.source.client.deadline(), self.state.clone());
        let CacheSnapshot { position, load_number, .. } = self.snapshot();
        let target = self.source.position().await?;
        // A watch can continue without an error in another cluster, as after a switchover.
        let outdated = if target.includes(position) { 0 } else { load_number };
        self.source.outdated_load.send_if_modified(|known| std::mem::replace(known, outdated.max(*known)) < outdated);
        let is_current =
            |snapshot: &CacheSnapshot| snapshot.load_number > outdated && snapshot.position.includes(target);
        loop {
            if let Some(snapshot) = Some(self.snapshot()).filter(is_current) {
                return Ok(snapshot);
            }
            if Instant::now() >= deadline {
                return Err(self.error().unwrap_or_else(|| timed_out("the cache to catch up")));
            }
            self.source.progress_requests.send_replace(());
            let caught_up = async {
                if state.wait_for(|state| is_current(&state.snapshot)).await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let _ = timeout(PROGRESS_INTERVAL, caught_up).await;
        }
    }
}

impl CacheSnapshot {
    pub fn revision(&self) -> i64 {
        self.position.revision
    }

    /// Returns the entry for `key`, which must include the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&KeyValue> {
        self.kvs.get(key.as_ref())
    }

    /// All keys in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &KeyValue> + ExactSizeIterator {
        self.kvs.values()
    }

    pub fn len(&self) -> usize {
        self.kvs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.kvs.is_empty()
    }

    fn apply(&mut self, events: Vec<Event>, revision: i64) {
        self.position.revision = revision;
        for event in events {
            let is_delete = event.r#type() == EventType::Delete;
            let (Some(kv), kvs) = (event.kv, Arc::make_mut(&mut self.kvs)) else { continue };
            if is_delete {
                kvs.remove(&kv.key);
            } else {
                kvs.extend([entry(kv)]);
            }
        }
    }
}

/// Copies the key and value, because they are slices that would keep their whole response in memory.
fn entry(kv: KeyValue) -> (Bytes, KeyValue) {
    let (key, value) = (bytes(&kv.key), bytes(&kv.value));
    (key.clone(), KeyValue { key, value, ..kv })
}

impl CacheSource {
    /// Reads all keys in one request. A paginated load might never finish if compaction is frequent.
    async fn load(&self, load_number: u64) -> Result<CacheSnapshot> {
        let (response, position) = self.client.range_with_position(self.keys.clone().into()).await?;
        Ok(CacheSnapshot { position, load_number, kvs: Arc::new(response.kvs.into_iter().map(entry).collect()) })
    }

    /// Returns the cluster's current incarnation and revision. The read covers the whole prefix, so it waits for any
    /// cross-cluster transaction that has locked a key under the prefix.
    async fn position(&self) -> Result<ReadPosition> {
        Ok(self.client.range_with_position(RangeRequest { count_only: true, ..self.keys.clone().into() }).await?.1)
    }

    async fn maintain(self, publisher: watch::Sender<CacheState>) {
        let mut delay = RetryDelay::default();
        let mut outdated_load = self.outdated_load.subscribe();
        loop {
            let load_number = publisher.borrow().snapshot.load_number;
            let mut error = tokio::select! {
                Err(error) = self.follow(&publisher, &mut delay) => error,
                _ = outdated_load.wait_for(|outdated| *outdated >= load_number) => restored(),
            };
            let snapshot = loop {
                publisher.send_modify(|state| state.error = Some(error));
                delay.wait().await;
                match self.load(load_number + 1).await {
                    Ok(snapshot) => break snapshot,
                    Err(failure) => error = failure,
                }
                tracing::warn!(prefix = ?self.keys.key, %error, "the cache cannot load its keys");
            };
            tracing::info!(prefix = ?self.keys.key, revision = snapshot.revision(), "reloaded the cache");
            publisher.send_modify(|state| *state = CacheState { snapshot, changes: state.changes + 1, error: None });
        }
    }

    /// Watches the prefix and applies each change to the published snapshot. Returns an error when the watch cannot
    /// continue from the snapshot's revision.
    async fn follow(
        &self,
        publisher: &watch::Sender<CacheState>,
        delay: &mut RetryDelay,
    ) -> Result<std::convert::Infallible> {
        let start_revision = publisher.borrow().snapshot.revision() + 1;
        let request = WatchCreateRequest { start_revision, ..self.keys.clone().into() };
        let mut watcher = self.client.start_watch(request, Some(self.progress_requests.subscribe())).await?;
        let mut update = WatchUpdate::Opened;
        loop {
            match update {
                // Check that the cluster is not behind the cache. A cluster that lost its data can keep its ID and have
                // a lower revision, and the watch would then deliver no events and no error.
                WatchUpdate::Opened => {
                    let cached = publisher.borrow().snapshot.position;
                    self.position().await?.check_includes(cached)?;
                }
                WatchUpdate::Advanced { events, revision } => {
                    *delay = RetryDelay::default();
                    publisher.send_modify(|state| {
                        state.changes += u64::from(!events.is_empty());
                        state.snapshot.apply(events, revision);
                    });
                }
            }
            update = watcher.next_update().await?;
        }
    }
}
