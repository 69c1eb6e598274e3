//! Formats the record of a request as one line of JSON. `docs/operate/audit-logging.md` lists the fields.
//!
//! Error messages are left out, because they can quote stored values.
//!
//! The list of a transaction's keys has the writes first, and ends when the line reaches 256 KiB,
//! or 2 KiB for a denial. A nested `Txn` lists both of its branches. A failed login omits an
//! unknown user name, because it may be a password. A call that is denied before its request is
//! read has no key.

use std::fmt::Display;
use std::io::Write;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tonic::Code;

use super::parameters;
use crate::api::middleware::calls::code_name;
use crate::api::request::record::RequestRecord;
use crate::api::rpcs::RequestClass;
use crate::system::clock::{push_digits, push_utc};

/// Keys and names longer than this are truncated, so that a single request cannot fill a queue.
pub(super) const TEXT_BYTES_MAX: usize = 1_024;
/// Once a log line reaches this size, no further keys of a transaction are listed. Denied requests have a lower limit,
/// because any client can send them repeatedly.
const LISTED_BYTES_MAX: usize = 256 << 10;
const DENIED_LISTED_BYTES_MAX: usize = 2 << 10;

pub(super) struct LineContext<'a> {
    pub time: SystemTime,
    pub member: &'a str,
    pub is_slow_log: bool,
    pub is_denial: bool,
    /// The number of records that this log has dropped since the member started.
    pub dropped: u64,
}

/// JSON text under construction. Writing to a vector cannot fail, so the results of writes are ignored.
struct JsonLine(Vec<u8>);

impl JsonLine {
    fn field(&mut self, name: &str) -> &mut Vec<u8> {
        let opening: &[u8] = if self.0.last() == Some(&b'{') { b"\"" } else { b",\"" };
        for part in [opening, name.as_bytes(), &b"\":"[..]] {
            self.0.extend_from_slice(part);
        }
        &mut self.0
    }

    /// Opens the next object of an array.
    fn begin_element(&mut self) {
        let opening: &[u8] = if self.0.last() == Some(&b'[') { b"{" } else { b",{" };
        self.0.extend_from_slice(opening);
    }

    /// Adds a number, a Boolean or other valid JSON.
    fn raw(&mut self, name: &str, value: &dyn Display) {
        let _ = write!(self.field(name), "{value}");
    }

    /// Adds text that needs no escapes.
    fn plain(&mut self, name: &str, text: &str) {
        let line = self.field(name);
        line.push(b'"');
        line.extend_from_slice(text.as_bytes());
        line.push(b'"');
    }

    fn number(&mut self, name: &str, number: u64) {
        push_digits(self.field(name), number, 1);
    }

    fn text(&mut self, name: &str, text: &str) {
        let _ = serde_json::to_writer(self.field(name), text);
    }

    /// Adds a field with a byte string, unless the string is empty. Bytes that are not UTF-8 are Base64-encoded in the
    /// field `NAME_base64`.
    fn bytes(&mut self, name: &str, bytes: &[u8]) {
        match std::str::from_utf8(bytes) {
            Ok("") => {}
            Ok(text) => self.text(name, &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]),
            Err(_) => self.text(&format!("{name}_base64"), &STANDARD.encode(&bytes[..bytes.len().min(TEXT_BYTES_MAX)])),
        }
        if bytes.len() > TEXT_BYTES_MAX {
            self.raw(&format!("{name}_length"), &bytes.len());
        }
    }

    fn millis(&mut self, name: &str, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.number(name, micros / 1_000);
        self.0.push(b'.');
        push_digits(&mut self.0, micros % 1_000, 3);
    }

    fn range(&mut self, (key, range_end): (&[u8], &[u8])) {
        self.bytes("key", key);
        self.bytes("range_end", range_end);
    }

    /// Lists the keys of a transaction. Written keys come first, so that the size limit drops the keys of reads and
    /// skipped operations before them.
    fn transaction_keys(&mut self, record: &RequestRecord, bytes_max: usize) {
        self.field("keys").push(b'[');
        let mut omitted = 0;
        for writes in [true, false] {
            for used in record.keys.iter().filter(|used| record.may_write(used) == writes) {
                if self.0.len() >= bytes_max {
                    omitted += 1;
                    continue;
                }
                self.begin_element();
                self.plain("action", used.action.name());
                self.range((&used.key, &used.range_end));
                self.bytes("branch", used.branch.as_bytes());
                self.bytes("participant", &used.participant);
                self.0.push(b'}');
            }
        }
        self.0.push(b']');
        if omitted > 0 {
            self.raw("keys_omitted", &omitted);
        }
    }

    fn caller(&mut self, record: &RequestRecord) {
        if record.user.is_empty() {
            self.field("user").extend_from_slice(b"null");
        }
        self.bytes("user", &record.user);
        self.bytes("actor", record.actor.as_ref().map_or(&[], |actor| actor.as_bytes()));
        self.bytes("certificate", record.origin.certificate.as_deref().unwrap_or_default());
        self.bytes("cluster", record.cluster.as_deref().unwrap_or_default().as_bytes());
        self.plain("address", record.origin.address_text());
        self.plain("port", if record.is_admin_port { "admin" } else { "client" });
        self.plain("protocol", record.protocol);
    }

    /// Adds the fields that explain why a request was slow.
    fn slow_details(&mut self, record: &RequestRecord) {
        self.raw("keys_visited", &record.keys_visited.max(record.keys_in_result));
        if let Some(stages) = &record.stages {
            stages.named().for_each(|(name, us)| self.millis(name, Duration::from_micros(us)));
            self.text("waited_for", &stages.waited_for);
        }
        if !record.waits.participants.is_empty() {
            self.field("participants").push(b'[');
            for wait in &record.waits.participants {
                self.begin_element();
                self.text("name", &wait.participant);
                self.text("phase", &wait.phase);
                self.millis("duration_ms", Duration::from_micros(wait.duration_us));
                self.0.push(b'}');
            }
            self.0.push(b']');
        }
        if let Some(id) = record.trace_id {
            self.plain("trace_id", &format!("{id:032x}"));
        }
    }

    fn result(&mut self, record: &RequestRecord, class: RequestClass) {
        self.plain("result", code_name(record.code));
        if let Some(reason) = &record.reason {
            self.bytes("reason", reason.as_bytes());
        }
        match &record.outcome {
            Some(outcome) => self.bytes("outcome", outcome.as_bytes()),
            // The outcome of a canceled write is unknown, because a change that was already proposed can still be
            // applied.
            None if record.code == Code::Cancelled && matches!(class, RequestClass::Admin | RequestClass::Write) => {
                self.plain("outcome", "UNKNOWN");
            }
            None => {}
        }
        if let Some(succeeded) = record.succeeded {
            self.raw("succeeded", &succeeded);
        }
        if record.revision > 0 {
            self.number("revision", record.revision.unsigned_abs());
        }
        if record.keys_in_result > 0 {
            self.number("count", record.keys_in_result);
        }
        self.millis("duration_ms", record.duration);
    }
}

pub(super) fn format(record: &RequestRecord, context: &LineContext<'_>) -> Vec<u8> {
    let (mut line, class) = (JsonLine(Vec::with_capacity(512)), record.class());
    line.0.extend_from_slice(b"{\"timestamp\":\"");
    push_utc(&mut line.0, context.time);
    line.0.push(b'"');
    line.plain("log", if context.is_slow_log { "slow" } else { "audit" });
    line.text("member", context.member);
    let class_name = match class {
        RequestClass::Login => "login",
        _ if context.is_denial => "denial",
        RequestClass::Admin => "admin",
        RequestClass::Write => "write",
        RequestClass::Read => "read",
        RequestClass::Status | RequestClass::Unlogged => "status",
    };
    line.plain("class", class_name);
    line.caller(record);
    line.plain("operation", &record.method.operation);
    if record.method.is_stream {
        line.plain("stage", if record.is_start { "started" } else { "ended" });
    }
    if !record.keys.is_empty() {
        line.range(record.main_key());
        if record.method.keys.has_many() {
            line.transaction_keys(record, if context.is_denial { DENIED_LISTED_BYTES_MAX } else { LISTED_BYTES_MAX });
        }
    }
    let parameters = parameters::of(record);
    if let Some(lease) = parameters::lease(record, parameters.as_ref()) {
        line.plain("lease", &format!("{lease:x}"));
    }
    if let Some(parameters) = parameters {
        line.raw("parameters", &parameters);
    }
    line.result(record, class);
    if !record.throttled.is_zero() {
        line.millis("throttled_ms", record.throttled);
    }
    if context.is_slow_log || (record.method.is_stream && !record.is_start) {
        line.raw("request_bytes", &record.request_bytes);
        line.raw("response_bytes", &record.response_bytes);
    }
    if context.is_slow_log {
        line.slow_details(record);
    }
    if context.dropped > 0 {
        line.raw("dropped_total", &context.dropped);
    }
    line.0.extend_from_slice(b"}\n");
    line.0
}
