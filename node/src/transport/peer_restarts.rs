//! Notifies the tasks that connect to a peer when that peer has restarted. They then reconnect at once, instead of
//! waiting for the old address to respond or for their backoff to end.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use quorate_raft::types::MemberId;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

/// The number of buffered restart notifications. A connection task that misses notifications reconnects immediately.
const WAITING_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct PeerRestarts {
    /// For each member, the random number that identifies its latest process.
    boots: Mutex<BTreeMap<MemberId, u64>>,
    notifications: broadcast::Sender<MemberId>,
}

impl Default for PeerRestarts {
    fn default() -> PeerRestarts {
        PeerRestarts { boots: Mutex::default(), notifications: broadcast::Sender::new(WAITING_MAX) }
    }
}

impl PeerRestarts {
    /// Records a handshake. Only the first handshake from each process causes a notification, and returns true.
    pub(super) fn note(&self, member: MemberId, boot_nonce: u64) -> bool {
        let before = self.boots.lock().unwrap_or_else(PoisonError::into_inner).insert(member, boot_nonce);
        let is_new = before != Some(boot_nonce);
        if is_new {
            // Sending fails only if no dialer is subscribed.
            let _ = self.notifications.send(member);
        }
        is_new
    }

    pub(super) fn of(&self, member: MemberId) -> RestartWatch {
        RestartWatch { member, notifications: self.notifications.subscribe() }
    }
}

/// A subscription to one member's restarts.
#[derive(Debug)]
pub(super) struct RestartWatch {
    member: MemberId,
    notifications: broadcast::Receiver<MemberId>,
}

impl RestartWatch {
    /// Waits until a new process of the member connects. Cancel-safe.
    pub(super) async fn next(&mut self) {
        loop {
            match self.notifications.recv().await {
                Ok(member) if member == self.member => return,
                Ok(_) => {}
                Err(RecvError::Lagged(_)) => return,
                Err(RecvError::Closed) => std::future::pending().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_peer_restart_notifies_only_the_dialers_of_that_peer_and_only_once() {
        let (one, two) = (MemberId(1), MemberId(2));
        let peer_restarts = PeerRestarts::default();
        let mut restarts = peer_restarts.of(one);
        let mut is_notified = || restarts.next().now_or_never().is_some();
        assert!(!is_notified());
        peer_restarts.note(one, 7);
        assert!(is_notified() && !is_notified());
        peer_restarts.note(one, 7);
        peer_restarts.note(two, 8);
        assert!(!is_notified(), "neither the same process nor another member causes a notification");
        peer_restarts.note(one, 9);
        assert!(is_notified() && !is_notified());
    }

    #[test]
    fn a_subscriber_that_falls_behind_the_restart_notifications_is_woken_once() {
        let peer_restarts = PeerRestarts::default();
        let mut restarts = peer_restarts.of(MemberId(1));
        (0..=WAITING_MAX as u64).for_each(|nonce| _ = peer_restarts.note(MemberId(2), nonce));
        assert!(restarts.next().now_or_never().is_some());
        assert!(restarts.next().now_or_never().is_none());
    }
}
