//! Shares the client connections of a member between users.
//!
//! A member accepts a connection before it knows the user, so the connection counts against a user from its first
//! authenticated call. Users cannot take the last sixteenth of the connections, which remains for root and for clients
//! that are logging in.
//!
//! When less than an eighth is free, the member also closes connections that make no authenticated
//! call within 5 s. The admin port has connections of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_state::quota::is_within_share;
use tokio::sync::{Notify, watch};

use super::connections::ConnectionSlots;
use super::memory::budget::ClientBudgets;

#[derive(Debug, thiserror::Error)]
#[error(
    "etcdserver: too many connections: user \"{}\" has {held} of this member's {capacity} client connections, which is its share: \
     close unused connections, or ask an administrator to raise the member's open file limit or memory",
    user.escape_ascii()
)]
pub(crate) struct ShareExceeded {
    user: Bytes,
    held: usize,
    capacity: usize,
}

fn reserved(capacity: usize) -> usize {
    capacity.div_ceil(16)
}

/// The number of connections of each user without the root role.
#[derive(Default, Debug)]
struct ConnectionCounts {
    by_user: BTreeMap<Bytes, usize>,
    total: usize,
}

impl ConnectionCounts {
    fn add(&mut self, user: &Bytes, capacity: usize) -> Result<(), ShareExceeded> {
        let held = self.by_user.get(user).copied().unwrap_or(0);
        let free = capacity.saturating_sub(reserved(capacity) + self.total);
        if !is_within_share(held as u64, free as u64) {
            return Err(ShareExceeded { user: user.clone(), held, capacity });
        }
        self.by_user.insert(user.clone(), held + 1);
        self.total += 1;
        Ok(())
    }

    fn remove(&mut self, user: &Bytes) {
        self.total -= 1;
        match self.by_user.get_mut(user) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(self.by_user.remove(user)),
        }
    }
}

/// The connections of all client ports.
#[derive(Debug)]
pub(crate) struct ConnectionShares {
    slots: Arc<ConnectionSlots>,
    budgets: Arc<ClientBudgets>,
    /// The memory for the buffers and protocol state of an idle connection.
    connection_bytes: usize,
    counts: Mutex<ConnectionCounts>,
    /// Signals that a new connection has found little more than the reserve free.
    scarcity: watch::Sender<()>,
}

impl ConnectionShares {
    pub(crate) fn new(slots: Arc<ConnectionSlots>, budgets: Arc<ClientBudgets>, connection_bytes: usize) -> Arc<Self> {
        Arc::new(ConnectionShares {
            slots,
            budgets,
            connection_bytes,
            counts: Mutex::default(),
            scarcity: watch::Sender::new(()),
        })
    }

    /// The number of connections for which the member has both file descriptors and memory.
    fn capacity(&self) -> usize {
        self.slots.most.min(self.budgets.budget_bytes() / self.connection_bytes)
    }

    pub(crate) fn is_half_free(&self) -> bool {
        2 * self.slots.taken() < self.capacity()
    }

    fn counts(&self) -> MutexGuard<'_, ConnectionCounts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a connection that has just been accepted.
    pub(crate) fn open(self: &Arc<Self>) -> Arc<ConnectionOwner> {
        let (scarcity, capacity) = (self.scarcity.subscribe(), self.capacity());
        if self.slots.taken() + 2 * reserved(capacity) > capacity {
            self.scarcity.send_replace(());
        }
        Arc::new(ConnectionOwner { shares: self.clone(), user: OnceLock::new(), refused: Notify::new(), scarcity })
    }
}

/// Records whose share one connection counts against, until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionOwner {
    shares: Arc<ConnectionShares>,
    /// Set by the first authenticated call. It holds `None` if that caller is exempt from shares.
    user: OnceLock<Option<Bytes>>,
    refused: Notify,
    scarcity: watch::Receiver<()>,
}

impl ConnectionOwner {
    /// Counts the connection against `user`, or against no user if the caller is exempt. Only the first successful call
    /// has an effect.
    pub(crate) fn identify(&self, user: Option<&Bytes>) -> Result<(), ShareExceeded> {
        if self.user.get().is_some() {
            return Ok(());
        }
        let mut counts = self.shares.counts();
        // Check again under the lock, because the first calls of a connection can be concurrent.
        if let Some(user) = user.filter(|_| self.user.get().is_none()) {
            counts.add(user, self.shares.capacity()).inspect_err(|exceeded| {
                self.shares.slots.warn(&exceeded.to_string());
                self.refused.notify_one();
            })?;
        }
        self.user.get_or_init(|| user.cloned());
        Ok(())
    }

    /// Completes when the connection must be closed, because its user has exceeded its share or because it has no user
    /// while connections are scarce. The second case frees the connections that a client reopens after a refusal and
    /// then leaves idle.
    pub(crate) async fn evicted(&self, login_within: Duration, requires_login: impl Fn() -> bool) {
        let is_anonymous = async {
            let mut scarcity = self.scarcity.clone();
            while scarcity.changed().await.is_ok() && self.user.get().is_none() {
                tokio::time::sleep(login_within).await;
                if self.user.get().is_none() && requires_login() {
                    return;
                }
            }
            std::future::pending().await
        };
        tokio::select! { () = self.refused.notified() => {}, () = is_anonymous => {} }
    }
}

impl Drop for ConnectionOwner {
    fn drop(&mut self) {
        if let Some(Some(user)) = self.user.get() {
            self.shares.counts().remove(user);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    fn shares(slots: usize, connection_bytes: usize) -> Arc<ConnectionShares> {
        ConnectionShares::new(Arc::new(ConnectionSlots::new(slots)), Arc::default(), connection_bytes)
    }

    fn fill(shares: &Arc<ConnectionShares>, user: String) -> Vec<Arc<ConnectionOwner>> {
        let user = Bytes::from(user);
        std::iter::repeat_with(|| shares.open()).take_while(|owner| owner.identify(Some(&user)).is_ok()).collect()
    }

    #[test]
    fn users_leave_connections_to_each_other_and_to_root_whether_files_or_memory_are_the_limit() {
        for shares in [shares(64, 1), shares(1_000, 512 << 10)] {
            let held: Vec<_> = (0..5).map(|user| fill(&shares, user.to_string())).collect();
            assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), [45, 12, 3, 0, 0]);
            assert!(shares.open().identify(None).is_ok());
            drop(held);
            assert_eq!(fill(&shares, "0".to_owned()).len(), 45);
        }
    }

    #[tokio::test]
    async fn only_a_connection_without_a_login_is_closed_and_only_when_connections_are_scarce() {
        let shares = shares(16, 1);
        let stays = async |owner: &ConnectionOwner, requires_login| {
            timeout(Duration::from_millis(20), owner.evicted(Duration::ZERO, || requires_login)).await.is_err()
        };
        let (anonymous, root) = (shares.open(), shares.open());
        root.identify(None).expect("root is exempt");
        assert!(stays(&anonymous, true).await);
        let _taken: Vec<_> = (0..15).map(|_| shares.slots.take()).collect();
        shares.open();
        timeout(Duration::from_secs(60), anonymous.evicted(Duration::ZERO, || true)).await.expect("it is evicted");
        assert!(stays(&anonymous, false).await && stays(&root, true).await);
    }
}
