//! A database session: its settings, and the adapter's tables.

use std::collections::HashMap;

use anyhow::{Context, ensure};
use quorate_proto::quorate::v1::ClusterHistory;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Statement};

use crate::connector::ServerConnection;
use crate::error::AdapterError;

/// Session settings that override the role's defaults. The statement timeout is disabled, because on a timeout
/// `COMMIT PREPARED` would stop waiting for synchronous standbys and report success. The idle timeout makes the server
/// release the locks of a frozen adapter.
const SESSION_SETTINGS: &str = "
    SET statement_timeout = 0;
    SET lock_timeout = '1s';
    SET idle_in_transaction_session_timeout = '10s';
    SET default_transaction_isolation = 'read committed';
    SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

/// The SQL commands that switch a session back to the role that it started with.
pub const RESET_ROLE: &str = "RESET SESSION AUTHORIZATION; RESET ROLE";

/// A query that returns the [`BackendId`] of each backend.
const BACKENDS: &str = "
    SELECT concat_ws('/', pid, extract(epoch FROM backend_start), extract(epoch FROM pg_postmaster_start_time()))
    FROM pg_stat_activity";

/// Identifies a server process, even after its process ID is reused or another server takes over.
#[derive(Clone)]
pub struct BackendId(String);

pub struct DatabaseSession {
    connection: ServerConnection,
    pub backend: BackendId,
    pub identity: ClusterHistory,
    /// The configured statements that this session has parsed, by name.
    pub parsed: HashMap<String, Statement>,
}

impl DatabaseSession {
    pub async fn start(connection: ServerConnection) -> anyhow::Result<DatabaseSession> {
        let identity = ClusterHistory { cluster_id: initialize(&connection.client).await?, incarnation: 1 };
        let own = format!("{BACKENDS} WHERE pid = pg_backend_pid()");
        let backend = BackendId(connection.client.query_typed_one(&own, &[]).await?.get(0));
        Ok(DatabaseSession { connection, backend, identity, parsed: HashMap::new() })
    }

    pub fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Discards the settings and advisory locks that earlier statements left in the session, so that they do not affect
    /// the next caller.
    pub async fn reset(&self) -> Result<(), tokio_postgres::Error> {
        let reset = format!("{RESET_ROLE}; RESET ALL; SELECT pg_advisory_unlock_all(); {SESSION_SETTINGS}");
        self.client().batch_execute(&reset).await
    }

    pub async fn has_backend(&self, backend: &BackendId) -> Result<bool, AdapterError> {
        let sql = format!("SELECT $1 IN ({BACKENDS})");
        Ok(self.client().query_typed_one(&sql, &[(&backend.0, Type::TEXT)]).await?.get(0))
    }
}

/// Creates the adapter's tables if they are missing, and returns the participant ID.
async fn initialize(client: &Client) -> anyhow::Result<u64> {
    client.batch_execute(SESSION_SETTINGS).await?;
    let probe = "SELECT current_setting('max_prepared_transactions') <> '0', to_regclass('quorate.identity') IS NULL";
    let state = client.query_typed_one(probe, &[]).await?;
    ensure!(state.get::<_, bool>(0), "max_prepared_transactions is 0: set it to 100 and restart the server");
    if state.get(1) {
        let (schema, id) = (include_str!("schema.sql"), fastrand::i64(1..));
        let install = format!("{schema} INSERT INTO quorate.identity VALUES (true, {id}) ON CONFLICT DO NOTHING");
        let remedy = "cannot create the adapter's tables (run CREATE SCHEMA quorate AUTHORIZATION with its role)";
        client.batch_execute(&install).await.context(remedy)?;
    }
    let row = client.query_typed_one("SELECT participant FROM quorate.identity", &[]).await?;
    Ok(row.get::<_, i64>(0).cast_unsigned())
}
