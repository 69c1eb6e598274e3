//! Read-modify-write functions that run again after a conflict.
//!
//! Each attempt records the keys that the function reads and buffers its writes. The commit succeeds only if none of
//! those keys has changed since it was read.
//!
//! `update` also runs again after a compaction. `update_across` reads each key with a read-only
//! transaction, and also runs again after an abort that is retryable or has no stated cause.
//! Attempts are at most 250 ms apart, except after an abort.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_proto::quorate::v1::abort_cause::Kind;
use tokio::time::{Instant, sleep};

use crate::{Client, Error, KeyValue, Keys, Outcome, Reason, Result, Transaction, Txn, bytes};

/// How long an update waits for keys that another transaction has locked. Waiting is cheaper than aborting and reading
/// everything again.
const LOCK_WAIT: Duration = Duration::from_secs(2);
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// The longest delay after an abort, as a multiple of the duration of the attempt.
const ABORT_DELAY_FACTOR: u32 = 4;
/// The participant name that is used for the keys of a single-cluster update.
const LOCAL: &str = "";

/// One attempt of [`Client::update`]. All of its reads are made at one revision, and they also see the attempt's own
/// writes.
#[derive(Debug)]
pub struct Update(Attempt);

/// One attempt of [`Client::update_across`]. Its reads see its own writes.
#[derive(Debug)]
pub struct UpdateAcross(Attempt);

#[derive(Debug)]
struct Attempt {
    client: Client,
    scope: Scope,
    participants: BTreeMap<String, Footprint>,
    read_count: usize,
    /// The error of a failed read, if any. Even if the update function ignores the error, its writes must not be
    /// committed, because the commit would have no condition on the key that could not be read.
    failed_read: Option<Error>,
}

#[derive(Clone, Copy, Debug)]
enum Scope {
    /// An update within one cluster. `revision` is the revision of the first read, or 0 before that read.
    OneCluster {
        revision: i64,
    },
    AcrossClusters,
}

/// The keys that an attempt has read and written in one participant.
#[derive(Debug, Default)]
struct Footprint {
    reads: BTreeMap<Bytes, Option<KeyValue>>,
    /// The buffered writes. A value of `None` deletes the key.
    writes: BTreeMap<Bytes, Option<Bytes>>,
    /// The leases of the keys that the attempt puts without having read them. A key without a lease has 0.
    unread_leases: BTreeMap<Bytes, i64>,
    /// The names and parameters of SQL statements.
    calls: Vec<(String, String)>,
}

impl Client {
    /// Runs `work` and commits its writes atomically, provided that the keys it read are unchanged. If a key has
    /// changed, a clone of `work` runs again, so `work` must have no side effects. If `work` fails, nothing is written.
    ///
    /// If conflicts continue until the client's timeout, the call fails with [`Reason::Conflict`]. A commit with an
    /// unknown outcome is never repeated.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let moved = client.update(async |tx| {
    ///     let Some(job) = tx.get("queued/7").await? else { return Ok(false) };
    ///     tx.delete("queued/7");
    ///     tx.put("running/7", job);
    ///     Ok::<_, quorate_client::Error>(true)
    /// });
    /// println!("moved: {}", moved.await?);
    /// # Ok(())
    /// # }
    /// ```
    // `work` is `AsyncFnOnce + Clone` because, with `AsyncFnMut`, the compiler cannot prove that the future is `Send`
    // if `work` borrows anything.
    pub async fn update<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&mut Update) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let mut backoff = Backoff::new(self);
        loop {
            let mut update = Update(Attempt::begin(self, Scope::OneCluster { revision: 0 }).await?);
            let result = work.clone()(&mut update).await;
            match update.0.finish(result).await {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(conflict) => backoff.wait(conflict).await?,
            }
        }
    }

    /// Like [`Client::update`], but for keys in several participants. This cluster coordinates the transaction.
    ///
    /// Each read is a separate transaction, so `work` can see an inconsistent combination of values. The result or
    /// error of `work` is returned only if the values were consistent. An abort that a retry cannot fix is returned as
    /// [`Reason::Aborted`].
    pub async fn update_across<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&mut UpdateAcross) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let mut backoff = Backoff::new(self);
        loop {
            let mut update = UpdateAcross(Attempt::begin(self, Scope::AcrossClusters).await?);
            let result = work.clone()(&mut update).await;
            match update.0.finish(result).await {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(conflict) => backoff.wait(conflict).await?,
            }
        }
    }
}

impl Update {
    /// Returns the key's value, or `None` if the key does not exist.
    pub async fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.0.get(LOCAL, bytes(key)).await
    }

    /// Buffers a put. Unlike with [`Client::put`], the key keeps its lease.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.0.footprint(LOCAL).writes.insert(bytes(key), Some(bytes(value)));
    }

    pub fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.0.footprint(LOCAL).writes.insert(bytes(key), None);
    }
}

impl UpdateAcross {
    /// Returns the key's value, or `None` if the key does not exist.
    pub async fn get(&mut self, participant: &str, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.0.get(participant, bytes(key)).await
    }

    pub fn put(&mut self, participant: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.0.footprint(participant).writes.insert(bytes(key), Some(bytes(value)));
    }

    pub fn delete(&mut self, participant: &str, key: impl AsRef<[u8]>) {
        self.0.footprint(participant).writes.insert(bytes(key), None);
    }

    /// Runs a named statement in a PostgreSQL participant as part of the commit. See [`Txn::call`].
    pub fn call(&mut self, participant: &str, statement: &str, parameters: impl ToString) {
        self.0.footprint(participant).calls.push((statement.to_owned(), parameters.to_string()));
    }
}

impl Footprint {
    /// Builds the conditions that no key has changed since it was read.
    fn conditions(&self) -> Txn {
        self.reads.iter().fold(Txn::new(), |txn, (key, read)| {
            let revision = read.as_ref().map_or(0, |kv| kv.mod_revision);
            txn.compare(key, CompareResult::Equal, TargetUnion::ModRevision(revision))
        })
    }

    fn has_lease(&self, key: &Bytes) -> bool {
        let read = self.reads.get(key).and_then(|read| Some(read.as_ref()?.lease));
        read.or_else(|| self.unread_leases.get(key).copied()).is_some_and(|lease| lease != 0)
    }

    fn unread_puts(&self) -> Vec<Bytes> {
        let puts = self.writes.iter().filter(|(key, value)| value.is_some() && !self.reads.contains_key(*key));
        puts.map(|(key, _)| key.clone()).collect()
    }

    fn commit(&self) -> Txn {
        // Compare only the lease of a key that was not read, so that a new value is not a conflict.
        let txn = self.unread_leases.iter().fold(self.conditions(), |txn, (key, lease)| {
            txn.compare(key, CompareResult::Equal, TargetUnion::Lease(*lease))
        });
        let txn = self.writes.iter().fold(txn, |txn, (key, value)| match value {
            Some(value) => {
                let put = PutRequest {
                    key: key.clone(),
                    value: value.clone(),
                    ignore_lease: self.has_lease(key),
                    ..PutRequest::default()
                };
                txn.operation(Request::RequestPut(put))
            }
            None => txn.delete(key),
        });
        self.calls.iter().fold(txn, |txn, (statement, parameters)| txn.call(statement, parameters))
    }
}

impl Attempt {
    async fn begin(client: &Client, scope: Scope) -> Result<Attempt> {
        let mut client = client.clone();
        if let Some(key) = &mut client.idempotency_key {
            key.is_for_update = true;
        }
        let attempt = Attempt { client, scope, participants: BTreeMap::new(), read_count: 0, failed_read: None };
        attempt.check_idempotency_key().await?;
        Ok(attempt)
    }

    /// Fails if the idempotency key was already used. Without this check, the update function would see the effects of
    /// its own earlier run. For example, it could report that the item it has just sold is out of stock.
    async fn check_idempotency_key(&self) -> Result<()> {
        match &self.client.idempotency_key {
            Some(key) => self.client.check_unused_by_update(key).await,
            None => Ok(()),
        }
    }

    fn footprint(&mut self, participant: &str) -> &mut Footprint {
        self.participants.entry(participant.to_owned()).or_default()
    }

    async fn get(&mut self, participant: &str, key: Bytes) -> Result<Option<Bytes>> {
        let known = self.footprint(participant);
        if let Some(written) = known.writes.get(&key) {
            return Ok(written.clone());
        }
        if let Some(read) = known.reads.get(&key) {
            return Ok(read.as_ref().map(|kv| kv.value.clone()));
        }
        match self.read(participant, &key).await {
            Ok(read) => {
                let value = read.as_ref().map(|kv| kv.value.clone());
                self.footprint(participant).reads.insert(key, read);
                self.read_count += 1;
                Ok(value)
            }
            Err(error) => {
                let error = self.read_failure(error);
                self.failed_read.get_or_insert_with(|| error.clone());
                Err(error)
            }
        }
    }

    async fn read(&mut self, participant: &str, key: &Bytes) -> Result<Option<KeyValue>> {
        let reader = self.client.plain();
        match &mut self.scope {
            Scope::OneCluster { revision } => {
                let mut response = reader.range(RangeRequest { revision: *revision, ..Keys::from(key).into() }).await?;
                if *revision == 0 {
                    *revision = response.header.unwrap_or_default().revision;
                }
                Ok(response.kvs.pop())
            }
            Scope::AcrossClusters => {
                let read = Transaction::new().on(participant, Txn::new().get(key)).lock_wait(LOCK_WAIT);
                Ok(reader.execute(read).await?.participants.pop().and_then(|mut result| result.kvs.pop()))
            }
        }
    }

    /// Returns the error for a failed read. The read itself has no effect, but an earlier call with the same
    /// idempotency key may have been applied.
    fn read_failure(&self, error: Error) -> Error {
        let error = error.with_outcome(Outcome::NotApplied);
        if self.client.idempotency_key.is_some() { error.under_caller_id() } else { error }
    }

    /// Commits the attempt's writes, or validates its reads if there is nothing to commit. Returns `Continue` with the
    /// conflict if the update must run again.
    async fn finish<T, E: From<Error>>(mut self, result: Result<T, E>) -> ControlFlow<Result<T, E>, Error> {
        let has_writes = self.participants.values().any(|one| !one.writes.is_empty() || !one.calls.is_empty());
        let ending = match self.failed_read.clone() {
            Some(error) => Err(error),
            None if result.is_ok() && has_writes => self.commit().await,
            None => self.validate().await,
        };
        match ending {
            Ok(()) => ControlFlow::Break(result),
            Err(error) if is_conflict(&error) => ControlFlow::Continue(error),
            Err(error) if error.reason() == Reason::AlreadyApplied => ControlFlow::Break(Err(error.into())),
            Err(error) => ControlFlow::Break(result.and(Err(error.into()))),
        }
    }

    /// Commits the attempt. The commit first assumes that the keys which it puts without having read them have no
    /// lease, because that is usual and saves a read. If the commit is refused, it reads their leases and tries once
    /// more.
    async fn commit(&mut self) -> Result<()> {
        let unread = match self.scope {
            Scope::OneCluster { .. } => self.footprint(LOCAL).unread_puts(),
            // A cross-cluster transaction refuses keys that have a lease.
            Scope::AcrossClusters => return self.send(&self.client, Footprint::commit).await,
        };
        self.footprint(LOCAL).unread_leases = without_leases(&unread);
        let refusal = match self.send(&self.client, Footprint::commit).await {
            Err(error) if self.may_repeat_after(&error) => error,
            result => return result,
        };
        let leases = readable_leases(&self.client.plain(), &unread).await.map_err(|error| self.read_failure(error))?;
        if leases == self.footprint(LOCAL).unread_leases {
            return Err(refusal);
        }
        self.footprint(LOCAL).unread_leases = leases;
        self.send(&self.client, Footprint::commit).await
    }

    /// Whether a commit may have failed on the comparison of a lease, and can be sent again without being applied
    /// twice.
    fn may_repeat_after(&self, error: &Error) -> bool {
        let is_repeatable = error.outcome() == Outcome::NotApplied || self.client.idempotency_key.is_some();
        is_repeatable && matches!(error.reason(), Reason::Conflict | Reason::PermissionDenied)
    }

    /// Checks that the values read by this attempt were consistent with each other. This is for an attempt that commits
    /// nothing. A single read needs no check.
    async fn validate(&self) -> Result<()> {
        if self.read_count > 1 {
            self.send(&self.client.plain(), Footprint::conditions).await.map_err(|error| self.read_failure(error))?;
        }
        self.check_idempotency_key().await
    }

    async fn send(&self, client: &Client, build: fn(&Footprint) -> Txn) -> Result<()> {
        let mut shares: Vec<_> = self.participants.iter().map(|(name, footprint)| (name, build(footprint))).collect();
        shares.retain(|(_, txn)| *txn != Txn::new());
        if matches!(self.scope, Scope::AcrossClusters) {
            let transaction = shares.into_iter().fold(Transaction::new(), |all, (name, txn)| all.on(name, txn));
            return client.execute(transaction.lock_wait(LOCK_WAIT)).await.map(drop);
        }
        let txn = shares.pop().map(|(_, txn)| txn).unwrap_or_default();
        let succeeded = match client.txn(txn).await {
            Ok(response) => response.succeeded,
            // The commit succeeded, and the caller does not need the contents of the lost response.
            Err(error) if error.reason() == Reason::ResponseLost && error.succeeded() == Some(true) => true,
            Err(error) if error.succeeded() == Some(false) => false,
            Err(error) => return Err(error),
        };
        if succeeded { Ok(()) } else { Err(Error::new(Reason::Conflict, "a key changed after it was read")) }
    }
}

fn without_leases(keys: &[Bytes]) -> BTreeMap<Bytes, i64> {
    keys.iter().map(|key| (key.clone(), 0)).collect()
}

/// Returns the leases of those keys that the user may read.
async fn readable_leases(client: &Client, keys: &[Bytes]) -> Result<BTreeMap<Bytes, i64>> {
    match read_leases(client, keys).await {
        Err(error) if error.reason() == Reason::PermissionDenied => {}
        result => return result,
    }
    let mut leases = BTreeMap::new();
    for key in keys.chunks(1) {
        match read_leases(client, key).await {
            Err(error) if error.reason() == Reason::PermissionDenied => {}
            result => leases.extend(result?),
        }
    }
    Ok(leases)
}

/// Returns the lease of each key, or 0 if the key has none or does not exist.
async fn read_leases(client: &Client, keys: &[Bytes]) -> Result<BTreeMap<Bytes, i64>> {
    let mut leases = without_leases(keys);
    if !keys.is_empty() {
        let read = client.txn(keys.iter().fold(Txn::new(), Txn::get)).await?;
        for response in read.response.responses {
            if let Some(Response::ResponseRange(range)) = response.response {
                leases.extend(range.kvs.into_iter().map(|kv| (kv.key, kv.lease)));
            }
        }
    }
    Ok(leases)
}

/// Whether the attempt certainly had no effect, and another attempt may succeed.
fn is_conflict(error: &Error) -> bool {
    let may_pass = match error.reason() {
        Reason::Conflict | Reason::Compacted => true,
        Reason::Aborted => {
            // An abort without a known cause may be a conflict.
            matches!(abort_kind(error), Kind::CompareFailed | Kind::Unspecified)
                || error.abort_cause().is_some_and(|cause| cause.retryable)
        }
        _ => false,
    };
    may_pass && error.outcome() == Outcome::NotApplied
}

fn abort_kind(error: &Error) -> Kind {
    error.abort_cause().map_or(Kind::Unspecified, |cause| cause.kind())
}

/// Adds delays between the attempts of one update, and stops retrying at the client's timeout.
#[derive(Debug)]
struct Backoff {
    deadline: Instant,
    longest: Duration,
    attempts: u32,
    attempt_began: Instant,
}

impl Backoff {
    fn new(client: &Client) -> Backoff {
        Backoff { deadline: client.deadline(), longest: BACKOFF_MIN, attempts: 0, attempt_began: Instant::now() }
    }

    async fn wait(&mut self, conflict: Error) -> Result<()> {
        self.attempts += 1;
        let pause = self.longest_pause_after(&conflict).mul_f64(fastrand::f64());
        if Instant::now() + pause >= self.deadline {
            return Err(timeout_error(conflict, self.attempts));
        }
        tracing::debug!(attempts = self.attempts, error = %conflict, "running an update again");
        self.longest = BACKOFF_MAX.min(self.longest * 2);
        sleep(pause).await;
        self.attempt_began = Instant::now();
        Ok(())
    }

    /// Returns the limit of the random delay. Attempts across clusters wait for each other's locks, so their duration
    /// grows with the contention, and a fixed limit would let few of them commit.
    fn longest_pause_after(&self, conflict: &Error) -> Duration {
        if conflict.reason() != Reason::Aborted {
            return self.longest;
        }
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        self.longest.max((self.attempt_began.elapsed() * ABORT_DELAY_FACTOR).min(time_left / 2))
    }
}

/// Builds the error for an update that has timed out. If the last attempt aborted because of an outage or for an
/// unknown cause, returns that error instead of reporting a conflict.
fn timeout_error(last: Error, attempts: u32) -> Error {
    if last.reason() == Reason::Aborted && matches!(abort_kind(&last), Kind::Unavailable | Kind::Unspecified) {
        return last;
    }
    Error::new(
        Reason::Conflict,
        format!("the update timed out after {attempts} conflicts; the last conflict was: {last}"),
    )
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate::v1::AbortCause;

    use super::*;

    fn abort(cause: Option<(Kind, bool)>) -> Error {
        let cause = cause.map(|(kind, retryable)| AbortCause { kind: kind.into(), retryable, ..AbortCause::default() });
        Error::new(Reason::Aborted, "").with_abort_cause(cause)
    }

    #[test]
    fn only_retryable_aborts_are_retried_and_only_contention_is_reported_as_a_conflict() {
        for (cause, at_timeout) in [
            (Some((Kind::Conflict, true)), Some(Reason::Conflict)),
            (Some((Kind::CompareFailed, false)), Some(Reason::Conflict)),
            (Some((Kind::Unavailable, true)), Some(Reason::Aborted)),
            (Some((Kind::Unspecified, false)), Some(Reason::Aborted)),
            (None, Some(Reason::Aborted)),
            (Some((Kind::StatementFailed, false)), None),
            (Some((Kind::LockLost, false)), None),
        ] {
            let retried = Some(abort(cause)).filter(is_conflict);
            assert_eq!(retried.map(|error| timeout_error(error, 1).reason()), at_timeout, "{cause:?}");
        }
        assert!(!is_conflict(&abort(Some((Kind::Conflict, true))).with_outcome(Outcome::Unknown)));
    }
}
