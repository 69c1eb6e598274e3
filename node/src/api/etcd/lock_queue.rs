//! The wait queue behind locks and elections.
//!
//! Each contender creates a key `name/LEASE` that is attached to its lease. The key with the lowest create revision holds the
//! lock. etcd's client libraries use the same keys, so client-side and server-side contenders can share a queue.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_state::{
    Caller, Command, Compare, CompareResult, CompareTarget, DeleteRange, Fence, KeyAccess, KeyRange, KeyValue, Put,
    Range, Response, SortOrder, SortTarget, Txn, TxnOp, View,
};
use tokio::time::sleep;
use tonic::Status;

use crate::api::Api;
use crate::api::request::status;
use crate::config::synchronous::{self, OwnTerms};
use crate::features::watch::{Filters, Hub, Sink, WatcherKey};
use crate::replica::handle::CallError;

/// TTL in seconds of the lease granted to a contender that supplies none, as in etcd.
const TTL_WITHOUT_LEASE: i64 = 60;
/// Retry interval for removing a key from the queue while there is no leader.
const LEAVE_PAUSE: Duration = Duration::from_secs(1);

/// A key in a wait queue.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    pub key: Bytes,
    /// The key's create revision. It orders the queue and distinguishes this key from a later one with the same name.
    pub revision: i64,
    pub lease: i64,
    prefix: Bytes,
    value: Bytes,
}

impl Contender {
    /// The fence for this contender's writes once it holds the lock.
    pub(crate) fn fence(&self) -> Fence {
        Fence { lock_key: self.key.clone(), token: self.revision }
    }
}

/// The key prefix of the queue for `name`.
fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The key range of the queue for `name`.
pub(crate) fn line_of(name: &[u8]) -> KeyRange {
    KeyRange::prefix(prefix_of(name))
}

/// Whether the key is named after its lease, as every queue key is.
fn is_contender(kv: &KeyValue) -> bool {
    kv.lease != 0 && kv.key.ends_with(format!("/{:x}", kv.lease).as_bytes())
}

/// A compare that succeeds if the key was created at `revision`. With 0, it succeeds if the key does not exist.
pub(crate) fn is_created_at(key: &Bytes, revision: i64) -> Compare {
    let target = CompareTarget::CreateRevision(revision);
    Compare { range: KeyRange::one(key.clone()), result: CompareResult::Equal, target }
}

fn is_changed_last_at(key: &Bytes, revision: i64) -> Compare {
    let target = CompareTarget::ModRevision(revision);
    Compare { range: KeyRange::one(key.clone()), result: CompareResult::Equal, target }
}

/// Deletes the key that was created at `revision`, and no later one of the same name.
pub(crate) fn deletion(key: &Bytes, revision: i64) -> Command {
    let delete = DeleteRange { range: KeyRange::one(key.clone()), prev_kv: false };
    let (compares, success) = (vec![is_created_at(key, revision)], vec![TxnOp::DeleteRange(delete)]);
    Txn { compares, success, failure: Vec::new() }.into()
}

/// The first key in a queue or, with `below`, the last key created before that revision.
fn in_line(view: &View, prefix: &Bytes, below: Option<i64>) -> Result<Option<Arc<KeyValue>>, Status> {
    let range = Range {
        range: KeyRange::prefix(prefix.clone()),
        limit: 1,
        sort_target: SortTarget::CreateRevision,
        sort_order: if below.is_some() { SortOrder::Descend } else { SortOrder::Ascend },
        max_create_revision: below.map_or(0, |below| below - 1),
        ..Range::default()
    };
    Ok(view.range(&range).map_err(status::of_state)?.kvs.pop())
}

/// The current holder of the lock or election.
pub(crate) fn first_in_line(view: &View, name: &[u8]) -> Result<Option<Arc<KeyValue>>, Status> {
    in_line(view, &prefix_of(name), None)
}

/// One call's claim on a queue key. If the call is cancelled before it acquires the lock, dropping this deletes the key so that
/// it does not block later waiters.
///
/// Two calls with the same lease share a key, for example when a client retries on another member. The key belongs to the call
/// that wrote it last, and the lock is never granted on a key that another call could still delete.
#[derive(Debug)]
struct Place {
    api: Api,
    contender: Contender,
    /// The revision at which this call wrote the key. `None` if the key already existed, in which case its lease may hold the
    /// lock.
    written: Option<i64>,
}

impl Drop for Place {
    fn drop(&mut self) {
        let Some(written) = self.written else { return };
        // The key must go even if the caller has lost the permission to delete it.
        let (api, key) = (self.api.acting_as(Caller::System), self.contender.key.clone());
        tokio::spawn(async move {
            let compares = vec![is_changed_last_at(&key, written)];
            let delete = TxnOp::DeleteRange(DeleteRange { range: KeyRange::one(key), prev_kv: false });
            let deletion = Txn { compares, success: vec![delete], failure: Vec::new() }.into();
            while api.propose(&deletion).await.is_err() && !api.handle().shared.is_ending() {
                sleep(LEAVE_PAUSE).await;
            }
        });
    }
}

impl Api {
    /// Joins the queue for `name` and waits until this contender is first.
    pub(crate) async fn await_turn(&self, name: &[u8], lease: i64, value: Bytes) -> Result<(Contender, i64), Status> {
        let line = line_of(name);
        self.authorize(&self.handle().overview(), |rights| rights.range(KeyAccess::ReadWrite, &line)).await?;
        let lease = if lease == 0 { self.grant(0, TTL_WITHOUT_LEASE).await?.id } else { lease };
        loop {
            // Use a separate task, so that the write completes and is undone even if this call is cancelled.
            let (api, name, value) = (self.clone(), name.to_vec(), value.clone());
            let entering = tokio::spawn(async move { api.enter(&name, lease, value).await });
            let mut place = entering.await.map_err(|_| status::of_call(CallError::Stopped))??;
            if let Some(revision) = self.wait_in_line(&mut place).await? {
                place.written = None;
                return Ok((place.contender.clone(), revision));
            }
        }
    }

    async fn enter(self, name: &[u8], lease: i64, value: Bytes) -> Result<Place, Status> {
        let prefix = prefix_of(name);
        let key = Bytes::from([&prefix[..], format!("{lease:x}").as_bytes()].concat());
        let put = Put { key: key.clone(), value: value.clone(), lease, ..Put::default() };
        let get = Range { range: KeyRange::one(key.clone()), ..Range::default() };
        let txn = Txn {
            compares: vec![is_created_at(&key, 0)],
            success: vec![TxnOp::Put(put)],
            failure: vec![TxnOp::Range(get)],
        };
        let Response::Txn(result) = self.propose(&txn.into()).await? else {
            return Err(crate::api::etcd::kv::mismatch());
        };
        let found = match result.responses.first() {
            Some(Response::Range(range)) => range.kvs.first().cloned(),
            _ => None,
        };
        let revision = found.as_ref().map_or(result.revision, |found| found.create_revision);
        let contender = Contender { key, revision, lease, prefix, value };
        if found.as_ref().is_some_and(|found| found.value != contender.value) {
            self.proclaim_as(&contender.key, contender.revision, contender.value.clone()).await?;
        }
        Ok(Place { api: self, contender, written: found.is_none().then_some(revision) })
    }

    /// Updates the key's value if its create revision is still `revision`.
    pub(crate) async fn proclaim_as(&self, key: &Bytes, revision: i64, value: Bytes) -> Result<Option<i64>, Status> {
        let put = Put { key: key.clone(), value, ignore_lease: true, ..Put::default() };
        self.put_if(vec![is_created_at(key, revision)], put).await
    }

    /// Takes ownership of a key by rewriting it unchanged, and returns the new revision. Returns `None` if another call has
    /// written it since or `before` has left the queue.
    async fn take_over(&self, own: &KeyValue, before: Option<&KeyValue>) -> Result<Option<i64>, Status> {
        let put = Put { key: own.key.clone(), ignore_value: true, ignore_lease: true, ..Put::default() };
        let is_there = before.map(|before| is_created_at(&before.key, before.create_revision));
        let compares = [is_changed_last_at(&own.key, own.mod_revision)].into_iter().chain(is_there).collect();
        self.put_if(compares, put).await
    }

    /// Proposes a change to a queue key, which needs only a majority. The client can name any key, so an enforced replication
    /// policy applies if the key is not a queue key.
    pub(crate) async fn change_contender(&self, key: &[u8], command: Command) -> Result<Response, Status> {
        let is_enforced = synchronous::is_enforced(self.current_overview().await?.catalog());
        if is_enforced {
            let found = self.handle().linearizable_view().await.map_err(status::of_call)?.get(key);
            if found.is_some_and(|kv| !is_contender(&kv)) {
                return Ok(self.write(command, None, OwnTerms::default()).await?.answer);
            }
        }
        self.propose(&command).await
    }

    async fn put_if(&self, compares: Vec<Compare>, put: Put) -> Result<Option<i64>, Status> {
        let key = put.key.clone();
        let txn = Txn { compares, success: vec![TxnOp::Put(put)], failure: Vec::new() };
        match self.change_contender(&key, txn.into()).await? {
            Response::Txn(result) => Ok(result.succeeded.then_some(result.revision)),
            _ => Err(crate::api::etcd::kv::mismatch()),
        }
    }

    /// Waits until the contender is first and returns that revision. Returns `None` if the call that created the key has deleted
    /// it while the lease is still alive, so the caller must join again.
    async fn wait_in_line(&self, place: &mut Place) -> Result<Option<i64>, Status> {
        let contender = place.contender.clone();
        let line = KeyRange::prefix(contender.prefix.clone());
        loop {
            // Check in one view that the key still exists and is first, so that a contender with an expired lease never gets the
            // lock.
            let view = self.handle().linearizable_view().await.map_err(status::of_call)?;
            self.authorize(&view, |rights| rights.range(KeyAccess::ReadWrite, &line)).await?;
            if view.leases().get(contender.lease).is_some_and(|lease| view.catalog().is_inherited(lease)) {
                return Err(status::session_expired());
            }
            let Some(own) = view.get(&contender.key).filter(|own| own.create_revision == contender.revision) else {
                let may_enter_again = place.written.is_none() && view.leases().get(contender.lease).is_some();
                return if may_enter_again { Ok(None) } else { Err(status::session_expired()) };
            };
            let Some(before) = in_line(&view, &contender.prefix, Some(contender.revision))? else {
                if place.written == Some(own.mod_revision) {
                    return Ok(Some(view.revision()));
                }
                // The lease now holds the lock, so cancelling this call must not delete the key.
                place.written = None;
                match self.take_over(&own, None).await? {
                    Some(revision) => return Ok(Some(revision)),
                    None => continue,
                }
            };
            if place.written.is_none() {
                // The key does not hold the lock yet, so this call may take it over. That is only safe while a predecessor
                // exists, since afterwards another call may have been granted the lock. As in `await_turn`, the task owns the
                // place, so the key is removed even if the call is cancelled meanwhile.
                let (api, contender) = (self.clone(), contender.clone());
                let taking = tokio::spawn(async move {
                    let written = api.take_over(&own, Some(&before)).await;
                    written.map(|written| Place { api, contender, written })
                });
                *place = taking.await.map_err(|_| status::of_call(CallError::Stopped))??;
                continue;
            }
            let keys = [before.key.clone(), contender.key.clone()].map(KeyRange::one);
            let deletes = Filters { no_puts: true, no_deletes: false };
            // Release the view before waiting, which may take days.
            let revision = view.revision();
            drop(view);
            self.await_event(revision, &keys, deletes).await?;
        }
    }

    /// Waits until a key in these ranges may have changed after `revision`.
    pub(crate) async fn await_event(&self, revision: i64, ranges: &[KeyRange], filters: Filters) -> Result<(), Status> {
        let mut watch = OpenWatch { hub: self.hub(), watched: Vec::new() };
        let sink = Arc::new(Sink::default());
        for range in ranges {
            let begun = self.hub().begin(range.clone(), filters, revision + 1, sink.clone());
            watch.watched.push((begun.key, range));
            if begun.behind_from.is_some() {
                return Ok(());
            }
        }
        tokio::select! {
            () = sink.pushed() => Ok(()),
            () = self.handle().shared.left() => Err(status::of_call(CallError::Stopped)),
        }
    }
}

/// Cancels its watchers when dropped.
struct OpenWatch<'a> {
    hub: &'a Hub,
    watched: Vec<(WatcherKey, &'a KeyRange)>,
}

impl Drop for OpenWatch<'_> {
    fn drop(&mut self) {
        self.watched.iter().for_each(|(key, range)| self.hub.end(*key, range));
    }
}
