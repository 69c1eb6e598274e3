//! Restores into etcd, which cannot install a backup, by writing each key again.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use quorate_backup::LiveKeys;
use quorate_client::Connection;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response as AnswerOf;
use quorate_state::KeyValue;

use super::retry::{CONCURRENT_REQUESTS, with_retries};
use super::{RestoreOptions, batches, count_keys};

pub const WARNING: &str = "the target is etcd, so the keys were written again: their revisions \
    and versions are new, the incarnation is unchanged, and settings, registers and transactions were not restored";

/// The default limit of operations in one transaction.
const OPERATIONS_MAX: usize = 128;
/// The revision bump that etcd's documentation recommends.
const BUMP_REVISION: u64 = 1_000_000_000;
/// etcd's error for a lease that already exists, which means that an earlier attempt granted it.
const LEASE_EXISTS: &str = "lease already exists";
/// etcd's error for an expired lease. This command does not renew the leases that it restores, so a lease with a short
/// TTL can expire during the restore.
const LEASE_ENDED: &str = "requested lease not found";

/// Writes the backup's keys to the cluster with ordinary requests, and returns the revision after the last write.
pub async fn replay(
    channel: &Connection,
    living: &LiveKeys<'_>,
    options: RestoreOptions,
    mut sent: impl FnMut(usize),
) -> Result<i64> {
    let distance = options.bump_revision.unwrap_or(BUMP_REVISION);
    if distance > 0 {
        require_revision(channel, living.revision().saturating_add_unsigned(distance)).await?;
    }
    let (leases, mut leased, mut revision) = (&living.leases(), Vec::new(), 0);
    let unleased = living.keys().filter_map(|kv| match kv {
        Ok(kv) if kv.lease() != 0 => {
            leased.push(kv);
            None
        }
        other => Some(other.map(put)),
    });
    let mut writes = stream::iter(batches(unleased, OPERATIONS_MAX, size_of_put))
        .map(|batch| async {
            let batch = batch?;
            anyhow::Ok((batch.len(), write(channel, leases, options.overwrite, batch).await?))
        })
        .buffer_unordered(CONCURRENT_REQUESTS);
    while let Some((keys, written)) = writes.try_next().await? {
        revision = revision.max(written);
        sent(keys);
    }
    drop(writes);
    // Locks and elections order contenders by create revision, so write each leased key separately, in its original
    // order.
    leased.sort_by_key(KeyValue::create_revision);
    for kv in leased {
        revision = write(channel, leases, options.overwrite, vec![put(kv)]).await?;
        sent(1);
    }
    Ok(revision)
}

fn put(kv: KeyValue) -> pb::PutRequest {
    pb::PutRequest { key: kv.copy_key(), value: kv.shared_value(), lease: kv.lease(), ..Default::default() }
}

/// Fails if etcd is below `revision`, because etcd has no call that raises its revision.
async fn require_revision(channel: &Connection, revision: i64) -> Result<()> {
    ensure!(
        count_keys(channel).await?.header.is_some_and(|header| header.revision >= revision),
        "cannot raise the revision of etcd; to skip this step, use --bump-revision 0 and then restart all clients"
    );
    Ok(())
}

async fn grant(channel: Connection, id: i64, ttl: i64) -> Result<()> {
    let (client, request) = (LeaseClient::new(channel), pb::LeaseGrantRequest { id, ttl });
    with_retries(async || match client.clone().lease_grant(request).await {
        Err(refused) if refused.message().contains(LEASE_EXISTS) => Ok(tonic::Response::new(Default::default())),
        other => other,
    })
    .await
    .map(drop)
    .with_context(|| format!("lease {id:x}"))
}

/// Estimates the bytes that one put adds to a request. The key is counted three times, because it appears in the
/// compare, in the put, and in the read of the failure branch.
fn size_of_put(put: &pb::PutRequest) -> usize {
    3 * put.key.len() + put.value.len()
}

/// Writes a batch of keys in one transaction and returns the new revision. Without `overwrite`, none of the keys may
/// exist.
async fn write(
    channel: &Connection,
    leases: &BTreeMap<i64, i64>,
    overwrite: bool,
    batch: Vec<pb::PutRequest>,
) -> Result<i64> {
    let first = String::from_utf8_lossy(&batch[0].key).into_owned();
    let what = || format!("writing the batch that starts at {first:?}");
    let compares = if overwrite { Vec::new() } else { batch.iter().map(|put| is_missing(put.key.clone())).collect() };
    let operation = |request| pb::RequestOp { request: Some(request) };
    let txn = pb::TxnRequest {
        compare: compares,
        success: batch.iter().cloned().map(|put| operation(Request::RequestPut(put))).collect(),
        failure: batch.iter().map(|put| operation(Request::RequestRange(only(put.key.clone())))).collect(),
    };
    let kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    loop {
        let renewed = with_retries(async || match kv.clone().txn(txn.clone()).await {
            Ok(response) => Ok(tonic::Response::new(Some(response.into_inner()))),
            Err(refused) if refused.message().contains(LEASE_ENDED) => Ok(tonic::Response::new(None)),
            Err(refused) => Err(refused),
        });
        if let Some(response) = renewed.await.with_context(what)? {
            check_written(&batch, &response)?;
            return Ok(response.header.map_or(0, |header| header.revision));
        }
        for (id, ttl) in leases.iter().filter(|(id, _)| batch.iter().any(|put| put.lease == **id)) {
            grant(channel.clone(), *id, *ttl).await?;
        }
    }
}

fn only(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key, ..Default::default() }
}

fn is_missing(key: Bytes) -> pb::Compare {
    pb::Compare {
        key,
        target: CompareTarget::Create.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Default::default()
    }
}

/// Accepts a failed compare if every key already has the expected value, which means that an earlier attempt succeeded
/// but its response was lost.
fn check_written(batch: &[pb::PutRequest], response: &pb::TxnResponse) -> Result<()> {
    let mut others = Vec::new();
    for (put, found) in batch.iter().zip(&response.responses) {
        if let Some(AnswerOf::ResponseRange(range)) = &found.response {
            let is_written = range.kvs.first().map(|kv| kv.value == put.value);
            others.extend((is_written != Some(true)).then_some((is_written.is_none(), &put.key)));
        }
    }
    // Prefer to report a key that has a different value. A missing key may be missing only because the whole batch
    // failed.
    let Some((_, key)) = others.iter().min() else { return Ok(()) };
    bail!(
        "{:?} or another key in its batch was written during the restore: stop all clients until the restore completes, or replace \
         their keys with --overwrite",
        String::from_utf8_lossy(key)
    )
}
