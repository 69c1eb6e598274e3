//! The differences between two specs.

use std::fmt;

use serde_json::{Map, Value};

/// Longer values are abbreviated in messages.
const SHOWN_CHARS_MAX: usize = 120;

/// The change of one field. A list counts as one field, and an absent field is null.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldChange {
    pub path: Vec<String>,
    pub from: Value,
    pub to: Value,
}

impl FieldChange {
    /// Lists the fields that differ between two specs in JSON, in alphabetical order.
    pub fn between(old: &Value, new: &Value) -> Vec<FieldChange> {
        if old == new {
            return Vec::new();
        }
        let mut keys = Vec::from_iter([old, new].into_iter().filter_map(Value::as_object).flat_map(Map::keys));
        if keys.is_empty() {
            return vec![FieldChange { path: Vec::new(), from: old.clone(), to: new.clone() }];
        }
        keys.sort_unstable();
        keys.dedup();
        let mut changes = Vec::new();
        for key in keys {
            for mut change in FieldChange::between(&old[key], &new[key]) {
                change.path.insert(0, key.clone());
                changes.push(change);
            }
        }
        changes
    }

    /// Whether the changed field is `field`, such as `resources.limits`, or a part of it.
    pub(crate) fn is_within(&self, field: &str) -> bool {
        let mut path = self.path.iter();
        field.split('.').all(|name| path.next().is_some_and(|own| own == name))
    }
}

impl fmt::Display for FieldChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |value: &Value| {
            let text = match value {
                Value::Null => "(absent)".to_owned(),
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            match text.char_indices().nth(SHOWN_CHARS_MAX) {
                Some((at, _)) => format!("{}…", &text[..at]),
                None => text,
            }
        };
        write!(f, "spec.{}: {} -> {}", self.path.join("."), shown(&self.from), shown(&self.to))
    }
}

/// Returns `spec` with the values that `source` has in `fields`, such as `storage.size`.
pub(crate) fn with_fields(spec: &Value, source: &Value, fields: &[&str]) -> Value {
    let mut spec = spec.clone();
    for field in fields {
        copy_field(&mut spec, source, field);
    }
    spec
}

fn copy_field(target: &mut Value, source: &Value, field: &str) {
    match field.split_once('.') {
        Some((first, _)) if target[first] == source[first] => {}
        Some((first, rest)) => copy_field(&mut target[first], &source[first], rest),
        None if source[field].is_null() => drop(target.as_object_mut().map(|fields| fields.remove(field))),
        None => target[field] = source[field].clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_are_listed_per_field_and_can_be_copied() {
        let old = json!({"replicas": 3, "storage": {"size": "1Gi", "storageClassName": "fast"}});
        let new = json!({"replicas": 5, "storage": {"size": "1Gi"}, "authentication": {"enabled": true}});
        let shown = Vec::from_iter(FieldChange::between(&old, &new).iter().map(ToString::to_string));
        let expected = [
            "spec.authentication.enabled: (absent) -> true",
            "spec.replicas: 3 -> 5",
            "spec.storage.storageClassName: fast -> (absent)",
        ];
        assert_eq!(shown, expected);
        let fields = ["authentication.enabled", "replicas", "storage.storageClassName", "tls.peer.mode"];
        assert_eq!(with_fields(&old, &new, &fields), new);
    }
}
