//! Pauses a follower that has no space for the leader's entries.
//!
//! The follower ignores them, as if they were lost, before they reach its log. It therefore keeps enough space to vote
//! and to receive a small snapshot. The leader repeats the entries, so the pause ends by itself. The append still
//! counts as contact with the leader.

use quorate_raft::types::{Entry, Index, Payload, Time};
use quorate_raft::wire::Msg;

use super::{Space, growth};
use crate::io::MemberEffect;
use crate::member::Member;

/// After this long, a paused member fails its requests and is not ready. A pause is shorter if it lasts only until the
/// leader has learned that it needs this member.
const LONG_PAUSE_US: u64 = 1_000_000;
/// Covers the padding of a batch, and the start of a new segment.
const BATCH_OVERHEAD_BYTES: usize = 12 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FollowerPause {
    since: Time,
    /// Whether the entries did not fit although no majority had space.
    pub is_needed: bool,
}

impl Space {
    pub(crate) fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    pub(crate) fn is_paused_for_long(&self, now: Time) -> bool {
        self.pause.is_some_and(|pause| now.since(pause.since) >= LONG_PAUSE_US)
    }
}

impl Member {
    /// Returns the message that the core receives. An append that does not fit still proves that the leader is alive,
    /// so it becomes a message that commits nothing and has no response.
    pub(crate) fn storable_part(&mut self, now: Time, msg: Msg, out: &mut Vec<MemberEffect>) -> Msg {
        if self.has_space_for(now, &msg, out) { msg } else { Msg::Commit { term: msg.term(), commit: 0 } }
    }

    fn has_space_for(&mut self, now: Time, msg: &Msg, out: &mut Vec<MemberEffect>) -> bool {
        let (Msg::Append { term, prev, entries, commit }, node) = (msg, self.node()) else { return true };
        let is_new = |entry: &Entry| {
            entry.index > node.commit() && node.entry_at(entry.index).is_none_or(|own| own.term != entry.term)
        };
        // The core stores nothing in these cases, and its response shows the leader whether a snapshot is needed.
        if *term < node.term() || prev.index > node.last_index() || !entries.last().is_some_and(is_new) {
            return true;
        }
        let (own, is_needed) = (&self.space.own, self.space.reports.of_leader().is_short());
        let bytes =
            node.unflushed_bytes() + entries.iter().map(Entry::size_bytes).sum::<usize>() + BATCH_OVERHEAD_BYTES;
        let is_missed = || {
            let adds_data =
                |entry: &Entry| matches!(&entry.payload, Payload::Data(data) if growth(&self.state, data).is_some());
            entries.iter().any(|entry| entry.index <= *commit && adds_data(entry))
        };
        let is_backed_up = (self.is_outgrown() || own.is_log_blocked) && !is_needed;
        let fits = !is_backed_up && own.volume.admits_entries(bytes as u64, is_needed, is_missed);
        let since = self.space.pause.map_or(now, |pause| pause.since);
        self.set_pause(now, (!fits).then_some(FollowerPause { since, is_needed }), out);
        fits
    }

    /// Within its own quota, the data is not why memory is low, and a pause would only cost a copy of it.
    fn is_outgrown(&self) -> bool {
        self.space.own.is_memory_low && self.overview.charged_bytes() > self.space.own.quota_bytes
    }

    /// Whether this member lacks the committed entry at `index`, and is short of space. It then counts as paused until
    /// it stores something, because a member that needs a snapshot gets no entries that it could decline.
    pub(crate) fn pauses_before(&mut self, now: Time, index: Index, out: &mut Vec<MemberEffect>) -> bool {
        let is_missing = index > self.node().last_index();
        if is_missing && !self.space.is_paused() && (self.space.own.is_disk_low() || self.is_outgrown()) {
            self.set_pause(now, Some(FollowerPause { since: now, is_needed: false }), out);
        }
        is_missing && self.space.is_paused()
    }

    pub(crate) fn set_pause(&mut self, now: Time, pause: Option<FollowerPause>, out: &mut Vec<MemberEffect>) {
        if std::mem::replace(&mut self.space.pause, pause) != pause {
            self.update_limits(now, out);
        }
    }
}
