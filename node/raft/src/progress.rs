//! What a leader knows of one other member, and how it sends entries to it.
//!
//! Pure bookkeeping: decides what may be sent next, sends nothing. `matched` counts for commit, everything else is a
//! guess that a lost message or a restart may prove wrong.
//!
//! How a loss is noticed: appends follow each other on one connection, so a member rejects the next one after a gap and
//! says where its log ends. The transport says when it dropped something or lost the connection; then nothing more is
//! sent until the member has answered an append without entries, the question. The question is also asked when nothing
//! was heard for a while of what is under way: since it carries no entries, asking in vain sends nothing twice.

use std::collections::VecDeque;

use crate::types::{Index, Time};

/// How entries are sent to this member.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum ReplicationState {
    /// One append at a time until one matches. `under_way`: the index before the one that has no answer yet.
    Probe { under_way: Option<Index> },
    /// Appends follow each other within the window.
    Pipeline,
    /// It is behind the kept log; a snapshot travels. `floor`: entries above stay in the log for it.
    Snapshot { floor: Index },
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Progress {
    /// Durable there and equal to this leader's log.
    pub(crate) matched: Index,
    /// The next entry to send. All before it were sent, or are there already.
    pub(crate) next: Index,
    pub(crate) state: ReplicationState,
    /// Appends sent and not durable there yet: (last index, bytes).
    inflight: VecDeque<(Index, usize)>,
    inflight_bytes: usize,
    /// The highest index of this term's appends that it had received by its last heartbeat answer, durable or not.
    received: Index,
    /// The leader does not ask it before this instant what it has received.
    pub(crate) question_due: Time,
    /// A heartbeat round sent when its log held this much durably: its answer may not come from a shorter log.
    held: Option<(u64, Index)>,
    /// It held the log durably up to here and then answered from a shorter one. None of its answers count in this term.
    pub(crate) reverted: Option<Index>,
    /// The highest heartbeat round it answered, when that round was sent, and when the answer came.
    pub(crate) acked_round: u64,
    pub(crate) acked_sent: Option<Time>,
    /// How long from then it refuses votes.
    pub(crate) promise_us: u64,
    pub(crate) last_ack: Option<Time>,
    /// The commit index that was last sent to it.
    pub(crate) commit_told: Index,
    /// Snapshots that ended since it last came further, and how far it came by then.
    fruitless: u32,
    furthest: Index,
    /// No snapshot before this.
    pub(crate) snapshot_due: Time,
}

/// The wait before another snapshot doubles with each that came to nothing, up to `1 << 6` heartbeats: a member without
/// room for it needs minutes, and reading its bytes again and again takes the disk from everybody else.
const FRUITLESS_DOUBLINGS_MAX: u32 = 6;

impl Progress {
    pub(crate) fn new(next: Index, question_due: Time) -> Progress {
        Progress {
            matched: 0,
            next,
            state: ReplicationState::Probe { under_way: None },
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            received: 0,
            question_due,
            held: None,
            reverted: None,
            acked_round: 0,
            acked_sent: None,
            promise_us: 0,
            last_ack: None,
            commit_told: 0,
            fruitless: 0,
            furthest: 0,
            snapshot_due: Time(0),
        }
    }

    /// An append may be sent now.
    pub(crate) fn is_ready(&self, inflight_bytes_max: usize) -> bool {
        match self.state {
            ReplicationState::Probe { under_way } => under_way.is_none(),
            ReplicationState::Pipeline => self.has_room(inflight_bytes_max),
            ReplicationState::Snapshot { .. } => false,
        }
    }

    /// An append may carry entries. A probe without room goes without: it still tells where the logs are equal.
    pub(crate) fn has_room(&self, inflight_bytes_max: usize) -> bool {
        self.inflight_bytes < inflight_bytes_max
    }

    /// An append with entries up to `last` (or none, then `last` is `next - 1`) left.
    pub(crate) fn sent(&mut self, last: Index, bytes: usize) {
        match &mut self.state {
            ReplicationState::Probe { under_way } => *under_way = Some(self.next - 1),
            ReplicationState::Pipeline => {}
            ReplicationState::Snapshot { .. } => unreachable!("no append is sent while a snapshot travels"),
        }
        if last >= self.next {
            self.inflight.push_back((last, bytes));
            self.inflight_bytes += bytes;
            self.next = last + 1;
        }
    }

    /// The transport lost something on the way there: nothing more is sent before the question is answered.
    pub(crate) fn doubt(&mut self) {
        if self.state == ReplicationState::Pipeline {
            self.state = ReplicationState::Probe { under_way: Some(self.next - 1) };
            self.question_due = Time(0);
        }
    }

    /// A heartbeat answer says that entries up to `received` are there. Whether it is time for the question, because
    /// something is under way and nothing was heard of it; then it is not asked again before `later`.
    pub(crate) fn is_question_due(&mut self, received: Index, now: Time, later: Time) -> bool {
        let has_moved = received != std::mem::replace(&mut self.received, received);
        let is_behind = received + 1 < self.next;
        let (is_waiting, is_news) = match self.state {
            ReplicationState::Probe { under_way } => (is_behind && under_way.is_some(), false),
            ReplicationState::Pipeline => (is_behind, has_moved),
            ReplicationState::Snapshot { .. } => (false, false),
        };
        let is_due = is_waiting && !is_news && now >= self.question_due;
        if is_due || is_news || !is_waiting {
            self.question_due = later;
        }
        is_due
    }

    /// A heartbeat of `round` left. `sealed`: committed and durable there in whatever term.
    pub(crate) fn heartbeat_sent(&mut self, round: u64, sealed: Index) {
        if self.held.is_none() {
            self.held = Some((round, self.matched.max(sealed)));
        }
    }

    /// An answer to `round` came from a log that ends at `last_index`. Returns what it held durably before the round was
    /// sent, if it lost some of that.
    pub(crate) fn forgotten(&mut self, round: u64, last_index: Index) -> Option<Index> {
        let (_, held) = self.held.take_if(|(sent, _)| round >= *sent)?;
        (last_index < held).then_some(held)
    }

    pub(crate) fn revert(&mut self, held: Index) {
        *self = Progress { reverted: Some(held), ..Progress::new(self.next, self.question_due) };
    }

    /// The log up to `index` is durable there. Returns whether that was news.
    pub(crate) fn note_matched(&mut self, index: Index) -> bool {
        self.note_received(index);
        while let Some((_, bytes)) = self.inflight.front().copied().filter(|(last, _)| *last <= index) {
            self.inflight_bytes -= bytes;
            self.inflight.pop_front();
        }
        let is_news = index > self.matched;
        self.came_to(index);
        self.matched = self.matched.max(index);
        is_news
    }

    /// The log up to `index` equals this leader's there, durable or not: once that is all that was sent, appends may
    /// follow each other.
    pub(crate) fn note_received(&mut self, index: Index) {
        let is_level = match self.state {
            ReplicationState::Probe { .. } => index + 1 >= self.next,
            ReplicationState::Pipeline => true,
            ReplicationState::Snapshot { floor } => index >= floor,
        };
        if is_level {
            self.state = ReplicationState::Pipeline;
            self.next = self.next.max(index + 1);
        }
    }

    /// An append was answered: the log is durable there up to `index`. If the member accepted only a part of the append,
    /// the rest is sent again from there, at the pace of its disk.
    pub(crate) fn note_taken(&mut self, index: Index) {
        if let ReplicationState::Probe { under_way: Some(before) } = self.state
            && before < index
            && index + 1 < self.next
        {
            self.probe(index + 1);
        }
    }

    /// Whether a rejection of what follows `prev` tells something new. What is durable there cannot be lacking; if it is,
    /// the next heartbeat answer tells.
    pub(crate) fn is_rejected_by(&self, prev: Index) -> bool {
        let is_under_way = match self.state {
            // The question follows all that was sent.
            ReplicationState::Probe { under_way } => under_way == Some(prev) || prev + 1 == self.next,
            ReplicationState::Pipeline => true,
            ReplicationState::Snapshot { .. } => false,
        };
        is_under_way && prev > self.matched
    }

    /// Starts over from `next`. What lies before it was received and keeps its place in the window until it is durable:
    /// a member whose disk hangs must not be sent one window more with each message that is lost.
    pub(crate) fn probe(&mut self, next: Index) {
        self.state = ReplicationState::Probe { under_way: None };
        self.next = next;
        while let Some((_, bytes)) = self.inflight.back().copied().filter(|(last, _)| *last >= next) {
            self.inflight_bytes -= bytes;
            self.inflight.pop_back();
        }
    }

    pub(crate) fn snapshot(&mut self, floor: Index) {
        self.state = ReplicationState::Snapshot { floor };
        self.forget_inflight();
    }

    /// A snapshot arrived or was given up. Whether it was of use shows later: till then the next one waits.
    pub(crate) fn snapshot_ended(&mut self, now: Time, heartbeat_us: u64) {
        let heartbeats = 1 << self.fruitless.min(FRUITLESS_DOUBLINGS_MAX);
        self.snapshot_due = now.after(heartbeat_us.saturating_mul(heartbeats));
        self.fruitless = self.fruitless.saturating_add(1);
    }

    /// It holds a snapshot or entries up to `index`. Further than before, and the next snapshot waits for nothing.
    pub(crate) fn came_to(&mut self, index: Index) {
        if index > self.furthest {
            (self.furthest, self.fruitless, self.snapshot_due) = (index, 0, Time(0));
        }
    }

    fn forget_inflight(&mut self) {
        self.inflight.clear();
        self.inflight_bytes = 0;
    }

    /// Heard from within `et_us` before `now`.
    pub(crate) fn is_active(&self, now: Time, et_us: u64) -> bool {
        self.last_ack.is_some_and(|ack| now.since(ack) <= et_us)
    }
}
