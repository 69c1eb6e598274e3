//! Collects public names from a source tree: schemas, and names that a healthy standalone cluster does not expose at
//! run time.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{PublicNames, proto};
use crate::upgrade::read;

pub fn names(root: &Path) -> Result<PublicNames> {
    let mut names = PublicNames::new();
    // Some crates have moved since the earlier releases, so try both locations. A directory that does not exist is
    // treated as empty.
    for dir in ["node/proto/proto", "common/proto/proto"] {
        names.extend(files(&root.join(dir), "proto")?.iter().flat_map(|text| proto::declarations(text)));
    }
    for text in files(&root.join("crds"), "yaml")? {
        let crd: Value = yaml_serde::from_str(&text)?;
        let kind = crd["spec"]["names"]["kind"].as_str().context("a CRD has no kind")?;
        let aliases = items(&crd["spec"]["names"]["shortNames"]).chain([&crd["metadata"]["name"]]);
        names.extend(aliases.map(|alias| format!("crd {kind} named {alias}")));
        for version in items(&crd["spec"]["versions"]) {
            let path = format!("crd {kind}/{}", version["name"].as_str().unwrap_or_default());
            schema_paths(&version["schema"]["openAPIV3Schema"], &Value::Null, &path, &mut names);
        }
    }
    let values: Value = serde_json::from_str(&read(&root.join("charts/quorate/values.schema.json"))?)?;
    schema_paths(&values, &values, "chart Values", &mut names);

    for (kind, dir, prefix, punctuation) in [
        ("header", "node/src/api", "quorate-", "-"),
        ("header", "node/member/src", "quorate-", "-"),
        ("declared-metric", "node/src", "quorate_tls_", "_"),
        ("declared-metric", "node/repository/src", "quorate_archive_", "_"),
        ("declared-metric", "ctl/repository/src", "quorate_archive_", "_"),
        ("declared-metric", "ctl/archiver/src", "quorate_archive_", "_"),
        ("kubernetes-key", "operator/api/src", "quorate.dev/", "-"),
        ("kubernetes-key", "operator/src", "quorate.dev/", "-"),
    ] {
        let matches = |text: &&String| text.strip_prefix(prefix).is_some_and(|rest| is_name(rest, punctuation));
        names.extend(literals(&root.join(dir))?.iter().filter(matches).map(|name| format!("{kind} {name}")));
    }
    // The operator declares each metric as a name followed by a help sentence.
    let metrics = [literals(&root.join("operator/src/metrics.rs"))?, literals(&root.join("operator/src/metrics"))?];
    for pair in metrics.concat().windows(2) {
        let is_help = pair[1].contains(' ') && pair[1].starts_with(|c: char| c.is_uppercase() || c.is_numeric());
        if is_name(&pair[0], "_") && is_help {
            names.insert(format!("declared-metric quorate_operator_{}", pair[0]));
        }
    }
    let routes = literals(&root.join("operator/src/serve.rs"))?.into_iter().filter(|text| text.starts_with('/'));
    names.extend(routes.map(|path| format!("operator-route {path}")));
    Ok(names)
}

/// Returns possible HTTP routes. Each path-like string literal in the member's API code is combined with each known
/// route prefix.
pub fn route_candidates(root: &Path) -> Result<PublicNames> {
    let prefixes = ["/", "/v3/", "/v3beta/", "/v3alpha/", "/livez/", "/readyz/"];
    let paths = literals(&root.join("node/src/api"))?.into_iter().filter(|text| is_name(text, "/-_"));
    Ok(paths.flat_map(|path| prefixes.map(|prefix| format!("{prefix}{}", path.trim_start_matches('/')))).collect())
}

fn is_name(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_lowercase() || punctuation.contains(c))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Adds the path of each property and each enum value of a JSON schema.
fn schema_paths(schema: &Value, document: &Value, path: &str, names: &mut PublicNames) {
    let target = schema["$ref"].as_str().and_then(|target| document.pointer(target.trim_start_matches('#')));
    let schema = target.unwrap_or(schema);
    names.insert(path.to_owned());
    names.extend(items(&schema["enum"]).map(|value| format!("{path} = {value}")));
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        schema_paths(property, document, &format!("{path}.{name}"), names);
    }
    for element in [&schema["items"], &schema["additionalProperties"]].into_iter().filter(|schema| schema.is_object()) {
        schema_paths(element, document, &format!("{path}[]"), names);
    }
}

/// Single-line string literals in Rust files, outside comments and test modules.
fn literals(path: &Path) -> Result<Vec<String>> {
    let files = files(path, "rs")?;
    let lines = files.iter().flat_map(|text| text.lines().take_while(|line| *line != "mod tests {"));
    let code = lines.filter(|line| !line.trim_start().starts_with("//"));
    Ok(code.flat_map(|line| line.split('"').skip(1).step_by(2)).map(String::from).collect())
}

/// The contents of the files with this extension at or below `path`.
fn files(path: &Path, extension: &str) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            texts.extend(files(&entry?.path(), extension)?);
        }
    } else if path.is_file() && path.extension().is_some_and(|found| found == extension) {
        texts.push(read(path)?);
    }
    Ok(texts)
}
