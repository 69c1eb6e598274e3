//! Decides whether there is space for a command.

use bytes::Bytes;
use quorate_raft::types::{Payload, Time, Token};
use quorate_state::Command;

use super::growth;
use crate::member::Member;
use crate::proposal::decode_proposal;

/// From this many changes in one revision on, its tombstones alone may keep a member full.
const TOMBSTONES_MIN: usize = 256;
/// The largest put that a full store accepts in order to advance its revision.
const SMALL_PUT_BYTES: u64 = 4096;
/// Limits such puts if they fail, because each still takes space in the log.
const EXEMPTION_EVERY_US: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SpaceVerdict {
    Fits,
    /// Retry the command, because a committed compaction is not applied here yet.
    AwaitCompaction,
    NoSpace,
}

impl Member {
    /// Decides whether there is space to propose or forward a command. This precedes the log, so a rejected command
    /// never takes effect. On the leader, a command that fits is counted against the quota.
    pub(crate) fn claim_space(&mut self, now: Time, token: Token, payload: &Bytes) -> SpaceVerdict {
        let Some(growth) = growth(&self.state, payload) else { return SpaceVerdict::Fits };
        if !self.space.quota.fits(growth) && self.has_unapplied_compaction() {
            return SpaceVerdict::AwaitCompaction;
        }
        let is_leader = self.node().is_leader();
        let is_short = is_leader && (self.space.limits.is_disk_short || self.space.full.is_any_low(&self.config));
        let is_refused = is_short || self.space.own.is_memory_low || !self.space.quota.admits(growth);
        if is_refused {
            if now < self.space.exemption_due || !self.releases_tombstones(payload, growth) {
                return SpaceVerdict::NoSpace;
            }
            self.space.exemption_due = now.after(EXEMPTION_EVERY_US);
        }
        if is_leader {
            self.space.quota.count(token, growth);
        }
        SpaceVerdict::Fits
    }

    /// Another member may already have acknowledged such a compaction, and its client then expects the space.
    fn has_unapplied_compaction(&mut self) -> bool {
        let (applied, commit) = (self.overview.applied_index(), self.node().commit());
        let searched = std::mem::replace(&mut self.space.searched_index, commit);
        let is_compaction = |index: &u64| match self.node().entry_at(*index).map(|entry| &entry.payload) {
            Some(Payload::Data(data)) => matches!(inner_command(data), Some(Command::Compact { .. })),
            _ => false,
        };
        let found = (searched.max(applied) + 1..=commit).rfind(is_compaction);
        self.space.compaction_index = found.unwrap_or(self.space.compaction_index);
        self.space.compaction_index > applied
    }

    /// Whether a full store must accept this command. A compaction keeps the tombstones of its own revision, so only a
    /// further write lets the next compaction discard them, and there may be no key left to delete.
    fn releases_tombstones(&self, payload: &Bytes, growth: u64) -> bool {
        let is_compacted = self.overview.compact_revision() == self.overview.revision();
        if !is_compacted || growth > SMALL_PUT_BYTES || self.space.quota.is_growing() {
            return false;
        }
        let view = self.state.view();
        !view.compaction_pending()
            && view.change_count() >= TOMBSTONES_MIN
            && matches!(inner_command(payload), Some(Command::Put(_) | Command::Txn(_)))
    }
}

/// Decodes a command, and removes the wrapper that names its user.
fn inner_command(payload: &Bytes) -> Option<Command> {
    match decode_proposal(payload.clone())?.command {
        Command::As { command, .. } => Some(*command),
        command => Some(command),
    }
}
