//! Simulated watchers. Each follows a key range through crashes, reconnects and compactions, and records the events it
//! receives.
//!
//! As in the node's watch hub, a watcher that keeps up receives live events, and a lagging watcher reads past events
//! from the store. No event may be delivered twice. The recorded events are checked at the end of the run (I4).

use quorate_checker::history::{Batch, in_range};
use quorate_checker::{KeyChange, history::WatchLog};
use quorate_raft::types::MemberId;

use crate::machine::AppliedCommand;
use crate::oracle::SimViolation;
use crate::rng::Rng;
use crate::world::{World, WorldEvent};

/// Interval between a watcher's polls.
const CHECK_INTERVAL_US: (u64, u64) = (20_000, 400_000);
/// On average, one event in this many finds the watcher's queue full.
const BEHIND_EVERY: u64 = 24;

#[derive(Debug)]
pub(crate) struct SimWatcher {
    rng: Rng,
    log: WatchLog,
    /// The event logs of watches that were canceled by a compaction.
    ended: Vec<WatchLog>,
    /// The member that the watcher is connected to, and that member's start count.
    at: Option<(MemberId, u64)>,
    /// Whether the watcher receives live events instead of reading history.
    is_live: bool,
    /// The first revision that the watcher has not received yet, or 0 before the watch starts.
    next: i64,
}

impl SimWatcher {
    fn new(id: u64, mut rng: Rng) -> SimWatcher {
        let (key, range_end) = match rng.below(3) {
            0 => (format!("k{}", rng.below(12)), String::new()),
            1 => ("k1".to_owned(), "k5".to_owned()),
            _ => ("k".to_owned(), "l".to_owned()),
        };
        let (no_put, no_delete) = (rng.chance(100), rng.chance(200));
        let log = WatchLog { id, key, range_end, no_put, no_delete, ..WatchLog::default() };
        SimWatcher { rng, log, ended: Vec::new(), at: None, is_live: false, next: 0 }
    }

    pub(crate) fn logs(&self) -> impl Iterator<Item = &WatchLog> {
        self.ended.iter().chain((self.next > 0).then_some(&self.log))
    }

    fn begin(&mut self, revision: i64) {
        self.next = revision;
        self.log.start_revision = revision;
    }

    fn wants(&self, change: &KeyChange) -> bool {
        let filtered = if change.kv.is_some() { self.log.no_put } else { self.log.no_delete };
        !filtered && in_range(&self.log.key, &self.log.range_end, &change.key)
    }

    /// Records the changes of one or more complete revisions.
    fn receive(&mut self, changes: impl IntoIterator<Item = KeyChange>, next: i64) {
        let events: Vec<KeyChange> = changes.into_iter().filter(|change| self.wants(change)).collect();
        if let Some(revision) = events.last().map(|event| event.revision) {
            self.log.batches.push(Batch { revision, events, fragment: false });
        }
        self.next = next;
    }

    /// Ends a watch whose next revision was compacted, and starts a new watch at the oldest available revision.
    fn compacted(&mut self, revision: i64) {
        let log = WatchLog { batches: Vec::new(), ..self.log.clone() };
        self.ended.push(std::mem::replace(&mut self.log, log));
        self.begin(revision);
    }
}

impl World {
    pub(crate) fn start_watchers(&mut self) {
        for at in 0..self.shape.watchers {
            let rng = self.rng.fork();
            self.watchers.push(SimWatcher::new(at as u64, rng));
            self.watcher_later(at);
        }
    }

    fn watcher_later(&mut self, at: usize) {
        let wait = self.watchers[at].rng.between(CHECK_INTERVAL_US.0, CHECK_INTERVAL_US.1);
        self.at(self.now + wait, WorldEvent::Watcher { watcher: at });
    }

    /// Reconnects a watcher if needed, delivers missed events, and occasionally sends a progress notification.
    pub(crate) fn poll_watcher(&mut self, at: usize) -> Result<(), SimViolation> {
        self.watcher_later(at);
        let mut watcher = std::mem::replace(&mut self.watchers[at], SimWatcher::new(0, Rng::new(0)));
        self.serve_watcher(&mut watcher);
        self.watchers[at] = watcher;
        Ok(())
    }

    fn serve_watcher(&mut self, watcher: &mut SimWatcher) {
        let is_connected = watcher.at.is_some_and(|(id, life)| self.alive(id, life).is_some());
        if !is_connected || watcher.rng.chance(20) {
            let up = self.up();
            let Some(id) = watcher.rng.pick(&up).copied() else { return };
            watcher.at = Some((id, self.members[&id].life));
            watcher.is_live = false;
        }
        let Some((id, life)) = watcher.at else { return };
        if self.members[&id].paused {
            return;
        }
        let Some(process) = self.alive(id, life) else { return };
        let machine = &process.machine;
        if watcher.next == 0 {
            watcher.begin(machine.revision() + 1);
        }
        if watcher.is_live {
            // Send a progress notification only if this member is at the watcher's last received revision. The member
            // can be behind if the watcher received later revisions from another member.
            let is_past_start = watcher.next == machine.revision() + 1;
            if is_past_start && watcher.rng.chance(300) {
                let revision = machine.revision();
                watcher.log.batches.push(Batch { revision, events: Vec::new(), fragment: false });
            }
            return;
        }
        let limit = usize::try_from(watcher.rng.between(1, 40)).expect("a small number fits");
        match machine.events(&watcher.log.key, &watcher.log.range_end, watcher.next, limit) {
            Ok((changes, next)) => {
                let revision = machine.revision();
                watcher.receive(changes, next.max(watcher.next));
                watcher.is_live = watcher.next > revision;
                self.count("watch histories read");
            }
            Err(compact_revision) => {
                watcher.compacted(compact_revision);
                self.count("watches compacted");
            }
        }
    }

    /// Delivers a newly applied revision to the member's live watchers.
    pub(crate) fn watch_events(&mut self, id: MemberId, life: u64, applied: &AppliedCommand) {
        if !self.watchers.iter().any(|watcher| watcher.is_live && watcher.at == Some((id, life))) {
            return;
        }
        let changes = applied.changes();
        let Some(revision) = changes.first().map(|change| change.revision) else { return };
        for watcher in &mut self.watchers {
            if watcher.at != Some((id, life)) || !watcher.is_live || watcher.next > revision {
                continue;
            }
            if watcher.rng.below(BEHIND_EVERY) == 0 {
                watcher.is_live = false;
                continue;
            }
            watcher.receive(changes.iter().cloned(), revision + 1);
        }
    }

    /// Makes a member's watchers read past events from the store, because installing a snapshot produces no live
    /// events.
    pub(crate) fn watchers_jump(&mut self, id: MemberId) {
        for watcher in self.watchers.iter_mut().filter(|watcher| watcher.at.is_some_and(|(at, _)| at == id)) {
            watcher.is_live = false;
        }
    }
}
