//! Explains where a write has waited.

use std::time::Duration;

use quorate_raft::types::{Index, MemberId, Time};

use super::Requester;
use crate::engine::handle::Handle;
use crate::engine::stages::WriteStages;
use crate::system::clock;

/// A write that takes less than this is examined only if it is traced.
const EXAMINED_AFTER: Duration = Duration::from_millis(5);

/// The stages of the last log entry that a request proposed.
#[derive(Clone, Default, Debug)]
pub(crate) struct RequestStages {
    pub queue_us: u64,
    pub write: WriteStages,
    pub waited_for: String,
}

impl RequestStages {
    pub(crate) fn named(&self) -> [(&'static str, u64); 4] {
        let WriteStages { flush_us, replication_us, apply_us, .. } = self.write;
        [
            ("queue_ms", self.queue_us),
            ("flush_ms", flush_us),
            ("replication_ms", replication_us),
            ("apply_ms", apply_us),
        ]
    }
}

/// Names the members whose responses committed the entry at `index`, as far as this member knows them.
fn replicas(handle: &Handle, index: Index) -> String {
    let raft = &handle.status().raft;
    let name = |id: MemberId| {
        raft.newest_config.config.members.get(&id).map_or_else(|| id.to_string(), |one| one.name.clone())
    };
    match raft.leader.filter(|leader| *leader != raft.id) {
        Some(leader) => format!("the leader {}", name(leader)),
        None => {
            let voters = || raft.progress.iter().filter(|peer| raft.newest_config.config.voters.contains(&peer.id));
            // The status is published periodically, so it may not show the responses yet.
            let stored = voters().map(|peer| peer.matched).max().unwrap_or(0).min(index);
            let names: Vec<String> = voters().filter(|peer| peer.matched >= stored).map(|peer| name(peer.id)).collect();
            if names.is_empty() { "an election".to_owned() } else { format!("the responses of {}", names.join(", ")) }
        }
    }
}

impl Requester {
    /// Records the stages of the entry at `index`, which this request proposed at `proposed` and whose result has just
    /// arrived.
    pub(crate) fn note_stages(&self, handle: &Handle, index: Index, proposed: Time) {
        let Some(open) = &self.record else { return };
        let elapsed = open.began.elapsed();
        let is_slow = elapsed >= EXAMINED_AFTER && open.recorder.logs.is_slow_after(elapsed);
        if !is_slow && !open.is_traced() {
            return;
        }
        let now = clock::now();
        let write = handle.shared.stages.split(index, proposed, now);
        let queue_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX).saturating_sub(now.since(proposed));
        let longest = queue_us.max(write.flush_us).max(write.replication_us).max(write.apply_us);
        let is_throttled = !open.lock().throttled.is_zero();
        let waited_for = match &write.behind {
            _ if longest == write.flush_us => format!("the disk of {}", handle.identity().name),
            _ if longest == write.replication_us => replicas(handle, index),
            _ if longest == queue_us => if is_throttled { "a quota" } else { "admission" }.to_owned(),
            Some((revision, user)) if user.is_empty() => format!("the write at revision {revision}"),
            Some((revision, user)) => format!("the write of user {} at revision {revision}", user.escape_ascii()),
            None => "its own execution".to_owned(),
        };
        open.lock().stages = Some(Box::new(RequestStages { queue_us, write, waited_for }));
    }
}
