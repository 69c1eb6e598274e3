//! Parses the API server's audit log, which has one JSON object per line.
//!
//! This module only parses the log. Other modules check the parsed requests.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::path::Path;

use anyhow::{Context, Result};
use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

/// One API request for a Kubernetes resource, as recorded in the audit log.
#[derive(Debug, Clone, PartialEq)]
pub struct AuditedRequest {
    /// The time at which the API server received the request. All effects of the request happen after this time.
    pub at: Timestamp,
    pub user: String,
    pub verb: String,
    pub group: String,
    pub resource: String,
    /// Empty if the request targets the resource itself.
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    /// Whether this entry records the completion of the response. A watch has an additional entry for its start.
    pub is_complete: bool,
    pub is_dry_run: bool,
    pub code: u64,
    /// The request body, if the audit policy records it and the JSON parser can handle its depth.
    pub body: Value,
}

impl AuditedRequest {
    /// Whether the request took effect.
    pub fn succeeded(&self) -> bool {
        self.is_complete && !self.is_dry_run && (200..300).contains(&self.code)
    }
}

/// The fields of an audit entry, except for the request body.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct AuditEntry {
    request_received_timestamp: String,
    #[serde(rename = "requestURI")]
    uri: String,
    stage: String,
    verb: String,
    user: Value,
    object_ref: Value,
    response_status: Value,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct AuditedBody {
    request_object: Value,
}

/// Parses a line. Returns `None` for non-resource requests.
pub fn parse(line: &str) -> Result<Option<AuditedRequest>> {
    let entry: AuditEntry = serde_json::from_str(line).with_context(|| format!("invalid audit entry: {line}"))?;
    let target = &entry.object_ref;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let Some(resource) = target["resource"].as_str() else { return Ok(None) };
    let at = &entry.request_received_timestamp;
    Ok(Some(AuditedRequest {
        at: at.parse().with_context(|| format!("requestReceivedTimestamp {at:?} of an audit entry"))?,
        user: text(&entry.user["username"]),
        verb: entry.verb,
        group: text(&target["apiGroup"]),
        resource: resource.to_owned(),
        subresource: text(&target["subresource"]),
        namespace: text(&target["namespace"]),
        name: text(&target["name"]),
        is_complete: entry.stage == "ResponseComplete",
        is_dry_run: entry.uri.contains("dryRun=All"),
        code: entry.response_status["code"].as_u64().unwrap_or_default(),
        // The line is valid JSON, so this fails only for a body that exceeds the parser's nesting limit.
        body: serde_json::from_str::<AuditedBody>(line).unwrap_or_default().request_object,
    }))
}

/// Reads the audit log from byte `offset` onward. Returns the entries whose lines contain any of `words`, in log order.
pub fn read(path: &Path, offset: u64, words: &[&str]) -> Result<Vec<AuditedRequest>> {
    let mut file = File::open(path).with_context(|| format!("cannot open the audit log {}", path.display()))?;
    file.seek(SeekFrom::Start(offset))?;
    let mut found = Vec::new();
    for line in BufReader::new(file).lines() {
        let line = line?;
        // Filter before parsing: parsing every request in the log would take longer than the suite.
        if !words.iter().any(|word| line.contains(word)) {
            continue;
        }
        // The last line may be half written.
        if !line.ends_with('}') {
            break;
        }
        found.extend(parse(&line)?);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVICTION: &str = r#"{"kind":"Event","apiVersion":"audit.k8s.io/v1","level":"AuditedRequest","stage":"ResponseComplete",
        "requestURI":"/api/v1/namespaces/n/pods/orders-b7xk2-0/eviction","verb":"create",
        "user":{"username":"system:serviceaccount:quorate-system:quorate-operator"},
        "objectRef":{"resource":"pods","namespace":"n","name":"orders-b7xk2-0","apiVersion":"v1","subresource":"eviction"},
        "responseStatus":{"metadata":{},"code":201},"requestReceivedTimestamp":"2026-11-25T07:00:00.123456Z",
        "stageTimestamp":"2026-11-25T07:00:00.125000Z"}"#;

    #[test]
    fn audit_entry_is_parsed() {
        let request = parse(EVICTION).unwrap().unwrap();
        assert_eq!((request.verb.as_str(), request.subresource.as_str()), ("create", "eviction"));
        assert_eq!(request.at.as_microsecond() % 1_000_000, 123_456);
        assert!(request.succeeded());
        assert_eq!(parse(r#"{"requestURI":"/readyz","verb":"get"}"#).unwrap(), None);
        assert!(parse("{").is_err());
    }

    #[test]
    fn an_entry_with_a_deeply_nested_body_is_parsed_without_the_body() {
        let body_at_depth = |depth: usize| {
            let body = format!("{}{}", "[".repeat(depth), "]".repeat(depth));
            parse(&EVICTION.replacen('{', &format!(r#"{{"requestObject":{body},"#), 1)).unwrap().unwrap().body
        };
        assert_eq!(body_at_depth(1), Value::Array(Vec::new()));
        assert_eq!(body_at_depth(1000), Value::Null);
    }
}
