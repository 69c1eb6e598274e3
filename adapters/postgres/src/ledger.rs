//! The participant's side of two-phase commit.
//!
//! The primary key of `quorate.outcomes` serializes all operations on one transaction. Prepare inserts a "committed"
//! row *inside* the prepared transaction, so the row becomes visible exactly when the transaction commits. An abort
//! inserts an "aborted" row. That insert waits for any running Prepare, even if its adapter has died, and makes all
//! later Prepare calls fail. A Prepare also holds an advisory lock, which lets an abort find and terminate the
//! Prepare's backend if it does not finish soon.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use prost::Message;
use quorate_commit::{AbortKind, TransactionId};
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::inspect_response::ShareState;
use tokio::time::{Instant, sleep};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use crate::config::AdapterConfig;
use crate::connector::Connector;
use crate::database::{DatabaseSession, RESET_ROLE};
use crate::error::AdapterError::{self, Rejected, Unavailable};
use crate::pool::SessionPool;
use crate::statements::{self, StatementCall};

const DEFAULT_CONNECTIONS: u16 = 16;
const CONTROL_CONNECTIONS: u16 = 3;
/// How often an abort checks whether the Prepare that it waits for has ended.
const ABORT_POLL: Duration = Duration::from_millis(5);
/// How long an abort waits for a running Prepare before terminating it. Most Prepares end within this time, and waiting
/// is cheaper than replacing their connection.
const ABORT_GRACE: Duration = Duration::from_millis(50);
/// After this time an abort fails, and the coordinator repeats it.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);
/// For this long after an abort, the adapter assumes that further aborts are likely.
const RECENT_ABORT: Duration = Duration::from_secs(1);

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
type SqlResult<T> = std::result::Result<T, tokio_postgres::Error>;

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
    /// A separate pool for commits and aborts, so that statements waiting for a lock cannot starve the decision that
    /// releases the lock.
    control: SessionPool,
    /// A pool for read-only queries, which keep working while all other sessions wait for a synchronous standby.
    reader: Arc<SessionPool>,
    last_abort: Mutex<Option<Instant>>,
}

impl Ledger {
    pub fn new(config: &Arc<AdapterConfig>) -> Ledger {
        let connector = Connector::new(config);
        let reader = Arc::new(SessionPool::new(&connector, 1, None));
        let connections = config.database.connections.map_or(DEFAULT_CONNECTIONS, u16::from);
        Ledger {
            config: config.clone(),
            work: SessionPool::new(&connector, connections, Some(&reader)),
            control: SessionPool::new(&connector, CONTROL_CONNECTIONS, Some(&reader)),
            reader,
            last_abort: Mutex::default(),
        }
    }

    pub fn has_recent_abort(&self) -> bool {
        self.last_abort.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|at| at.elapsed() < RECENT_ABORT)
    }

    pub async fn identity(&self) -> Result<pb::ClusterHistory> {
        self.reader.run(async |session| Ok(session.identity)).await
    }

    pub async fn check_statements(&self) -> Result<()> {
        for (name, statement) in &self.config.statements {
            let parsed = self.work.run(async |session| statements::parse(session.client(), &statement.sql).await).await;
            parsed.map_err(|error| error.in_statement(name, b""))?;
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
                session.client().batch_execute("ROLLBACK").await.map_err(retry)?;
                // Discard the parsed statements, because a schema change may have altered their parameter types.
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
        let (database, gid) = (&self.config.database, gid(session, id));
        let begin = format!(
            "BEGIN ISOLATION LEVEL {}; SET LOCAL lock_timeout = {}; SET LOCAL statement_timeout = {};
            SELECT pg_advisory_xact_lock_shared(hashtextextended('{gid}', 0))",
            database.isolation.sql(),
            database.lock_timeout.as_millis(),
            database.statement_timeout.as_millis()
        );
        session.client().batch_execute(&begin).await?;
        let claim = "INSERT INTO quorate.outcomes SELECT $1, $2, true
            WHERE NOT EXISTS (SELECT FROM quorate.horizons WHERE coordinator = $1 AND number >= $2)
            ON CONFLICT DO NOTHING RETURNING 1";
        if query_by_id(session, claim, id).await?.is_none() {
            let why = format!("transaction {id} has already ended in this database");
            return Err(AdapterError::rejected(AbortKind::Unavailable, why));
        }
        let reads = pb::Reads { kvs: statements::execute(session, calls).await?, ..Default::default() };
        // Fire the deferred triggers first, because they must run under the role that a statement has set. Then reset
        // the role, because the current role becomes the owner of the prepared transaction.
        let prepare = format!("SET CONSTRAINTS ALL IMMEDIATE; {RESET_ROLE}; PREPARE TRANSACTION '{gid}'");
        session.client().batch_execute(&prepare).await?;
        let store = "INSERT INTO quorate.votes VALUES ($1, $2) ON CONFLICT (gid) DO UPDATE SET reads = $2";
        session.client().query_typed(store, &[(&gid, Type::TEXT), (&reads.encode_to_vec(), Type::BYTEA)]).await?;
        Ok(reads)
    }

    /// Commits or aborts the transaction. Succeeds only if that decision is durable in the database.
    pub async fn decide(&self, id: TransactionId, to: pb::ClusterHistory, commit: bool) -> Result<()> {
        if !commit {
            *self.last_abort.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
        let apply = async |session: &mut DatabaseSession| {
            if commit {
                check_addressee(session, to)?;
                if finish_prepared(session, id, "COMMIT").await.map_err(cannot_finish)? {
                    return Ok(());
                }
            } else {
                abort(session, id).await.map_err(cannot_finish)?;
            }
            let stored = stored_outcome(session, id).await?;
            if stored == StoredOutcome::None {
                // The transaction is neither prepared nor recorded, so the database has lost it. Insert a row with a
                // NULL outcome, which is never pruned. Without this row, the transaction would be treated as committed
                // once old outcomes are pruned.
                let lost = "INSERT INTO quorate.outcomes VALUES ($1, $2, NULL) ON CONFLICT DO NOTHING";
                query_by_id(session, lost, id).await?;
            }
            confirm(id, stored, commit)
        };
        self.control.run(apply).await
    }

    pub async fn inspect(&self, id: TransactionId) -> Result<pb::InspectResponse> {
        let read = async |session: &mut DatabaseSession| {
            // Check for a prepared transaction before reading the stored outcome, so that at least one of the two
            // queries sees a concurrent commit.
            let (share, commit) = match (is_prepared(session, id).await?, stored_outcome(session, id).await?) {
                (_, StoredOutcome::Decided { commit }) => (ShareState::Ended, Some(commit)),
                (true, _) => (ShareState::Prepared, None),
                (false, StoredOutcome::Pruned) => (ShareState::Ended, None),
                (false, StoredOutcome::None) => (ShareState::Absent, None),
            };
            let history = Some(session.identity);
            Ok(pb::InspectResponse { history, commit, share: share.into(), ..Default::default() })
        };
        self.reader.run(read).await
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
            Ok(session.client().query_typed(sql, &[]).await?.iter().filter_map(parse).collect())
        };
        self.reader.run(list).await
    }

    pub async fn prune(&self) -> Result<()> {
        self.control.run(async |session| Ok(session.client().batch_execute(PRUNE).await?)).await
    }
}

/// Commits or rolls back a prepared transaction. Returns false if it is not prepared.
async fn finish_prepared(session: &DatabaseSession, id: TransactionId, verb: &str) -> SqlResult<bool> {
    // Only the owning role can finish a prepared transaction. The owner differs from the current role if the adapter's
    // login has changed.
    let find = "SELECT CASE WHEN owner <> current_user THEN format('SET ROLE %I', owner) END
        FROM pg_prepared_xacts WHERE gid = $1 AND database = current_database()";
    let (client, gid) = (session.client(), gid(session, id));
    let Some(row) = client.query_typed_opt(find, &[(&gid, Type::TEXT)]).await? else { return Ok(false) };
    let set_role: Option<&str> = row.get(0);
    if let Some(set_role) = set_role {
        client.batch_execute(set_role).await?;
    }
    let finished = client.batch_execute(&format!("{verb} PREPARED '{gid}'")).await;
    if set_role.is_some() {
        client.batch_execute(RESET_ROLE).await?;
    }
    match finished {
        // Another adapter has already finished the transaction.
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_OBJECT) => Ok(false),
        finished => finished.map(|()| true),
    }
}

/// Rolls the transaction back, whether it is prepared or still running in any adapter, and records the abort.
async fn abort(session: &DatabaseSession, id: TransactionId) -> SqlResult<()> {
    let began = Instant::now();
    let mut terminate_at = began + ABORT_GRACE;
    // A Prepare keeps the lock on its outcome row after the transaction is prepared, so the insert must not wait for
    // that lock indefinitely.
    let busy = [SqlState::LOCK_NOT_AVAILABLE, SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE];
    loop {
        match try_abort(session, id).await {
            Err(error) if error.code().is_some_and(|code| busy.contains(code)) && began.elapsed() < ABORT_TIMEOUT => {}
            result => return result,
        }
        if Instant::now() >= terminate_at {
            if let Err(error) = terminate_prepare(session, id).await {
                tracing::warn!(%id, "cannot interrupt the statements of an aborted transaction: {}", retry(error));
            }
            terminate_at = Instant::now() + ABORT_GRACE;
        }
        sleep(ABORT_POLL).await;
    }
}

async fn try_abort(session: &DatabaseSession, id: TransactionId) -> SqlResult<()> {
    finish_prepared(session, id, "ROLLBACK").await?;
    let (coordinator, number) = (id.coordinator, id.number.cast_signed());
    let tombstone = format!(
        "SET LOCAL lock_timeout = {};
        INSERT INTO quorate.outcomes SELECT '{coordinator}', {number}, false
        WHERE NOT EXISTS (SELECT FROM quorate.horizons WHERE coordinator = '{coordinator}' AND number >= {number})
        ON CONFLICT DO NOTHING",
        ABORT_POLL.as_millis()
    );
    session.client().batch_execute(&tombstone).await
}

/// Terminates the backends that are running the transaction's Prepare.
///
/// The signal can reach a backend that has already started the Prepare of another transaction. This is safe, because
/// termination only makes that Prepare fail. A query cancellation would be unsafe: the backend would stop waiting for
/// synchronous standbys and report success.
async fn terminate_prepare(session: &DatabaseSession, id: TransactionId) -> SqlResult<()> {
    let terminate = format!(
        "SET LOCAL ROLE NONE;
        SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE locktype = 'advisory' AND objsubid = 1 AND ((classid::int8 << 32) | objid::int8) = hashtextextended('{}', 0)
            AND datname = current_database() AND usename = session_user",
        gid(session, id)
    );
    session.client().batch_execute(&terminate).await
}

fn cannot_finish(error: tokio_postgres::Error) -> AdapterError {
    if error.code() != Some(&SqlState::INSUFFICIENT_PRIVILEGE) {
        return retry(error);
    }
    let remedy = "the adapter's role needs access to the adapter's tables, and must be a member of the role that owns the prepared transaction";
    Unavailable(format!("{}: {remedy}", retry(error)))
}

fn confirm(id: TransactionId, stored: StoredOutcome, commit: bool) -> Result<()> {
    let found = match stored {
        StoredOutcome::Decided { commit: applied } if applied == commit => return Ok(()),
        StoredOutcome::Decided { commit: applied } => outcome_name(applied),
        StoredOutcome::None => "not prepared (it was rolled back manually, or lost in a restore or failover)",
        // The outcome was pruned, so report success. A coordinator repeats a commit only to participants that voted
        // yes, and such a participant always applies the coordinator's decision.
        StoredOutcome::Pruned => return Ok(()),
    };
    let why = format!(
        "transaction {id} cannot be {}: in this database it is {found}: compare the participants' data, then run `quoratectl tx resolve {id} --gone NAME` at the coordinator",
        outcome_name(commit)
    );
    Err(AdapterError::rejected(AbortKind::Unspecified, why))
}

fn check_addressee(session: &DatabaseSession, to: pb::ClusterHistory) -> Result<()> {
    if to == session.identity {
        return Ok(());
    }
    let (own, other) = (session.identity.cluster_id, to.cluster_id);
    let why = format!("the request is for participant {other:x}, but this database is participant {own:x}");
    Err(AdapterError::rejected(AbortKind::Unavailable, why))
}

/// Returns the identifier for `PREPARE TRANSACTION`. Identifiers are global to a server, so they include the
/// participant ID. They contain no characters that need quoting.
fn gid(session: &DatabaseSession, id: impl std::fmt::Display) -> String {
    format!("quorate:{:x}:{id}", session.identity.cluster_id)
}

/// Makes an error retryable. Queries on the adapter's own tables can fail because another session is working on the
/// same transaction. Such a failure must not abort the transaction.
fn retry(error: tokio_postgres::Error) -> AdapterError {
    Unavailable(AdapterError::from(error).to_string())
}

async fn query_by_id(session: &DatabaseSession, sql: &str, id: TransactionId) -> Result<Option<Row>> {
    let (coordinator, number) = (id.coordinator.to_string(), id.number.cast_signed());
    session.client().query_typed_opt(sql, &[(&coordinator, Type::TEXT), (&number, Type::INT8)]).await.map_err(retry)
}

async fn is_prepared(session: &DatabaseSession, id: TransactionId) -> Result<bool> {
    let sql = "SELECT 1 FROM pg_prepared_xacts WHERE gid = $1 AND database = current_database()";
    Ok(session.client().query_typed_opt(sql, &[(&gid(session, id), Type::TEXT)]).await?.is_some())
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

/// Returns the stored vote of a transaction that is already prepared, or a no vote if none is stored. The transaction
/// stays prepared in both cases, because the coordinator may already have counted a yes vote.
async fn stored_vote(session: &DatabaseSession, id: TransactionId) -> Result<pb::Reads> {
    let sql = "SELECT reads FROM quorate.votes WHERE gid = $1";
    let row = session.client().query_typed_opt(sql, &[(&gid(session, id), Type::TEXT)]).await?;
    let reads = row.and_then(|row| pb::Reads::decode(row.get::<_, &[u8]>(0)).ok());
    let why = "the adapter or database was interrupted while preparing: retry the transaction";
    reads.ok_or_else(|| AdapterError::rejected(AbortKind::Unavailable, why))
}
