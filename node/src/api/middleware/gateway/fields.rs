//! Converts JSON text to an encoded protobuf message, with errors that name the field, its value and the expected form.
//!
//! Only one scalar is parsed at a time, so memory use stays within a few times the size of the JSON text. Parsing the
//! whole document at once could need a hundred times that size.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value};

use super::strictness::{Strictness, check_compare_operand, unknown_field};
use super::tokens::JsonCursor;

/// The maximum number of characters of a value that an error message quotes.
const QUOTED_CHARS_MAX: usize = 60;

/// Errors have the form `.path.to[0].field: problem`.
type FieldResult<T> = Result<T, String>;

/// Encodes the JSON object at the cursor as a protobuf message, with its fields ordered by number. With
/// [`Strictness::Ignore`], unknown fields are skipped, and the last occurrence of a repeated name is used.
pub(super) fn encode(
    kind: &MessageDescriptor,
    json: &mut JsonCursor<'_>,
    strictness: Strictness,
) -> FieldResult<Vec<u8>> {
    if !json.enter(b'{') {
        return Err(invalid(json.value(), "an object"));
    }
    let mut fields = BTreeMap::new();
    let mut seen = BTreeSet::new();
    while json.has_item() {
        let name: String =
            serde_json::from_slice(json.value()).map_err(|error| format!(": invalid field name: {error}"))?;
        let field = kind.get_field_by_name(&name).or_else(|| kind.get_field_by_json_name(&name));
        if strictness == Strictness::Refuse {
            let field =
                field.as_ref().ok_or_else(|| format!(".{}: {}", shortened(name.as_bytes()), unknown_field(kind)))?;
            if !seen.insert(field.number()) {
                return Err(format!(".{name}: the field is given twice: give it only once"));
            }
        }
        match field {
            Some(field) if json.peek() != b'n' => {
                let encoded = encode_field(&field, json, strictness).map_err(|error| format!(".{name}{error}"))?;
                fields.insert(field.number(), (field, name, encoded));
            }
            unknown_or_null => {
                json.value();
                unknown_or_null.and_then(|field| fields.remove(&field.number()));
            }
        }
    }
    let (mut message, mut alternatives) = (Vec::new(), Vec::new());
    for (field, name, encoded) in fields.into_values() {
        if let Some(oneof) = field.containing_oneof() {
            if let Some((_, other)) = alternatives.iter().find(|(known, _)| *known == oneof) {
                return Err(format!(": {name} and {other} exclude each other: set only one"));
            }
            alternatives.push((oneof, name));
        }
        message.extend_from_slice(&encoded);
    }
    if strictness == Strictness::Refuse {
        check_compare_operand(kind, &message)?;
    }
    Ok(message)
}

fn encode_field(field: &FieldDescriptor, json: &mut JsonCursor<'_>, strictness: Strictness) -> FieldResult<Vec<u8>> {
    let (mut encoded, mut at) = (Vec::new(), 0);
    if !field.is_list() {
        return encode_item(field, json, strictness, &mut encoded).map(|()| encoded);
    }
    if !json.enter(b'[') {
        return Err(invalid(json.value(), "an array"));
    }
    while json.has_item() {
        encode_item(field, json, strictness, &mut encoded).map_err(|error| format!("[{at}]{error}"))?;
        at += 1;
    }
    Ok(encoded)
}

/// Appends one value of a field, with its tag. A list is encoded by repeating the field.
fn encode_item(
    field: &FieldDescriptor,
    json: &mut JsonCursor<'_>,
    strictness: Strictness,
    out: &mut Vec<u8>,
) -> FieldResult<()> {
    if let Kind::Message(nested) = field.kind() {
        let nested = encode(&nested, json, strictness)?;
        encode_key(field.number(), WireType::LengthDelimited, out);
        encode_varint(nested.len() as u64, out);
        out.extend_from_slice(&nested);
        return Ok(());
    }
    let (is_container, text) = (matches!(json.peek(), b'{' | b'['), json.value());
    let alone = if is_container { None } else { message_with(field, text) };
    alone.ok_or_else(|| invalid(text, &expected(field)))?.encode_raw(out);
    Ok(())
}

/// Builds a message in which only this scalar field is set.
fn message_with(field: &FieldDescriptor, text: &[u8]) -> Option<DynamicMessage> {
    let mut value: Value = serde_json::from_slice(text).ok()?;
    if let Value::String(text) = &mut value {
        // Remove the line breaks that some encoders insert into Base64. String fields, such as passwords, must not be
        // changed.
        if field.kind() != Kind::String && text.contains(['\r', '\n']) {
            text.retain(|letter| !matches!(letter, '\r' | '\n'));
        }
        // Resolve enum names here. The deserializer would treat an unknown name as the default value, which could
        // invert a compare in a transaction.
        if let Kind::Enum(values) = field.kind() {
            value = if text.is_empty() { values.default_value().number() } else { enum_number(&values, text)? }.into();
        }
    }
    let value = if field.is_list() { Value::Array(vec![value]) } else { value };
    let alone = Value::Object(Map::from_iter([(field.name().to_owned(), value)]));
    DynamicMessage::deserialize(field.parent_message().clone(), &alone).ok()
}

/// Returns the number of an enum value. `text` is either the number, or the value's name in any letter case and with
/// any word separator.
fn enum_number(values: &EnumDescriptor, text: &str) -> Option<i32> {
    let fold = |name: &str| name.replace(['_', '-', ' '], "").to_ascii_uppercase();
    let (name, number) = (fold(text), text.parse().ok());
    values
        .values()
        .find(|value| fold(value.name()) == name || Some(value.number()) == number)
        .map(|value| value.number())
}

fn expected(field: &FieldDescriptor) -> String {
    match field.kind() {
        Kind::Enum(values) => {
            let names: Vec<_> = values.values().map(|value| value.name().to_owned()).collect();
            return format!("one of {}", names.join(", "));
        }
        Kind::Bytes => "a base64-encoded string",
        Kind::String => "a string",
        Kind::Bool => "true or false, without quotes",
        Kind::Uint64 => "an unsigned 64-bit decimal integer",
        Kind::Int64 => "a signed 64-bit decimal integer",
        _ => "a number",
    }
    .to_owned()
}

fn invalid(value: &[u8], expected: &str) -> String {
    format!(": invalid value {}: expected {expected}", shortened(value))
}

/// Returns as much of a name or value as an error message quotes.
fn shortened(value: &[u8]) -> String {
    // Truncate the value before converting it to text. A UTF-8 character has at most four bytes, so this prefix
    // includes all the characters that the error message quotes.
    let mut text = String::from_utf8_lossy(&value[..value.len().min(4 * (QUOTED_CHARS_MAX + 1))]).into_owned();
    if let Some((end, _)) = text.char_indices().nth(QUOTED_CHARS_MAX) {
        text.replace_range(end.., "...");
    }
    text
}
