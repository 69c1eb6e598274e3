//! The state machine that coordinates one register call, or one task of copying the registers to new members. Any
//! member can coordinate, and no other member depends on this state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::quorum::majority;
use quorate_raft::types::{MemberId, Time};

use crate::copy::{EpochRequest, RegisterRequest, Reply, Stamped, Tag};
use crate::epoch::{Epoch, blocking};
use crate::quorum::quorums_of;

/// The initial delay before a request is resent to members that have not replied. It doubles after each attempt.
const RESEND_US: u64 = 200_000;

/// The work that an [`Operation`] performs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    Read {
        key: Bytes,
    },
    Write {
        key: Bytes,
        value: Bytes,
    },
    /// Lists the register keys that the old members store, starting after the key `after`.
    Survey {
        after: Bytes,
        /// Old members that were declared lost and need not reply.
        lost: Arc<BTreeSet<MemberId>>,
    },
    /// Copies one register to the new members.
    Carry {
        key: Bytes,
        lost: Arc<BTreeSet<MemberId>>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Done {
    /// The result of a read. A register that was never written has the zero tag.
    Read {
        stamped: Stamped,
        held_by: Vec<MemberId>,
    },
    Written {
        tag: Tag,
        held_by: Vec<MemberId>,
    },
    /// One page of keys. The listing continues after `next`, and is complete if that is `None`.
    Surveyed {
        keys: Vec<Bytes>,
        next: Option<Bytes>,
    },
    Carried,
}

/// Why a call ended without a result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unreached {
    #[error("read quorum not reached: {0}")]
    Read(Count),
    /// The write failed before its value was sent to any member.
    #[error("write quorum not reached: {0}; nothing was written")]
    NotWritten(Count),
    #[error(
        "write quorum not reached: {0}; whether it is written is unknown: the write may take effect at any later time, even after a read has returned the old value"
    )]
    Unknown(Count),
    /// The epoch changed while the registers were being copied to new members, so the copy must start over.
    #[error("the membership of the registers has advanced to epoch {0}")]
    Moved(u64),
}

/// Progress toward a quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Count {
    pub have: usize,
    pub need: usize,
    /// Members that have not replied.
    pub missing: Vec<MemberId>,
    /// Members that rejected the write for lack of space.
    pub full: Vec<MemberId>,
}

impl std::fmt::Display for Count {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.have, self.need)?;
        for (what, members) in [("no answer from", &self.missing), ("no room on", &self.full)] {
            if !members.is_empty() {
                let names: Vec<String> = members.iter().map(ToString::to_string).collect();
                write!(f, ", {what} {}", names.join(" "))?;
            }
        }
        Ok(())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    /// The first phase, which queries a quorum for the highest tag.
    Asking,
    /// The second phase, which stores the value on a quorum.
    Storing(Stamped),
}

/// A request to one member. Replies to requests with an earlier `round` are ignored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ask {
    pub to: MemberId,
    pub round: u64,
    pub asked: EpochRequest,
}

#[derive(Clone, Debug)]
pub struct Operation {
    task: Task,
    /// A random number that makes the tag of this write unique.
    nonce: u64,
    epoch: Arc<Epoch>,
    phase: Phase,
    round: u64,
    /// The members that replied to the current round of requests, each with the tag that it has stored durably.
    heard: BTreeMap<MemberId, Tag>,
    full: BTreeSet<MemberId>,
    newest: Stamped,
    pages: BTreeMap<MemberId, (Vec<Bytes>, bool)>,
    /// While registers are copied to new members: the members to read from, and how many of them must reply.
    holders: (BTreeSet<MemberId>, usize),
    has_moved: bool,
    ask_at: Time,
    pause_us: u64,
    ends_at: Time,
}

/// Returns the members from which the registers are copied to new members, and how many of them must reply. Any set of
/// that size intersects every majority of an earlier epoch. If fewer members survive, all survivors must reply, because
/// an acknowledged write may remain on only one of them.
fn holders(epoch: &Epoch, task: &Task) -> (BTreeSet<MemberId>, usize) {
    let (Task::Survey { lost, .. } | Task::Carry { lost, .. }) = task else { return (BTreeSet::new(), 0) };
    // If all old members are lost, read from the new members, which may already have some registers.
    let known = if epoch.old.is_subset(lost) { &epoch.new } else { &epoch.old };
    let left: BTreeSet<MemberId> = known.difference(lost).copied().collect();
    let need = blocking(known.len()).min(left.len());
    (left, need)
}

impl Operation {
    pub fn begin(epoch: Arc<Epoch>, task: Task, nonce: u64, ends_at: Time) -> Operation {
        Operation {
            holders: holders(&epoch, &task),
            task,
            nonce,
            epoch,
            phase: Phase::Asking,
            round: 0,
            heard: BTreeMap::new(),
            full: BTreeSet::new(),
            newest: Stamped::default(),
            pages: BTreeMap::new(),
            has_moved: false,
            ask_at: Time(0),
            pause_us: RESEND_US,
            ends_at,
        }
    }

    /// The epoch in which the operation is running. Once the operation has ended, this is the epoch in which it ended.
    pub fn epoch(&self) -> &Arc<Epoch> {
        &self.epoch
    }

    /// The time of the next resend or of the deadline, whichever comes first.
    pub fn wakes_at(&self) -> Time {
        self.ask_at.min(self.ends_at)
    }

    /// Returns the requests that are due at `now`.
    pub fn asks(&mut self, now: Time) -> Vec<Ask> {
        if now < self.ask_at {
            return Vec::new();
        }
        self.ask_at = now.after(self.pause_us);
        self.pause_us *= 2;
        let asked = EpochRequest { epoch: self.epoch.clone(), question: self.question() };
        let needed: BTreeSet<MemberId> = self.quorums().into_iter().flat_map(|(members, _)| members).copied().collect();
        let left = needed.into_iter().filter(|id| !self.heard.contains_key(id) && !self.full.contains(id));
        left.map(|to| Ask { to, round: self.round, asked: asked.clone() }).collect()
    }

    fn question(&self) -> RegisterRequest {
        match (&self.phase, &self.task) {
            (Phase::Storing(stamped), Task::Read { key } | Task::Write { key, .. } | Task::Carry { key, .. }) => {
                RegisterRequest::Store { key: key.clone(), stamped: stamped.clone() }
            }
            (Phase::Asking, Task::Write { key, .. }) => RegisterRequest::Tag { key: key.clone() },
            (Phase::Asking, Task::Read { key } | Task::Carry { key, .. }) => {
                RegisterRequest::Value { key: key.clone() }
            }
            (_, Task::Survey { after, .. }) => RegisterRequest::Keys { after: after.clone() },
        }
    }

    /// Returns the member sets that the current phase needs, each with its quorum size.
    fn quorums(&self) -> Vec<(&BTreeSet<MemberId>, usize)> {
        let Epoch { old, new, fixed, .. } = &*self.epoch;
        let least = majority(new.len());
        let of_new = match (&self.task, &self.phase) {
            (Task::Survey { .. }, _) | (Task::Carry { .. }, Phase::Asking) => {
                let (left, need) = &self.holders;
                return vec![(left, *need)];
            }
            (Task::Carry { .. }, Phase::Storing(_)) => return vec![(new, least)],
            (Task::Read { key }, Phase::Asking) => quorums_of(fixed, key, new.len()).1,
            // A majority suffices for this phase, because it intersects every other quorum regardless of the configured
            // sizes.
            (Task::Read { .. }, Phase::Storing(_)) | (Task::Write { .. }, Phase::Asking) => least,
            (Task::Write { key, .. }, Phase::Storing(_)) => quorums_of(fixed, key, new.len()).0,
        };
        vec![(new, of_new), (old, majority(old.len()))]
    }

    /// Returns the progress of the member set that is furthest from its quorum.
    fn count(&self) -> Count {
        let count = |(members, need): (&BTreeSet<MemberId>, usize)| Count {
            have: members.iter().filter(|id| self.heard.contains_key(id)).count(),
            need,
            missing: members
                .iter()
                .filter(|id| !self.heard.contains_key(id) && !self.full.contains(id))
                .copied()
                .collect(),
            full: members.iter().filter(|id| self.full.contains(id)).copied().collect(),
        };
        let counts = self.quorums().into_iter().map(count);
        counts.max_by_key(|count| count.need.saturating_sub(count.have)).expect("there is at least one quorum")
    }

    fn is_reached(&self) -> bool {
        let Count { have, need, .. } = self.count();
        // No quorum can be reached in epoch 0, because no member stores registers before the first epoch.
        have >= need && self.epoch.number > 0
    }

    /// Handles a reply to the request of `round`.
    pub fn hear(&mut self, from: MemberId, round: u64, reply: Reply) {
        if let Reply::Refused { epoch } = reply {
            if epoch.number > self.epoch.number {
                self.enter(epoch);
            }
            return;
        }
        if round != self.round {
            return;
        }
        let tag = match (reply, &self.phase) {
            (Reply::Holds(stamped), Phase::Asking) => {
                let tag = stamped.tag;
                if tag > self.newest.tag {
                    self.newest = stamped;
                }
                tag
            }
            (Reply::Done, Phase::Storing(stamped)) => stamped.tag,
            (Reply::Keys { keys, is_last }, _) => {
                self.pages.insert(from, (keys, is_last));
                Tag::default()
            }
            (Reply::Full, _) => {
                self.full.insert(from);
                return;
            }
            // The reply does not match the current phase.
            (Reply::Refused { .. } | Reply::Holds(_) | Reply::Done, _) => return,
        };
        self.heard.insert(from, tag);
        if self.phase == Phase::Asking && !matches!(self.task, Task::Survey { .. }) && self.is_reached() {
            self.store();
        }
    }

    /// Switches to a later epoch and discards the replies from the earlier epoch. A write keeps its tag, because a
    /// second tag could make the write take effect twice.
    fn enter(&mut self, epoch: Arc<Epoch>) {
        self.has_moved |= matches!(self.task, Task::Survey { .. } | Task::Carry { .. });
        self.epoch = epoch;
        self.pages.clear();
        if self.phase == Phase::Asking {
            self.newest = Stamped::default();
            self.phase = Phase::Asking;
        }
        self.begin_round(BTreeMap::new());
    }

    fn begin_round(&mut self, heard: BTreeMap<MemberId, Tag>) {
        self.round += 1;
        self.heard = heard;
        self.full.clear();
        (self.ask_at, self.pause_us) = (Time(0), RESEND_US);
    }

    /// Starts the store phase, once a quorum has reported its tags.
    fn store(&mut self) {
        let found = std::mem::take(&mut self.newest);
        let stamped = match &self.task {
            Task::Write { value, .. } => {
                Stamped { tag: Tag { counter: found.tag.counter + 1, nonce: self.nonce }, value: value.clone() }
            }
            Task::Read { .. } | Task::Carry { .. } | Task::Survey { .. } => found,
        };
        let mut holders = std::mem::take(&mut self.heard);
        holders.retain(|_, tag| *tag >= stamped.tag);
        self.phase = Phase::Storing(stamped);
        self.begin_round(holders);
    }

    /// Returns the result, or `None` while the operation is still running.
    pub fn outcome(&self, now: Time) -> Option<Result<Done, Unreached>> {
        if self.has_moved {
            return Some(Err(Unreached::Moved(self.epoch.number)));
        }
        let held_by = || self.heard.keys().copied().collect();
        if self.is_reached() {
            match (&self.phase, &self.task) {
                (_, Task::Survey { .. }) => return Some(Ok(self.surveyed())),
                (Phase::Storing(stamped), Task::Read { .. }) => {
                    return Some(Ok(Done::Read { stamped: stamped.clone(), held_by: held_by() }));
                }
                (Phase::Storing(stamped), Task::Write { .. }) => {
                    return Some(Ok(Done::Written { tag: stamped.tag, held_by: held_by() }));
                }
                (Phase::Storing(_), Task::Carry { .. }) => return Some(Ok(Done::Carried)),
                (Phase::Asking, _) => {}
            }
        }
        let count = self.count();
        let is_hopeless = count.missing.is_empty() && count.have < count.need;
        (is_hopeless || now >= self.ends_at).then(|| {
            Err(match (&self.task, &self.phase) {
                (Task::Write { .. }, Phase::Asking) => Unreached::NotWritten(count),
                (Task::Write { .. }, Phase::Storing(_)) => Unreached::Unknown(count),
                (Task::Read { .. } | Task::Survey { .. } | Task::Carry { .. }, _) => Unreached::Read(count),
            })
        })
    }

    /// Merges the members' pages of keys. Some members may have more keys to list. The result ends where the first of
    /// their pages ends in key order, so that no key is skipped.
    fn surveyed(&self) -> Done {
        let ends = self.pages.values().filter(|(_, is_last)| !is_last).filter_map(|(keys, _)| keys.last());
        let next = ends.min().cloned();
        let keys: BTreeSet<&Bytes> = self.pages.values().flat_map(|(keys, _)| keys).collect();
        let within = keys.into_iter().filter(|key| next.as_ref().is_none_or(|end| *key <= end));
        Done::Surveyed { keys: within.cloned().collect(), next }
    }
}
