//! Idempotency keys that the caller chooses.
//!
//! A write with an idempotency key runs only if a marker key is absent, and it creates that marker in the same
//! transaction. The marker is an ordinary key, so it stays consistent with the write across a backup and restore. The
//! marker is attached to a lease, which deletes it after the retention period.
//!
//! The marker's value identifies the keys that the operation writes, so that a repeat can be told from another
//! operation that uses the same idempotency key. All libraries compute the same value.
//!
//! A table in the member would instead need its own expiry, permissions and backup format.
//!
//! A client grants one lease for up to 1,000 markers, so a marker normally outlives the retention
//! period by at most 10% and a minute. The marker of a cross-cluster transaction gets its lease
//! after the commit. If the client stops in between, that marker stays until the key is used again
//! or is deleted.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RequestOp, TxnRequest, TxnResponse};
use quorate_proto::quorate::v1 as pb;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::kv::{branch_contains, is_write};
use crate::retry::timed_out;
use crate::{Client, Error, KeyValue, Outcome, Reason, Result, Txn, Written, bytes};

const DEFAULT_PREFIX: &str = "_idempotency/";
/// The value of the marker of an update, whose keys can differ between its runs.
const UPDATE_VALUE: Bytes = Bytes::from_static(b"update");
const DEFAULT_RETENTION: Duration = Duration::from_secs(24 * 3_600);
const RETENTION_MIN: Duration = Duration::from_secs(1);
/// The longest retention period. Even with the margin that [`Client::marker_lease`] adds, the lease TTL stays below the
/// maximum that members accept.
const RETENTION_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);
/// Extra lease TTL that covers the delay between choosing a lease and writing the marker key.
const TTL_MARGIN: Duration = Duration::from_secs(60);
/// The maximum number of markers per lease. It is limited because an expiring lease deletes all of its keys in one
/// revision, and the permission check of a put visits all keys of its lease.
const MARKERS_PER_LEASE: u32 = 1_000;
/// The time limit for attaching a lease to the idempotency marker after a transaction has committed.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(2);

/// Identifies one operation across processes and restarts. See [`Client::with_idempotency_key`].
///
/// Strings and byte slices convert to a key with the default retention and prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct IdempotencyKey {
    key: Bytes,
    prefix: Bytes,
    retention: Duration,
    /// Set while an update uses the key.
    pub(crate) is_for_update: bool,
}

impl IdempotencyKey {
    pub fn new(key: impl AsRef<[u8]>) -> IdempotencyKey {
        IdempotencyKey {
            key: bytes(key),
            prefix: DEFAULT_PREFIX.into(),
            retention: DEFAULT_RETENTION,
            is_for_update: false,
        }
    }

    /// Sets the minimum time for which the cluster remembers that the key was used. The default is 24 hours.
    pub fn retention(self, retention: Duration) -> IdempotencyKey {
        IdempotencyKey { retention, ..self }
    }

    /// Sets the prefix of the marker key, which records that the idempotency key was used. The user needs read and
    /// write permission on the prefix. The default is `_idempotency/`.
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> IdempotencyKey {
        IdempotencyKey { prefix: bytes(prefix), ..self }
    }

    /// Returns the name of the marker key. Fails if the idempotency key is empty or the retention period is out of
    /// range.
    fn marker(&self) -> Result<Bytes> {
        if self.key.is_empty() {
            return Err(Error::new(Reason::InvalidArgument, "the idempotency key must not be empty"));
        }
        if !(RETENTION_MIN..=RETENTION_MAX).contains(&self.retention) {
            let message = format!("retention: {:?}: use a duration from one second to 100 years", self.retention);
            return Err(Error::new(Reason::InvalidArgument, message));
        }
        Ok([&self.prefix[..], &self.key[..]].concat().into())
    }

    /// Returns the value of the marker for a call that runs these operations in these participants.
    fn marker_value<'a>(&self, shares: impl IntoIterator<Item = (&'a str, &'a [RequestOp])>) -> Bytes {
        if self.is_for_update {
            return UPDATE_VALUE;
        }
        let mut written = BTreeSet::new();
        for (participant, operations) in shares {
            add_written_ranges(participant, operations, &mut written);
        }
        let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
        for field in written.into_iter().flatten() {
            digest.update(&(field.len() as u64).to_be_bytes());
            digest.update(field);
        }
        format!("{:x}", Bytes::copy_from_slice(digest.finish().as_ref())).into()
    }
}

/// Adds the participant, the key and the range end of each put and delete to `written`.
fn add_written_ranges<'a>(participant: &'a str, operations: &'a [RequestOp], written: &mut BTreeSet<[&'a [u8]; 3]>) {
    for request in operations.iter().filter_map(|operation| operation.request.as_ref()) {
        match request {
            Request::RequestPut(put) => {
                written.insert([participant.as_bytes(), &put.key, &[]]);
            }
            Request::RequestDeleteRange(delete) => {
                written.insert([participant.as_bytes(), &delete.key, &delete.range_end]);
            }
            Request::RequestTxn(nested) => {
                add_written_ranges(participant, &nested.success, written);
                add_written_ranges(participant, &nested.failure, written);
            }
            Request::RequestRange(_) => {}
        }
    }
}

impl<K: AsRef<[u8]>> From<K> for IdempotencyKey {
    fn from(key: K) -> IdempotencyKey {
        IdempotencyKey::new(key)
    }
}

/// Maps each retention period to the lease that new marker keys are attached to. These leases are never renewed or
/// revoked.
#[derive(Debug, Default)]
pub(crate) struct MarkerLeases(Mutex<HashMap<Duration, MarkerLease>>);

#[derive(Debug)]
struct MarkerLease {
    id: i64,
    /// The last time at which markers may use this lease. A marker attached later would expire before its retention has
    /// passed.
    usable_until: Instant,
    uses: u32,
}

/// Builds a `Txn` that creates the marker key only if it does not exist yet.
fn claim(marker: &Bytes, value: &Bytes, lease: i64) -> Txn {
    let put =
        Request::RequestPut(PutRequest { key: marker.clone(), value: value.clone(), lease, ..PutRequest::default() });
    Txn::new().compare(marker, CompareResult::Equal, TargetUnion::CreateRevision(0)).operation(put)
}

impl Client {
    /// Runs a `Txn` that contains a write, unless the idempotency key was already used.
    pub(crate) async fn txn_once(&self, key: &IdempotencyKey, txn: &TxnRequest) -> Result<Written<TxnResponse>> {
        let marker = key.marker()?;
        if branch_contains(&txn.failure, is_write) {
            let message =
                "a Txn with an idempotency key must not write if a condition is false: move the write to a second Txn";
            return Err(Error::new(Reason::InvalidArgument, message));
        }
        let value = key.marker_value([("", &txn.success[..])]);
        let result = self.with_marker_lease(key, |lease| {
            let (mut txn, claim) = (txn.clone(), claim(&marker, &value, lease));
            txn.compare.extend(claim.conditions);
            txn.success.extend(claim.operations);
            txn.failure.extend(Txn::new().get(&marker).operations);
            self.send_txn(txn)
        });
        let mut written = match result.await {
            Err(error) if error.succeeded() == Some(false) => {
                return self.check_unused(key, &value).await.and(Err(error));
            }
            result => result.map_err(Error::under_caller_id)?,
        };
        match written.response.responses.pop().and_then(|op| op.response) {
            Some(Response::ResponseRange(found)) if !found.kvs.is_empty() => {
                Err(self.already_used(key, &value, &found.kvs[0]).await)
            }
            _ => Ok(written),
        }
    }

    /// Runs one put or delete, unless the idempotency key was already used. `unwrap` extracts the operation's response.
    pub(crate) async fn write_once<R>(
        &self,
        key: &IdempotencyKey,
        write: Request,
        unwrap: fn(Response, &TxnResponse) -> Option<R>,
    ) -> Result<Written<R>> {
        let Written { mut response, acked, degraded } = self.txn_once(key, &Txn::new().operation(write).into()).await?;
        let own = response.responses.pop().and_then(|op| unwrap(op.response?, &response));
        let malformed = || {
            Error::new(Reason::Other, "the member's response does not match the request").with_outcome(Outcome::Unknown)
        };
        Ok(Written { response: own.ok_or_else(malformed)?, acked, degraded })
    }

    /// Runs a cross-cluster transaction, unless the idempotency key was already used.
    pub(crate) async fn execute_once(
        &self,
        key: &IdempotencyKey,
        mut request: pb::ExecuteRequest,
    ) -> Result<pb::Transaction> {
        let value =
            key.marker_value(request.shares.iter().map(|share| (&share.participant[..], &share.operations[..])));
        // Keys with a lease cannot take part in a cross-cluster transaction, so the marker gets its lease after the
        // commit.
        let claim = claim(&key.marker()?, &value, 0);
        // An empty participant name means the coordinating cluster.
        request.shares.push(pb::Share {
            participant: String::new(),
            compare: claim.conditions,
            operations: claim.operations,
        });
        match self.send_execute(request).await {
            Ok(committed) => {
                self.attach_lease(key).await;
                Ok(committed)
            }
            // After any abort, check whether the idempotency key was already used. The abort may have come from another
            // participant, for example because the earlier transaction with this idempotency key changed that
            // participant's keys.
            Err(abort) if abort.reason() == Reason::Aborted => match self.check_unused(key, &value).await {
                Ok(()) => Err(abort),
                Err(used) if matches!(used.reason(), Reason::AlreadyApplied | Reason::InvalidArgument) => Err(used),
                Err(_) => Err(abort.with_outcome(Outcome::Unknown)),
            },
            Err(error) => Err(error.under_caller_id()),
        }
    }

    /// Fails if the idempotency key of an update was already used.
    pub(crate) async fn check_unused_by_update(&self, key: &IdempotencyKey) -> Result<()> {
        self.check_unused(key, &UPDATE_VALUE).await
    }

    /// Fails if the key's marker exists. `value` is the one that the present call would give the marker.
    async fn check_unused(&self, key: &IdempotencyKey, value: &Bytes) -> Result<()> {
        match self.plain().get(key.marker()?).await.map_err(Error::under_caller_id)? {
            Some(marker) => Err(self.already_used(key, value, &marker).await),
            None => Ok(()),
        }
    }

    /// Returns the error for a call that found a marker, and would have given it `value`.
    async fn already_used(&self, key: &IdempotencyKey, value: &Bytes, marker: &KeyValue) -> Error {
        // Attach the lease if it is missing. The process that committed the transaction may have stopped before it
        // could do so.
        if marker.lease == 0 {
            self.attach_lease(key).await;
        }
        let (name, revision) = (key.key.escape_ascii(), marker.create_revision);
        // The markers of release 0.7 are empty, and do not show which keys were written.
        if !marker.value.is_empty() && marker.value != value {
            let problem = format!(
                "the idempotency key \"{name}\" was used at revision {revision} for an operation on other keys"
            );
            return Error::new(
                Reason::InvalidArgument,
                format!("{problem}: give each operation its own idempotency key"),
            );
        }
        let message =
            format!("the operation with the idempotency key \"{name}\" was already applied at revision {revision}");
        Error::new(Reason::AlreadyApplied, message).with_outcome(Outcome::Applied).with_revision(revision)
    }

    /// Attaches a lease to an existing idempotency marker so that it expires. If this fails, the marker is merely kept
    /// longer than necessary.
    async fn attach_lease(&self, key: &IdempotencyKey) {
        let Ok(marker) = key.marker() else { return };
        let client = self.plain().with_timeout(self.timeout.min(ATTACH_TIMEOUT));
        let attach = |lease| {
            client.send_put(PutRequest { key: marker.clone(), lease, ignore_value: true, ..PutRequest::default() })
        };
        if let Err(error) = client.with_marker_lease(key, attach).await {
            tracing::warn!(?marker, %error, "cannot attach a lease to the marker key that records an idempotency key, so the marker key may never expire");
        }
    }

    /// Runs `write` with a lease for the key's marker, and once more with a new lease if the first lease no longer
    /// exists.
    async fn with_marker_lease<T, F>(&self, key: &IdempotencyKey, write: impl Fn(i64) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let lease = self.marker_lease(key.retention, None).await?;
        match write(lease).await {
            Err(error) if error.reason() == Reason::LeaseNotFound && error.outcome() == Outcome::NotApplied => {
                write(self.marker_lease(key.retention, Some(lease)).await?).await
            }
            result => result,
        }
    }

    /// Returns a lease that stays alive for longer than `retention`. The lease `rejected` is never returned.
    async fn marker_lease(&self, retention: Duration, rejected: Option<i64>) -> Result<i64> {
        let leases = timeout_at(self.deadline(), self.marker_leases.0.lock()).await;
        let mut leases = leases.map_err(|_| timed_out("a lease for the idempotency key"))?;
        let now = Instant::now();
        leases.retain(|_, lease| {
            now < lease.usable_until && lease.uses < MARKERS_PER_LEASE && Some(lease.id) != rejected
        });
        if let Some(lease) = leases.get_mut(&retention) {
            lease.uses += 1;
            return Ok(lease.id);
        }
        let reuse = retention / 10;
        let request = LeaseGrantRequest { id: 0, ttl: ((retention + reuse + TTL_MARGIN).as_secs() + 1).cast_signed() };
        // The grant is safe to retry: if its response is lost, the unused lease has no keys and expires.
        let granted =
            self.call_read(|connection| async move { LeaseClient::new(connection).lease_grant(request).await }).await?;
        leases.insert(retention, MarkerLease { id: granted.id, usable_until: now + reuse, uses: 1 });
        Ok(granted.id)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::Keys;

    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().expect("a list").iter()
    }

    fn txn_of(operations: &Value) -> Txn {
        items(operations).fold(Txn::new(), |txn, operation| {
            let text = |field: &str| operation[field].as_str();
            match (text("get"), text("put"), text("delete")) {
                (Some(key), ..) => txn.get(key),
                (_, Some(key), _) => txn.put(key, ""),
                (.., Some(key)) => {
                    txn.delete(Keys { key: bytes(key), range_end: bytes(text("range_end").unwrap_or("")) })
                }
                _ => {
                    txn.operation(Request::RequestTxn(txn_of(&operation["then"]).otherwise(txn_of(&operation["else"]))))
                }
            }
        })
    }

    #[test]
    fn markers_have_the_values_that_all_libraries_share() {
        let file = std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../idempotency.json")).unwrap();
        let cases: Value = serde_json::from_slice(&file).unwrap();
        assert!(items(&cases["idempotency_markers"]).count() > 5);
        for case in items(&cases["idempotency_markers"]) {
            let shares = items(&case["shares"])
                .map(|share| (share["participant"].as_str().unwrap(), txn_of(&share["operations"])));
            let shares = Vec::from_iter(shares);
            let value =
                IdempotencyKey::new("k").marker_value(shares.iter().map(|(name, txn)| (*name, &txn.operations[..])));
            assert_eq!(value, case["digest"].as_str().unwrap(), "{}", case["name"]);
        }
    }
}
