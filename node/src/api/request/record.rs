//! The record of one request, which feeds the audit log, the slow-request log and load accounting.
//!
//! The first middleware layer (`gate`) opens a record for each call, and the other layers and the handler add to it.
//! The record is completed when the response ends or the call is cancelled.

mod stages;
mod trace_id;
mod waits;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use prost::Message;
use quorate_proto::etcdserverpb::AlarmRequest;
use quorate_state::{Caller, KeyRange};
use tonic::{Code, Status};

use crate::api::RequestLogs;
#[cfg(feature = "spans")]
use crate::api::monitoring::spans::{SpanWriter, TraceParent};
use crate::api::rpcs::{CallCost, KeyAction, KeyLayout, KeyUse, RequestClass, Rpc};
use crate::engine::handle::Handle;
use crate::features::load::{LoadSample, LoadService};
use crate::system::tasks;
use crate::tls::ConnectionOrigin;
pub(crate) use stages::RequestStages;
use waits::RequestWaits;

/// A write that takes less than this is examined only if it is traced.
const EXAMINED_AFTER: Duration = Duration::from_millis(5);

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// What is known about one request. This type does not implement `Debug`, because the request message can contain
/// values and passwords.
#[derive(Clone)]
pub(crate) struct RequestRecord {
    pub method: &'static Rpc,
    pub origin: Arc<ConnectionOrigin>,
    /// `grpc`, `json` or `websocket`.
    pub protocol: &'static str,
    pub is_admin_port: bool,
    /// The name of the calling user. Empty if the caller has no valid credentials.
    pub user: Bytes,
    /// The person on whose behalf an administrator's tool made the call, as the tool states it. Only the admin port
    /// accepts this.
    pub actor: Option<HeaderValue>,
    /// If another cluster made the call, the name under which that cluster is configured as a transaction participant.
    pub cluster: Option<String>,
    /// Whether the caller has passed a check for the root role.
    pub is_privileged: bool,
    /// The encoded request. It is empty if the call was refused before the request was read.
    pub message: Bytes,
    /// The keys that the decoded request names.
    pub keys: Vec<KeyUse>,
    /// The ID of the cross-cluster transaction that the request began.
    pub transaction: Option<String>,
    /// Whether this record describes only the start of a stream or a watcher, and not its completion.
    pub is_start: bool,
    pub code: Code,
    /// The trailers `quorate-reason` and `quorate-outcome`.
    pub reason: Option<HeaderValue>,
    pub outcome: Option<HeaderValue>,
    /// The revision of the request's result, or 0 if it is unknown.
    pub revision: i64,
    /// For a `Txn`, whether its compares succeeded. For a cross-cluster transaction, whether it committed.
    pub succeeded: Option<bool>,
    pub duration: Duration,
    /// The part of `duration` that the request waited for a rate limit.
    pub throttled: Duration,
    pub request_bytes: u64,
    pub response_bytes: u64,
    /// The number of keys that were returned or changed.
    pub keys_in_result: u64,
    /// The number of keys that were scanned, if the handler knows it.
    pub keys_visited: u64,
    /// The lease that the request created, or 0.
    pub lease: i64,
    /// Whether the request revoked another user's lease, which counts as administration.
    pub is_foreign_lease: bool,
    /// The caller's trace, or the one that this member has started for the request.
    pub trace_id: Option<u128>,
    pub waits: RequestWaits,
    /// Set only for a slow or traced write.
    pub stages: Option<Box<RequestStages>>,
    has_message: bool,
    /// The numbers of requests and bytes that have not been reported to load accounting yet.
    unaccounted: (u64, u64),
}

impl RequestRecord {
    pub(crate) fn new(method: &'static Rpc, origin: Arc<ConnectionOrigin>) -> RequestRecord {
        RequestRecord {
            method,
            origin,
            protocol: "grpc",
            is_admin_port: false,
            user: Bytes::new(),
            actor: None,
            cluster: None,
            is_privileged: false,
            message: Bytes::new(),
            keys: Vec::new(),
            transaction: None,
            is_start: false,
            code: Code::Ok,
            reason: None,
            outcome: None,
            revision: 0,
            succeeded: None,
            duration: Duration::ZERO,
            throttled: Duration::ZERO,
            request_bytes: 0,
            response_bytes: 0,
            keys_in_result: 0,
            keys_visited: 0,
            lease: 0,
            is_foreign_lease: false,
            trace_id: None,
            waits: RequestWaits::default(),
            stages: None,
            has_message: false,
            unaccounted: (u64::from(method.input.is_some()), 0),
        }
    }

    /// Returns the class of this request, which is usually the class of its method. A `Txn` without writes is
    /// classified as a read, and listing the alarms is classified as a status request.
    pub(crate) fn class(&self) -> RequestClass {
        match self.method.class {
            RequestClass::Write if self.is_foreign_lease => RequestClass::Admin,
            RequestClass::Write if self.method.keys == KeyLayout::Txn => {
                let writes = self.keys.iter().any(|used| used.action.writes());
                if writes || self.message.is_empty() { RequestClass::Write } else { RequestClass::Read }
            }
            RequestClass::Admin if self.method.operation == "etcdserverpb.Maintenance/Alarm" => {
                let only_lists = AlarmRequest::decode(&self.message[..]).is_ok_and(|request| request.action == 0);
                if only_lists { RequestClass::Status } else { RequestClass::Admin }
            }
            class => class,
        }
    }

    /// Whether `used` is a write that may have been executed. Returns false for a write in a branch that the `Txn` is
    /// known to have skipped.
    pub(crate) fn may_write(&self, used: &KeyUse) -> bool {
        let skipped = self.succeeded.map(|succeeded| if succeeded { "failure" } else { "success" });
        used.action.writes() && Some(used.branch) != skipped
    }

    /// Returns the first key that the request writes, or else the first that it names, with the end of its range. For
    /// a lock or an election, returns its name.
    pub(crate) fn main_key(&self) -> (&[u8], &[u8]) {
        match self.keys.iter().find(|used| self.may_write(used)).or(self.keys.first()) {
            Some(main) if self.method.keys.is_queue() => (main.key.strip_suffix(b"/").unwrap_or_default(), &[]),
            Some(main) => (&main.key, &main.range_end),
            None => (&[], &[]),
        }
    }

    pub(crate) fn duration_us(&self) -> u64 {
        micros(self.duration)
    }

    pub(crate) fn has_reason(&self, reason: &str) -> bool {
        self.reason.as_ref().is_some_and(|own| own == reason)
    }

    pub(crate) fn set_caller(&mut self, caller: &Caller) {
        self.user = match caller {
            Caller::Token { user, .. } | Caller::Certificate { user } => user.clone(),
            Caller::System | Caller::Administrator { .. } => self.origin.certificate.clone().unwrap_or_default(),
            Caller::Anonymous | Caller::InvalidToken | Caller::Delegated { .. } => Bytes::new(),
        };
    }

    pub(crate) fn add_response_bytes(&mut self, bytes: usize) {
        self.response_bytes += bytes as u64;
        self.unaccounted.1 += bytes as u64;
    }

    /// Records one message of the request. The caller must already have checked the nesting depth of `message`.
    pub(crate) fn add_request(&mut self, message: Bytes) {
        self.request_bytes += message.len() as u64;
        self.unaccounted.1 += message.len() as u64;
        match &self.method.input {
            None => self.unaccounted.0 += 1,
            // Keep only the first message of a unary call, even if it is empty, because the decoder uses only that
            // message.
            Some(_) if self.has_message => {}
            // Copy the message, because a slice would keep the connection's buffer alive for the whole call.
            Some(_) if self.method.is_open_ended() => self.message = Bytes::copy_from_slice(&message),
            Some(_) => self.message = message,
        }
        if !std::mem::replace(&mut self.has_message, true) {
            // A request that cannot be decoded never reaches its handler.
            self.keys = self.method.keys.decode(self.message.clone()).unwrap_or_default();
        }
    }

    fn set_status(&mut self, code: Code, trailers: &HeaderMap) {
        if code != Code::Ok {
            self.code = code;
            self.reason = trailers.get("quorate-reason").cloned();
            self.outcome = trailers.get("quorate-outcome").cloned();
            let revision = trailers.get("quorate-revision").and_then(|text| text.to_str().ok()?.parse().ok());
            self.revision = revision.unwrap_or(self.revision);
        }
    }

    /// Builds a load sample for this request's caller, with all counts at zero.
    fn sample<'a>(&'a self, key: &'a [u8], range_end: &'a [u8]) -> LoadSample<'a> {
        // Do not attribute an administrator's load to a user name. The name in the administrator's certificate may also
        // be the name of a user, who would then see that load as their own.
        let is_administrator = self.is_admin_port && self.origin.certificate.as_ref() == Some(&self.user);
        let user = if is_administrator { &[] } else { &self.user[..] };
        LoadSample { user, address: self.origin.address.ip(), key, range_end, ..LoadSample::default() }
    }
}

/// The consumers of request records: the request logs, load accounting and the export of spans.
#[derive(Debug)]
pub(crate) struct Recorder {
    pub handle: Handle,
    pub logs: RequestLogs,
    pub load: Arc<LoadService>,
    #[cfg(feature = "spans")]
    pub spans: Option<Arc<SpanWriter>>,
}

impl Recorder {
    pub(crate) fn open(self: &Arc<Self>, record: RequestRecord, headers: &HeaderMap) -> RecordGuard {
        let open = OpenRecord {
            recorder: self.clone(),
            began: Instant::now(),
            record: Mutex::new(RequestRecord { trace_id: trace_id::of_caller(headers), ..record }),
            #[cfg(feature = "spans")]
            trace: self.spans.as_ref().and_then(|spans| spans.sample(headers)).map(Box::new),
        };
        RecordGuard { open: Arc::new(open), is_ended: false }
    }

    fn account(&self, record: &mut RequestRecord, keys_visited: u64) {
        let (requests, bytes) = std::mem::take(&mut record.unaccounted);
        if record.method.is_load() && self.load.is_enabled() && (requests, bytes, keys_visited) != (0, 0, 0) {
            let (key, range_end) = record.main_key();
            self.load.record(&LoadSample { requests, bytes, keys_visited, ..record.sample(key, range_end) });
        }
    }
}

/// The record of a call in progress.
pub(crate) struct OpenRecord {
    recorder: Arc<Recorder>,
    began: Instant,
    record: Mutex<RequestRecord>,
    /// Set if the request is sampled for tracing.
    #[cfg(feature = "spans")]
    trace: Option<Box<TraceParent>>,
}

impl OpenRecord {
    fn is_traced(&self) -> bool {
        #[cfg(feature = "spans")]
        return self.trace.is_some();
        #[cfg(not(feature = "spans"))]
        false
    }

    /// Whether the request is traced, or has already taken long enough to be logged as slow with its stages.
    fn is_examined(&self) -> bool {
        let elapsed = self.began.elapsed();
        self.is_traced() || (elapsed >= EXAMINED_AFTER && self.recorder.logs.is_slow_after(elapsed))
    }

    fn elapsed_us(&self) -> u64 {
        micros(self.began.elapsed())
    }

    /// Writes the spans and the slow record of a request that ended at `ended`, if it has any.
    #[cfg_attr(not(feature = "spans"), expect(unused_variables, reason = "only spans have times"))]
    fn report_duration(&self, record: &mut RequestRecord, ended: SystemTime) {
        record.examine_later_waits(&self.recorder.handle);
        #[cfg(feature = "spans")]
        if let (Some(spans), Some(parent)) = (&self.recorder.spans, &self.trace) {
            record.trace_id = Some(spans.write(parent, record, ended));
        }
        self.recorder.logs.write_if_slow(record);
    }

    /// Like [`OpenRecord::report_duration`], but first gets the calls to the participants of `transaction` from the
    /// leader. A task does this, so that the response does not wait for it.
    fn report_with_participants(self: Arc<Self>, mut record: RequestRecord, transaction: u64, ended: SystemTime) {
        tasks::spawn(async move {
            let calls = self.recorder.load.participant_calls(transaction).await;
            let end_us = record.duration_us();
            record.waits.add_calls(calls, end_us, self.elapsed_us());
            self.report_duration(&mut record, ended);
        });
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, RequestRecord> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for OpenRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenRecord").finish_non_exhaustive()
    }
}

/// Completes a request record exactly once. If the guard is dropped before the call has a status, the call is recorded
/// as canceled.
pub(crate) struct RecordGuard {
    pub open: Arc<OpenRecord>,
    is_ended: bool,
}

impl RecordGuard {
    /// Records that the response has begun. An administrative stream, such as a backup, and a stream of new data are
    /// logged at this point, because they may never end.
    pub(crate) fn begin_response(&self) {
        let mut record = self.open.lock();
        let is_feed = record.method.cost == CallCost::Feed && record.method.keys != KeyLayout::Watchers;
        if is_feed || (record.method.is_stream && record.method.class == RequestClass::Admin) {
            let duration = self.open.began.elapsed();
            self.open.recorder.logs.write_if_audited(&RequestRecord { is_start: true, duration, ..record.clone() });
        }
        if record.method.is_stream {
            self.open.recorder.account(&mut record, 0);
        }
    }

    pub(crate) fn add_response_bytes(&self, bytes: usize) {
        let mut record = self.open.lock();
        record.add_response_bytes(bytes);
        if record.method.is_stream {
            self.open.recorder.account(&mut record, 0);
        }
    }

    pub(crate) fn end(&mut self, code: Code, trailers: &HeaderMap) {
        if std::mem::replace(&mut self.is_ended, true) {
            return;
        }
        let mut record = self.open.lock();
        record.set_status(code, trailers);
        record.duration = self.open.began.elapsed();
        let keys_visited = record.keys_visited.max(record.keys_in_result);
        self.open.recorder.account(&mut record, keys_visited);
        self.open.recorder.logs.write_if_audited(&record);
        if self.open.is_traced() || self.open.recorder.logs.is_slow_after(record.duration) {
            let ended = SystemTime::now();
            match record.waits.transaction() {
                Some(number) => self.open.clone().report_with_participants(record.clone(), number, ended),
                None => self.open.report_duration(&mut record, ended),
            }
        }
        // Release the message now, because a task of the handler may keep the record alive.
        (record.message, record.keys) = Default::default();
    }

    pub(crate) fn refuse(mut self, status: &Status) {
        self.end(status.code(), status.metadata().as_ref());
    }
}

impl Drop for RecordGuard {
    fn drop(&mut self) {
        if !self.is_ended {
            self.end(Code::Cancelled, &HeaderMap::new());
        }
    }
}

/// The caller of an RPC, and the record to which the work for that caller is added.
#[derive(Clone, Debug)]
pub(crate) struct Requester {
    pub caller: Caller,
    pub record: Option<Arc<OpenRecord>>,
}

impl Requester {
    /// Applies `change` to the request record of the current call, if there is one.
    pub(crate) fn note(&self, change: impl FnOnce(&mut RequestRecord)) {
        if let Some(open) = &self.record {
            change(&mut open.lock());
        }
    }

    /// The person for whom a client of the admin port makes the call, if the client names one.
    pub(crate) fn actor(&self) -> Option<HeaderValue> {
        self.record.as_ref().filter(|_| self.caller == Caller::System)?.lock().actor.clone()
    }

    /// Delays the request because of a quota, and records the delay.
    pub(crate) async fn throttle(&self, pause: Duration) {
        if !pause.is_zero() {
            self.note(|record| record.throttled += pause);
            tokio::time::sleep(pause).await;
        }
    }

    /// Records a watcher of the current stream as a separate request, with its start revision or its error.
    pub(crate) fn record_watcher(&self, range: &KeyRange, result: Result<i64, &Status>) {
        let Some(open) = &self.record else { return };
        let keys = vec![KeyUse::range(KeyAction::Get, range.key.clone(), range.range_end.clone())];
        let revision = result.unwrap_or_default();
        let mut record = RequestRecord { keys, revision, is_start: result.is_ok(), ..open.lock().clone() };
        if let Err(status) = result {
            record.set_status(status.code(), status.metadata().as_ref());
        }
        open.recorder.load.record(&LoadSample { requests: 1, ..record.sample(&range.key, &range.range_end) });
        open.recorder.logs.write_if_audited(&record);
    }

    /// Reports the events that are sent to one watcher of the current stream to load accounting.
    pub(crate) fn record_events(&self, range: &KeyRange, events: usize, bytes: usize) {
        let Some(open) = self.record.as_ref().filter(|open| open.recorder.load.is_enabled()) else { return };
        let (bytes, keys_visited) = (bytes as u64, events as u64);
        let record = open.lock();
        open.recorder.load.record(&LoadSample { bytes, keys_visited, ..record.sample(&range.key, &range.range_end) });
    }
}
