//! The YAML of `--config-file`. etcd reads YAML 1.1, so its booleans, numbers and merge keys are accepted too.

use serde_json::{Map, Value};

/// The top-level mapping. Empty documents, which templates often leave around it, are ignored.
pub(super) fn mapping(text: &str) -> Result<Map<String, Value>, String> {
    let mut found = None;
    for document in serde_yaml_ng::Deserializer::from_str(text) {
        let keys: Option<Map<String, Value>> =
            serde::Deserialize::deserialize(document).map_err(|error| explain(text, &error))?;
        if let Some(keys) = keys
            && found.replace(keys).is_some()
        {
            return Err("the file has more than one YAML document: remove the `---` between them".to_owned());
        }
    }
    let mut keys = found.unwrap_or_default();
    merge(&mut keys);
    Ok(keys)
}

/// Adds the likely cause to a syntax error if the line looks correct in an editor.
fn explain(text: &str, error: &serde_yaml_ng::Error) -> String {
    let number = error.location().map_or(1, |at| at.line());
    let cause = match text.lines().nth(number.saturating_sub(1)).unwrap_or_default() {
        line if line.contains('\u{a0}') => "has a non-breaking space: use an ordinary space",
        line if line.trim_start_matches(' ').starts_with('\t') => "is indented with a tab: use spaces",
        line if line.starts_with("```") => "is a Markdown code fence: remove it",
        _ => return error.to_string(),
    };
    format!("line {number} {cause} ({error})")
}

/// Expands `<<` keys. Explicit keys take precedence, then earlier sources.
fn merge(keys: &mut Map<String, Value>) {
    let sources = match keys.remove("<<") {
        Some(Value::Array(sources)) => sources,
        source => source.into_iter().collect(),
    };
    keys.values_mut().filter_map(Value::as_object_mut).for_each(merge);
    for source in sources {
        let Value::Object(mut source) = source else { continue };
        merge(&mut source);
        for (key, value) in source {
            keys.entry(key).or_insert(value);
        }
    }
}

pub(super) fn boolean(value: &Value) -> Option<bool> {
    match value.as_str()?.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => Some(true),
        "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// The digits of a number, also if it is written as `8e+07` or `80_000_000`.
pub(super) fn number(value: &Value) -> Option<String> {
    match value {
        Value::Number(number) if number.is_f64() => number.as_f64().map(|number| number.to_string()),
        Value::Number(number) => Some(number.to_string()),
        Value::String(text) if text.contains('_') => Some(text.replace('_', "").parse::<i64>().ok()?.to_string()),
        _ => None,
    }
}
