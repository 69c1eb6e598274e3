//! Prints transactions. Scripts parse the text form, so its layout must not change.

use anyhow::Result;
use quorate_client::{all_applied, transaction_outcome};
use quorate_process::printable_line;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::quorate::v1 as pb;
use serde_json::{Value, json};

use crate::OutputFormat;
use crate::output::{base64, kvs_json};

/// Prints a transaction that this command has run, so that its age is also its duration.
pub(super) fn executed(transaction: &pb::Transaction, format: OutputFormat) -> Result<()> {
    format.print_lines(lines_with_age_label(transaction, ""), &to_json(transaction))
}

pub(super) fn transaction(transaction: &pb::Transaction, format: OutputFormat) -> Result<()> {
    format.print_lines(lines(transaction), &to_json(transaction))
}

pub(super) fn list(listed: &pb::ListTransactionsResponse, format: OutputFormat) -> Result<()> {
    let mut text: Vec<String> = listed.coordinated.iter().flat_map(lines).collect();
    let mut in_doubt = Vec::new();
    for pb::InDoubt { id, age_ms, keys } in &listed.in_doubt {
        in_doubt.push(json!({"id": id, "age_ms": age_ms, "keys": keys.iter().map(base64).collect::<Vec<_>>()}));
        let keys: Vec<_> = keys.iter().map(printable_line).collect();
        text.push(format!("{id} in doubt here for {age_ms} ms, keys locked: {}", keys.join(" ")));
    }
    if text.is_empty() {
        text.push("no transaction is open or in doubt in this cluster".to_owned());
    }
    let coordinated: Value = listed.coordinated.iter().map(to_json).collect();
    format.print_lines(text, &json!({"coordinated": coordinated, "in_doubt": in_doubt}))
}

fn operations(participant: &pb::ParticipantResult) -> impl Iterator<Item = String> {
    participant.share.iter().flat_map(|share| &share.operations).filter_map(|op| match op.request.as_ref()? {
        Request::RequestRange(range) => Some(format!("get {}", range.key.escape_ascii())),
        Request::RequestPut(put) => Some(format!("put {}={}", put.key.escape_ascii(), put.value.escape_ascii())),
        Request::RequestDeleteRange(delete) => Some(format!("del {}", delete.key.escape_ascii())),
        Request::RequestTxn(_) => None,
    })
}

/// Returns the transaction's message, or else the cause of its abort. Only root gets the message from a lookup.
fn explanation(transaction: &pb::Transaction) -> Option<String> {
    if !transaction.message.is_empty() {
        return Some(transaction.message.clone());
    }
    let cause = transaction.abort_cause.as_ref()?;
    let place = if cause.participant.is_empty() { String::new() } else { format!("{}: ", cause.participant) };
    let sqlstate = if cause.sqlstate.is_empty() { String::new() } else { format!(" (SQLSTATE {})", cause.sqlstate) };
    Some(format!("{place}{}{sqlstate}", cause.kind().as_str_name()))
}

fn lines(transaction: &pb::Transaction) -> Vec<String> {
    // A participant that resolves a transaction reports no age.
    lines_with_age_label(transaction, if transaction.age_ms > 0 { " since it began" } else { "" })
}

fn lines_with_age_label(transaction: &pb::Transaction, label: &str) -> Vec<String> {
    let why = explanation(transaction).map(|why| format!(": {why}")).unwrap_or_default();
    let state = transaction.state().as_str_name();
    let mut lines = vec![format!("{} {state} {} ms{label}{why}", transaction.id, transaction.age_ms)];
    for one in &transaction.participants {
        let at = if one.revision > 0 { format!(" at revision {}", one.revision) } else { String::new() };
        let abandoned = if one.abandoned {
            " (abandoned: this participant may not have applied the commit or abort decision)"
        } else {
            ""
        };
        lines.push(format!("  {}{at}{abandoned}", one.participant));
        lines.extend(operations(one).map(|operation| format!("    {operation}")));
        lines.extend(one.kvs.iter().map(|kv| format!("    {}={}", printable_line(&kv.key), printable_line(&kv.value))));
    }
    lines.iter().map(printable_line).collect()
}

pub(crate) fn abort_cause_json(cause: &pb::AbortCause) -> Value {
    json!({
        "kind": cause.kind().as_str_name(), "participant": cause.participant, "retryable": cause.retryable,
        "statement": cause.statement, "sqlstate": cause.sqlstate, "key": base64(&cause.key),
    })
}

fn to_json(transaction: &pb::Transaction) -> Value {
    let participant = |one: &pb::ParticipantResult| {
        json!({
            "name": one.participant, "revision": one.revision, "session": one.session, "abandoned": one.abandoned,
            "kvs": kvs_json(&one.kvs), "operations": operations(one).collect::<Value>(),
        })
    };
    json!({
        "id": transaction.id, "state": transaction.state().as_str_name(), "message": transaction.message,
        "outcome": transaction_outcome(transaction).as_str(), "age_ms": transaction.age_ms,
        "all_applied": all_applied(transaction), "abort_cause": transaction.abort_cause.as_ref().map(abort_cause_json),
        "participants": transaction.participants.iter().map(participant).collect::<Value>(),
    })
}
