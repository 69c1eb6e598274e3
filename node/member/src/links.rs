//! What a member does if its heartbeats and votes reach a peer, but its entries and forwarded writes do not.
//!
//! The member ignores that peer's responses to heartbeats and requests for votes, as if they were lost. A leader whose
//! entries reach no majority therefore loses its quorum and steps down, and it cannot be elected again until they do.
//! Only the transport decides that a link is blocked, by the bytes that arrive, so a slow disk causes no election.

use std::collections::BTreeSet;

use quorate_raft::types::{MemberId, Time};
use quorate_raft::wire::Msg;

use crate::io::{MemberEffect, PeerMessage};
use crate::member::Member;

/// How long a leader's [`PeerMessage::EntriesBlocked`] holds. It is repeated with every `MemberInput::BlockedLinks`.
const REPORT_VALID_US: u64 = 2_000_000;

#[derive(Debug, Default)]
pub(crate) struct LinkBlocks {
    blocked: BTreeSet<MemberId>,
    /// The last leader that could not send its entries to this member, and when it said so.
    pub reported_by: Option<(MemberId, Time)>,
}

impl LinkBlocks {
    pub(crate) fn ignores(&self, from: MemberId, msg: &Msg) -> bool {
        matches!(msg, Msg::HeartbeatReply { .. } | Msg::PreVoteReply { .. } | Msg::VoteReply { .. })
            && self.blocked.contains(&from)
    }
}

impl Member {
    pub(crate) fn on_blocked_links(&mut self, blocked: BTreeSet<MemberId>, out: &mut Vec<MemberEffect>) {
        if self.node().is_leader() {
            out.extend(
                blocked.iter().map(|&to| MemberEffect::SendPeerMessage { to, message: PeerMessage::EntriesBlocked }),
            );
        }
        self.links.blocked = blocked;
    }

    /// Returns why this member cannot serve clients although it hears from a leader.
    pub fn why_cut_off(&self, now: Time) -> Option<&'static str> {
        let leader = self.node().leader()?;
        if self.space.is_paused_for_long(now) {
            return Some("it has no space for the leader's entries");
        }
        if self.links.reported_by.is_some_and(|(by, at)| by == leader && now.since(at) < REPORT_VALID_US) {
            return Some("the leader's entries do not reach it");
        }
        self.links.blocked.contains(&leader).then_some("it cannot forward writes to the leader")
    }
}
