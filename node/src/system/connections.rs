//! Connection limits. Sockets and files share the descriptor limit, so without a cap, clients could leave no
//! descriptors for the log or for peers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The lowest descriptor limit that is enough for a member and a few clients.
const OPEN_FILES_MIN: usize = 96;
/// The descriptor limit that is assumed if the actual limit is unlimited or higher.
const OPEN_FILES_MAX: usize = 1 << 20;
/// The minimum interval between warnings about refused connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The connection limit for each kind of port. The remaining descriptors are reserved for files.
#[derive(Clone, Debug)]
pub(crate) struct Connections {
    pub clients: Arc<ConnectionSlots>,
    /// The slots for connections to the admin and metrics ports.
    pub others: Arc<ConnectionSlots>,
    pub peers: Arc<ConnectionSlots>,
}

impl Connections {
    pub(crate) fn within(open_files_max: Option<u64>) -> Result<Connections> {
        let most = open_files_max.and_then(|most| usize::try_from(most).ok()).unwrap_or(OPEN_FILES_MAX);
        ensure!(
            most >= OPEN_FILES_MIN,
            "the limit on open files is {most}: raise it to at least {OPEN_FILES_MIN} (ulimit -n, LimitNOFILE=)"
        );
        let most = most.min(OPEN_FILES_MAX);
        let (others, peers, files) =
            ((most / 16).clamp(16, 256), (most / 8).clamp(24, 1024), (most / 8).clamp(24, 512));
        Ok(Connections {
            clients: Arc::new(ConnectionSlots::new(most - others - peers - files)),
            others: Arc::new(ConnectionSlots::new(others)),
            peers: Arc::new(ConnectionSlots::new(peers)),
        })
    }
}

/// A pool of connection slots for one kind of port.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    pub most: usize,
    free: Arc<Semaphore>,
    refused: AtomicU64,
    last_logged: Mutex<Option<Instant>>,
}

/// A connection slot, held while the connection is open.
pub(crate) type ConnectionSlot = OwnedSemaphorePermit;

impl ConnectionSlots {
    pub(crate) fn new(most: usize) -> ConnectionSlots {
        ConnectionSlots {
            most,
            free: Arc::new(Semaphore::new(most)),
            refused: AtomicU64::new(0),
            last_logged: Mutex::default(),
        }
    }

    /// Takes a slot, or returns `None` if the limit is reached.
    pub(crate) fn take(&self) -> Option<ConnectionSlot> {
        self.free.clone().try_acquire_owned().ok()
    }

    pub(crate) fn taken(&self) -> usize {
        self.most - self.free.available_permits().min(self.most)
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Counts and logs a connection that is closed because the limit is reached.
    pub(crate) fn refuse(&self, whose: &str) {
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        let most = self.most;
        self.warn(&format!(
            "connections of {whose} are refused ({refused} so far): {most} are open, and more would leave no file \
             descriptors for the log; find the clients that hold them, or raise the limit (ulimit -n, LimitNOFILE=)"
        ));
    }

    /// Logs a warning, at most once per `WARNING_INTERVAL`.
    pub(crate) fn warn(&self, what: &str) {
        let mut last_logged = self.last_logged.lock().unwrap_or_else(PoisonError::into_inner);
        if last_logged.is_none_or(|last_logged| last_logged.elapsed() >= WARNING_INTERVAL) {
            *last_logged = Some(Instant::now());
            tracing::warn!("{what}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_peers_and_files_at_every_open_file_limit() {
        for most in [96, 128, 1024, 4096, 524_288, u64::MAX] {
            let all = Connections::within(Some(most)).expect("enough");
            let slots = [&all.clients, &all.others, &all.peers].map(|slots| slots.most);
            assert!(slots.iter().all(|slots| *slots >= 16), "{most}: {slots:?}");
            assert!(
                slots.iter().sum::<usize>() + 24 <= usize::try_from(most).unwrap_or(usize::MAX),
                "{most}: {slots:?}"
            );
        }
        let few = Connections::within(Some(64)).expect_err("too few");
        assert!(few.to_string().contains("64") && few.to_string().contains("ulimit -n"), "{few}");
    }
}
