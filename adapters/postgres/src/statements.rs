//! Converts this participant's operations in a transaction into calls of configured statements, and runs them.

use std::collections::BTreeMap;
use std::pin::pin;

use bytes::Bytes;
use futures::TryStreamExt;
use quorate_commit::AbortKind;
use quorate_proto::etcdserverpb::RequestOp;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::v1::PrepareRequest;
use serde_json::value::RawValue;
use tokio_postgres::{Client, Statement};

use crate::config::NamedStatement;
use crate::database::DatabaseSession;
use crate::error::AdapterError;
use crate::parameters;

/// The size limit for statement results. The coordinator stores the results of all participants in one log entry.
const RESULT_BYTES_MAX: usize = 256 << 10;
const USAGE: &str = "a PostgreSQL participant accepts only puts that call statements: use a statement name as the key and a JSON array of parameters as the value";

pub struct StatementCall {
    key: Bytes,
    name: String,
    sql: String,
    rows: Option<u64>,
    parameters: Vec<Box<RawValue>>,
}

fn invalid(message: impl Into<String>) -> AdapterError {
    AdapterError::rejected(AbortKind::InvalidShare, message)
}

pub fn calls(
    known: &BTreeMap<String, NamedStatement>,
    request: &PrepareRequest,
) -> Result<Vec<StatementCall>, AdapterError> {
    let usage = || invalid(USAGE);
    let share = request.share.as_ref().filter(|share| share.compare.is_empty()).ok_or_else(usage)?;
    let call = |operation: &RequestOp| {
        let Some(Request::RequestPut(put)) = &operation.request else { return Err(usage()) };
        let key = String::from_utf8_lossy(&put.key);
        let name = key.split_once('#').map_or(&*key, |(name, _)| name);
        let in_call = |error: AdapterError| error.in_statement(name, &put.key);
        let statement = known.get(name).ok_or_else(|| in_call(invalid("not in the adapter's configuration")))?;
        if let Some(roles) = &statement.roles
            && !roles.iter().any(|role| request.caller_roles.iter().any(|held| held == role))
        {
            let why = format!("permission denied: the caller needs one of the roles {roles:?}");
            return Err(in_call(AdapterError::rejected(AbortKind::PermissionDenied, why)));
        }
        let parameters = serde_json::from_slice(if put.value.is_empty() { b"[]" } else { &put.value })
            .map_err(|error| in_call(invalid(format!("the parameters must be a JSON array: {error}"))))?;
        let (sql, rows) = (statement.sql.clone(), statement.rows);
        Ok(StatementCall { key: put.key.clone(), name: name.to_owned(), sql, rows, parameters })
    };
    share.operations.iter().map(call).collect()
}

/// Parses one query or data-modifying statement. If it returns rows, the parsed statement returns each row as JSON
/// text.
pub async fn parse(client: &Client, sql: &str) -> Result<Statement, AdapterError> {
    let sql = sql.trim_end().trim_end_matches(';');
    let plain = client.prepare(sql).await?;
    // Check that PREPARE accepts the statement. Its grammar excludes COMMIT and the other commands that could escape
    // the transaction.
    client.prepare(&format!("PREPARE probe AS {sql}")).await.map_err(|error| match error.into() {
        AdapterError::Rejected(why) if !why.kind().is_retryable() => {
            invalid("use one SELECT, INSERT, UPDATE, DELETE, MERGE or VALUES command")
        }
        other => other,
    })?;
    if plain.columns().is_empty() {
        return Ok(plain);
    }
    let as_json = format!("WITH quorate_row AS ({sql}\n) SELECT to_json(quorate_row.*)::text FROM quorate_row");
    Ok(client.prepare(&as_json).await?)
}

/// Runs the calls in order and stops at the first failure.
pub async fn execute(session: &mut DatabaseSession, calls: &[StatementCall]) -> Result<Vec<KeyValue>, AdapterError> {
    let (mut results, mut budget) = (Vec::new(), RESULT_BYTES_MAX);
    for call in calls {
        let rows = call.run(session, &mut budget).await.map_err(|error| error.in_statement(&call.name, &call.key))?;
        results.extend(rows.map(|json| KeyValue { key: call.key.clone(), value: json.into(), ..Default::default() }));
    }
    Ok(results)
}

impl StatementCall {
    async fn run(&self, session: &mut DatabaseSession, budget: &mut usize) -> Result<Option<String>, AdapterError> {
        if !session.parsed.contains_key(&self.name) {
            let statement = parse(session.client(), &self.sql).await?;
            session.parsed.insert(self.name.clone(), statement);
        }
        let statement = &session.parsed[&self.name];
        let returns_rows = !statement.columns().is_empty();
        let parameters = parameters::bind(&self.parameters, statement.params()).map_err(invalid)?;
        let mut stream = pin!(session.client().query_raw(statement, parameters).await?);
        let mut rows = Vec::new();
        while let Some(row) = stream.try_next().await? {
            if returns_rows {
                let json: String = row.try_get(0)?;
                let too_large = || invalid(format!("the results exceed {RESULT_BYTES_MAX} bytes: return fewer rows"));
                *budget = budget.checked_sub(json.len() + 1).ok_or_else(too_large)?;
                rows.push(json);
            }
        }
        let count = stream.rows_affected().unwrap_or_default();
        match self.rows {
            Some(expected) if expected != count => {
                let why = format!("affected {count} rows, expected {expected}");
                Err(AdapterError::rejected(AbortKind::RowCountMismatch, why))
            }
            _ => Ok(returns_rows.then(|| format!("[{}]", rows.join(",")))),
        }
    }
}
