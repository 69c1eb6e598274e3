//! Records how long the leader waits for each participant, for the slow-request log and for spans.

use std::collections::BTreeMap;
use std::sync::Mutex;

use prost::Message;
use quorate_commit::coordinator::Question;
use quorate_process::locked;
use quorate_raft::types::Time;

/// The number of recent transactions whose calls are kept.
const TRANSACTIONS_MAX: usize = 4_096;

/// The calls of one transaction. The leader sends this message to the member that serves the client.
#[derive(Clone, Message)]
pub(crate) struct ParticipantCalls {
    #[prost(message, repeated, tag = "1")]
    pub calls: Vec<ParticipantCall>,
}

/// The requests of one phase to one participant, from the first attempt to the last response.
#[derive(Clone, Message)]
pub(crate) struct ParticipantCall {
    #[prost(string, tag = "1")]
    pub participant: String,
    #[prost(string, tag = "2")]
    pub phase: String,
    /// How long ago the first attempt began. This is not a time, because the members' clocks differ.
    #[prost(uint64, tag = "3")]
    pub age_us: u64,
    #[prost(uint64, tag = "4")]
    pub duration_us: u64,
}

#[derive(Debug)]
struct TimedCall {
    participant: String,
    question: Question,
    began: Time,
    /// `None` until the participant has given its final response.
    ended: Option<Time>,
}

impl TimedCall {
    fn is(&self, participant: &str, question: Question) -> bool {
        self.participant == participant && self.question == question
    }
}

/// The calls of the transactions that this member has driven recently, by the number of the transaction.
#[derive(Debug, Default)]
pub(crate) struct CallTimes(Mutex<BTreeMap<u64, Vec<TimedCall>>>);

fn phase_name(question: Question) -> &'static str {
    match question {
        Question::Prepare => "prepare",
        Question::Accept => "precommit",
        Question::Commit => "commit",
        Question::Abort => "abort",
    }
}

impl CallTimes {
    /// Starts an empty list of calls for a transaction, and drops the oldest list if there are too many.
    pub(super) fn begin_transaction(&self, number: u64) {
        let mut transactions = locked(&self.0);
        if transactions.len() >= TRANSACTIONS_MAX {
            transactions.pop_first();
        }
        transactions.insert(number, Vec::new());
    }

    fn change(&self, number: u64, change: impl FnOnce(&mut Vec<TimedCall>)) {
        locked(&self.0).get_mut(&number).map(change);
    }

    /// Records the start of a call, unless the request repeats an earlier one.
    pub(super) fn begin_call(&self, number: u64, participant: &str, question: Question, now: Time) {
        self.change(number, |calls| {
            if !calls.iter().any(|call| call.is(participant, question)) {
                calls.push(TimedCall { participant: participant.to_owned(), question, began: now, ended: None });
            }
        });
    }

    pub(super) fn end_call(&self, number: u64, participant: &str, question: Question, now: Time) {
        self.change(number, |calls| {
            calls.iter_mut().filter(|call| call.is(participant, question)).for_each(|call| call.ended = Some(now));
        });
    }

    /// Removes a call, so that the next request begins a new one.
    pub(super) fn discard_call(&self, number: u64, participant: &str, question: Question) {
        self.change(number, |calls| calls.retain(|call| !call.is(participant, question)));
    }

    /// Returns the calls of a transaction. A call without a final response lasts until `now`.
    pub(crate) fn calls_of(&self, number: u64, now: Time) -> ParticipantCalls {
        let to_message = |call: &TimedCall| ParticipantCall {
            participant: call.participant.clone(),
            phase: phase_name(call.question).to_owned(),
            age_us: now.since(call.began),
            duration_us: call.ended.unwrap_or(now).since(call.began),
        };
        ParticipantCalls { calls: locked(&self.0).get(&number).into_iter().flatten().map(to_message).collect() }
    }
}
