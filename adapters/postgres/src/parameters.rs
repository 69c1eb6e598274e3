//! Binds JSON values in PostgreSQL's text format, so that every type works and numbers keep all their digits.

use std::error::Error;

use bytes::BytesMut;
use serde_json::value::RawValue;
use tokio_postgres::types::{Format, IsNull, Kind, ToSql, Type, to_sql_checked};

/// PostgreSQL's limit on the number of array dimensions.
const DIMENSIONS_MAX: usize = 6;

/// `None` is NULL.
#[derive(Debug)]
pub struct TextParameter(Option<String>);

pub fn bind(values: &[Box<RawValue>], types: &[Type]) -> Result<Vec<TextParameter>, String> {
    if values.len() != types.len() {
        return Err(format!("got {} parameters, expected {}", values.len(), types.len()));
    }
    let convert = |index: usize| {
        let converted = text(values[index].get(), &types[index], 0);
        converted.map(TextParameter).map_err(|error| format!("parameter ${}: {error}", index + 1))
    };
    (0..values.len()).map(convert).collect()
}

fn is_json(target: &Type) -> bool {
    [Type::JSON, Type::JSONB].contains(target)
}

fn text(json: &str, target: &Type, depth: usize) -> anyhow::Result<Option<String>> {
    Ok(Some(match (json.bytes().next(), target.kind()) {
        _ if json == "null" => return Ok(None),
        (_, Kind::Domain(base)) => return text(json, base, depth),
        _ if is_json(target) => json.to_owned(),
        (Some(b'"'), _) => serde_json::from_str(json)?,
        (Some(b'['), Kind::Array(element)) => array(json, element, depth + 1)?,
        (Some(b'[' | b'{'), _) => {
            anyhow::bail!("this JSON value cannot be converted to type {target}: pass it as a string")
        }
        _ => json.to_owned(),
    }))
}

fn array(json: &str, element: &Type, depth: usize) -> anyhow::Result<String> {
    anyhow::ensure!(depth <= DIMENSIONS_MAX, "an array can have at most {DIMENSIONS_MAX} dimensions");
    let quote = |text: String| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let item = |item: &RawValue| match item.get() {
        nested if nested.starts_with('[') && !is_json(element) => array(nested, element, depth + 1),
        scalar => Ok(text(scalar, element, depth)?.map_or_else(|| "NULL".to_owned(), quote)),
    };
    let items = serde_json::from_str::<Vec<&RawValue>>(json)?.into_iter().map(item);
    Ok(format!("{{{}}}", items.collect::<anyhow::Result<Vec<_>>>()?.join(",")))
}

impl ToSql for TextParameter {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        let Some(text) = &self.0 else { return Ok(IsNull::Yes) };
        out.extend_from_slice(text.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}
