//! One call as its coordinator sees it. Any member can be one; it holds nothing that others need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::quorum::majority;
use quorate_raft::types::{MemberId, Time};

use crate::epoch::{Epoch, blocking};
use crate::quorum::quorums_of;
use crate::replica::{Asked, RegisterQuestion, Reply, Stamped, Tag};

/// Members that have not answered are asked again after this, and each time after twice as long.
const RESEND_US: u64 = 200_000;

/// What is to be done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    Read {
        key: Bytes,
    },
    Write {
        key: Bytes,
        value: Bytes,
    },
    /// Which registers the old members hold behind this key.
    Survey {
        after: Bytes,
        /// Old members that are not waited for.
        lost: Arc<BTreeSet<MemberId>>,
    },
    /// Brings one register to the new members.
    Carry {
        key: Bytes,
        lost: Arc<BTreeSet<MemberId>>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Done {
    /// A register that nobody wrote has the zero tag.
    Read {
        stamped: Stamped,
        held_by: Vec<MemberId>,
    },
    Written {
        tag: Tag,
        held_by: Vec<MemberId>,
    },
    /// `next`: go on behind this key. None: that was all.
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
    /// Not one member was asked to hold it.
    #[error("write quorum not reached: {0}; nothing was written")]
    NotWritten(Count),
    #[error(
        "write quorum not reached: {0}; whether it is written is unknown: it may take effect at any later time, even after a read has missed it"
    )]
    Unknown(Count),
    /// Registers moved on meanwhile: whoever brings them to their new members begins anew.
    #[error("the registers have moved on to epoch {0}")]
    Moved(u64),
}

/// How many of the members that were needed have answered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Count {
    pub have: usize,
    pub need: usize,
    /// Who has not.
    pub missing: Vec<MemberId>,
    /// Who has no room.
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
    /// Looks for the newest tag.
    Asking,
    /// Has it held by enough members.
    Storing(Stamped),
}

/// What one member is asked, and in which round: replies to an earlier one say nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ask {
    pub to: MemberId,
    pub round: u64,
    pub asked: Asked,
}

#[derive(Clone, Debug)]
pub struct Operation {
    task: Task,
    /// Drawn for this call alone.
    nonce: u64,
    epoch: Arc<Epoch>,
    phase: Phase,
    round: u64,
    /// Who has answered this round, with the tag that is durable there.
    heard: BTreeMap<MemberId, Tag>,
    full: BTreeSet<MemberId>,
    newest: Stamped,
    pages: BTreeMap<MemberId, (Vec<Bytes>, bool)>,
    /// Of a handover: who is asked for what is to be brought over, and how many of them must answer.
    holders: (BTreeSet<MemberId>, usize),
    has_moved: bool,
    ask_at: Time,
    pause_us: u64,
    ends_at: Time,
}

/// So many must answer that none of an earlier epoch's majorities is left. Where too many are lost for that, all others must: a write
/// that a majority held may be on one of them only.
fn holders(epoch: &Epoch, task: &Task) -> (BTreeSet<MemberId>, usize) {
    let (Task::Survey { lost, .. } | Task::Carry { lost, .. }) = task else { return (BTreeSet::new(), 0) };
    // Some of it may have arrived already.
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

    /// The epoch it was carried out in, once it is over.
    pub fn epoch(&self) -> &Arc<Epoch> {
        &self.epoch
    }

    /// When it is to be looked at again without a reply.
    pub fn wakes_at(&self) -> Time {
        self.ask_at.min(self.ends_at)
    }

    /// Whom to ask now.
    pub fn asks(&mut self, now: Time) -> Vec<Ask> {
        if now < self.ask_at {
            return Vec::new();
        }
        self.ask_at = now.after(self.pause_us);
        self.pause_us *= 2;
        let asked = Asked { epoch: self.epoch.clone(), question: self.question() };
        let needed: BTreeSet<MemberId> = self.quorums().into_iter().flat_map(|(members, _)| members).copied().collect();
        let left = needed.into_iter().filter(|id| !self.heard.contains_key(id) && !self.full.contains(id));
        left.map(|to| Ask { to, round: self.round, asked: asked.clone() }).collect()
    }

    fn question(&self) -> RegisterQuestion {
        match (&self.phase, &self.task) {
            (Phase::Storing(stamped), Task::Read { key } | Task::Write { key, .. } | Task::Carry { key, .. }) => {
                RegisterQuestion::Store { key: key.clone(), stamped: stamped.clone() }
            }
            (Phase::Asking, Task::Write { key, .. }) => RegisterQuestion::Tag { key: key.clone() },
            (Phase::Asking, Task::Read { key } | Task::Carry { key, .. }) => {
                RegisterQuestion::Value { key: key.clone() }
            }
            (_, Task::Survey { after, .. }) => RegisterQuestion::Keys { after: after.clone() },
        }
    }

    /// Groups of members, with the number needed of each.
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
            // A majority that holds it is enough for every later read, whatever was fixed.
            (Task::Read { .. }, Phase::Storing(_)) | (Task::Write { .. }, Phase::Asking) => least,
            (Task::Write { key, .. }, Phase::Storing(_)) => quorums_of(fixed, key, new.len()).0,
        };
        vec![(new, of_new), (old, majority(old.len()))]
    }

    /// The group that lacks most.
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
        counts.max_by_key(|count| count.need.saturating_sub(count.have)).expect("there is a group")
    }

    fn is_reached(&self) -> bool {
        let Count { have, need, .. } = self.count();
        // Nobody holds registers before the first epoch.
        have >= need && self.epoch.number > 0
    }

    /// Takes a reply, of whichever round it says it is.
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
            // No answer to what was asked.
            (Reply::Refused { .. } | Reply::Holds(_) | Reply::Done, _) => return,
        };
        self.heard.insert(from, tag);
        if self.phase == Phase::Asking && !matches!(self.task, Task::Survey { .. }) && self.is_reached() {
            self.store();
        }
    }

    /// A later epoch holds: what was heard in an earlier one counts no more. The tag of a write stays, or it would happen
    /// twice.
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

    /// The newest tag is known.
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

    /// How it ended, if it has.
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
        let is_in_vain = count.missing.is_empty() && count.have < count.need;
        (is_in_vain || now >= self.ends_at).then(|| {
            Err(match (&self.task, &self.phase) {
                (Task::Write { .. }, Phase::Asking) => Unreached::NotWritten(count),
                (Task::Write { .. }, Phase::Storing(_)) => Unreached::Unknown(count),
                (Task::Read { .. } | Task::Survey { .. } | Task::Carry { .. }, _) => Unreached::Read(count),
            })
        })
    }

    /// All keys up to where the shortest page ends.
    fn surveyed(&self) -> Done {
        let ends = self.pages.values().filter(|(_, is_last)| !is_last).filter_map(|(keys, _)| keys.last());
        let next = ends.min().cloned();
        let keys: BTreeSet<&Bytes> = self.pages.values().flat_map(|(keys, _)| keys).collect();
        let within = keys.into_iter().filter(|key| next.as_ref().is_none_or(|end| *key <= end));
        Done::Surveyed { keys: within.cloned().collect(), next }
    }
}
