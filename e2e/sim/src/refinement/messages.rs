//! Translates the messages of the core into those of the specification.

use quorate_member::trace::CoreStep;
use quorate_raft::io::Input;
use quorate_raft::types::{Index, MemberId, Term};
use quorate_raft::wire::Msg;
use quorate_spec::{Id, SpecAction};

use super::{Clocks, Refined, Refinement, ensure, has_entry, number};

impl Refinement {
    /// Takes the action that a message implies.
    pub(super) fn send(&mut self, id: Id, step: &CoreStep, (to, msg): (MemberId, &Msg), clocks: Clocks) -> Refined {
        match *msg {
            Msg::AppendReply { .. } => self.match_log(id, step),
            Msg::Heartbeat { term, round, .. } => {
                // One round is sent to several members.
                let is_repeated = self.spec.sent.leaders.get(&term).is_some_and(|sent| sent.next_round == round + 1);
                if is_repeated { Ok(()) } else { self.act(id, SpecAction::Heartbeat(round)) }
            }
            Msg::HeartbeatReply { round, promise_us, .. } if round > 0 => {
                let Input::Msg { msg: Msg::Heartbeat { term, .. }, .. } = step.input else {
                    return Err("it answers a heartbeat that it has not received".into());
                };
                if promise_us > 0 {
                    let until = self.promised_until.entry((term, id)).or_default();
                    *until = step.now.after(promise_us).max(*until);
                }
                self.act(id, SpecAction::AnswerHeartbeat { term, round, promises: promise_us > 0 })
            }
            Msg::TimeoutNow { .. } => self.act(id, SpecAction::Transfer),
            Msg::ReadIndex { ctx, .. } => {
                self.read_requests.insert((id, ctx), (id, self.spec.member(id).reads_begun));
                self.act(id, SpecAction::RequestReadIndex)
            }
            Msg::ReadIndexReply { ctx, index: Some(index), .. } => {
                let read = self.read_requests.get(&(number(to), ctx)).ok_or("it answers a read that was not sent")?;
                self.confirm_read(id, *read, index, clocks)
            }
            _ => Ok(()),
        }
    }

    /// Checks that the specification has sent a message by the time at which the message leaves the member.
    pub(super) fn check_sent(&self, id: Id, to: MemberId, msg: &Msg) -> Refined {
        let (sent, receiver) = (&self.spec.sent, number(to));
        let led = |term: Term| sent.leaders.get(&term).filter(|led| led.leader == id);
        let has_acked = |by: Id, term: Term, index: Index| index <= sent.acks.get(&(term, by)).copied().unwrap_or(0);
        let is_sent = match *msg {
            Msg::Vote { term, last, forced } => {
                let may_force = sent.leaders.get(&(term - 1)).is_some_and(|previous| previous.has_transferred);
                sent.vote_requests.get(&(term, id)) >= Some(&(last.term, last.index)) && (may_force || !forced)
            }
            Msg::VoteReply { term, granted: true } => sent.votes.contains(&(term, receiver, id)),
            Msg::Append { term, prev, ref entries, commit } => led(term).is_some_and(|led| {
                let has_entries = entries.iter().all(|entry| has_entry(&led.log, entry));
                led.log.term_at(prev.index) == Some(prev.term) && has_entries && commit <= led.commit
            }),
            Msg::Heartbeat { term, commit, .. } | Msg::Commit { term, commit } => {
                led(term).is_some_and(|led| commit <= led.commit)
            }
            Msg::AppendReply { term, matched } => has_acked(id, term, matched),
            Msg::HeartbeatReply { term, durable, last_index, .. } => {
                has_acked(id, term, durable) && last_index == self.spec.member(id).memory().log.last_index()
            }
            Msg::YouAreRemoved { .. } => self.spec.may_report_removal(id, receiver),
            Msg::YourLogReverted { term, held } => {
                let has_lost = self.reverted.contains(&receiver) && has_acked(receiver, term, held);
                self.spec.may_demand(receiver, held) || has_lost
            }
            // `send` has validated these.
            Msg::TimeoutNow { .. } | Msg::ReadIndex { .. } | Msg::ReadIndexReply { .. } => true,
            // These only pass on a term, or prompt an action that the specification allows without them.
            Msg::PreVote { .. }
            | Msg::PreVoteReply { .. }
            | Msg::VoteReply { granted: false, .. }
            | Msg::AppendReject { .. }
            | Msg::SnapshotReply { .. } => true,
        };
        ensure(is_sent, || format!("it may not send {msg:?} to {to} yet"))
    }
}
