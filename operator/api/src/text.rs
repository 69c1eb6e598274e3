//! Makes text that users control safe to show in a status, an Event or a terminal.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Escapes the characters that can start a line, control a terminal or reorder text. Backslashes stay as they are, so
/// escaping a text again does not change it.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        let affects_layout =
            matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if c.is_control() || affects_layout {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Returns a copy of a resource, or of a part of one, in which every string value is [`printable`].
pub fn printable_copy<T: Serialize + DeserializeOwned>(resource: &T) -> T {
    let mut value = serde_json::to_value(resource).expect("a resource is plain data");
    escape_strings(&mut value);
    serde_json::from_value(value).expect("only free text has characters that need escaping")
}

fn escape_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = printable(text),
        Value::Array(items) => items.iter_mut().for_each(escape_strings),
        Value::Object(fields) => fields.values_mut().for_each(escape_strings),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
