//! The values of `--config-file`. etcd reads YAML 1.1, so its booleans and numbers are accepted too.

use serde_json::Value;

pub(super) fn boolean(value: &Value) -> Option<bool> {
    match value.as_str()?.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => Some(true),
        "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Returns the digits of a number, which may also be written as `8e+07` or `80_000_000`.
pub(super) fn number(value: &Value) -> Option<String> {
    match value {
        Value::Number(number) if number.is_f64() => number.as_f64().map(|number| number.to_string()),
        Value::Number(number) => Some(number.to_string()),
        Value::String(text) if text.contains('_') => Some(text.replace('_', "").parse::<i64>().ok()?.to_string()),
        _ => None,
    }
}
