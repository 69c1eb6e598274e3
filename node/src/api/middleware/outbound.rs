//! Charges a call for its memory until the last byte of its response has left the HTTP layer.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::StreamExt;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::Notify;
use tonic::Status;
use tonic::body::Body;

use crate::api::request::details::ErrorDetails;
use crate::api::request::status::unrepeatable;
use crate::api::response::ResponseChunks;
use crate::api::response::chunked::CHUNK_BYTES;
use crate::system::memory::budget::{BudgetExhausted, BudgetKind, ClientAccount, Reservation};

/// The memory for the codec buffers, the task and the HTTP/2 state of one call.
const CALL_BYTES: usize = 24 << 10;
const SMALL_MESSAGE_BYTES: usize = 4 << 10;
/// Memory for one header in addition to its text.
const HEADER_BYTES: usize = 96;
/// A response lets other tasks run after this many bytes.
const YIELD_BYTES: usize = 64 << 10;
/// Frames smaller than this are sent even if the memory budget is exhausted.
const ALWAYS_SENT_BYTES: usize = 48 << 10;

impl From<BudgetExhausted> for Status {
    fn from(exhausted: BudgetExhausted) -> Status {
        // Report the outcome as unknown. The budget can also run out after a write was executed, while its response is
        // being converted.
        Status::resource_exhausted(exhausted.to_string()).outcome_unknown("OVERLOADED")
    }
}

/// How to treat a large frame that does not fit the response budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OverBudget {
    /// Send the frame anyway, because the body limits the size of its own frames.
    Send,
    /// Refuse the call, which is safe because it changes nothing.
    Refuse,
    /// Fail the call with an error that says that it was executed. The call may have changed the store, so the client
    /// must not mistake the error for a refusal.
    ReportExecuted,
}

#[derive(Debug)]
pub(crate) struct CallMemory {
    base_bytes: usize,
    request: Reservation,
    unsent: Reservation,
    sent: Notify,
}

impl CallMemory {
    pub(super) fn admit(
        account: &Arc<ClientAccount>,
        kind: BudgetKind,
        header_bytes: usize,
    ) -> Result<Arc<Self>, Status> {
        let base_bytes = CALL_BYTES + header_bytes;
        let (request, unsent) = (account.reserve(kind, base_bytes)?, account.open(BudgetKind::Responses));
        account.connection.calls.fetch_add(1, Relaxed);
        Ok(Arc::new(CallMemory { base_bytes, request, unsent, sent: Notify::new() }))
    }

    pub(super) fn account(&self) -> &Arc<ClientAccount> {
        self.request.account()
    }

    /// Charges the call for a request message. Buffers keep their capacity, so a call is charged for its largest
    /// message. Small messages need no extra memory, because the fixed charge for each call covers them. An open stream
    /// can therefore still cancel watches while the budget is exhausted.
    pub(super) fn hold_request(&self, bytes: usize) -> Result<(), Status> {
        if bytes > SMALL_MESSAGE_BYTES {
            self.request.grow_to(self.base_bytes + bytes)?;
        }
        Ok(())
    }

    /// Charges `data` to the call. The call's memory stays reserved until the returned bytes are dropped.
    pub(super) fn charge(self: &Arc<Self>, data: Bytes) -> Bytes {
        self.unsent.force(data.len());
        Bytes::from_owner(UnsentData { data, call: self.clone() })
    }

    /// Charges every frame of `body` to the call. While the budget is exhausted, a call has only one frame in flight at
    /// a time. A client that keeps reading therefore still makes progress, and a client that stops reading uses no
    /// additional memory.
    pub(super) fn meter(self: Arc<Self>, body: Body, policy: OverBudget) -> Body {
        let frames = futures::stream::unfold((self, body, 0), move |(call, mut body, mut unyielded)| async move {
            if unyielded >= YIELD_BYTES {
                unyielded = 0;
                tokio::task::yield_now().await;
            }
            while call.unsent.bytes() > 0 && !call.unsent.has_capacity_for(CHUNK_BYTES) {
                call.sent.notified().await;
            }
            let frame = body.frame().await?;
            let length = frame.as_ref().ok().and_then(Frame::data_ref).map_or(0, Bytes::len);
            if let Some(status) = call.refusal(length, policy) {
                return Some((trailers(&status), (call, Body::empty(), 0)));
            }
            Some((frame.map(|frame| frame.map_data(|data| call.charge(data))), (call, body, unyielded + length)))
        });
        Body::new(StreamBody::new(frames.fuse()))
    }

    /// The body of a gRPC response that consists of `chunks`.
    pub(super) fn meter_chunks(self: Arc<Self>, chunks: ResponseChunks) -> Body {
        self.meter(with_trailers(chunks), OverBudget::Send)
    }

    fn refusal(&self, length: usize, policy: OverBudget) -> Option<Status> {
        if length <= ALWAYS_SENT_BYTES || policy == OverBudget::Send {
            return None;
        }
        let exhausted = self.account().reserve(BudgetKind::Responses, length).err()?;
        Some(match policy {
            OverBudget::ReportExecuted => {
                unrepeatable(format!("{exhausted}; the request was executed, but its response was dropped"))
                    .applied("RESPONSE_LOST")
            }
            OverBudget::Refuse | OverBudget::Send => exhausted.into(),
        })
    }
}

impl Drop for CallMemory {
    fn drop(&mut self) {
        self.account().connection.calls.fetch_sub(1, Relaxed);
    }
}

/// The memory of decoded headers.
pub(super) fn header_bytes(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + HEADER_BYTES).sum()
}

fn with_trailers(chunks: ResponseChunks) -> Body {
    Body::new(StreamBody::new(futures::stream::unfold(Some(chunks), |chunks| async move {
        let mut chunks = chunks?;
        Some(match chunks.next().await {
            Some(Ok(chunk)) => (Ok(Frame::data(Bytes::from(chunk))), Some(chunks)),
            Some(Err(status)) => (trailers(&status), None),
            None => (trailers(&Status::ok("")), None),
        })
    })))
}

/// The frame that ends a gRPC response.
fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut headers = HeaderMap::new();
    status.add_header(&mut headers)?;
    Ok(Frame::trailers(headers))
}

struct UnsentData {
    data: Bytes,
    call: Arc<CallMemory>,
}

impl AsRef<[u8]> for UnsentData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for UnsentData {
    fn drop(&mut self) {
        self.call.unsent.release(self.data.len());
        self.call.sent.notify_one();
    }
}
