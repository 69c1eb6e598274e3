//! Watches that resume on another member without gaps or duplicates.

use std::collections::VecDeque;

use futures::{Stream, StreamExt, stream};
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    RangeResponse, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tonic::metadata::{AsciiMetadataValue, MetadataValue};
use tonic::{Request, Streaming};

use crate::client::trailer;
use crate::retry::{CallKind, RetryDelay};
use crate::{Client, Error, Event, Isolation, Keys, Outcome, Reason, Result};

/// How many resumed streams in a row may break before they deliver a response.
const FRUITLESS_STREAMS_MAX: u32 = 5;

/// Delivers each change once, in order. Dropping it cancels the watch.
#[derive(Debug)]
pub struct Watcher {
    client: Client,
    /// The request with which the watch is reopened. Its `start_revision` is the first revision that has not been
    /// received.
    request: WatchCreateRequest,
    /// The ID of the cluster in which the watched revisions originated, as reported by the first stream. A stream that
    /// reports another ID has unrelated revisions and cannot resume this watch.
    origin: u64,
    /// The cluster's founding ID, with which a member refuses to resume the watch if the cluster was re-created.
    founding: Option<AsciiMetadataValue>,
    progress_requests: ProgressRequests,
    stream: Option<EventStream>,
    events: VecDeque<Event>,
    delay: RetryDelay,
    interruption: Option<Interruption>,
}

/// The time from a failure of a watch until it has received a response or has nothing left to receive.
#[derive(Debug)]
struct Interruption {
    deadline: Instant,
    accepted_streams: u32,
    is_logged: bool,
}

/// If set, each value that is sent to the channel requests a progress notification from the member.
type ProgressRequests = Option<watch::Receiver<()>>;

/// A notification from a running watch: either its stream was reopened, or it has advanced to a revision.
#[derive(Debug)]
pub(crate) enum WatchUpdate {
    /// A new stream was opened, possibly on another member.
    Opened,
    /// All changes up to `revision` have been received. A member never splits a revision between two responses.
    Advanced { events: Vec<Event>, revision: i64 },
}

#[derive(Debug)]
struct EventStream {
    responses: Streaming<WatchResponse>,
    /// The ID of the cluster in which the watched revisions originated. A replica cluster and its source have the same
    /// origin.
    origin: u64,
    founding: Option<AsciiMetadataValue>,
    isolation: Isolation,
    /// Dropping this sender ends the request body, so that HTTP/2 can release the stream.
    _open: oneshot::Sender<()>,
}

impl From<Keys> for WatchCreateRequest {
    fn from(Keys { key, range_end }: Keys) -> WatchCreateRequest {
        WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() }
    }
}

impl Client {
    /// Watches for changes. Every write that begins after this call returns is delivered.
    pub async fn watch(&self, keys: impl Into<Keys>) -> Result<Watcher> {
        self.watch_with(keys.into().into()).await
    }

    /// A watch with options, such as a start revision, filters or previous values.
    pub async fn watch_with(&self, request: WatchCreateRequest) -> Result<Watcher> {
        self.start_watch(request, None).await
    }

    pub(crate) async fn start_watch(
        &self,
        request: WatchCreateRequest,
        progress_requests: ProgressRequests,
    ) -> Result<Watcher> {
        // Request progress notifications. They advance the revision from which an idle watch resumes, so that this
        // revision is not compacted.
        let mut request = WatchCreateRequest { progress_notify: true, fragment: false, ..request };
        let (stream, created) = self.open_watch(&request, None, &progress_requests).await?;
        let header = created.header.unwrap_or_default();
        if request.start_revision == 0 {
            request.start_revision = header.revision + 1;
        }
        Ok(Watcher {
            client: self.clone(),
            request,
            origin: stream.origin,
            founding: stream.founding.clone(),
            progress_requests,
            stream: Some(stream),
            events: VecDeque::new(),
            delay: RetryDelay::default(),
            interruption: None,
        })
    }

    /// Completes when `keys` may have changed since `read`.
    pub(crate) async fn changed_since(&self, keys: Keys, read: &RangeResponse) -> Result<()> {
        let start_revision = read.header.unwrap_or_default().revision + 1;
        let event = async {
            match self.watch_with(WatchCreateRequest { start_revision, ..keys.into() }).await?.next().await {
                // A stalled watch may hide a change.
                Err(error) if error.is_transient() => Ok(()),
                event => event.map(drop),
            }
        };
        match event.await {
            Err(error) if !matches!(error.reason(), Reason::Compacted | Reason::Restored) => Err(error),
            _ => Ok(()),
        }
    }

    async fn open_watch(
        &self,
        request: &WatchCreateRequest,
        founding: Option<&AsciiMetadataValue>,
        progress: &ProgressRequests,
    ) -> Result<(EventStream, WatchResponse)> {
        let attempt = || async {
            match self.create_watch(request.clone(), founding, progress.clone()).await {
                Err(error) if error.is_access_denied() => {
                    self.connection.reauthenticate();
                    self.create_watch(request.clone(), founding, progress.clone()).await
                }
                result => result,
            }
        };
        self.connection.retry(CallKind::Read, self.deadline(), attempt).await
    }

    async fn create_watch(
        &self,
        request: WatchCreateRequest,
        founding: Option<&AsciiMetadataValue>,
        progress: ProgressRequests,
    ) -> Result<(EventStream, WatchResponse)> {
        let (open, closed) = oneshot::channel();
        let mut request = Request::new(request_stream(request, founding.is_some(), progress).take_until(closed));
        // With this header, a partitioned member ends the stream instead of leaving it open without events.
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        if let Some(founding) = founding {
            request.metadata_mut().insert("resume-founding", founding.clone());
        }
        let mut stub = WatchClient::new(self.connection()).max_decoding_message_size(usize::MAX);
        let isolation = self.connection.isolation().await?;
        let response = stub.watch(request).await?;
        let origin = trailer(&response, "quorate-origin").and_then(|id| u64::from_str_radix(&id, 16).ok());
        let founding = response.metadata().get("quorate-founding").cloned();
        let mut stream = EventStream { responses: response.into_inner(), origin: 0, founding, isolation, _open: open };
        let created = stream.receive().await?;
        stream.origin = origin.unwrap_or(created.header.unwrap_or_default().cluster_id);
        Ok((stream, created))
    }
}

/// Returns the request stream of one watch. The stream stays open until it is dropped.
///
/// A resumed stream begins with a progress request. The response shows that the watch works, even if its keys do not
/// change.
fn request_stream(
    create: WatchCreateRequest,
    is_resumed: bool,
    progress: ProgressRequests,
) -> impl Stream<Item = WatchRequest> + Send {
    let progress = stream::unfold(progress, |progress| async move {
        let mut progress = progress?;
        progress.changed().await.ok()?;
        Some((RequestUnion::ProgressRequest(WatchProgressRequest {}), Some(progress)))
    });
    let first_progress = is_resumed.then_some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let first = std::iter::once(RequestUnion::CreateRequest(create)).chain(first_progress);
    let requests = stream::iter(first).chain(progress).chain(stream::pending());
    requests.map(|request| WatchRequest { request_union: Some(request) })
}

impl EventStream {
    async fn receive(&mut self) -> Result<WatchResponse> {
        let message = tokio::select! {
            biased;
            message = self.responses.message() => message,
            error = self.isolation.detected() => return Err(error.with_outcome(Outcome::NotApplied)),
        };
        match message {
            Ok(Some(response)) if response.canceled => Err(cancellation(&response)),
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err(Error::new(Reason::Unavailable, "the member closed the watch")),
            // tonic returns `Internal` if the stream ends in the middle of a message. Treat that as a lost connection.
            Err(status) if status.code() == tonic::Code::Internal => {
                Err(Error::new(Reason::Unavailable, status.message()))
            }
            Err(status) => Err(Error::from(status).with_outcome(Outcome::NotApplied)),
        }
    }
}

fn cancellation(response: &WatchResponse) -> Error {
    if response.compact_revision > 0 {
        let message =
            format!("revisions before {} were compacted; read the keys and watch again", response.compact_revision);
        return Error::new(Reason::Compacted, message);
    }
    let text = &response.cancel_reason;
    Error::new(Reason::of_watch_cancellation(text), format!("watch cancelled: {text}"))
}

impl Watcher {
    /// Waits for the next change, reconnecting for as long as necessary. This method is cancel safe.
    ///
    /// It fails with [`Reason::Compacted`] or [`Reason::Restored`] if changes are no longer available. It also
    /// fails if members keep accepting the watch for the client's timeout, but every stream breaks before it delivers
    /// anything. After that error, another call continues at the same revision.
    pub async fn next(&mut self) -> Result<Event> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            if let WatchUpdate::Advanced { events, .. } = self.next_update().await? {
                self.events = events.into();
            }
        }
    }

    pub(crate) async fn next_update(&mut self) -> Result<WatchUpdate> {
        loop {
            let error = match self.advance().await {
                Ok(update) => return Ok(update),
                Err(error) => error,
            };
            // A member cancels an open watch when its credentials are rotated. Retry in that case too, because
            // reopening the watch logs in again.
            let was_rotated = self.stream.take().is_some() && error.is_access_denied();
            if !error.is_transient() && !was_rotated {
                return Err(error);
            }
            self.report_if_stalled(&error)?;
            tracing::debug!(%error, start_revision = self.request.start_revision, "reopening a watch");
            self.delay.wait_after(&error).await;
        }
    }

    /// After the client's timeout without progress, fails if streams keep breaking, and otherwise logs a warning.
    fn report_if_stalled(&mut self, error: &Error) -> Result<()> {
        let deadline = self.client.deadline();
        let interruption =
            self.interruption.get_or_insert(Interruption { deadline, accepted_streams: 0, is_logged: false });
        if Instant::now() < interruption.deadline {
            return Ok(());
        }
        let problem = format!("the watch made no progress for {:?} ({})", self.client.timeout, error.message());
        if interruption.accepted_streams >= FRUITLESS_STREAMS_MAX {
            self.interruption = None;
            let remedy = format!("watch again from revision {}", self.request.start_revision);
            return Err(Error::new(error.reason(), format!("{problem}: {remedy}")));
        }
        if !std::mem::replace(&mut interruption.is_logged, true) {
            tracing::warn!("{problem}");
        }
        Ok(())
    }

    /// The same events as a stream, which ends after its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event>> + Send {
        stream::try_unfold(self, |mut watcher| async move { Ok(Some((watcher.next().await?, watcher))) })
    }

    async fn advance(&mut self) -> Result<WatchUpdate> {
        let Some(stream) = &mut self.stream else {
            let (stream, created) =
                self.client.open_watch(&self.request, self.founding.as_ref(), &self.progress_requests).await?;
            if stream.origin != self.origin {
                return Err(Error::new(Reason::Restored, "the cluster was replaced; read the keys and watch again"));
            }
            // A member owes a response only to a watch that is behind. etcd, which has no founding ID, may send none.
            let is_behind = created.header.unwrap_or_default().revision >= self.request.start_revision;
            match &mut self.interruption {
                Some(interruption) if is_behind && self.founding.is_some() => interruption.accepted_streams += 1,
                _ => self.interruption = None,
            }
            self.founding = stream.founding.clone().or(self.founding.take());
            self.stream = Some(stream);
            return Ok(WatchUpdate::Opened);
        };
        let response = stream.receive().await?;
        // Prefer the revision of the last event. While a watch is catching up, the revision in the response header is
        // ahead of its events.
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let received = last.map_or(response.header.unwrap_or_default().revision, |kv| kv.mod_revision);
        self.request.start_revision = self.request.start_revision.max(received + 1);
        self.delay = RetryDelay::default();
        self.interruption = None;
        Ok(WatchUpdate::Advanced { events: response.events, revision: self.request.start_revision - 1 })
    }
}
