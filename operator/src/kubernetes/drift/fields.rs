//! Compares an object with the fields that it must have, and restores them. No I/O.

use std::collections::BTreeSet;

use quorate_api::units;
use serde_json::{Map, Value};

/// The fields that an object must have. It may have others, such as defaults, except at the `exact` paths.
#[derive(Debug)]
pub(super) struct RequiredFields {
    /// A null stands for a field that must be absent.
    pub values: Value,
    pub exact: &'static [&'static str],
}

/// The pod spec of a StatefulSet may have additional fields, but is restored as a whole.
pub(super) const TEMPLATE: &str = "spec.template.spec";

fn child(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

pub(super) fn is_within(field: &str, parent: &str) -> bool {
    field.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// The API server omits these values. An empty object is not among them, because an empty selector selects everything.
fn is_unset(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}

fn is_equal(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(a), Value::Object(b)) => a.keys().chain(b.keys()).all(|key| is_equal(&one[key], &other[key])),
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equal(a, b)),
        _ => one == other || (is_unset(one) && is_unset(other)),
    }
}

/// Returns a quantity in thousandths, because the API server stores `1024Mi` as `1Gi`.
fn amount(quantity: &Value) -> Option<u64> {
    let text = quantity.as_str()?;
    units::cpu_millis(text).or_else(|| units::quantity_bytes(text)?.checked_mul(1_000))
}

impl RequiredFields {
    /// Returns the paths of the fields that `live` lacks, or in which it has another value.
    pub fn unmet_by(&self, live: &Value) -> BTreeSet<String> {
        self.unmet("", &self.values, live)
    }

    fn unmet(&self, path: &str, wanted: &Value, live: &Value) -> BTreeSet<String> {
        let unless = |is_met: bool, path: String| BTreeSet::from_iter((!is_met).then_some(path));
        let of_item = |(at, item): (usize, &Value)| {
            let mut others = live.as_array().into_iter().flatten();
            match item["name"].as_str() {
                Some(name) => {
                    let other = others.find(|other| other["name"] == name).unwrap_or(&Value::Null);
                    self.unmet(&format!("{path}[{name}]"), item, other)
                }
                None => unless(others.any(|other| self.unmet(path, item, other).is_empty()), format!("{path}[{at}]")),
            }
        };
        match wanted {
            _ if self.exact.contains(&path) => unless(is_equal(wanted, live), path.to_owned()),
            Value::Object(fields) => {
                fields.iter().flat_map(|(key, value)| self.unmet(&child(path, key), value, &live[key])).collect()
            }
            Value::Array(items) => items.iter().enumerate().flat_map(of_item).collect(),
            Value::String(text) if text.is_empty() && live.is_null() => BTreeSet::new(),
            Value::String(_) if path.contains(".resources.") => unless(amount(wanted) == amount(live), path.to_owned()),
            _ => unless(is_equal(wanted, live), path.to_owned()),
        }
    }

    /// Returns `live` with the required values in `fields`. A list is restored as a whole.
    pub fn restore(&self, live: &Value, fields: &BTreeSet<String>) -> Value {
        restored("", &self.values, live, fields)
    }
}

fn restored(path: &str, wanted: &Value, live: &Value, fields: &BTreeSet<String>) -> Value {
    let Some(children) = wanted.as_object().filter(|_| !fields.contains(path) && path != TEMPLATE) else {
        return wanted.clone();
    };
    let mut result = live.as_object().cloned().unwrap_or_default();
    for (key, value) in children {
        let path = child(path, key);
        if fields.iter().any(|field| is_within(field, &path)) {
            result.insert(key.clone(), restored(&path, value, &live[key], fields));
        }
    }
    result.retain(|_, value| !value.is_null());
    result.into()
}

/// Returns the JSON merge patch that turns `old` into `new`.
pub(super) fn merge_patch(old: &Value, new: &Value) -> Value {
    let (Some(before), Some(after)) = (old.as_object(), new.as_object()) else { return new.clone() };
    let changed = before.keys().chain(after.keys()).filter(|key| old[key] != new[key]);
    Map::from_iter(changed.map(|key| (key.clone(), merge_patch(&old[key], &new[key])))).into()
}
