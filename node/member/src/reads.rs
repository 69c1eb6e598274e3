//! Reads on their way: from which state each may be answered, and when this member has it.
//!
//! Every question about the newest index that a leader has answered also tells how old this member's own knowledge is: everything that
//! was acknowledged before the question was **asked** lies at or below the index it brought. (Counted from the answer, it would be
//! younger than it is by the time both were on their way.) Reads that accept some age are answered from that as long as it lasts.

use std::collections::BTreeSet;

use quorate_raft::io::{self as core, ReadMode};
use quorate_raft::types::{Index, Time, Token};

use crate::consistency::ReadLevel;
use crate::io::{CallError, MemberEffect};
use crate::member::Member;
use crate::requests::Request;

/// Reads that wait for entries at one time: a session token may name any index.
const AHEAD_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct Reads {
    confirmed: Option<Confirmed>,
    /// Those that wait until an entry is applied here.
    ahead: BTreeSet<(Index, Token)>,
}

/// Everything that was acknowledged before `asked` lies at or below `index`.
#[derive(Clone, Copy, Debug)]
struct Confirmed {
    asked: Time,
    index: Index,
}

impl Member {
    pub(crate) fn on_read(&mut self, now: Time, token: Token, level: ReadLevel, out: &mut Vec<MemberEffect>) {
        match level {
            ReadLevel::Latest(mode) => self.ask_for_index(now, token, mode, out),
            ReadLevel::From { from } => self.await_entry(now, token, from, out),
            ReadLevel::Within { age_us, from } => {
                match self.reads.confirmed.filter(|known| now.since(known.asked) <= age_us) {
                    Some(known) => self.await_entry(now, token, known.index.max(from), out),
                    // Whoever asks while a question is under way shares the next one: the core sends one for all of them.
                    None => self.ask_for_index(now, token, ReadMode::Index, out),
                }
            }
        }
    }

    fn ask_for_index(&mut self, now: Time, token: Token, mode: ReadMode, out: &mut Vec<MemberEffect>) {
        self.requests.insert(token, Request::Read { since: now, is_waiting: false });
        self.step_core(now, core::Input::Read { token, mode }, out);
    }

    pub(crate) fn on_read_index(&mut self, token: Token, index: Index, out: &mut Vec<MemberEffect>) {
        let Some(Request::Read { since: asked, .. }) = self.requests.remove(&token) else { return };
        if self.reads.confirmed.is_none_or(|known| known.asked < asked) {
            self.reads.confirmed = Some(Confirmed { asked, index });
        }
        out.push(MemberEffect::ReadAt { token, index });
    }

    fn await_entry(&mut self, now: Time, token: Token, index: Index, out: &mut Vec<MemberEffect>) {
        if self.overview.applied_index() >= index {
            return out.push(MemberEffect::ReadAt { token, index: index.min(self.overview.applied_index()) });
        }
        if self.reads.ahead.len() >= AHEAD_MAX {
            return out.push(MemberEffect::Fail { token, error: CallError::TooManyRequests });
        }
        self.reads.ahead.insert((index, token));
        self.requests.insert(token, Request::ReadFrom { since: now, index });
    }

    /// More is applied here.
    pub(crate) fn answer_those_ahead(&mut self, out: &mut Vec<MemberEffect>) {
        let applied = self.overview.applied_index();
        while let Some((index, token)) = self.reads.ahead.first().copied().filter(|(index, _)| *index <= applied) {
            self.reads.ahead.pop_first();
            self.requests.remove(&token);
            out.push(MemberEffect::ReadAt { token, index });
        }
    }

    /// Its caller does not wait any more.
    pub(crate) fn forget_read_ahead(&mut self, index: Index, token: Token) {
        self.reads.ahead.remove(&(index, token));
    }
}
