//! Lets tasks wait for changes of the leader, as this member sees them.

use std::time::Duration;

use quorate_raft::types::{MemberId, Term, Time};
use tokio::sync::watch;

use crate::system::clock;

/// The current leader and its term, if there is a leader, and the time of the last change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KnownLeader {
    pub leader: Option<(MemberId, Term)>,
    pub since: Time,
}

impl KnownLeader {
    /// How much of `grace` remains, or `None` if there is a leader.
    fn grace_left(self, grace: Duration) -> Option<Duration> {
        self.leader.is_none().then(|| grace.saturating_sub(Duration::from_micros(clock::now().since(self.since))))
    }
}

#[derive(Debug)]
pub(crate) struct LeaderWatch {
    known: watch::Sender<KnownLeader>,
    /// Like `known`, but without a leader with which this member cannot exchange entries or writes.
    usable: watch::Sender<KnownLeader>,
}

impl LeaderWatch {
    pub(crate) fn without_leader(since: Time) -> LeaderWatch {
        let [known, usable] = [(); 2].map(|()| watch::Sender::new(KnownLeader { leader: None, since }));
        LeaderWatch { known, usable }
    }

    pub(crate) fn update(&self, now: Time, leader: Option<(MemberId, Term)>, is_cut_off: bool) {
        for (sender, leader) in [(&self.known, leader), (&self.usable, leader.filter(|_| !is_cut_off))] {
            sender.send_if_modified(|known| {
                let is_changed = known.leader != leader;
                if is_changed {
                    *known = KnownLeader { leader, since: now };
                }
                is_changed
            });
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<KnownLeader> {
        self.known.subscribe()
    }

    pub(crate) fn is_lost_for(&self, grace: Duration) -> bool {
        self.usable.borrow().grace_left(grace) == Some(Duration::ZERO)
    }

    /// Returns once this member has continuously had no usable leader for the duration `grace`.
    pub(crate) async fn lost_for(&self, grace: Duration) {
        let mut changes = self.usable.subscribe();
        loop {
            let left = changes.borrow_and_update().grace_left(grace);
            match left {
                // Box the timer to keep this function's future small. Almost every call finds a leader and needs no
                // timer.
                Some(left) if Box::pin(tokio::time::timeout(left, changes.changed())).await.is_err() => return,
                Some(_) => {}
                None => drop(changes.changed().await),
            }
        }
    }
}
