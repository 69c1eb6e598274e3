//! One round of requests that exercises each API feature of a release and checks the responses.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{kv_client::KvClient, lease_client::LeaseClient, watch_client::WatchClient};
use quorate_proto::quorate::v1::{ExecuteRequest, Share, TransactionState, transactions_client::TransactionsClient};
use quorate_proto::quorate::v1::{ReadRegisterRequest, WriteRegisterRequest, register_client::RegisterClient};
use quorate_proto::v3electionpb::{self as election, election_client::ElectionClient};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::users;
use crate::transfers;

/// The lease TTL. The test lets leases expire instead of revoking them, so that it also tests how expiry is replicated
/// between members of different releases.
const LEASE_SECONDS: i64 = 45;
/// The time limit of one round of requests. It is shorter than the lease TTL, so a round is abandoned before its lease
/// can expire.
pub const ROUND_LIMIT: Duration = Duration::from_secs(40);

pub fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

pub fn with_headers<T>(message: T, headers: &[(&'static str, &str)]) -> Result<Request<T>> {
    let mut request = Request::new(message);
    for (name, value) in headers {
        request.metadata_mut().insert(*name, value.parse()?);
    }
    Ok(request)
}

fn trailer<T>(response: &Response<T>, name: &str) -> Result<String> {
    Ok(response.metadata().get(name).with_context(|| format!("the response has no {name}"))?.to_str()?.to_owned())
}

pub fn revision(response: &Response<pb::PutResponse>) -> i64 {
    response.get_ref().header.map_or(0, |header| header.revision)
}

/// Whether an error can result from a member restarting or a leader changing.
pub fn is_transient(error: &anyhow::Error) -> bool {
    use Code::{Aborted, AlreadyExists, Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    let code = error.downcast_ref::<Status>().map(Status::code);
    matches!(code, Some(Aborted | AlreadyExists | Cancelled | DeadlineExceeded | Internal | Unavailable | Unknown))
}

/// One round of test requests. The round writes through one member and reads the results through another member. It
/// uses `key` as both the key and the value.
pub struct PatternRound {
    pub writer: Channel,
    pub reader: Channel,
    pub key: String,
}

impl PatternRound {
    /// Exercises the features of release 0.1. Calls `acknowledged` once this round's key and register writes are
    /// acknowledged.
    pub async fn run(&self, acknowledged: impl FnOnce()) -> Result<()> {
        let lease = self.grant_lease().await?;
        let written = self.fenced_write(lease).await?;
        let register = WriteRegisterRequest { key: self.key.clone().into(), value: self.key.clone().into() };
        RegisterClient::new(self.writer.clone()).write(register).await?;
        acknowledged();
        self.read_back(&trailer(&written, "quorate-session")?).await?;
        check_register(&self.reader, &self.key).await?;
        self.watch(revision(&written)).await?;
        self.election(lease).await?;
        self.synchronous_writes(lease).await
    }

    /// Exercises the features added in cluster versions 0.2 and 0.3. `participant` is the name under which this cluster
    /// takes part in cross-cluster transactions.
    pub async fn run_additions(&self, participant: &str) -> Result<()> {
        self.fenced_transaction(participant, self.grant_lease().await?).await?;
        self.replace_keys().await?;
        users::add(&self.writer, &self.key, false).await?;
        users::remove(&self.reader, &self.key).await
    }

    async fn grant_lease(&self) -> Result<i64> {
        let grant = pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        Ok(LeaseClient::new(self.writer.clone()).lease_grant(grant).await?.into_inner().id)
    }

    /// Acquires a lock, and commits a transaction that carries the lock's fencing token. Reads the result with the
    /// transaction's session token. Then releases the lock, and checks that the fencing token is now rejected.
    pub async fn fenced_transaction(&self, participant: &str, lease: i64) -> Result<()> {
        let mut locks = LockClient::new(self.writer.clone());
        let lock = locks.lock(LockRequest { name: format!("lock/fenced/{}", self.key).into(), lease }).await?;
        let (fence, key) = (trailer(&lock, "quorate-fence")?, format!("fenced/{}", self.key));
        let request = |value: &str| {
            let operations = vec![transfers::put(key.clone(), value.into())];
            let shares = vec![Share { participant: participant.into(), operations, ..Default::default() }];
            with_headers(ExecuteRequest { shares, ..Default::default() }, &[("quorate-fence", &fence)])
        };
        let mut coordinator = TransactionsClient::new(self.writer.clone());
        let done = coordinator.execute(request(&self.key)?).await?.into_inner();
        if done.state() != TransactionState::Committed {
            return Err(Status::aborted(done.message).into());
        }
        let token = &done.participants.first().context("the transaction has no participant")?.session;
        let range = pb::RangeRequest { key: key.clone().into(), ..Default::default() };
        let read = with_headers(range, &[("quorate-session", token), ("quorate-consistency", "causal")])?;
        let found = KvClient::new(self.reader.clone()).range(read).await?.into_inner().kvs;
        ensure!(
            found.first().is_some_and(|kv| kv.value == self.key),
            "a read after the commit did not return the committed value: {found:?}"
        );
        locks.unlock(UnlockRequest { key: lock.into_inner().key }).await?;
        match coordinator.execute(request("stale")?).await.map(|response| response.get_ref().state()) {
            Ok(TransactionState::Aborting | TransactionState::Aborted) => Ok(()),
            Ok(state) => bail!("a transaction with fence {fence} is {state:?} after the unlock"),
            Err(status) if status.code() == Code::FailedPrecondition => Ok(()),
            Err(status) => Err(status.into()),
        }
    }

    /// Runs one transaction that deletes an open-ended key range and then puts a key inside that range.
    pub async fn replace_keys(&self) -> Result<()> {
        let delete = pb::DeleteRangeRequest { key: "~".into(), range_end: "\0".into(), ..Default::default() };
        let delete = pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) };
        let success = vec![delete, transfers::put("~replaced".into(), self.key.clone())];
        Ok(KvClient::new(self.writer.clone()).txn(pb::TxnRequest { success, ..Default::default() }).await.map(drop)?)
    }

    async fn fenced_write(&self, lease: i64) -> Result<Response<pb::PutResponse>> {
        let mut locks = LockClient::new(self.writer.clone());
        let lock = locks.lock(LockRequest { name: format!("lock/{}", self.key).into(), lease }).await?;
        let (fence, id) = (trailer(&lock, "quorate-fence")?, format!("{lease:x}.1"));
        let headers = [("quorate-fence", fence.as_str()), ("quorate-request-id", &id)];
        let (mut writer, mut reader) = (KvClient::new(self.writer.clone()), KvClient::new(self.reader.clone()));
        let first = writer.put(with_headers(put(&self.key, &self.key), &headers)?).await?;
        let retry = reader.put(with_headers(put(&self.key, &self.key), &headers)?).await?;
        ensure!(revision(&first) == revision(&retry), "request {id} was applied twice");
        locks.unlock(UnlockRequest { key: lock.into_inner().key }).await?;
        match reader.put(with_headers(put(&self.key, "stale"), &headers[..1])?).await {
            Ok(_) => bail!("fencing token {fence} was accepted after the unlock"),
            Err(status) if status.code() == Code::FailedPrecondition => Ok(first),
            Err(status) => Err(status.into()),
        }
    }

    async fn read_back(&self, token: &str) -> Result<()> {
        for level in ["eventual", "bounded=5s", "causal", "sequential", "lease", "linearizable"] {
            let range = pb::RangeRequest { key: self.key.clone().into(), ..Default::default() };
            let request = with_headers(range, &[("quorate-session", token), ("quorate-consistency", level)])?;
            let found = KvClient::new(self.reader.clone()).range(request).await?.into_inner().kvs;
            ensure!(found.first().is_some_and(|kv| kv.value == self.key), "a {level} read returned {found:?}");
        }
        Ok(())
    }

    async fn watch(&self, start_revision: i64) -> Result<()> {
        let create = pb::WatchCreateRequest { key: self.key.clone().into(), start_revision, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut responses = WatchClient::new(self.reader.clone()).watch(requests).await?.into_inner();
        while let Some(response) = responses.message().await?.filter(|response| !response.canceled) {
            if let Some(event) = response.events.first() {
                let expected = event.kv.as_ref().is_some_and(|kv| kv.mod_revision == start_revision);
                ensure!(expected, "a watch from revision {start_revision} began with {event:?}");
                return Ok(());
            }
        }
        Err(Status::cancelled("the watch ended").into())
    }

    async fn election(&self, lease: i64) -> Result<()> {
        let name = format!("election/{}", self.key);
        let campaign = election::CampaignRequest { name: name.clone().into(), lease, value: self.key.clone().into() };
        ElectionClient::new(self.writer.clone()).campaign(campaign).await?;
        let request = election::LeaderRequest { name: name.into() };
        let leader = ElectionClient::new(self.reader.clone()).leader(request).await?.into_inner().kv;
        ensure!(leader.as_ref().is_some_and(|kv| kv.value == self.key), "the elected leader is {leader:?}");
        Ok(())
    }

    async fn synchronous_writes(&self, lease: i64) -> Result<()> {
        for (number, on_timeout) in [(2, "report"), (3, "rollback")] {
            let id = format!("{lease:x}.{number}");
            let headers = [
                ("quorate-ack", "ALL"),
                ("quorate-ack-timeout", "1s"),
                ("quorate-on-timeout", on_timeout),
                ("quorate-request-id", &id),
            ];
            let request = with_headers(put("synchronous", &self.key), &headers)?;
            trailer(&KvClient::new(self.writer.clone()).put(request).await?, "quorate-acked")?;
        }
        Ok(())
    }
}

pub async fn check_register(channel: &Channel, key: &str) -> Result<()> {
    let request = ReadRegisterRequest { key: key.to_owned().into() };
    let value = RegisterClient::new(channel.clone()).read(request).await?.into_inner().value;
    ensure!(value == key, "register {key} holds {value:?}");
    Ok(())
}
