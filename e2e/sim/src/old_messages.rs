//! Delivers old messages again at the moments when a member is most likely to mistake them for current ones. Random
//! replays rarely hit those moments.

use std::collections::BTreeMap;
use std::mem::discriminant;

use quorate_raft::types::{MemberId, Term};
use quorate_raft::wire::Msg;

use crate::net::Remembered;
use crate::world::World;

/// The messages of this many earlier terms are kept.
const TERMS_KEPT: Term = 8;

/// The last message of each kind, by term, sender and receiver.
#[derive(Debug, Default)]
pub(crate) struct OldMessages {
    /// Replays are faults, so a run without faults leaves this off.
    pub(crate) are_replayed: bool,
    kept: BTreeMap<(Term, MemberId, MemberId), Vec<Msg>>,
}

impl OldMessages {
    pub(crate) fn keep(&mut self, from: MemberId, to: MemberId, msg: &Msg) {
        let kept = self.kept.entry((msg.term(), from, to)).or_default();
        kept.retain(|old| discriminant(old) != discriminant(msg));
        kept.push(msg.clone());
        while let Some(oldest) = self.kept.first_entry().filter(|oldest| oldest.key().0 + TERMS_KEPT < msg.term()) {
            oldest.remove();
        }
    }
}

/// A moment at which old messages are dangerous for a member.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RiskyMoment {
    /// Votes of earlier terms must not count.
    Campaigns,
    /// Neither the responses of earlier terms nor new responses to this member's earlier requests may count.
    Elected,
    /// The messages of earlier leaders must not restore or commit what the member has dropped or forgotten.
    LosesEntries,
    /// A later term has a leader, so the responses that this leader's term has produced must not confirm the read.
    ReadsWhileDeposed,
    /// The response to an earlier request must not serve the new read.
    RequestsReadIndex,
}

impl RiskyMoment {
    /// The name of the fault class, and how many of a thousand such moments are used.
    fn class(self) -> (&'static str, u64) {
        match self {
            RiskyMoment::Campaigns => ("replay to a candidate", 500),
            RiskyMoment::Elected => ("replay around a new leader", 500),
            RiskyMoment::LosesEntries => ("replay after a truncation or restart", 500),
            RiskyMoment::ReadsWhileDeposed => ("replay to a deposed leader", 500),
            RiskyMoment::RequestsReadIndex => ("replay of a read index", 20),
        }
    }

    /// Whether a message is dangerous for member `id`, which is in `term`.
    fn is_aimed_at(self, id: MemberId, term: Term, (from, to, msg): (MemberId, MemberId, &Msg)) -> bool {
        match self {
            RiskyMoment::Campaigns => to == id && msg.term() < term && matches!(msg, Msg::VoteReply { .. }),
            RiskyMoment::Elected => (from == id || to == id) && msg.term() < term,
            RiskyMoment::LosesEntries => {
                to == id && matches!(msg, Msg::Append { .. } | Msg::Heartbeat { .. } | Msg::Commit { .. })
            }
            RiskyMoment::ReadsWhileDeposed => to == id && msg.term() == term,
            RiskyMoment::RequestsReadIndex => to == id && matches!(msg, Msg::ReadIndexReply { .. }),
        }
    }
}

impl World {
    /// Sometimes delivers the old messages that are dangerous for `id` now, even across cut links.
    pub(crate) fn replay_at(&mut self, id: MemberId, moment: RiskyMoment) {
        let (class, per_mille) = moment.class();
        let Some(term) = self.process(id).map(|process| process.member.node().term()) else { return };
        if !self.old_messages.are_replayed || !self.rng.chance(per_mille) {
            return;
        }
        let kept =
            self.old_messages.kept.iter().flat_map(|((_, from, to), all)| all.iter().map(|msg| (*from, *to, msg)));
        let aimed = kept.filter(|message| moment.is_aimed_at(id, term, *message));
        let aimed: Vec<Remembered> = aimed.map(|(from, to, msg)| Remembered { from, to, msg: msg.clone() }).collect();
        for old in aimed {
            // A new message takes at least 100 µs, so the old one arrives before a response does.
            let delay = self.rng.between(1, 200);
            if self.deliver_again(old, delay) {
                self.count(class);
            }
        }
    }

    /// Sometimes returns the delay of a second copy of a snapshot, which arrives when its receiver has moved on.
    pub(crate) fn late_snapshot_delay(&mut self) -> Option<u64> {
        let is_replayed = self.old_messages.are_replayed && self.rng.chance(250);
        let delay = is_replayed.then(|| self.rng.between(10_000, 200_000))?;
        self.count("replay of a snapshot");
        Some(delay)
    }

    /// Whether `id` considers itself the leader although a later term has one.
    pub(crate) fn is_deposed(&self, id: MemberId) -> bool {
        let process = self.members.get(&id).and_then(|member| member.process.as_ref());
        process.is_some_and(|process| process.member.node().is_leader()) && self.leader() != Some(id)
    }
}
