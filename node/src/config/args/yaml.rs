//! Parses the values in `--config-file`. The Boolean and number forms of YAML 1.1 are accepted too, because etcd reads
//! YAML 1.1.

use serde_json::Value;

pub(super) fn boolean(value: &Value) -> Option<bool> {
    match value.as_str()?.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => Some(true),
        "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Returns a number as plain decimal digits. The input may also have forms such as `8e+07` or `80_000_000`.
pub(super) fn number(value: &Value) -> Option<String> {
    match value {
        Value::Number(number) if number.is_f64() => number.as_f64().map(|number| number.to_string()),
        Value::Number(number) => Some(number.to_string()),
        Value::String(text) if text.contains('_') => Some(text.replace('_', "").parse::<i64>().ok()?.to_string()),
        _ => None,
    }
}
