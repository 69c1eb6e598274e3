//! Writes one revision of Quorate to etcd in one request, so that etcd assigns the same revision number.
//!
//! The events of a revision can be far larger than the request that caused them, and etcd does not report its limits.
//! The following forms are therefore tried in order, until etcd accepts one:
//!
//! 1. One operation for each event, with conditions that make the request safe to retry.
//! 2. The revocation of a lease, if the revision deletes exactly the keys of that lease.
//! 3. One range for each run of adjacent deleted keys, and puts without their unchanged values, again with conditions.
//! 4. The same operations with the shortest bounds and without conditions. This is no larger than the client's request.

mod plan;
mod previous;

use std::time::Duration;

use prost::Message;
use quorate_client::{Connection, Outcome, Reason};
use quorate_follower::{FollowReason, FollowReasonExt};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{LeaseRevokeRequest, RangeRequest, ResponseHeader, TxnRequest, TxnResponse};
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

pub(crate) use self::plan::changed_keys;
use self::previous::PreviousRevision;
use crate::feed::Revision;
use crate::limits::is_over_limit;
use crate::store::{ClusterConnection, Result, ZERO, call};

/// How long a request without conditions may still take effect after it has failed. It exceeds etcd's default request
/// timeout.
const DOUBT_PERIOD: Duration = Duration::from_secs(10);
const DOUBT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An upper bound on what etcd adds to a request before it checks `--max-request-bytes`: a request ID and the name of
/// the user.
const HEADER_BYTES_MAX: usize = 1_024;

/// etcd's answer to the write. `succeeded` is false if etcd was not in the state before the revision, and nothing was
/// written.
type Written = quorate_client::Result<TxnResponse>;

/// Writes a revision to etcd, which must be at the revision before it. The caller must verify the revision in the
/// response and the events that etcd reports, because a client may write to etcd at any time. The outer error means
/// that the write was not executed.
pub(crate) async fn write(etcd: &ClusterConnection, revision: &Revision) -> Result<Written> {
    let (number, mut unmet) = (revision.number, None);
    if let Some(literal) = plan::literal(revision) {
        match call!(etcd, KvClient::txn, literal) {
            Err(error) if is_over_limit(&error) => {}
            Ok(response) if !response.succeeded && response.header.is_some_and(|at| at.revision + 1 == number) => {
                unmet = Some(response);
            }
            written => return Ok(written),
        }
    }
    Box::pin(write_compactly(etcd, revision, unmet)).await
}

/// `unmet` is etcd's response to the first form if its conditions were false.
async fn write_compactly(etcd: &ClusterConnection, revision: &Revision, unmet: Option<TxnResponse>) -> Result<Written> {
    let (number, mut changes) = (revision.number, plan::changes(revision));
    let previous = PreviousRevision { etcd, number: number - 1 };
    changes.sort_by(|a, b| a.kv.key.cmp(&b.kv.key));
    if let Some(id) = previous.revoked_lease(&changes).await? {
        let revoke = |connection| async move {
            let response = LeaseClient::new(connection).lease_revoke(LeaseRevokeRequest { id }).await?;
            Ok(response.map(|response| executed(response.header)))
        };
        return write_once(etcd, number, revoke).await;
    }
    previous.describe(&mut changes).await?;
    if let Some(response) = unmet.filter(|_| !changes.iter().any(plan::Change::is_replacement)) {
        return Ok(Ok(response));
    }
    let runs = plan::runs(&changes);
    let (compare, success) = (plan::conditions(&changes, number), plan::nested(plan::operations(&changes, &runs)));
    match call!(etcd, KvClient::txn, TxnRequest { compare, success, failure: Vec::new() }) {
        Err(error) if is_over_limit(&error) => {}
        written => return Ok(written),
    }

    let operations = plan::operations(&changes, &previous.shorten(&changes, runs).await?);
    let unconditional = |success| TxnRequest { success, ..TxnRequest::default() };
    let request = unconditional(plan::nested(operations.clone()));
    let refusal = match write_once(etcd, number, |connection| send_unwrapped(connection, request.clone())).await? {
        Err(error) if is_over_limit(&error) => error,
        written => return Ok(written),
    };
    let count = operations.len();
    if count > plan::OPERATIONS_MAX {
        // Nesting adds bytes, and is unnecessary if etcd has a higher --max-txn-ops than the default.
        let flat = unconditional(plan::flat(operations));
        match write_once(etcd, number, |connection| send_unwrapped(connection, flat.clone())).await? {
            Err(error) if is_over_limit(&error) => {}
            written => return Ok(written),
        }
    }
    let setting = if refusal.message().contains("too many operations") {
        format!("--max-txn-ops={}", count.clamp(2, plan::OPERATIONS_MAX))
    } else {
        format!("--max-request-bytes={}", request.encoded_len() + HEADER_BYTES_MAX)
    };
    Err(FollowReason::Failed.error(format!(
        "etcd refused revision {number}: {refusal}. Restart etcd's members with {setting} or more, and run this command again before \
         Quorate compacts that revision"
    )))
}

fn executed(header: Option<ResponseHeader>) -> TxnResponse {
    TxnResponse { header, succeeded: true, responses: Vec::new() }
}

/// Sends a transaction that has no conditions. A single operation is sent as a request of its own, which is smaller.
async fn send_unwrapped(connection: Connection, request: TxnRequest) -> Result<Response<TxnResponse>, Status> {
    let mut stub = KvClient::new(connection).max_decoding_message_size(usize::MAX);
    match request.success.first().filter(|_| request.success.len() == 1).and_then(|only| only.request.clone()) {
        Some(Request::RequestPut(put)) => Ok(stub.put(put).await?.map(|response| executed(response.header))),
        Some(Request::RequestDeleteRange(range)) => {
            Ok(stub.delete_range(range).await?.map(|response| executed(response.header)))
        }
        _ => stub.txn(request).await,
    }
}

/// Sends a request that has no conditions, provided that etcd is at the revision before `number`. A second execution
/// would use up a revision number, so the request is not repeated while its outcome is unknown.
async fn write_once<F>(etcd: &ClusterConnection, number: i64, send: impl Fn(Connection) -> F) -> Result<Written>
where
    F: Future<Output = Result<Response<TxnResponse>, Status>>,
{
    let header = etcd.range_at(0, RangeRequest { key: ZERO, keys_only: true, ..RangeRequest::default() }).await?.header;
    if header.is_none_or(|at| at.revision + 1 != number) {
        return Ok(Ok(TxnResponse { header, ..TxnResponse::default() }));
    }
    let written = etcd.client.call_write(send).await;
    if written.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown && error.reason() != Reason::Other) {
        let applied = async {
            while !etcd.revision().await.is_ok_and(|revision| revision >= number) {
                sleep(DOUBT_POLL_INTERVAL).await;
            }
        };
        // In either case, the next attempt begins by reading etcd's revision.
        let _ = timeout(DOUBT_PERIOD, applied).await;
    }
    Ok(written)
}
