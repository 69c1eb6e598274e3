//! Decodes parsed JSON as a protobuf message, with errors that name the field, its value and the expected form.

use prost_reflect::{DeserializeOptions, DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Value, json};

/// The most characters of a value that an error quotes.
const QUOTED_CHARS_MAX: usize = 60;

/// Errors have the form `.path.to[0].field: problem`.
type FieldResult<T> = Result<T, String>;
type ScalarVisitor = fn(&FieldDescriptor, &mut Value) -> FieldResult<()>;

pub(super) fn decode(kind: &MessageDescriptor, mut value: Value) -> FieldResult<DynamicMessage> {
    visit(kind, &mut value, normalize)?;
    deserialize(kind, &value).or_else(|error| {
        visit(kind, &mut value, diagnose)?;
        Err(format!(": {error}"))
    })
}

/// Unknown fields are ignored, as in etcd.
fn deserialize(kind: &MessageDescriptor, value: &Value) -> serde_json::Result<DynamicMessage> {
    DynamicMessage::deserialize_with_options(kind.clone(), value, &DeserializeOptions::new().deny_unknown_fields(false))
}

/// Checks the structure of a message and calls `visitor` for each scalar in a known field.
fn visit(kind: &MessageDescriptor, value: &mut Value, visitor: ScalarVisitor) -> FieldResult<()> {
    let Value::Object(fields) = value else { return Err(invalid(value, "an object")) };
    let mut alternative = None;
    for (name, value) in fields.iter_mut().filter(|(_, value)| !value.is_null()) {
        let Some(field) = kind.get_field_by_name(name).or_else(|| kind.get_field_by_json_name(name)) else { continue };
        if let Some(oneof) = field.containing_oneof()
            && let Some((_, other)) = alternative.replace((oneof.clone(), name)).filter(|(other, _)| *other == oneof)
        {
            return Err(format!(": {other} and {name} exclude each other: set only one"));
        }
        let visit_one = |value: &mut Value| match field.kind() {
            Kind::Message(nested) => visit(&nested, value, visitor),
            _ => visitor(&field, value),
        };
        let visited = match value {
            _ if !field.is_list() => visit_one(value),
            Value::Array(items) => items
                .iter_mut()
                .enumerate()
                .try_for_each(|(at, item)| visit_one(item).map_err(|error| format!("[{at}]{error}"))),
            _ => Err(invalid(value, "an array")),
        };
        visited.map_err(|error| format!(".{name}{error}"))?;
    }
    Ok(())
}

fn normalize(field: &FieldDescriptor, value: &mut Value) -> FieldResult<()> {
    let Value::String(text) = value else { return Ok(()) };
    // Some encoders break Base64 into lines. Text, such as a password, must stay as it is.
    if field.kind() != Kind::String && text.contains(['\r', '\n']) {
        text.retain(|letter| !matches!(letter, '\r' | '\n'));
    }
    // The deserializer would treat an unknown name as the default, which can invert a comparison.
    if let Kind::Enum(values) = field.kind()
        && !text.is_empty()
    {
        *value = enum_number(&values, text).ok_or_else(|| invalid(value, &expected(field)))?.into();
    }
    Ok(())
}

/// Accepts a number, or a name in any case and with any word separator.
fn enum_number(values: &EnumDescriptor, text: &str) -> Option<i32> {
    let fold = |name: &str| name.replace(['_', '-', ' '], "").to_ascii_uppercase();
    let (name, number) = (fold(text), text.parse().ok());
    values
        .values()
        .find(|value| fold(value.name()) == name || Some(value.number()) == number)
        .map(|value| value.number())
}

fn diagnose(field: &FieldDescriptor, value: &mut Value) -> FieldResult<()> {
    let alone = if field.is_list() { json!({ field.name(): [value] }) } else { json!({ field.name(): value }) };
    deserialize(field.parent_message(), &alone).map(drop).map_err(|_| invalid(value, &expected(field)))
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

fn invalid(value: &Value, expected: &str) -> String {
    let mut text = value.to_string();
    if let Some((end, _)) = text.char_indices().nth(QUOTED_CHARS_MAX) {
        text.replace_range(end.., "...");
    }
    format!(": invalid value {text}: expected {expected}")
}
