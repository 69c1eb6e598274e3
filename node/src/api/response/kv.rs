//! Turns the result of a KV call into a response within the client's memory budget.
//!
//! KV responses above 16 KiB and gRPC watch responses are encoded while the client reads them. They
//! share their keys and values with the store, so a large list needs little memory. KV responses
//! above 4 MiB and watch responses above 64 KiB are never compressed.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures::StreamExt;
use quorate_member::replication::WriteEffect;
use quorate_proto::etcdserverpb as pb;
use quorate_state::{KeyValue, Response as StoreResult};
use tokio::task::JoinSet;
use tonic::{Response, Status};

use super::chunked::ChunkedBody;
use super::wire::{LazyMessage, MESSAGE_BYTES_MAX};
use super::{ResponseChunks, StreamedResponse, json};
use crate::api::middleware::budgeted::ClientContext;
use crate::api::request::details::ErrorDetails;
use crate::api::request::status::mismatch;
use crate::api::request::{convert, status};
use crate::system::memory::budget::{BudgetKind, Reservation};

/// Results up to this size are encoded by tonic, and are covered by the fixed memory charge for a call.
const SMALL_BYTES: usize = 16 << 10;
/// An upper bound on the encoding overhead of one key version, excluding its key and value. The same bound applies to
/// one operation, excluding its key versions.
const FRAMING_BYTES: usize = 64;
/// Larger responses are sent uncompressed, because compression needs the whole message in memory.
const COMPRESSED_BYTES_MAX: usize = 4 << 20;
/// A result is dropped if the client reads nothing for this long. An unread result keeps its values in memory, even
/// after they are compacted.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The response message of a unary KV method.
pub(crate) trait KvMessage: Default + Send + 'static {
    fn of(header: pb::ResponseHeader, result: &StoreResult) -> Option<Self>;
}

macro_rules! kv_message {
    ($message:ident, $variant:ident, $convert:ident) => {
        impl KvMessage for pb::$message {
            fn of(header: pb::ResponseHeader, result: &StoreResult) -> Option<Self> {
                let StoreResult::$variant(result) = result else { return None };
                Some(convert::$convert(header, result))
            }
        }
    };
}
kv_message!(RangeResponse, Range, range_response);
kv_message!(PutResponse, Put, put_response);
kv_message!(DeleteRangeResponse, DeleteRange, delete_range_response);
kv_message!(TxnResponse, Txn, txn_response);

fn versions(result: &StoreResult) -> &[KeyValue] {
    match result {
        StoreResult::Range(range) => &range.kvs,
        StoreResult::Put(put) => put.prev_kv.as_slice(),
        StoreResult::DeleteRange(delete) => &delete.prev_kvs,
        _ => &[],
    }
}

pub(crate) fn version_count(result: &StoreResult) -> usize {
    match result {
        StoreResult::Txn(txn) => txn.responses.iter().map(version_count).sum(),
        other => versions(other).len(),
    }
}

/// The number of keys that a request returned or changed.
fn key_count(result: &StoreResult) -> u64 {
    match result {
        StoreResult::Txn(txn) => txn.responses.iter().map(key_count).sum(),
        StoreResult::Put(_) => 1,
        StoreResult::DeleteRange(delete) => delete.deleted.unsigned_abs(),
        other => versions(other).len() as u64,
    }
}

/// Returns the number of bytes of `bytes_left` that remain after encoding `result`, or `None` if the result does not
/// fit.
fn fit(bytes_left: usize, result: &StoreResult) -> Option<usize> {
    let bytes_left = bytes_left.checked_sub(FRAMING_BYTES)?;
    match result {
        StoreResult::Txn(txn) => txn.responses.iter().try_fold(bytes_left, fit),
        other => {
            let mut sizes = versions(other).iter().map(|kv| kv.key().len() + kv.value().len() + FRAMING_BYTES);
            sizes.try_fold(bytes_left, usize::checked_sub)
        }
    }
}

/// Holds the memory reservation for one result. The reservation starts before the result is computed and ends when the
/// result has been sent.
pub(crate) struct KvResponder {
    client: ClientContext,
    memory: Reservation,
    /// The effect of the write. It is reported in the error if the write's response cannot be sent.
    effect: Option<WriteEffect>,
}

impl KvResponder {
    pub(crate) fn new(extensions: &http::Extensions) -> Result<KvResponder, Status> {
        let client = ClientContext::of(extensions)?;
        Ok(KvResponder { memory: client.account.open(BudgetKind::Responses), client, effect: None })
    }

    /// Reserves memory for a result that is about to be computed.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), Status> {
        Ok(self.memory.grow(bytes.saturating_sub(SMALL_BYTES))?)
    }

    /// The size limit of a response. The whole store is smaller than the member's memory, so only a request that reads
    /// the same keys repeatedly can reach this limit.
    pub(crate) fn bytes_max(&self) -> usize {
        self.client.account.budgets.memory_bytes().min(MESSAGE_BYTES_MAX)
    }

    pub(crate) fn too_large(&self) -> Status {
        Status::resource_exhausted(format!(
            "etcdserver: the response would exceed {} bytes: set limit, or read fewer ranges in one request",
            self.bytes_max()
        ))
    }

    pub(crate) fn read<T: KvMessage>(
        self,
        header: pb::ResponseHeader,
        result: StoreResult,
    ) -> Result<Response<T>, Status> {
        fit(self.bytes_max(), &result).ok_or_else(|| self.too_large())?;
        self.respond(header, result)
    }

    /// Builds the response to a write. The write has been applied, so the memory budget must not reject the response.
    pub(crate) fn write<T: KvMessage>(
        self,
        header: pb::ResponseHeader,
        result: StoreResult,
    ) -> Result<Response<T>, Status> {
        let effect = WriteEffect::of_response(&result);
        if fit(MESSAGE_BYTES_MAX, &result).is_none() {
            let (what, remedy) = match effect.has_written {
                Some(false) => ("the transaction wrote nothing", "read the keys in pages"),
                _ => ("the write was applied", "do not repeat the write; read the keys in pages"),
            };
            return Err(status::unrepeatable(format!(
                "etcdserver: {what} at revision {}{}, but its response exceeds {MESSAGE_BYTES_MAX} bytes: {remedy}",
                header.revision,
                status::branch_note(effect)
            ))
            .executed("RESPONSE_LOST", effect));
        }
        KvResponder { effect: Some(effect), ..self }.respond(header, result)
    }

    fn respond<T: KvMessage>(self, header: pb::ResponseHeader, result: StoreResult) -> Result<Response<T>, Status> {
        let is_small = fit(SMALL_BYTES, &result).is_some();
        if let Some(open) = &self.client.record {
            let mut record = open.lock();
            record.keys_in_result = key_count(&result);
            if let StoreResult::Txn(txn) = &result {
                record.succeeded = Some(txn.succeeded);
            }
            // Count the bytes of a large JSON response here, because it bypasses the middleware that normally counts
            // them.
            if !is_small && self.client.wants_json {
                record.add_response_bytes(usize::MAX - fit(usize::MAX, &result).unwrap_or(usize::MAX));
            }
        }
        if is_small {
            return T::of(header, &result).map(Response::new).ok_or_else(mismatch);
        }
        self.memory.force((version_count(&result) * size_of::<KeyValue>()).saturating_sub(self.memory.bytes()));
        let chunks = if self.client.wants_json {
            let mut body = ChunkedBody::default();
            json::write_result(&mut body, header, result);
            until_stalled(body, self.memory, self.effect, STALL_TIMEOUT)
        } else {
            self.stream(vec![LazyMessage::of_result(Some(header), result)])
        };
        Ok(StreamedResponse::replacing(T::default(), chunks))
    }

    pub(crate) fn stream(self, messages: Vec<LazyMessage>) -> ResponseChunks {
        let length = messages.iter().map(|message| message.length).sum();
        let may_compress = length <= COMPRESSED_BYTES_MAX && self.memory.has_capacity_for(length);
        let encoding = self.client.response_encoding.filter(|_| may_compress).inspect(|_| self.memory.force(length));
        let mut body = ChunkedBody::default();
        messages.into_iter().for_each(|message| message.write(&mut body, encoding));
        until_stalled(body, self.memory, self.effect, STALL_TIMEOUT)
    }
}

struct UnreadBody {
    body: ChunkedBody,
    was_read: bool,
    _memory: Reservation,
}

/// Fails the response if the client stops reading it. A stalled response is not polled, so a separate task releases its
/// memory after the timeout.
fn until_stalled(
    body: ChunkedBody,
    memory: Reservation,
    effect: Option<WriteEffect>,
    timeout: Duration,
) -> ResponseChunks {
    let unread = Arc::new(Mutex::new(Some(UnreadBody { body, was_read: false, _memory: memory })));
    let mut watchdog = JoinSet::new();
    watchdog.spawn(release_if_stalled(Arc::downgrade(&unread), timeout));
    let chunks = std::iter::from_fn(move || {
        let _aborted_on_drop = &watchdog;
        match &mut *unread.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(unread) => {
                unread.was_read = true;
                unread.body.next().map(Ok)
            }
            None => {
                let lost = status::unrepeatable(format!(
                    "etcdserver: the request was executed, but the client did not read its response for {timeout:?}"
                ));
                Some(Err(match effect {
                    Some(effect) => lost.executed("RESPONSE_LOST", effect),
                    None => lost.not_applied("RESPONSE_LOST"),
                }))
            }
        }
    });
    futures::stream::iter(chunks).boxed()
}

async fn release_if_stalled(unread: Weak<Mutex<Option<UnreadBody>>>, timeout: Duration) {
    loop {
        tokio::time::sleep(timeout).await;
        let Some(unread) = unread.upgrade() else { return };
        let mut unread = unread.lock().unwrap_or_else(PoisonError::into_inner);
        if unread.take_if(|unread| !std::mem::take(&mut unread.was_read)).is_some() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::memory::budget::ClientAccount;

    #[tokio::test]
    async fn an_unread_response_releases_its_memory_and_fails() {
        let account = Arc::new(ClientAccount::default());
        let memory = account.reserve(BudgetKind::Responses, 100).unwrap();
        let failed_compare = WriteEffect { revision: 7, succeeded: Some(false), has_written: Some(false) };
        let mut chunks = until_stalled(ChunkedBody::default(), memory, Some(failed_compare), Duration::from_millis(1));
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        while account.budgets.usage().iter().any(|(_, used, _)| *used > 0) {
            assert!(std::time::Instant::now() < deadline, "the unread response still holds its memory");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let lost = chunks.next().await.unwrap().unwrap_err();
        assert_eq!(lost.code(), tonic::Code::AlreadyExists);
        assert_eq!(lost.metadata().get("quorate-outcome").unwrap(), "NOT_APPLIED");
        assert_eq!(lost.metadata().get("quorate-succeeded").unwrap(), "false");
    }
}
