//! The participant's side of two-phase commit.
//!
//! The primary key of `quorate.outcomes` serializes everything that concerns one transaction. Prepare inserts the row
//! "committed" *inside* the prepared transaction, so the row appears exactly when the work does. An abort inserts the row
//! "aborted". That insert waits for any Prepare still running, even one whose adapter has died, and excludes all later ones.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quorate_patterns::TransactionId;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::inspect_response::ShareState;
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use crate::config::AdapterConfig;
use crate::database::AdapterError::{self, Rejected, Unavailable};
use crate::database::{DatabaseSession, SessionPool};
use crate::statements::{self, StatementCall};

const DEFAULT_CONNECTIONS: u16 = 16;
const CONTROL_CONNECTIONS: u16 = 4;

/// Deletes a batch of old outcomes, and the votes of finished transactions.
const PRUNE: &str = "
    WITH pruned AS (
        DELETE FROM quorate.outcomes WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM quorate.outcomes
            WHERE committed IS NOT NULL AND recorded_at < now() - interval '7 days' LIMIT 50000))
        RETURNING coordinator, number)
    INSERT INTO quorate.horizons SELECT coordinator, max(number) FROM pruned GROUP BY coordinator
    ON CONFLICT (coordinator) DO UPDATE SET number = greatest(horizons.number, excluded.number);
    DELETE FROM quorate.votes WHERE gid NOT IN (SELECT gid FROM pg_prepared_xacts)";

type Result<T> = std::result::Result<T, AdapterError>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StoredOutcome {
    None,
    Decided { commit: bool },
    Pruned,
}

pub fn outcome_name(commit: bool) -> &'static str {
    if commit { "committed" } else { "aborted" }
}

pub struct Ledger {
    config: Arc<AdapterConfig>,
    work: SessionPool,
    /// Separate, so that statements waiting for a lock cannot starve the decision that releases it.
    control: SessionPool,
}

impl Ledger {
    pub fn new(config: &Arc<AdapterConfig>) -> Ledger {
        let work = SessionPool::new(config, config.database.connections.map_or(DEFAULT_CONNECTIONS, u16::from));
        Ledger { config: config.clone(), work, control: SessionPool::new(config, CONTROL_CONNECTIONS) }
    }

    pub async fn identity(&self) -> Result<pb::ClusterHistory> {
        self.control.run(async |session| Ok(session.identity)).await
    }

    pub async fn check_statements(&self) -> Result<()> {
        for (name, statement) in &self.config.statements {
            let parsed = self.work.run(async |session| statements::parse(&session.client, &statement.sql).await).await;
            parsed.map_err(|error| error.in_statement(name))?;
        }
        Ok(())
    }

    /// `Ok` is a yes vote, and `Rejected` is a no vote.
    pub async fn prepare(
        &self,
        id: TransactionId,
        to: pb::ClusterHistory,
        request: &pb::PrepareRequest,
    ) -> Result<pb::Reads> {
        let calls = statements::calls(&self.config.statements, request)?;
        let vote = async |session: &mut DatabaseSession| {
            check_addressee(session, to)?;
            if is_prepared(session, id).await? {
                return stored_vote(session, id).await;
            }
            let vote = self.execute(session, id, &calls).await;
            if let Err(Rejected(_)) = vote {
                session.client.batch_execute("ROLLBACK").await.map_err(retry)?;
                // A schema change may have altered parameter types.
                session.parsed.clear();
            }
            if !matches!(vote, Err(Unavailable(_))) {
                session.reset().await.map_err(retry)?;
            }
            vote
        };
        self.work.run(vote).await
    }

    async fn execute(
        &self,
        session: &mut DatabaseSession,
        id: TransactionId,
        calls: &[StatementCall],
    ) -> Result<pb::Reads> {
        let database = &self.config.database;
        let begin = format!(
            "BEGIN ISOLATION LEVEL {}; SET LOCAL lock_timeout = {}; SET LOCAL statement_timeout = {}",
            database.isolation.sql(),
            database.lock_timeout.as_millis(),
            database.statement_timeout.as_millis()
        );
        session.client.batch_execute(&begin).await?;
        let claim = "INSERT INTO quorate.outcomes SELECT $1, $2, true
            WHERE NOT EXISTS (SELECT FROM quorate.horizons WHERE coordinator = $1 AND number >= $2)
            ON CONFLICT DO NOTHING RETURNING 1";
        if query_by_id(session, claim, id).await?.is_none() {
            return Err(Rejected(format!("transaction {id} has already ended in this database")));
        }
        let reads = pb::Reads { kvs: statements::execute(session, calls).await?, ..Default::default() };
        let gid = gid(session, id);
        session.client.batch_execute(&format!("PREPARE TRANSACTION '{gid}'")).await?;
        let store = "INSERT INTO quorate.votes VALUES ($1, $2) ON CONFLICT (gid) DO UPDATE SET reads = $2";
        session.client.query_typed(store, &[(&gid, Type::TEXT), (&reads.encode_to_vec(), Type::BYTEA)]).await?;
        Ok(reads)
    }

    /// Succeeds only if the decision is durable.
    pub async fn decide(&self, id: TransactionId, to: pb::ClusterHistory, commit: bool) -> Result<()> {
        let apply = async |session: &mut DatabaseSession| {
            if commit {
                check_addressee(session, to)?;
            }
            if is_prepared(session, id).await? {
                let verb = if commit { "COMMIT" } else { "ROLLBACK" };
                match session.client.batch_execute(&format!("{verb} PREPARED '{}'", gid(session, id))).await {
                    Ok(()) if commit => return Ok(()),
                    Err(error) if error.code() != Some(&SqlState::UNDEFINED_OBJECT) => return Err(retry(error)),
                    // Another adapter may have finished it first.
                    _ => {}
                }
            }
            if !commit {
                let tombstone = "INSERT INTO quorate.outcomes SELECT $1, $2, false
                    WHERE NOT EXISTS (SELECT FROM quorate.horizons WHERE coordinator = $1 AND number >= $2)
                    ON CONFLICT DO NOTHING";
                query_by_id(session, tombstone, id).await?;
            }
            let stored = stored_outcome(session, id).await?;
            if stored == StoredOutcome::None {
                // Without this row, pruning would eventually make the lost transaction pass for committed.
                let lost = "INSERT INTO quorate.outcomes VALUES ($1, $2, NULL) ON CONFLICT DO NOTHING";
                query_by_id(session, lost, id).await?;
            }
            confirm(id, stored, commit)
        };
        self.control.run(apply).await
    }

    pub async fn inspect(&self, id: TransactionId) -> Result<pb::InspectResponse> {
        let read = async |session: &mut DatabaseSession| {
            // In this order, a concurrent commit is seen by at least one of the two queries.
            let (share, commit) = match (is_prepared(session, id).await?, stored_outcome(session, id).await?) {
                (_, StoredOutcome::Decided { commit }) => (ShareState::Ended, Some(commit)),
                (true, _) => (ShareState::Prepared, None),
                (false, StoredOutcome::Pruned) => (ShareState::Ended, None),
                (false, StoredOutcome::None) => (ShareState::Absent, None),
            };
            let history = Some(session.identity);
            Ok(pb::InspectResponse { history, commit, share: share.into(), ..Default::default() })
        };
        self.control.run(read).await
    }

    /// This participant's prepared transactions and their ages, oldest first.
    pub async fn prepared(&self) -> Result<Vec<(TransactionId, Duration)>> {
        let list = async |session: &mut DatabaseSession| {
            let sql = "SELECT gid, extract(epoch FROM now() - prepared)::float8 FROM pg_prepared_xacts
                WHERE database = current_database() ORDER BY prepared";
            let prefix = gid(session, "");
            let parse = |row: &Row| {
                let id = row.get::<_, &str>(0).strip_prefix(&prefix)?.parse().ok()?;
                Some((id, Duration::try_from_secs_f64(row.get(1)).unwrap_or_default()))
            };
            Ok(session.client.query_typed(sql, &[]).await?.iter().filter_map(parse).collect())
        };
        self.control.run(list).await
    }

    pub async fn prune(&self) -> Result<()> {
        self.control.run(async |session| Ok(session.client.batch_execute(PRUNE).await?)).await
    }
}

fn confirm(id: TransactionId, stored: StoredOutcome, commit: bool) -> Result<()> {
    let found = match stored {
        StoredOutcome::Decided { commit: applied } if applied == commit => return Ok(()),
        StoredOutcome::Decided { commit: applied } => outcome_name(applied),
        StoredOutcome::None => "not prepared (it was rolled back manually, or lost in a restore or failover)",
        // A coordinator repeats a commit only to participants that voted yes, and those end only as decided.
        StoredOutcome::Pruned => return Ok(()),
    };
    Err(Rejected(format!(
        "transaction {id} cannot be {}: in this database it is {found}: compare the data, then resolve it with --gone",
        outcome_name(commit)
    )))
}

fn check_addressee(session: &DatabaseSession, to: pb::ClusterHistory) -> Result<()> {
    if to == session.identity {
        return Ok(());
    }
    let (own, other) = (session.identity.cluster_id, to.cluster_id);
    Err(Rejected(format!("the request is for participant {other:x}, but this database is {own:x}")))
}

/// Identifiers are global to a server, so they include the participant. They contain no characters that need quoting.
fn gid(session: &DatabaseSession, id: impl std::fmt::Display) -> String {
    format!("quorate:{:x}:{id}", session.identity.cluster_id)
}

/// Bookkeeping fails while another session works on the same transaction, which is not a reason to abort it.
fn retry(error: tokio_postgres::Error) -> AdapterError {
    Unavailable(AdapterError::from(error).to_string())
}

async fn query_by_id(session: &DatabaseSession, sql: &str, id: TransactionId) -> Result<Option<Row>> {
    let (coordinator, number) = (id.coordinator.to_string(), id.number.cast_signed());
    session.client.query_typed_opt(sql, &[(&coordinator, Type::TEXT), (&number, Type::INT8)]).await.map_err(retry)
}

async fn is_prepared(session: &DatabaseSession, id: TransactionId) -> Result<bool> {
    let sql = "SELECT 1 FROM pg_prepared_xacts WHERE gid = $1 AND database = current_database()";
    Ok(session.client.query_typed_opt(sql, &[(&gid(session, id), Type::TEXT)]).await?.is_some())
}

async fn stored_outcome(session: &DatabaseSession, id: TransactionId) -> Result<StoredOutcome> {
    let sql = "SELECT false AS pruned, committed FROM quorate.outcomes WHERE coordinator = $1 AND number = $2
        UNION ALL SELECT true, NULL FROM quorate.horizons WHERE coordinator = $1 AND number >= $2
        ORDER BY pruned LIMIT 1";
    Ok(match query_by_id(session, sql, id).await?.map(|row| (row.get(0), row.get(1))) {
        Some((true, _)) => StoredOutcome::Pruned,
        Some((false, Some(commit))) => StoredOutcome::Decided { commit },
        Some((false, None)) | None => StoredOutcome::None,
    })
}

/// A no vote leaves the transaction prepared: the coordinator may already have counted a yes.
async fn stored_vote(session: &DatabaseSession, id: TransactionId) -> Result<pb::Reads> {
    let sql = "SELECT reads FROM quorate.votes WHERE gid = $1";
    let row = session.client.query_typed_opt(sql, &[(&gid(session, id), Type::TEXT)]).await?;
    let reads = row.and_then(|row| pb::Reads::decode(row.get::<_, &[u8]>(0)).ok());
    reads.ok_or_else(|| Rejected("the adapter or database was interrupted while preparing: run it again".to_owned()))
}
