//! `etcdserverpb.Watch`: one stream, many watchers.
//!
//! The stream is driven by the connection that reads it: nothing is made before it can be sent, so a client that does
//! not read costs its queue and no more.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, Stream};
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb;
use quorate_state::command::FROM_KEY;
use quorate_state::{Event, Events, KeyRange, StateError, View};
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};
use tonic::{Request, Response, Status, Streaming};

use crate::api::request::{convert, status};
use crate::api::{Api, ForLearner, requires_leader};
use crate::features::watch::{Filters, ProgressAnswer, QueuedItem, Sink, WatcherKey};
use crate::mailbox::channels::value_bytes;

/// What answers of no watcher in particular carry.
const NO_WATCH_ID: i64 = -1;
/// Events read from history at a time, and events joined into one response.
const EVENTS_AT_ONCE: usize = 1_000;
/// A response is closed when it has grown to this; one revision is never split unless the client allows it.
const RESPONSE_BYTES: usize = 1 << 20;

/// Values read from history at a time: a client that is slow to take them keeps them in memory.
const HISTORY_BYTES: usize = 4 << 20;

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

type Responses = Pin<Box<dyn Stream<Item = Result<pb::WatchResponse, Status>> + Send>>;

#[tonic::async_trait]
impl pb::watch_server::Watch for Api {
    type WatchStream = Responses;

    async fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> Result<Response<Responses>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let needs_leader = requires_leader(request.metadata());
        let session = Box::new(Session::new(self.clone(), request.into_inner(), needs_leader));
        let responses = futures::stream::unfold(session, |mut session| async move {
            let response = session.next().await?;
            Some((response, session))
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

/// One watcher as its stream sees it.
#[derive(Debug)]
struct StreamWatcher {
    id: i64,
    range: KeyRange,
    filters: Filters,
    prev_kv: bool,
    fragment: bool,
    /// When it was last told something, if it wants to be told that nothing happens.
    told: Option<Instant>,
}

struct Session {
    api: Api,
    requests: Streaming<pb::WatchRequest>,
    has_requests: bool,
    needs_leader: bool,
    without_leader_since: Option<Instant>,
    sink: Arc<Sink>,
    watchers: BTreeMap<WatcherKey, StreamWatcher>,
    keys: BTreeMap<i64, WatcherKey>,
    next_id: i64,
    outbox: VecDeque<pb::WatchResponse>,
    /// Watchers that read history, and from where.
    behind: VecDeque<(WatcherKey, i64)>,
    /// A popped item that could not be joined to the one before it.
    held: Option<QueuedItem>,
    /// The revision at which progress was asked for.
    progress_wanted: Option<i64>,
    moves: watch::Receiver<i64>,
    ticks: Interval,
    has_failed: bool,
}

impl Drop for Session {
    fn drop(&mut self) {
        for (key, watcher) in &self.watchers {
            self.api.hub().end(*key, &watcher.range);
        }
    }
}

/// What woke a session that had nothing to send.
enum Woken {
    Request(Option<pb::WatchRequest>),
    Pushed,
    Moved,
    Tick,
}

impl Session {
    fn new(api: Api, requests: Streaming<pb::WatchRequest>, needs_leader: bool) -> Session {
        let every = api.options().election_timeout.min(api.options().progress_notify_every);
        let mut ticks = interval(every.max(Duration::from_millis(10)));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let moves = api.hub().moves();
        Session {
            api,
            requests,
            has_requests: true,
            needs_leader,
            without_leader_since: None,
            sink: Arc::default(),
            watchers: BTreeMap::new(),
            keys: BTreeMap::new(),
            next_id: 0,
            outbox: VecDeque::new(),
            behind: VecDeque::new(),
            held: None,
            progress_wanted: None,
            moves,
            ticks,
            has_failed: false,
        }
    }

    /// The next response; `None` ends the stream.
    async fn next(&mut self) -> Option<Result<pb::WatchResponse, Status>> {
        if self.has_failed {
            return None;
        }
        loop {
            if let Some(response) = self.outbox.pop_front() {
                return Some(Ok(response));
            }
            // Requests are answered before more events are made, so that a cancel is not stuck behind a flood.
            if self.has_requests
                && let Some(request) = self.requests.message().now_or_never()
            {
                self.take(request.ok()?);
                continue;
            }
            if let Some(item) = self.held.take().or_else(|| self.sink.pop()) {
                self.deliver(item);
                // Who reads history goes on between the batches of the others.
                self.catch_up();
                continue;
            }
            if !self.behind.is_empty() {
                self.catch_up();
                // History is long and the thread is shared.
                tokio::task::yield_now().await;
                continue;
            }
            if !self.has_requests && self.watchers.is_empty() {
                // Nothing is watched and nothing more can be asked for.
                return None;
            }
            match self.wait().await? {
                Woken::Request(request) => self.take(request),
                Woken::Pushed => {}
                Woken::Moved => self.progress(),
                Woken::Tick => {
                    if self.lacks_leader() {
                        self.has_failed = true;
                        return Some(Err(status::no_leader()));
                    }
                    self.notify_idle();
                }
            }
        }
    }

    async fn wait(&mut self) -> Option<Woken> {
        let needs_ticks = self.needs_leader || self.watchers.values().any(|watcher| watcher.told.is_some());
        tokio::select! {
            request = self.requests.message(), if self.has_requests => Some(Woken::Request(request.ok()?)),
            () = self.sink.pushed() => Some(Woken::Pushed),
            moved = self.moves.changed(), if self.progress_wanted.is_some() => {
                // The hub lives as long as the process.
                moved.ok()?;
                Some(Woken::Moved)
            }
            _ = self.ticks.tick(), if needs_ticks => Some(Woken::Tick),
        }
    }

    fn lacks_leader(&mut self) -> bool {
        if !self.needs_leader || self.api.handle().status().raft.leader.is_some() {
            self.without_leader_since = None;
            return false;
        }
        let since = *self.without_leader_since.get_or_insert_with(Instant::now);
        since.elapsed() >= self.api.handle().leaderless_patience()
    }

    // Requests.

    fn take(&mut self, request: Option<pb::WatchRequest>) {
        let Some(request) = request else {
            // The client has nothing more to ask; what it watches goes on.
            self.has_requests = false;
            return;
        };
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request),
            Some(RequestUnion::CancelRequest(request)) => {
                if let Some(key) = self.keys.get(&request.watch_id).copied() {
                    self.forget(key);
                    let revision = self.api.handle().overview().revision();
                    let canceled = pb::WatchResponse { canceled: true, ..self.response(request.watch_id, revision) };
                    self.outbox.push_back(canceled);
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.progress_wanted = Some(self.api.handle().overview().revision());
                self.progress();
            }
            // A request of a later version: nothing to answer.
            None => {}
        }
    }

    fn create(&mut self, request: pb::WatchCreateRequest) {
        let key = if request.key.is_empty() { bytes::Bytes::from_static(FROM_KEY) } else { request.key };
        let range = KeyRange::new(key, request.range_end);
        let reason = if range.is_empty() {
            Some(EMPTY_RANGE)
        } else if request.start_revision < 0 {
            Some(StateError::Compacted.message())
        } else if request.watch_id != 0 && self.keys.contains_key(&request.watch_id) {
            Some(DUPLICATE_ID)
        } else {
            None
        };
        if let Some(reason) = reason {
            return self.refuse(reason);
        }
        let id = if request.watch_id == 0 { self.free_id() } else { request.watch_id };
        let wants = |kind: FilterType| request.filters.contains(&i32::from(kind));
        let filters = Filters { no_puts: wants(FilterType::Noput), no_deletes: wants(FilterType::Nodelete) };
        let begun = self.api.hub().begin(range.clone(), filters, request.start_revision, self.sink.clone());
        self.keys.insert(id, begun.key);
        let watcher = StreamWatcher {
            id,
            range,
            filters,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            told: request.progress_notify.then(Instant::now),
        };
        self.watchers.insert(begun.key, watcher);
        if let Some(from) = begun.behind_from {
            self.behind.push_back((begun.key, from));
        }
        let created = pb::WatchResponse { created: true, ..self.response(id, begun.revision) };
        self.outbox.push_back(created);
    }

    fn refuse(&mut self, reason: &str) {
        let revision = self.api.handle().overview().revision();
        let refused = pb::WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..self.response(NO_WATCH_ID, revision)
        };
        self.outbox.push_back(refused);
    }

    fn free_id(&mut self) -> i64 {
        while self.keys.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn forget(&mut self, key: WatcherKey) {
        if let Some(watcher) = self.watchers.remove(&key) {
            self.api.hub().end(key, &watcher.range);
            self.keys.remove(&watcher.id);
        }
        self.behind.retain(|(behind, _)| *behind != key);
    }

    // Progress.

    fn progress(&mut self) {
        let Some(wanted) = self.progress_wanted else { return };
        if self.watchers.is_empty() {
            // There is nobody to be in step.
            self.progress_wanted = None;
            return;
        }
        let watchers = self.watchers.iter().map(|(key, watcher)| (*key, &watcher.range));
        self.moves.mark_unchanged();
        match self.api.hub().progress(watchers, None, &self.sink, wanted) {
            ProgressAnswer::Queued | ProgressAnswer::Silent => self.progress_wanted = None,
            ProgressAnswer::NotYet => {}
        }
    }

    fn notify_idle(&mut self) {
        let every = self.api.options().progress_notify_every;
        for (key, watcher) in &mut self.watchers {
            if watcher.told.is_some_and(|told| told.elapsed() >= every) {
                let one = std::iter::once((*key, &watcher.range));
                // Silence is right for one that is not in step.
                self.api.hub().progress(one, Some(*key), &self.sink, 0);
                watcher.told = Some(Instant::now());
            }
        }
    }

    // Events.

    fn response(&self, watch_id: i64, revision: i64) -> pb::WatchResponse {
        pb::WatchResponse { header: Some(self.api.header(revision)), watch_id, ..Default::default() }
    }

    fn deliver(&mut self, item: QueuedItem) {
        match item {
            QueuedItem::Events { watcher, batch, picks } => {
                let picked = |at: &u32| batch.events[*at as usize].clone();
                let mut events: Vec<Event> = picks.iter().map(picked).collect();
                self.join(watcher, &mut events);
                self.send(watcher, &events);
            }
            QueuedItem::Behind { watcher, from } => {
                if self.watchers.contains_key(&watcher) {
                    self.behind.push_back((watcher, from));
                }
            }
            QueuedItem::Progress { watcher: None, revision } => {
                let response = self.response(NO_WATCH_ID, revision);
                self.outbox.push_back(response);
            }
            QueuedItem::Progress { watcher: Some(key), revision } => {
                if let Some(watcher) = self.watchers.get(&key) {
                    let response = self.response(watcher.id, revision);
                    self.outbox.push_back(response);
                }
            }
        }
    }

    /// Adds what follows in the queue for the same watcher: fewer and larger responses when a client is slow.
    fn join(&mut self, watcher: WatcherKey, events: &mut Vec<Event>) {
        let bytes = |events: &[Event]| events.iter().map(value_bytes).sum::<usize>();
        let mut weight = bytes(events);
        while events.len() < EVENTS_AT_ONCE && weight < RESPONSE_BYTES {
            match self.sink.pop() {
                Some(QueuedItem::Events { watcher: same, batch, picks }) if same == watcher => {
                    let before = events.len();
                    events.extend(picks.iter().map(|at| batch.events[*at as usize].clone()));
                    weight += bytes(&events[before..]);
                }
                other => {
                    self.held = other;
                    return;
                }
            }
        }
    }

    fn send(&mut self, key: WatcherKey, events: &[Event]) {
        let Some(watcher) = self.watchers.get_mut(&key) else { return };
        if let Some(told) = &mut watcher.told {
            *told = Instant::now();
        }
        let (id, fragment, prev_kv) = (watcher.id, watcher.fragment, watcher.prev_kv);
        // While a view is held, writes cost more; events that have just happened need none.
        let is_told = |event: &Event| event.replaced.is_some() || event.is_create();
        let view = (prev_kv && !events.iter().all(is_told)).then(|| self.api.handle().view());
        let bytes_max = if fragment { self.api.options().max_request_bytes } else { usize::MAX };
        let events = events.iter().map(|event| to_wire(event, prev_kv, view.as_deref())).collect();
        for part in parts(events, RESPONSE_BYTES.min(bytes_max), fragment) {
            let mut response = self.response(id, part.events.last().map_or(0, revision_of));
            response.fragment = part.is_fragment;
            response.events = part.events;
            self.outbox.push_back(response);
        }
    }

    /// Reads one stretch of history for the watcher that waits longest.
    fn catch_up(&mut self) {
        let Some((key, from)) = self.behind.pop_front() else { return };
        let Some(watcher) = self.watchers.get(&key) else { return };
        let (id, range, filters) = (watcher.id, watcher.range.clone(), watcher.filters);
        let view = self.api.handle().view();
        match view.events(&range, from, EVENTS_AT_ONCE) {
            Ok(mut read) => {
                keep_bytes(&mut read, HISTORY_BYTES);
                read.events.retain(|event| filters.pass(event));
                self.send(key, &read.events);
                if !self.api.hub().resume(key, &range, read.next_revision) {
                    self.behind.push_back((key, read.next_revision));
                }
            }
            Err(_) => {
                // The only refusal: what it wants to read is gone.
                self.forget(key);
                let response = pb::WatchResponse {
                    canceled: true,
                    compact_revision: view.compact_revision(),
                    ..self.response(id, view.revision())
                };
                self.outbox.push_back(response);
            }
        }
    }
}

fn to_wire(event: &Event, wants_prev_kv: bool, view: Option<&View>) -> mvccpb::Event {
    let prev_kv = || event.replaced.clone().or_else(|| view?.prev_kv(event));
    convert::event(event, wants_prev_kv.then(prev_kv).flatten())
}

fn revision_of(event: &mvccpb::Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

#[derive(PartialEq, Debug)]
struct Part {
    events: Vec<mvccpb::Event>,
    /// More of the same revision follows.
    is_fragment: bool,
}

/// Cuts events into responses of about `bytes_max`, old values included: between revisions, and within one only if the client
/// allows it.
fn parts(events: Vec<mvccpb::Event>, bytes_max: usize, may_split: bool) -> Vec<Part> {
    let mut all: Vec<Part> = Vec::new();
    let (mut part, mut bytes) = (Vec::new(), 0);
    for event in events {
        let weight = event.encoded_len();
        let is_new = part.last().is_none_or(|last| revision_of(last) != revision_of(&event));
        if !part.is_empty() && bytes + weight > bytes_max && (is_new || may_split) {
            all.push(Part { events: std::mem::take(&mut part), is_fragment: !is_new });
            bytes = 0;
        }
        bytes += weight;
        part.push(event);
    }
    if !part.is_empty() {
        all.push(Part { events: part, is_fragment: false });
    }
    all
}

/// Drops what is beyond `bytes_max`, whole revisions only, and gives the revision to go on at.
fn keep_bytes(events: &mut Events, bytes_max: usize) {
    let mut bytes = 0;
    let too_much = events.events.iter().position(|event| {
        bytes += event.kv.value.len();
        bytes > bytes_max
    });
    let Some(at) = too_much else { return };
    let first = events.events[0].revision();
    let cut = events.events[at].revision();
    // One revision is sent whole, however large.
    let cut = if cut > first { cut } else { first + 1 };
    let kept = events.events.partition_point(|event| event.revision() < cut);
    if kept < events.events.len() {
        events.next_revision = events.events[kept].revision();
        events.events.truncate(kept);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_state::{EventKind, KeyValue};

    use super::*;

    fn events(revisions: &[i64]) -> Vec<Event> {
        let event = |revision: &i64| Event {
            kind: EventKind::Put,
            kv: Arc::new(KeyValue {
                key: Bytes::from_static(b"key"),
                value: Bytes::from(vec![0; 85]),
                mod_revision: *revision,
                version: 1,
                ..Default::default()
            }),
            replaced: None,
        };
        revisions.iter().map(event).collect()
    }

    /// Each event weighs about 100 bytes on the wire.
    fn cut(revisions: &[i64], bytes_max: usize, may_split: bool) -> Vec<(usize, bool)> {
        let events = events(revisions).iter().map(|event| to_wire(event, false, None)).collect();
        parts(events, bytes_max, may_split).iter().map(|part| (part.events.len(), part.is_fragment)).collect()
    }

    #[test]
    fn responses_end_between_revisions() {
        assert_eq!(cut(&[2, 2, 2, 3, 4], 250, false), [(3, false), (2, false)]);
        assert_eq!(cut(&[2, 3, 4], 1000, false), [(3, false)]);
        assert_eq!(cut(&[], 1000, false), []);
    }

    #[test]
    fn a_large_revision_is_split_only_for_who_allows_it() {
        assert_eq!(cut(&[2, 2, 2, 2, 2], 250, false), [(5, false)]);
        assert_eq!(cut(&[2, 2, 2, 2, 2], 250, true), [(2, true), (2, true), (1, false)]);
    }

    #[test]
    fn one_event_above_the_limit_is_sent_all_the_same() {
        assert_eq!(cut(&[2, 3], 10, true), [(1, false), (1, false)]);
    }

    #[test]
    fn old_values_weigh_as_much_as_new_ones() {
        let old = KeyValue { value: Bytes::from(vec![0; 200]), ..Default::default() };
        let deleted = |event: &Event| convert::event(event, Some(Arc::new(old.clone())));
        let all: Vec<_> = events(&[2, 2, 2, 2]).iter().map(deleted).collect();
        assert_eq!(parts(all, 700, true).iter().map(|part| part.events.len()).collect::<Vec<_>>(), [2, 2]);
    }

    #[test]
    fn history_is_read_in_stretches_of_whole_revisions() {
        let read = |revisions: &[i64], bytes_max| {
            let mut read = Events { events: events(revisions), next_revision: 9 };
            keep_bytes(&mut read, bytes_max);
            (read.events.len(), read.next_revision)
        };
        assert_eq!(read(&[2, 3, 4], 1000), (3, 9));
        assert_eq!(read(&[2, 3, 4], 200), (2, 4));
        assert_eq!(read(&[2, 3, 3, 4], 200), (1, 3), "a revision is not cut");
        assert_eq!(read(&[2, 2, 2, 4], 100), (3, 4), "the first one comes whole");
        assert_eq!(read(&[2], 10), (1, 9));
    }
}
