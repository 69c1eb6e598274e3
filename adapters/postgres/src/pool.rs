//! A pool of database sessions that limits the number of backends on the server.
//!
//! Closing a socket does not always end its backend: a backend that waits for a synchronous standby keeps running until
//! the standby returns. If a session is dropped in the middle of its work, its pool slot therefore stays occupied until
//! its backend has exited.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use crate::connector::Connector;
use crate::database::{BackendId, DatabaseSession};
use crate::error::AdapterError::{self, Unavailable};

const WORK_TIMEOUT: Duration = Duration::from_secs(9);
/// The minimum and maximum interval between checks of whether an abandoned backend has exited.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(500);

pub struct SessionPool {
    connector: Arc<Connector>,
    permits: Arc<Semaphore>,
    /// The idle sessions, each with the connector generation in which it was opened.
    idle: Mutex<Vec<(DatabaseSession, u64)>>,
    /// The pool that is used to check whether abandoned backends have exited. A read-only pool needs no such monitor,
    /// because reads never wait for a standby.
    monitor: Option<Arc<SessionPool>>,
}

/// A slot in the pool. If it is dropped while `backend` is set, the slot stays occupied until that backend has exited.
struct PoolSlot {
    permit: Option<OwnedSemaphorePermit>,
    backend: Option<BackendId>,
    monitor: Option<Arc<SessionPool>>,
}

impl Drop for PoolSlot {
    fn drop(&mut self) {
        if let (Some(backend), Some(monitor)) = (self.backend.take(), self.monitor.take())
            && let Ok(runtime) = Handle::try_current()
        {
            let permit = self.permit.take();
            runtime.spawn(async move {
                monitor.await_exit(backend).await;
                drop(permit);
            });
        }
    }
}

impl SessionPool {
    pub fn new(connector: &Arc<Connector>, size: u16, monitor: Option<&Arc<SessionPool>>) -> SessionPool {
        let permits = Arc::new(Semaphore::new(size.into()));
        SessionPool { connector: connector.clone(), permits, idle: Mutex::default(), monitor: monitor.cloned() }
    }

    /// Runs `work` on a pooled session, with a deadline. The session is not reused if `work` was cancelled or if the
    /// effect of `work` is unknown.
    pub async fn run<T>(
        &self,
        work: impl AsyncFnOnce(&mut DatabaseSession) -> Result<T, AdapterError>,
    ) -> Result<T, AdapterError> {
        let Ok(Ok(permit)) = timeout(WORK_TIMEOUT, self.permits.clone().acquire_owned()).await else {
            return Err(Unavailable(format!(
                "no connection to PostgreSQL became free within {WORK_TIMEOUT:?}: check pg_stat_activity for blocked sessions"
            )));
        };
        let (mut session, generation) = self.session().await?;
        let mut slot =
            PoolSlot { permit: Some(permit), backend: Some(session.backend.clone()), monitor: self.monitor.clone() };
        let result = timeout(WORK_TIMEOUT, work(&mut session)).await.map_err(|_| self.timed_out())?;
        if !matches!(result, Err(Unavailable(_))) {
            self.idle.lock().await.push((session, generation));
            slot.backend.take();
        }
        result
    }

    fn timed_out(&self) -> AdapterError {
        self.connector.retire_connections();
        Unavailable(format!("PostgreSQL did not respond within {WORK_TIMEOUT:?}"))
    }

    async fn session(&self) -> Result<(DatabaseSession, u64), AdapterError> {
        let current = self.connector.generation();
        let reused = {
            let mut idle = self.idle.lock().await;
            idle.retain(|(session, generation)| *generation >= current && !session.client().is_closed());
            idle.pop()
        };
        if let Some(reused) = reused {
            return Ok(reused);
        }
        let unavailable = |error: anyhow::Error| Unavailable(format!("PostgreSQL: {error:#}"));
        let connection = self.connector.connect().await.map_err(unavailable)?;
        let started = timeout(WORK_TIMEOUT, DatabaseSession::start(connection)).await.map_err(|_| self.timed_out())?;
        Ok((started.map_err(unavailable)?, current))
    }

    /// Waits until `backend` no longer exists on the current primary. After a failover, it returns immediately.
    async fn await_exit(&self, backend: BackendId) {
        let mut interval = POLL_MIN;
        loop {
            sleep(interval).await;
            if let Ok(false) = self.run(async |session| session.has_backend(&backend).await).await {
                return;
            }
            interval = POLL_MAX.min(interval * 2);
        }
    }
}
