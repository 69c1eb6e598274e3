//! Selects the fields of a request that are safe to log.
//!
//! Numbers, Booleans and enums are always safe. Text and bytes can be values, passwords or tokens, so they are logged only if their
//! field is listed in this module. A new RPC therefore leaks nothing by default.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value};

use super::line::TEXT_BYTES_MAX;
use crate::api::request::record::{KeyLayout, RequestClass, RequestRecord};
use crate::api::request::wire_fields::{WireValue, bytes_of, fields};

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
    // Do not log the fields of a login, because the user name may be a password entered in the wrong field. The login handler adds the
    // name to the record if such a user exists.
    let kind = record.method.input.as_ref().filter(|_| record.method.class != RequestClass::Login)?;
    // Keys are not repeated here, because the log line has separate fields for them.
    let has_keys = record.method.keys != KeyLayout::None;
    // Most writes consist only of keys and values, so their fields are not examined through protobuf reflection. A cross-cluster
    // transaction is the exception, because its ID is logged.
    let may_have_id = matches!(record.method.keys, KeyLayout::Shares(_));
    if has_keys && !may_have_id && fields(&record.message).all(|(_, value)| matches!(value, WireValue::Bytes(_))) {
        return None;
    }
    Some(object(kind, &record.message, has_keys, 0)).filter(|object| !object.is_empty()).map(Value::Object)
}

/// Returns the lease that the request created or names. `parameters` is the result of [`of`].
pub(super) fn lease(record: &RequestRecord, parameters: Option<&Value>) -> Option<i64> {
    let field = if record.method.operation.starts_with("etcdserverpb.Lease/") { "ID" } else { "lease" };
    let named = || parameters?.get(field).and_then(|id| id.as_i64().or_else(|| id.as_str()?.parse().ok()));
    Some(record.lease).filter(|id| *id != 0).or_else(named).filter(|id| *id != 0)
}

fn object(kind: &MessageDescriptor, message: &[u8], has_keys: bool, depth: usize) -> Map<String, Value> {
    let mut object = Map::new();
    for (number, value) in fields(message) {
        let Some(field) = kind.get_field(number) else { continue };
        let is_list = field.is_list() || field.is_map();
        if is_list && object.get(field.name()).and_then(Value::as_array).is_some_and(|items| items.len() >= ITEMS_MAX) {
            continue;
        }
        let value = match value {
            WireValue::Number(number) => scalar(&field.kind(), number),
            WireValue::Bytes(_) if has_keys && field.name() != "id" => None,
            WireValue::Bytes(bytes) => text_or_message(&field, bytes, depth),
        };
        match (value, object.get_mut(field.name())) {
            (None, _) => {}
            (Some(value), Some(Value::Array(items))) => items.push(value),
            // Merge repeated occurrences of a nested message, as the protobuf decoder does.
            (Some(Value::Object(more)), Some(Value::Object(known))) => known.extend(more),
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
            Some(Value::Object(object(&nested, bytes, false, depth + 1)))
        }
        // A URL with credentials is refused, but the refusal is logged too.
        Kind::String if URLS.contains(&field.name()) => bytes.rsplit(|byte| *byte == b'@').next().map(text),
        Kind::String | Kind::Bytes if SAFE_TEXT.contains(&field.name()) => Some(text(bytes)),
        _ => None,
    }
}
