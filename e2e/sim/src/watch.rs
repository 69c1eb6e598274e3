//! Per-member Raft invariants, checked against the member's output. These checks detect bugs that would only rarely
//! cause a client-visible failure.
//!
//! The checks use only what can be observed from outside the member: the delivered messages, their arrival times, and
//! the durable records. Times are on the member's own clock. The rules come from the module documentation of
//! `quorate_raft` and from Ongaro's thesis §3.6, §4.2, §6.2.

use std::collections::{BTreeMap, BTreeSet};

use quorate_member::{MemberInput, PeerMessage};
use quorate_raft::types::{Index, MemberId, Membership, Term, Time};
use quorate_raft::wire::Msg;
use quorate_raft::{Node, Settings};

use crate::oracle::{DurableRecords, SimViolation, hold};

/// The observations about one member process that the checks in this module need.
#[derive(Debug)]
pub struct Watch {
    id: MemberId,
    started: Time,
    election_us: u64,
    start_refusal_us: u64,
    /// Whether the member may vote as soon as its connection to the leader breaks.
    honours_hints: bool,
    /// When the last message from a current leader arrived.
    contact: Option<Time>,
    /// The latest term in which an append or snapshot showed that this member's log matches the leader's, and the
    /// highest matching index.
    matched: (Term, Index),
    /// If this member is the leader, its term and the time at which each member last responded in that term.
    heard: (Term, BTreeMap<MemberId, Time>),
    leading_since: Option<(Term, Time)>,
    /// The time of the last input, and the end of the last pause between two inputs. A leader does not count a pause as
    /// silence.
    stepped: Time,
    resumed: Time,
    pause_us: u64,
    /// Whether the current input is a vote request for a leadership transfer. The member may grant such a request even
    /// if it has a live leader.
    forced_vote: bool,
    is_change: bool,
    is_tick: bool,
    /// The last log term and index of the candidate that requests a vote.
    asked_with: (Term, Index),
    commit_before: Index,
    voters_before: [BTreeSet<MemberId>; 2],
    /// A peer that sent an append or heartbeat with a stale term. This member must reply to that peer with the current
    /// term.
    to_answer: Option<MemberId>,
    /// Whether the member was leader before the current input.
    has_led: bool,
    timeout_margin_us: u64,
    term_before: Term,
}

impl Watch {
    pub fn new(id: MemberId, cfg: &Settings, now: Time) -> Watch {
        Watch {
            id,
            started: now,
            election_us: cfg.election_us.0,
            start_refusal_us: cfg.start_refusal_us,
            honours_hints: cfg.hint_on_disconnect && cfg.leases.is_none(),
            contact: None,
            matched: (0, 0),
            heard: (0, BTreeMap::new()),
            leading_since: None,
            stepped: now,
            resumed: now,
            pause_us: 2 * cfg.heartbeat_us,
            forced_vote: false,
            is_change: false,
            is_tick: false,
            asked_with: (0, 0),
            commit_before: 0,
            voters_before: Default::default(),
            to_answer: None,
            has_led: false,
            timeout_margin_us: 0,
            term_before: 0,
        }
    }

    /// Records an input before the member processes it.
    ///
    /// `reading` is the current value of the member's clock, and `now` is the highest value that the clock has shown.
    /// After the clock jumps backward, the time that the Raft node uses lies between these two values.
    pub fn before(&mut self, reading: Time, now: Time, input: &MemberInput, node: &Node) {
        if reading.since(std::mem::replace(&mut self.stepped, reading)) > self.pause_us {
            self.resumed = now;
        }
        self.forced_vote = false;
        let is_forwarded =
            |input: &MemberInput| matches!(input, MemberInput::Peer { message: PeerMessage::Change { .. }, .. });
        self.is_change = matches!(input, MemberInput::Change { .. }) || is_forwarded(input);
        if self.is_change {
            let config = node.status().newest_config.config;
            self.voters_before = [config.voters.clone(), config.voters_outgoing.clone()];
        }
        self.is_tick = matches!(input, MemberInput::Tick) && node.deadline() <= reading;
        self.commit_before = match input {
            // These inputs come from the storage engine and not from a leader, so exempt them from the check on how far
            // the commit index advances.
            MemberInput::Persisted { .. } | MemberInput::Installed { .. } => Index::MAX,
            _ => node.commit(),
        };
        self.to_answer = match input {
            MemberInput::Msg { from, msg: Msg::Append { term, .. } | Msg::Heartbeat { term, .. } } => {
                (*term < node.term() && !node.status().has_failed).then_some(*from)
            }
            _ => None,
        };
        self.has_led = node.is_leader();
        self.timeout_margin_us = node.timeout_margin_us();
        self.term_before = node.term();
        match input {
            MemberInput::Msg { from, msg } => self.heard_message(reading, now, *from, msg, node),
            MemberInput::PeerGone { peer } if self.honours_hints && node.leader() == Some(*peer) => self.contact = None,
            _ => {}
        }
    }

    fn heard_message(&mut self, reading: Time, now: Time, from: MemberId, msg: &Msg, node: &Node) {
        match msg {
            Msg::Append { term, .. } | Msg::Heartbeat { term, .. } | Msg::Commit { term, .. }
                if *term >= node.term() =>
            {
                self.contact = Some(reading);
            }
            Msg::Vote { forced, last, .. } => {
                self.forced_vote = *forced;
                self.asked_with = (last.term, last.index);
            }
            Msg::PreVote { last, .. } => self.asked_with = (last.term, last.index),
            Msg::AppendReply { term, .. }
            | Msg::AppendReject { term, .. }
            | Msg::HeartbeatReply { term, .. }
            | Msg::VoteReply { term, .. }
            | Msg::SnapshotReply { term, .. }
            | Msg::ReadIndex { term, .. }
                if *term == node.term() =>
            {
                if self.heard.0 != *term {
                    self.heard = (*term, BTreeMap::new());
                }
                self.heard.1.insert(from, now);
            }
            _ => {}
        }
    }

    /// Checks a message at the time the member produces it, even if sending is delayed until a write is durable.
    pub fn emitted(&mut self, now: Time, to: MemberId, msg: &Msg, node: &Node) -> Result<(), SimViolation> {
        let id = self.id;
        if let Msg::AppendReject { term, .. } | Msg::HeartbeatReply { term, .. } = msg
            && *term == node.term()
        {
            self.to_answer.take_if(|asked| *asked == to);
        }
        match msg {
            Msg::VoteReply { granted: true, .. } | Msg::PreVoteReply { granted: true, .. } => {
                let status = node.status();
                let own = (status.last_term, status.last_index);
                hold!(
                    self.asked_with >= own,
                    "I5 {id} votes for {to}, whose log ends at {:?}, its own at {own:?}",
                    self.asked_with
                );
                if !self.forced_vote || matches!(msg, Msg::PreVoteReply { .. }) {
                    self.check_may_vote(now, to)?;
                }
            }
            Msg::PreVoteReply { granted: false, term } => {
                hold!(*term == node.term(), "I5 {id} refuses a pre-vote with term {term} and is in {}", node.term());
            }
            Msg::AppendReply { term, matched } | Msg::SnapshotReply { term, index: matched } => {
                let before = if self.matched.0 == *term { self.matched.1 } else { 0 };
                self.matched = (*term, before.max(*matched));
            }
            Msg::HeartbeatReply { term, durable, received, .. } => {
                let matched = if self.matched.0 == *term { self.matched.1 } else { 0 };
                hold!(
                    *durable <= matched && *received <= matched,
                    "I5 {id} reports received {received} and durable {durable} in term {term}, an append matched {matched}"
                );
            }
            Msg::Append { .. } | Msg::Heartbeat { .. } => {
                hold!(node.is_leader() || self.has_led, "I5 {id} sends {msg:?} and does not lead");
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that a member does not vote shortly after it has heard from a leader or shortly after it has started.
    fn check_may_vote(&self, now: Time, to: MemberId) -> Result<(), SimViolation> {
        let (id, since_start) = (self.id, now.since(self.started));
        hold!(since_start >= self.start_refusal_us, "I5 {id} votes for {to} only {since_start} µs after its start");
        if let Some(contact) = self.contact {
            let since = now.since(contact);
            hold!(since >= self.election_us, "I5 {id} votes for {to} only {since} µs after leader contact");
        }
        Ok(())
    }

    /// Whether the member must currently refuse all vote requests.
    pub fn refuses_votes(&self, now: Time) -> bool {
        now.since(self.started) < self.start_refusal_us
            || self.contact.is_some_and(|contact| now.since(contact) < self.election_us)
    }

    /// Whether the member is leader, or was until the current input.
    pub fn leads(&self, node: &Node) -> bool {
        self.has_led || node.is_leader()
    }

    /// Checks Raft's commit rule: a leader may commit an entry by counting acknowledgements only if the entry is from
    /// the leader's own term.
    pub fn committed(&self, upto: (Index, Term), node: &Node) -> Result<(), SimViolation> {
        let (id, term) = (self.id, node.term());
        // Skip a former leader that has moved to a later term and now follows another leader.
        if node.is_leader() || (self.has_led && term == self.term_before) {
            hold!(upto.1 == term, "I6 {id} commits {upto:?} by counting in term {term}");
        }
        Ok(())
    }

    /// Checks the member's state after it has processed an input.
    pub fn after(&mut self, now: Time, node: &Node) -> Result<(), SimViolation> {
        let id = self.id;
        if let Some(stale) = self.to_answer {
            let term = node.term();
            return Err(SimViolation(format!(
                "I5 {id} did not reply to the stale leader {stale} with its term {term}"
            )));
        }
        if !node.is_leader() {
            self.leading_since = None;
            let matched = if self.matched.0 == node.term() { self.matched.1 } else { 0 };
            let has_moved = !self.has_led && node.commit() > self.commit_before;
            hold!(
                !has_moved || node.commit() <= matched,
                "I5 {id} commits {} in term {}, an append matched {matched}",
                node.commit(),
                node.term()
            );
            return Ok(());
        }
        let since = match self.leading_since {
            Some((term, since)) if term == node.term() => since,
            _ => now,
        };
        self.leading_since = Some((node.term(), since));
        if !self.is_tick {
            // Check the leader's contact with a majority only on ticks. After a pause, the leader may handle other
            // inputs before the tick that makes it step down, and that delay is harmless.
            return Ok(());
        }
        let config = node.status().newest_config.config.clone();
        let quiet_us = self.quorum_silence(now, since.max(self.resumed), &config, node.term());
        let limit_us = 2 * self.election_us + self.timeout_margin_us;
        hold!(quiet_us <= limit_us, "I5 {id} is still leader after {quiet_us} µs without contact with a majority");
        Ok(())
    }

    /// Time since the leader last heard from a majority of each voter set.
    fn quorum_silence(&self, now: Time, since: Time, config: &Membership, term: Term) -> u64 {
        let half = |voters: &BTreeSet<MemberId>| {
            let mut silences: Vec<u64> = voters.iter().map(|voter| self.silence(now, since, *voter, term)).collect();
            silences.sort_unstable();
            silences.get(voters.len() / 2).copied().unwrap_or(0)
        };
        half(&config.voters).max(half(&config.voters_outgoing))
    }

    fn silence(&self, now: Time, since: Time, voter: MemberId, term: Term) -> u64 {
        if voter == self.id {
            return 0;
        }
        let heard = self.heard.1.get(&voter).filter(|_| self.heard.0 == term).copied().unwrap_or_default();
        now.since(heard.max(since))
    }

    /// Checks that truncating a configuration entry also reverts the configuration.
    pub fn truncated(&self, node: &Node) -> Result<(), SimViolation> {
        let (id, status) = (self.id, node.status());
        let at = status.newest_config.at;
        hold!(
            at.index <= status.compacted || node.term_at(at.index) == Some(at.term),
            "I6 {id} uses the configuration of entry {} of term {}, which it has truncated",
            at.index,
            at.term
        );
        Ok(())
    }

    /// Checks a configuration that the leader has appended.
    pub fn config_appended(&self, now: Time, config: &Membership, node: &Node) -> Result<(), SimViolation> {
        let id = self.id;
        let uncommitted = node
            .entries()
            .rev()
            .take_while(|entry| entry.index > node.commit())
            .filter(|entry| matches!(entry.payload, quorate_raft::types::Payload::Config(_)))
            .count();
        hold!(uncommitted <= 1, "I6 {id} has {uncommitted} uncommitted configurations");
        let is_same = self.voters_before[0] == config.voters && self.voters_before[1] == config.voters_outgoing;
        if !self.is_change || is_same {
            return Ok(());
        }
        let term = node.term();
        let live = |voter: &&MemberId| {
            // Count a voter as live only if it has responded recently. This is safe for a new leader, which has no
            // responses yet, because it accepts no membership change until its no-op entry commits.
            self.silence(now, Time(0), **voter, term) <= 2 * self.election_us
        };
        for voters in [&config.voters, &config.voters_outgoing] {
            let alive = voters.iter().filter(live).count();
            hold!(
                voters.is_empty() || alive > voters.len() / 2,
                "I6 {id} accepts a change to {voters:?}, of which only {alive} are reachable"
            );
        }
        Ok(())
    }
}

/// Checks that any state acknowledged by an outgoing message is already durable.
pub fn leaves(
    id: MemberId,
    to: MemberId,
    msg: &Msg,
    node: &Node,
    durable: &DurableRecords,
) -> Result<(), SimViolation> {
    match msg {
        Msg::VoteReply { term, granted: true } => {
            let kept = durable.hard.term > *term || (durable.hard.term == *term && durable.hard.vote == Some(to));
            hold!(kept, "I5 {id} votes for {to} in term {term}, its disk holds {:?}", durable.hard);
        }
        Msg::Vote { term, .. } => {
            hold!(
                durable.hard.term >= *term,
                "I5 {id} requests votes in term {term}, but its durable state is {:?}",
                durable.hard
            );
        }
        Msg::AppendReply { term, matched: index } | Msg::HeartbeatReply { term, durable: index, .. }
            if *term == node.term() && !node.is_leader() =>
        {
            let last = durable.last_index();
            hold!(*index <= last, "I1 {id} acknowledges {index} in term {term}, its disk ends at {last}");
            if *index > 0 && matches!(msg, Msg::AppendReply { .. }) {
                let hard = durable.hard.term;
                hold!(hard >= *term, "I5 {id} acknowledges in term {term}, its disk holds term {hard}");
            }
            // The acknowledgement refers to the leader's entry, so the entry on disk must have the same term as the
            // entry in memory.
            if let (Some(disk), Some(memory)) = (durable.term_at(*index), node.term_at(*index)) {
                hold!(
                    disk == memory,
                    "I1 {id} acknowledges {index} of term {memory}, its disk holds term {disk} there"
                );
            }
        }
        _ => {}
    }
    Ok(())
}
