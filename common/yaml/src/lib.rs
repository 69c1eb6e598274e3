//! Reads the YAML files that users write, so that all programs accept the same forms and give the same messages.
//!
//! Empty documents are ignored, because templates often produce them. Merge keys (`<<`) are expanded.

mod text;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use yaml_serde::Deserializer;

pub use text::decode;

const NO_BREAK_SPACE: char = '\u{a0}';
const MERGE_KEY: &str = "<<";

/// An error in a YAML file. The message includes the line number and the remedy, if they are known.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

/// Returns all documents that are not empty.
///
/// # Errors
/// Fails if the text is not valid YAML, or a mapping repeats a key.
pub fn documents(text: &str) -> Result<Vec<Value>, Error> {
    refuse_repeated_keys(text)?;
    Ok(parse(text)?.into_iter().map(|document| document.value).collect())
}

/// Deserializes a file that has one YAML document. An empty file is treated as an empty mapping.
///
/// # Errors
/// Fails if [`documents`] fails, if the file has several documents, or if the document does not match `T`.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    refuse_repeated_keys(text)?;
    let Document { position, value, has_merge_keys } = only(text)?;
    // Deserialize from the text if possible, because errors then have line numbers. That path does not expand merge
    // keys, so a document with merge keys is deserialized from its expanded value.
    match position.filter(|_| !has_merge_keys).and_then(|position| Deserializer::from_str(text).nth(position)) {
        Some(document) => T::deserialize(document).map_err(|error| explain(text, &error)),
        None => serde_json::from_value(value).map_err(|error| Error(error.to_string())),
    }
}

/// Returns the top-level mapping of the only document. If a key is repeated, its last value counts, as it does in
/// etcd's configuration file.
///
/// # Errors
/// Fails if the text is not valid YAML, has several documents, or is not a mapping.
pub fn mapping(text: &str) -> Result<Map<String, Value>, Error> {
    match only(text)?.value {
        Value::Object(keys) => Ok(keys),
        _ => Err(Error(
            likely_cause(text, usize::MAX)
                .unwrap_or_else(|| "the file is not a YAML mapping: use lines of the form `KEY: VALUE`".into()),
        )),
    }
}

struct Document {
    /// The index of this document among all documents of the file, including empty documents. `None` if the file has
    /// only empty documents.
    position: Option<usize>,
    value: Value,
    has_merge_keys: bool,
}

fn only(text: &str) -> Result<Document, Error> {
    let mut documents = parse(text)?;
    if documents.len() > 1 {
        return Err(Error(
            "the file has more than one YAML document: remove the `---` between the documents".to_owned(),
        ));
    }
    Ok(documents.pop().unwrap_or(Document { position: None, value: Map::new().into(), has_merge_keys: false }))
}

fn parse(text: &str) -> Result<Vec<Document>, Error> {
    let mut documents = Vec::new();
    for (position, document) in Deserializer::from_str(text).enumerate() {
        let mut value = Value::deserialize(document).map_err(|error| explain(text, &error))?;
        // A non-breaking space in the indentation is valid YAML, but becomes part of the key.
        if let Some(key) = key_with_no_break_space(&value) {
            let line = text.lines().position(|line| line.contains(key)).map_or(1, |index| index + 1);
            return Err(Error(format!("line {line} has a non-breaking space: use an ordinary space")));
        }
        if !value.is_null() {
            let has_merge_keys = expand_merge_keys(&mut value);
            documents.push(Document { position: Some(position), value, has_merge_keys });
        }
    }
    Ok(documents)
}

/// Fails if a mapping repeats a key. The text is parsed as a YAML value, because a JSON value or a typed map would
/// accept repeated keys.
fn refuse_repeated_keys(text: &str) -> Result<(), Error> {
    let mut documents = Deserializer::from_str(text);
    documents
        .try_for_each(|document| yaml_serde::Value::deserialize(document).map(drop))
        .map_err(|error| explain(text, &error))
}

fn key_with_no_break_space(value: &Value) -> Option<&str> {
    match value {
        Value::Array(items) => items.iter().find_map(key_with_no_break_space),
        Value::Object(keys) => keys.iter().find_map(|(key, value)| {
            if key.contains(NO_BREAK_SPACE) { Some(key.as_str()) } else { key_with_no_break_space(value) }
        }),
        _ => None,
    }
}

/// Expands `<<` merge keys, and returns whether there were any. Explicit keys take precedence over merged keys, and
/// earlier merged mappings over later mappings.
fn expand_merge_keys(value: &mut Value) -> bool {
    let children: Vec<&mut Value> = match value {
        Value::Array(items) => items.iter_mut().collect(),
        Value::Object(keys) => keys.values_mut().collect(),
        _ => return false,
    };
    let has_nested = children.into_iter().map(expand_merge_keys).filter(|found| *found).count() > 0;
    let Value::Object(keys) = value else { return has_nested };
    let sources = match keys.remove(MERGE_KEY) {
        Some(Value::Array(sources)) => sources,
        Some(source) => vec![source],
        None => return has_nested,
    };
    for source in sources {
        let Value::Object(source) = source else { continue };
        for (key, value) in source {
            keys.entry(key).or_insert(value);
        }
    }
    true
}

fn explain(text: &str, error: &yaml_serde::Error) -> Error {
    let line = error.location().map_or(1, |location| location.line());
    Error(likely_cause(text, line).map_or_else(|| error.to_string(), |cause| format!("{cause} ({error})")))
}

/// Searches for a mistake that is hard to see in an editor. The parser may report the error on a later line than the
/// mistake, so this function returns the nearest suspicious line at or before `error_line`.
fn likely_cause(text: &str, error_line: usize) -> Option<String> {
    let lines: Vec<&str> = text.lines().take(error_line).collect();
    lines.iter().enumerate().rev().find_map(|(index, line)| {
        let content = line.trim_start_matches(' ');
        let cause = match content {
            _ if content.starts_with('#') => return None,
            _ if content.contains(NO_BREAK_SPACE) => "has a non-breaking space: use an ordinary space",
            _ if content.starts_with('\t') && index + 1 == lines.len() => "is indented with a tab: use spaces",
            _ if line.starts_with("```") => "is a Markdown code fence: remove it",
            _ => return None,
        };
        Some(format!("line {} {cause}", index + 1))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    type Nested = BTreeMap<String, BTreeMap<String, u32>>;

    /// Returns the error message that each of the three parsing functions produces for `text`.
    fn errors(text: &str) -> [String; 3] {
        let errors = [documents(text).err(), from_str::<Nested>(text).err(), mapping(text).err()];
        errors.map(|error| error.expect("the text is refused").to_string())
    }

    #[test]
    fn all_yaml_readers_explain_syntax_errors_that_are_hard_to_see() {
        for (text, cause) in [
            ("a:\n\tb: 1\n", "line 2 is indented with a tab"),
            ("a:\u{a0}1\nb: 2\n", "line 1 has a non-breaking space"),
            ("a:\n\u{a0}\u{a0}b: 1\n", "line 2 has a non-breaking space"),
            ("```yaml\na: {b: 1}\n```\n", "line 1 is a Markdown code fence"),
        ] {
            for error in errors(text) {
                assert!(error.starts_with(cause), "{text:?}: {error}");
            }
        }
    }

    #[test]
    fn all_readers_skip_empty_documents_and_expand_merge_keys() {
        let expected = json!({"a": {"x": 1, "y": 2}, "b": {"x": 1, "y": 3}});
        for text in [
            "---\n# generated\n---\na: {x: 1, y: 2}\nb: {x: 1, y: 3}\n---\n",
            "a: &a {x: 1, y: 2}\r\nb: {<<: *a, y: 3}\r\n",
            "a: &a {x: 1, y: 2}\nb: {<<: [{y: 3}, *a]}\n...\n",
        ] {
            assert_eq!(documents(text), Ok(vec![expected.clone()]));
            assert_eq!(from_str::<Nested>(text).map(|typed| json!(typed)), Ok(expected.clone()));
            assert_eq!(mapping(text).map(Value::Object), Ok(expected.clone()));
        }
        assert_eq!(from_str::<Nested>("# nothing\n"), Ok(Nested::new()));
    }

    #[test]
    fn a_type_error_names_the_field_and_the_line() {
        let error = from_str::<Nested>("---\n---\na:\n  b: many\n").expect_err("b is not a number").to_string();
        assert!(error.contains("a.b") && error.contains("line 4"), "{error}");
    }

    #[test]
    fn only_the_mapping_reader_accepts_a_repeated_key() {
        let text = "a: {x: 1}\na: {x: 2}\n";
        assert!(documents(text).is_err() && from_str::<Nested>(text).is_err());
        assert_eq!(mapping(text).map(Value::Object), Ok(json!({"a": {"x": 2}})));
    }

    #[test]
    fn a_second_document_is_refused_where_one_is_expected() {
        let text = "a: {}\n---\nb: {}\n";
        assert_eq!(documents(text).map(|all| all.len()), Ok(2));
        assert!(from_str::<Nested>(text).is_err() && mapping(text).is_err());
    }
}
