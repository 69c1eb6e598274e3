//! CPU, memory and storage quantities, written as a string or a number as in a pod spec.

use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer};

use crate::rules;

#[derive(Deserialize)]
#[serde(untagged, expecting = "a string such as 20Gi, or a number")]
enum TextOrNumber {
    Number(serde_json::Number),
    Text(String),
}

impl From<TextOrNumber> for String {
    fn from(written: TextOrNumber) -> String {
        match written {
            TextOrNumber::Number(number) => number.to_string(),
            TextOrNumber::Text(text) => text,
        }
    }
}

pub(crate) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    TextOrNumber::deserialize(from).map(String::from)
}

pub(crate) fn read_optional<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<TextOrNumber>::deserialize(from)?.map(String::from))
}

/// The schema of a size. It rejects the suffix `m` (`512m`), because millibytes are always a typo.
pub(crate) fn size(_: &mut SchemaGenerator) -> Schema {
    let pattern = r"^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$";
    let mut schema = json_schema!({"x-kubernetes-int-or-string": true, "maxLength": 20, "pattern": pattern});
    // The pattern cannot be a rule, because the API server would estimate its cost for a string of unlimited length.
    let rule = "isQuantity(string(self)) && !string(self).endsWith('m')";
    rules::add(&mut schema, rule, "must be a size such as 512Mi or 10Gi");
    schema
}

pub(crate) fn storage_quota(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = size(generator);
    rules::size_within(&mut schema, ("16Mi", "7Ei"), "must be at least 16Mi, such as 8Gi");
    schema
}

pub(crate) fn request_size(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = size(generator);
    rules::size_within(&mut schema, ("64Ki", "8Mi"), "must be between 64Ki and 8Mi, such as 4Mi");
    schema
}

/// The schema of a size that is not nullable. The API server replaces a null value with the field's default.
pub(crate) fn required_size(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = size(generator);
    schema.insert("nullable".to_owned(), false.into());
    schema
}

/// The schema of a CPU quantity. A CRD has no type for "string or fraction", so the field is untyped, and the planner
/// rejects other values such as `true`.
pub(crate) fn cores(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "x-kubernetes-preserve-unknown-fields": true, "maxLength": 20, "pattern": r"^[0-9]{1,6}(\.[0-9]{1,3})?m?$",
        "minimum": 0, "maxItems": 0, "maxProperties": 0,
    })
}

/// Accepts any JSON value, so that an invalid value is reported in the status instead of making the resource
/// unreadable.
pub(crate) fn read_cores<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let value = Option::<serde_json::Value>::deserialize(from)?;
    Ok(value.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned)))
}
