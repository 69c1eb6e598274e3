//! Reads and writes of keys.

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response as OpResponse;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse,
};
use tokio::time::Instant;
use tonic::Response;
use tonic::metadata::MetadataMap;

use crate::client::{SESSION, headers, trailer};
use crate::fence::Fences;
use crate::retry::CallKind;
use crate::session::ReadPosition;
use crate::{Client, Consistency, Error, KeyValue, Outcome, Reason, Result, SessionToken, bytes, locked, request_ids};

const RANGE: &str = "/etcdserverpb.KV/Range";

/// One key or a range of keys, in etcd's encoding. Strings and byte slices convert to a single key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keys {
    pub key: Bytes,
    pub range_end: Bytes,
}

impl Keys {
    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Keys {
        let prefix = prefix.as_ref();
        match prefix.iter().rposition(|byte| *byte < 0xff) {
            Some(last) => Keys::between(prefix, [&prefix[..last], &[prefix[last] + 1]].concat()),
            None => Keys::starting_at(prefix),
        }
    }

    /// From `start` up to but excluding `end`.
    pub fn between(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Keys {
        Keys { key: if start.as_ref().is_empty() { bytes([0]) } else { bytes(start) }, range_end: bytes(end) }
    }

    pub fn starting_at(start: impl AsRef<[u8]>) -> Keys {
        Keys::between(start, [0])
    }
}

impl<K: AsRef<[u8]>> From<K> for Keys {
    fn from(key: K) -> Keys {
        Keys { key: bytes(key), range_end: Bytes::new() }
    }
}

impl From<Keys> for RangeRequest {
    fn from(Keys { key, range_end }: Keys) -> RangeRequest {
        RangeRequest { key, range_end, ..RangeRequest::default() }
    }
}

impl From<Keys> for DeleteRangeRequest {
    fn from(Keys { key, range_end }: Keys) -> DeleteRangeRequest {
        DeleteRangeRequest { key, range_end, prev_kv: false }
    }
}

/// The result of a write. It dereferences to the response.
#[derive(Clone, Debug)]
pub struct Written<T> {
    pub response: T,
    /// The failure domains that have acknowledged the write. Set only if a replication policy applies.
    pub acked: Option<String>,
    /// The failure domains that the policy required but the leader skipped.
    pub degraded: Option<String>,
}

impl<T> From<Response<T>> for Written<T> {
    fn from(response: Response<T>) -> Written<T> {
        let (acked, degraded) = (trailer(&response, "quorate-acked"), trailer(&response, "quorate-degraded"));
        Written { response: response.into_inner(), acked, degraded }
    }
}

impl<T> std::ops::Deref for Written<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.response
    }
}

impl Client {
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>> {
        Ok(self.range(Keys::from(key)).await?.kvs.pop())
    }

    /// Reads [`Keys`], or sends a request with a limit, revision or sort order.
    pub async fn range(&self, request: impl Into<RangeRequest>) -> Result<RangeResponse> {
        let request = request.into();
        self.read(RANGE, &request, request.serializable).await.map(Response::into_inner)
    }

    pub(crate) async fn range_with_position(&self, request: RangeRequest) -> Result<(RangeResponse, ReadPosition)> {
        let response = self.read(RANGE, &request, request.serializable).await?;
        let position = ReadPosition::of(&response);
        Ok((response.into_inner(), position))
    }

    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Written<PutResponse>> {
        self.put_with(PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }).await
    }

    /// A put with options, such as a lease.
    pub async fn put_with(&self, request: PutRequest) -> Result<Written<PutResponse>> {
        let Some(key) = &self.idempotency_key else { return self.send_put(request).await };
        let write = Box::pin(self.write_once(key, Request::RequestPut(request), |response, txn| match response {
            OpResponse::ResponsePut(put) => Some(PutResponse { header: txn.header, ..put }),
            _ => None,
        }));
        write.await
    }

    /// Sends a put without the client's idempotency key.
    pub(crate) async fn send_put(&self, request: PutRequest) -> Result<Written<PutResponse>> {
        self.write("/etcdserverpb.KV/Put", &request).await
    }

    pub async fn delete(&self, keys: impl Into<Keys>) -> Result<Written<DeleteRangeResponse>> {
        self.delete_with(keys.into().into()).await
    }

    pub async fn delete_with(&self, request: DeleteRangeRequest) -> Result<Written<DeleteRangeResponse>> {
        let Some(key) = &self.idempotency_key else {
            return self.write("/etcdserverpb.KV/DeleteRange", &request).await;
        };
        let write =
            Box::pin(self.write_once(key, Request::RequestDeleteRange(request), |response, txn| match response {
                OpResponse::ResponseDeleteRange(delete) => Some(DeleteRangeResponse { header: txn.header, ..delete }),
                _ => None,
            }));
        write.await
    }

    /// Runs a [`Txn`](crate::Txn) in this cluster. A false condition is not an error: check `succeeded`.
    pub async fn txn(&self, request: impl Into<TxnRequest>) -> Result<Written<TxnResponse>> {
        let request = request.into();
        match &self.idempotency_key {
            Some(key) if contains(&request, is_write) => Box::pin(self.txn_once(key, &request)).await,
            _ => self.send_txn(request).await,
        }
    }

    /// Sends a `Txn` without the client's idempotency key.
    pub(crate) async fn send_txn(&self, request: TxnRequest) -> Result<Written<TxnResponse>> {
        const PATH: &str = "/etcdserverpb.KV/Txn";
        if contains(&request, is_write) {
            return self.write(PATH, &request).await;
        }
        if !self.fencing.own.is_empty() {
            return self.write_fenced(PATH, &request, &self.fencing.own).await;
        }
        let is_serializable = contains(&request, |op| matches!(op, Request::RequestRange(range) if range.serializable));
        self.read(PATH, &request, is_serializable).await.map(Written::from)
    }

    async fn read<Q, R>(&self, path: &'static str, request: &Q, is_serializable: bool) -> Result<Response<R>>
    where
        Q: prost::Message,
        R: prost::Message + Default,
    {
        let may_be_stale = self.consistency.map_or(is_serializable, |level| level != Consistency::Linearizable);
        let (deadline, mut remaining) = (self.deadline(), self.seen_tokens());
        // A request carries one token. With tokens of several clusters, repeat the read until one token includes all
        // the others.
        loop {
            let included = if may_be_stale { remaining.split_first() } else { std::mem::take(&mut remaining) };
            let token = included.first().filter(|_| may_be_stale).map(|token| token.to_string());
            let level = self.consistency.map(|level| level.to_string());
            let headers = headers([("quorate-consistency", level), (SESSION, token)])?;
            let result = self.call_including(&included, CallKind::Read, path, request, &headers, deadline).await;
            if may_be_stale && result.as_ref().is_err_and(|error| error.reason() == Reason::Restored) {
                locked(&self.session).forget(&included);
            }
            let response = result?;
            match SessionToken::of(response.metadata()) {
                Some(token) if !remaining.is_empty() => remaining.record(token, &included),
                _ => return Ok(response),
            }
        }
    }

    async fn write<Q, R>(&self, path: &'static str, request: &Q) -> Result<Written<R>>
    where
        Q: prost::Message,
        R: prost::Message + Default,
    {
        self.write_fenced(path, request, &self.fencing.of_write()).await
    }

    async fn write_fenced<Q, R>(&self, path: &'static str, request: &Q, fences: &Fences) -> Result<Written<R>>
    where
        Q: prost::Message,
        R: prost::Message + Default,
    {
        match self.write_with_request_id(path, request, self.write_headers(fences)?).await {
            Err(error) if !fences.is_empty() => Err(self.explain_refusal(fences, error).await),
            result => result,
        }
    }

    async fn write_with_request_id<Q, R>(
        &self,
        path: &'static str,
        request: &Q,
        mut headers: MetadataMap,
    ) -> Result<Written<R>>
    where
        Q: prost::Message,
        R: prost::Message + Default,
    {
        let deadline = self.deadline();
        if self.request_id.is_some() {
            let result = self.call(CallKind::Deduplicated, path, request, &headers, deadline).await;
            return result.map(Written::from).map_err(Error::under_caller_id);
        }
        loop {
            let id = match self.request_ids.issue(&self.connection, deadline).await {
                Err(error) if is_full(&error) => break,
                id => id?,
            };
            let Some(header) = id.header() else { break };
            headers.insert(request_ids::HEADER, header);
            match self.call(CallKind::Deduplicated, path, request, &headers, deadline).await {
                Err(error) if is_expired(&error) && Instant::now() < deadline => self.request_ids.discard(&id),
                Err(error) if is_full(&error) || is_unsupported(&error) => break,
                result => return result.map(Written::from),
            }
        }
        // The server is etcd, or is out of space and cannot store request IDs. Send the write without an ID, so that
        // deletes can still free space.
        headers.remove(request_ids::HEADER);
        self.call(CallKind::Unrepeatable, path, request, &headers, deadline).await.map(Written::from)
    }
}

fn is_expired(error: &Error) -> bool {
    error.outcome() == Outcome::NotApplied && error.reason() == Reason::SessionExpired
}

fn is_unsupported(error: &Error) -> bool {
    error.outcome() == Outcome::NotApplied && error.reason() == Reason::Unsupported
}

fn is_full(error: &Error) -> bool {
    error.outcome() == Outcome::NotApplied && matches!(error.reason(), Reason::NoSpace | Reason::TooManySessions)
}

pub(crate) fn is_write(op: &Request) -> bool {
    matches!(op, Request::RequestPut(_) | Request::RequestDeleteRange(_))
}

fn contains(txn: &TxnRequest, matches: fn(&Request) -> bool) -> bool {
    branch_contains(&txn.success, matches) || branch_contains(&txn.failure, matches)
}

pub(crate) fn branch_contains(ops: &[RequestOp], matches: fn(&Request) -> bool) -> bool {
    ops.iter().filter_map(|op| op.request.as_ref()).any(|op| match op {
        Request::RequestTxn(nested) => contains(nested, matches),
        other => matches(other),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ranges_handle_an_empty_prefix_and_trailing_0xff_bytes() {
        assert_eq!(Keys::prefix(b"a\xff"), Keys::between(b"a\xff", "b"));
        assert_eq!(Keys::prefix(b"\xff"), Keys::between(b"\xff", [0]));
        assert_eq!(Keys::prefix(""), Keys::between([0], [0]));
    }
}
