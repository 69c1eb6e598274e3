//! Database connections and the classification of their errors.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_proto::quorate::v1::ClusterHistory;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Statement};

use crate::config::{AdapterConfig, DatabaseConfig};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const WORK_TIMEOUT: Duration = Duration::from_secs(9);

/// Overrides the role's defaults. A statement timeout would end the wait of `COMMIT PREPARED` for synchronous standbys and
/// report success. The idle timeout releases the locks of a frozen adapter.
const SESSION_SETTINGS: &str = "
    SET statement_timeout = 0;
    SET lock_timeout = '1s';
    SET idle_in_transaction_session_timeout = '10s';
    SET default_transaction_isolation = 'read committed';
    SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

#[derive(Debug, thiserror::Error)]
pub enum AdapterError {
    /// The effect is unknown, and the caller should repeat the call.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Rejected(String),
}

impl AdapterError {
    pub fn in_statement(self, name: &str) -> AdapterError {
        match self {
            AdapterError::Rejected(message) => AdapterError::Rejected(format!("statement {name:?}: {message}")),
            unavailable @ AdapterError::Unavailable(_) => unavailable,
        }
    }
}

impl From<tokio_postgres::Error> for AdapterError {
    fn from(error: tokio_postgres::Error) -> AdapterError {
        let Some(reported) = error.as_db_error() else {
            return AdapterError::Unavailable(format!("PostgreSQL: {:#}", anyhow::Error::new(error)));
        };
        // The detail field is omitted because it can quote rows that the caller may not read.
        let code = reported.code();
        let message = format!("{} (SQLSTATE {})", reported.message(), code.code());
        let is_disconnected = ["08", "57P"].iter().any(|class| code.code().starts_with(class));
        if is_disconnected || *code == SqlState::READ_ONLY_SQL_TRANSACTION {
            AdapterError::Unavailable(format!("PostgreSQL: {message}"))
        } else {
            AdapterError::Rejected(message)
        }
    }
}

/// Dropping it closes the socket, which rolls back a transaction that is not prepared.
pub struct DatabaseSession {
    pub client: Client,
    pub identity: ClusterHistory,
    /// The configured statements that this session has parsed, by name.
    pub parsed: HashMap<String, Statement>,
    driver: AbortHandle,
}

impl Drop for DatabaseSession {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl DatabaseSession {
    async fn open(config: &DatabaseConfig) -> anyhow::Result<DatabaseSession> {
        let mut url = config.url.clone();
        url.ssl_mode(if config.tls.is_some() { SslMode::Require } else { SslMode::Disable })
            .target_session_attrs(TargetSessionAttrs::ReadWrite)
            .application_name(config.url.get_application_name().unwrap_or("quorate-postgres"))
            .connect_timeout(config.url.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT));
        if let Some(path) = &config.password_file {
            url.password(crate::text::read(path)?.trim_end_matches('\n'));
        }
        let connecting = url.connect(crate::tls::connector(config.tls.as_ref())?);
        let (client, connection) = connecting.await.context("cannot connect to database.url")?;
        let driver = tokio::spawn(connection).abort_handle();
        let identity = ClusterHistory { cluster_id: 0, incarnation: 1 };
        let mut session = DatabaseSession { client, identity, parsed: HashMap::new(), driver };
        session.identity.cluster_id = initialize(&session.client).await?;
        Ok(session)
    }

    /// Discards the settings and advisory locks that statements have left, which would otherwise reach the next caller.
    pub async fn reset(&self) -> Result<(), tokio_postgres::Error> {
        let reset = format!("RESET ROLE; RESET ALL; SELECT pg_advisory_unlock_all(); {SESSION_SETTINGS}");
        self.client.batch_execute(&reset).await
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

pub struct SessionPool {
    config: Arc<AdapterConfig>,
    permits: Semaphore,
    idle: Mutex<Vec<DatabaseSession>>,
}

impl SessionPool {
    pub fn new(config: &Arc<AdapterConfig>, size: u16) -> SessionPool {
        SessionPool { config: config.clone(), permits: Semaphore::new(size.into()), idle: Mutex::default() }
    }

    /// Runs `work` with a deadline. A session is not reused if `work` was cancelled or its effect is unknown.
    pub async fn run<T>(
        &self,
        work: impl AsyncFnOnce(&mut DatabaseSession) -> Result<T, AdapterError>,
    ) -> Result<T, AdapterError> {
        let attempt = async {
            let _permit = self.permits.acquire().await;
            let mut session = self.session().await?;
            let result = work(&mut session).await;
            if !matches!(result, Err(AdapterError::Unavailable(_))) {
                self.idle.lock().await.push(session);
            }
            result
        };
        if let Ok(result) = timeout(WORK_TIMEOUT, attempt).await {
            return result;
        }
        // After a failover, the other sessions lead to the same unresponsive server.
        self.idle.lock().await.clear();
        Err(AdapterError::Unavailable(format!("PostgreSQL did not respond within {WORK_TIMEOUT:?}")))
    }

    async fn session(&self) -> Result<DatabaseSession, AdapterError> {
        while let Some(session) = self.idle.lock().await.pop() {
            if !session.client.is_closed() {
                return Ok(session);
            }
        }
        let opened = DatabaseSession::open(&self.config.database).await;
        opened.map_err(|error| AdapterError::Unavailable(format!("PostgreSQL: {error:#}")))
    }
}
