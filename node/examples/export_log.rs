//! Prints the log of a stopped member for etcd's robustness validator: `export_log DATA-DIR`.
//!
//! Each output line has the `index`, `term` and `request` of one log entry. The request is etcd's `InternalRaftRequest`
//! in JSON. It is empty if the entry does not affect keys or leases. The program fails if an entry has no equivalent in
//! etcd.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_log::{DiskDirectory, DiskPath, salvage_log};
use quorate_member::decode_proposal;
use quorate_raft::types::{LogPosition, Payload};
use quorate_state::{Command, Compare, CompareResult, CompareTarget, KeyRange, Put, RestoreCommand, Txn, TxnOp};
use serde_json::{Value, json};

fn main() -> Result<()> {
    let data_dir = PathBuf::from(std::env::args_os().nth(1).context("usage: export_log DATA-DIR")?);
    let read = salvage_log(
        &mut DiskDirectory::read_only(&DiskPath::real(data_dir.join("log")))?,
        LogPosition { term: 0, index: 0 },
    )?;
    ensure!(read.loss.is_none_or(|loss| loss.may_be_torn_write), "the log is truncated or damaged");
    let mut out = std::io::stdout().lock();
    for entry in read.log.entries {
        let request = match entry.payload {
            Payload::Data(data) => request(&decode_proposal(data).context("undecodable entry")?.command)?,
            Payload::Noop | Payload::Config(_) => json!({}),
        };
        writeln!(out, "{}", json!({"index": entry.index, "term": entry.term, "request": request}))?;
    }
    Ok(())
}

fn request(command: &Command) -> Result<Value> {
    Ok(match command {
        Command::Put(request) => json!({"put": put(request)}),
        Command::DeleteRange(request) => json!({"delete_range": keys(&request.range)}),
        Command::Txn(request) => json!({"txn": txn(request)}),
        Command::Compact { revision } => json!({"compaction": {"revision": revision}}),
        Command::LeaseGrant { id, ttl } => json!({"lease_grant": {"ID": id, "TTL": ttl}}),
        Command::LeaseRevoke { id } => json!({"lease_revoke": {"ID": id}}),
        Command::ClusterVersion(_)
        | Command::Configure(_)
        | Command::SetQuotas(_)
        | Command::Replica(_)
        | Command::Restore(RestoreCommand::SetFoundingId { .. })
        | Command::RegisterEpoch { .. }
        | Command::ConsistencyCheck { .. }
        | Command::LeaseRemainders(_) => json!({}),
        other => bail!("etcd has no equivalent of {other:?}"),
    })
}

fn keys(range: &KeyRange) -> Value {
    json!({"key": BASE64_STANDARD.encode(&range.key), "range_end": BASE64_STANDARD.encode(&range.range_end)})
}

fn put(put: &Put) -> Value {
    json!({
        "key": BASE64_STANDARD.encode(&put.key),
        "value": BASE64_STANDARD.encode(&put.value),
        "lease": put.lease,
        "ignore_value": put.ignore_value,
        "ignore_lease": put.ignore_lease,
    })
}

fn txn(txn: &Txn) -> Value {
    json!({
        "compare": txn.compares.iter().map(compare).collect::<Value>(),
        "success": txn.success.iter().map(operation).collect::<Value>(),
        "failure": txn.failure.iter().map(operation).collect::<Value>(),
    })
}

/// Converts an operation to JSON, omitting the options that affect only the response.
fn operation(operation: &TxnOp) -> Value {
    match operation {
        TxnOp::Range(request) => json!({"request_range": keys(&request.range)}),
        TxnOp::Put(request) => json!({"request_put": put(request)}),
        TxnOp::DeleteRange(request) => json!({"request_delete_range": keys(&request.range)}),
        TxnOp::Txn(request) => json!({"request_txn": txn(request)}),
    }
}

fn compare(compare: &Compare) -> Value {
    let (target, field, value) = match &compare.target {
        CompareTarget::Version(version) => ("VERSION", "version", json!(version)),
        CompareTarget::CreateRevision(revision) => ("CREATE", "create_revision", json!(revision)),
        CompareTarget::ModRevision(revision) => ("MOD", "mod_revision", json!(revision)),
        CompareTarget::Value(value) => ("VALUE", "value", json!(BASE64_STANDARD.encode(value))),
        CompareTarget::Lease(id) => ("LEASE", "lease", json!(id)),
    };
    let result = match compare.result {
        CompareResult::Equal => "EQUAL",
        CompareResult::Greater => "GREATER",
        CompareResult::Less => "LESS",
        CompareResult::NotEqual => "NOT_EQUAL",
    };
    let mut json = keys(&compare.range);
    (json["target"], json["result"], json[field]) = (target.into(), result.into(), value);
    json
}
