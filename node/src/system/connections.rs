//! Connection limits. Sockets and files share the descriptor limit, so without a cap, clients could leave no
//! descriptors for the log or for peers.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::memory::budget::{BudgetKind, CONNECTION_BYTES, ClientAccount, ClientBudgets, Reservation};

/// The lowest descriptor limit that is enough for a member and a few clients.
const OPEN_FILES_MIN: usize = 96;
/// The descriptor limit that is assumed if the actual limit is unlimited or higher.
const OPEN_FILES_MAX: usize = 1 << 20;
/// The minimum interval between warnings about refused connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The client port accepts this many connections beyond its limit, because they may be health probes.
const PROBE_CONNECTIONS: usize = 8;
/// The largest TLS handshake message, and the largest frame of a peer that is not identified yet.
pub(crate) const HANDSHAKE_BYTES: usize = 64 << 10;
/// Limits the rate of evictions, so that a burst of new connections waits in the listen backlog while earlier ones
/// complete their handshakes.
const EVICTION_PAUSE: Duration = Duration::from_millis(1);
const HANDSHAKE_EVICTION_PAUSE: Duration = Duration::from_millis(4);
/// How long a new connection waits for the descriptor of an evicted one.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection limit for each kind of port. The remaining descriptors are reserved for files.
#[derive(Clone, Debug)]
pub(crate) struct Connections {
    pub clients: Arc<ConnectionSlots>,
    pub admin: Arc<ConnectionSlots>,
    pub metrics: Arc<ConnectionSlots>,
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
            clients: Arc::new(ConnectionSlots::new(most - others - peers - files).with_probes()),
            admin: Arc::new(ConnectionSlots::new(others - others / 4)),
            metrics: Arc::new(ConnectionSlots::new(others / 4)),
            peers: Arc::new(ConnectionSlots::new(peers)),
        })
    }
}

/// A pool of connection slots for one kind of port.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    pub most: usize,
    /// The number of further connections, which cannot be identified.
    extra: usize,
    free: Arc<Semaphore>,
    refused: AtomicU64,
    last_logged: Mutex<Option<Instant>>,
}

/// A connection slot, held while the connection is open.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    _descriptor: OwnedSemaphorePermit,
    memory: Reservation,
}

impl ConnectionSlot {
    pub(crate) fn account(&self) -> &Arc<ClientAccount> {
        self.memory.account()
    }

    pub(crate) fn end_handshake(&self) {
        self.memory.release(self.memory.bytes() - CONNECTION_BYTES);
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.account().close();
    }
}

impl ConnectionSlots {
    pub(crate) fn new(most: usize) -> ConnectionSlots {
        ConnectionSlots {
            most,
            extra: 0,
            free: Arc::new(Semaphore::new(most)),
            refused: AtomicU64::new(0),
            last_logged: Mutex::default(),
        }
    }

    pub(crate) fn with_probes(self) -> ConnectionSlots {
        self.free.add_permits(PROBE_CONNECTIONS);
        ConnectionSlots { extra: PROBE_CONNECTIONS, ..self }
    }

    /// Admits a new connection as anonymous, if necessary in place of other anonymous connections. Returns `None` if
    /// identified connections have all slots.
    pub(crate) async fn admit(
        &self,
        budgets: &Arc<ClientBudgets>,
        address: Option<IpAddr>,
        has_handshake: bool,
    ) -> Option<ConnectionSlot> {
        let (port, (_, evictions)) = (budgets.port.name(), budgets.anonymous_usage());
        let mut descriptor = self.take();
        if descriptor.is_none() && budgets.evict_anonymous() {
            let freed = tokio::time::timeout(EVICTION_TIMEOUT, self.free.clone().acquire_owned()).await;
            descriptor = freed.ok().and_then(Result::ok);
        }
        let Some(descriptor) = descriptor else {
            self.refuse(port);
            return None;
        };
        let memory = ClientAccount::anonymous(budgets.clone(), address, self.most).open(BudgetKind::Connections);
        memory.force(CONNECTION_BYTES + if has_handshake { HANDSHAKE_BYTES } else { 0 });
        let slot = ConnectionSlot { _descriptor: descriptor, memory };
        if budgets.anonymous_usage().1 > evictions {
            self.warn(&format!(
                "the {port} port is closing connections without a login to make room for new ones: find the clients \
                 that hold them, or restrict who can connect"
            ));
            tokio::time::sleep(if has_handshake { HANDSHAKE_EVICTION_PAUSE } else { EVICTION_PAUSE }).await;
        }
        Some(slot)
    }

    /// Takes a descriptor, or returns `None` if the limit is reached.
    pub(super) fn take(&self) -> Option<OwnedSemaphorePermit> {
        self.free.clone().try_acquire_owned().ok()
    }

    pub(crate) fn taken(&self) -> usize {
        self.most + self.extra - self.free.available_permits()
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Counts and logs a connection that is closed because the limit is reached.
    pub(crate) fn refuse(&self, whose: &str) {
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        let open = self.taken();
        self.warn(&format!(
            "connections of {whose} are refused ({refused} so far): {open} are open, and more would leave too few \
             file descriptors or too little memory; find the clients that hold them, or raise the limit on open files \
             (ulimit -n, LimitNOFILE=) or on memory"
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
            let slots = [all.clients.most, all.admin.most + all.metrics.most, all.peers.most];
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
