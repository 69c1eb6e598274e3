//! Selects the fields of a request that are safe to log.
//!
//! Numbers, Booleans and enums are always safe. Text and bytes can be values, passwords or tokens, so they are logged
//! only if their field is listed in this module. A new RPC therefore leaks nothing by default.

use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value};

use super::line::TEXT_BYTES_MAX;
use crate::api::request::record::RequestRecord;
use crate::api::request::wire_fields::{WireValue, bytes_of, encoded_fields, fields};
use crate::api::rpcs::RequestClass;

#[rustfmt::skip]
const SAFE_TEXT: &[&str] = &[
    "name", "user", "users", "role", "key", "range_end", "prefix", "prefixes", "resource", "id", "gone", "source", "source_name", "version",
];
const URLS: &[&str] = &["peerURLs", "peer_urls", "client_urls"];
/// The only repeated message fields that are logged. Other repeated fields contain user data.
const SAFE_LISTS: &[&str] = &["limits"];
const ITEMS_MAX: usize = 64;
const DEPTH_MAX: usize = 2;

/// Returns the loggable fields of the request as a JSON object, or `None` if it has none.
pub(super) fn of(record: &RequestRecord) -> Option<Value> {
    // Do not log the fields of a login, because the user name may be a password entered in the wrong field. The login
    // handler adds the name to the record if such a user exists.
    let kind = record.method.input.as_ref().filter(|_| record.method.class != RequestClass::Login)?;
    // Keys have their own fields in the log line. Values and lists of user data are too large to decode again.
    let is_wanted = |number, value| match (value, kind.get_field(number)) {
        (_, None) => false,
        (WireValue::Number(_), _) => true,
        (_, Some(field)) if record.method.keys.is_in_request() => field.name() == "id",
        (_, Some(field)) => {
            !field.is_list() || field.kind().as_message().is_none() || SAFE_LISTS.contains(&field.name())
        }
    };
    let mut wanted = Vec::new();
    for (_, _, encoded) in encoded_fields(&record.message).filter(|(number, value, _)| is_wanted(*number, *value)) {
        wanted.extend_from_slice(encoded);
    }
    // Decoding resolves repeated fields, oneofs and oversized numbers as it does for the handler.
    let mut object = object(kind, &DynamicMessage::decode(kind.clone(), &wanted[..]).ok()?.encode_to_vec(), 0);
    if let Some(Value::Array(names)) = object.get_mut("settings") {
        names.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
    }
    object.extend(record.transaction.clone().map(|id| ("id".to_owned(), id.into())));
    (!object.is_empty()).then_some(Value::Object(object))
}

/// Returns the lease that the request created or names. `parameters` is the result of [`of`].
pub(super) fn lease(record: &RequestRecord, parameters: Option<&Value>) -> Option<i64> {
    let field = if record.method.operation.starts_with("etcdserverpb.Lease/") { "ID" } else { "lease" };
    let named = || parameters?.get(field).and_then(|id| id.as_i64().or_else(|| id.as_str()?.parse().ok()));
    Some(record.lease).filter(|id| *id != 0).or_else(named).filter(|id| *id != 0)
}

fn object(kind: &MessageDescriptor, message: &[u8], depth: usize) -> Map<String, Value> {
    let mut object = Map::new();
    for (number, value) in fields(message) {
        let Some(field) = kind.get_field(number) else { continue };
        let is_list = field.is_list() || field.is_map();
        if is_list && object.get(field.name()).and_then(Value::as_array).is_some_and(|items| items.len() >= ITEMS_MAX) {
            continue;
        }
        let value = match value {
            WireValue::Number(number) => scalar(&field.kind(), number),
            WireValue::Bytes(bytes) => text_or_message(&field, bytes, depth),
        };
        match (value, object.get_mut(field.name())) {
            (None, _) => {}
            (Some(value), Some(Value::Array(items))) => items.push(value),
            (Some(value), _) => {
                _ = object.insert(field.name().to_owned(), if is_list { vec![value].into() } else { value })
            }
        }
    }
    object
}

fn scalar(kind: &Kind, number: u64) -> Option<Value> {
    /// Many JSON parsers round integers above this value. Member IDs and lease IDs can be that large.
    const EXACT_MAX: u64 = 1 << 53;
    Some(match kind {
        Kind::Bool => (number != 0).into(),
        Kind::Enum(values) => {
            values.get_value(number as i32).map_or_else(|| number.into(), |value| value.name().into())
        }
        Kind::Int32 | Kind::Int64 if number > EXACT_MAX => number.cast_signed().to_string().into(),
        Kind::Uint64 | Kind::Fixed64 if number > EXACT_MAX => number.to_string().into(),
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Fixed64 => number.into(),
        _ => return None,
    })
}

fn text_or_message(field: &FieldDescriptor, bytes: &[u8], depth: usize) -> Option<Value> {
    let text = |bytes: &[u8]| Value::from(String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]));
    match field.kind() {
        // Only the names of settings are logged, because some values are secrets.
        Kind::Message(_) if field.is_map() => (field.name() == "settings").then(|| text(bytes_of(bytes, 1))),
        Kind::Message(nested) if depth < DEPTH_MAX && (!field.is_list() || SAFE_LISTS.contains(&field.name())) => {
            Some(Value::Object(object(&nested, bytes, depth + 1)))
        }
        // A URL with credentials is refused, but the refusal is logged too.
        Kind::String if URLS.contains(&field.name()) => bytes.rsplit(|byte| *byte == b'@').next().map(text),
        Kind::String | Kind::Bytes if SAFE_TEXT.contains(&field.name()) => Some(text(bytes)),
        _ => None,
    }
}
