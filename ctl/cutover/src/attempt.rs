//! The actions of a migration command, and what the command remembers about them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::etcd::{EtcdMark, EtcdSite, MarkKind};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ClusterKind {
    Etcd,
    Quorate,
}

impl fmt::Display for ClusterKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == ClusterKind::Etcd { "etcd" } else { "Quorate" })
    }
}

/// Each action either copies data or makes one call that changes a role or a mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoveAction {
    /// Make the cluster a replica of etcd.
    Attach {
        discard_revision: Option<i64>,
    },
    /// Copy etcd's data. A migration compares every key, and a follower continues for a while.
    Copy {
        reseed: bool,
    },
    /// Begin a cutover, and record its number in the attempt. It cancels all earlier cutovers.
    BeginCutover,
    /// Cancel all cutovers. It fails unless the cluster is a replica of etcd, and so proves that etcd is the primary.
    CancelCutovers,
    /// Add the fence of this attempt's cutover.
    Pause(EtcdMark),
    /// Copy and compare the last changes of the fenced etcd.
    Drain,
    /// Promote the replica, provided that the attempt's cutover is still the latest. This commits the move to Quorate.
    Promote,
    /// Compare every key before anything is written to etcd.
    Compare,
    /// Add a claim, or a fence that interrupts the replay.
    Add(EtcdMark),
    Remove(EtcdMark),
    /// Under a fence: revive etcd's leases, wait for its clients to leave, and copy the users.
    PrepareEtcd,
    /// Copy the changes to users that can end this process's login to etcd. It always follows a new fence, and another
    /// process lifts that fence only after it has seen these changes too.
    CopyLogins,
    /// Disarm etcd's NOSPACE alarms. It follows the removal of the fences, because etcd 3.5 would stop enforcing them.
    DisarmNoSpace,
    TakeReplayLease,
    ReleaseReplayLease,
    /// Replay or verify Quorate's writes on etcd for a while.
    Replay,
    Demote {
        primary_since: u64,
    },
    /// Replay the last writes of the demoted cluster.
    DrainBack,
    /// Make the demoted cluster a replica of etcd. This commits the move back.
    HandBack,
    /// Make a cluster that was demoted for etcd the primary again.
    Resume,
    /// Make a replica that has no data an empty primary.
    Abandon,
    Switch(ClusterKind),
}

/// What one process has done or may have done. The process sends a copy to its guard before each action, so that the
/// guard can recover.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub struct MoveAttempt {
    /// The number of the next mark. It starts at a random value.
    pub next_number: u64,
    /// Whether the clusters have been compared.
    pub is_verified: bool,
    pub cutover: u64,
    pub cutover_fence: Option<EtcdMark>,
    pub is_promoting: bool,
    pub has_promoted: bool,
    /// While this claim is on etcd, the process is responsible for fencing etcd when it stops.
    pub claim: Option<EtcdMark>,
    /// The last fence with which this process interrupted the replay.
    pub replay_fence: Option<EtcdMark>,
    /// The replay fence of the process whose attempt is being recovered.
    pub earlier_fence: Option<EtcdMark>,
    /// Whether `replay_fence` was added, and this process has not tried to lift a fence since.
    pub is_fenced: bool,
    /// Whether etcd has revisions that this process has not compared with Quorate's yet.
    pub is_behind_etcd: bool,
    /// Whether etcd has the current users and almost all writes.
    pub is_caught_up: bool,
    /// Whether a change of users is pending that could end this process's login to etcd.
    pub needs_fence: bool,
    pub is_demoting: bool,
    pub is_handing_back: bool,
    pub has_handed_back: bool,
    pub switched_to: Option<ClusterKind>,
    /// Whether the command has undone a change of the cluster's role.
    pub has_reverted: bool,
    pub has_lifted: bool,
    /// Whether the process that made this attempt is frozen. It switches the clients itself when it continues.
    pub is_frozen: bool,
}

impl MoveAttempt {
    pub fn new(random: u64) -> MoveAttempt {
        MoveAttempt { next_number: random, ..MoveAttempt::default() }
    }

    /// Returns the attempt that recovery continues. If the process `is_frozen`, it can still continue, so recovery
    /// assumes that it requests the promotion.
    #[must_use]
    pub fn for_recovery(self, random: u64, is_frozen: bool) -> MoveAttempt {
        MoveAttempt {
            next_number: random,
            replay_fence: None,
            earlier_fence: self.replay_fence.or(self.earlier_fence),
            is_promoting: self.is_promoting || (is_frozen && self.cutover_fence.is_some()),
            is_frozen,
            ..self
        }
    }

    /// Whether writes may be paused.
    pub fn is_pausing(&self) -> bool {
        self.cutover_fence.is_some() || self.is_demoting
    }

    pub fn needs_recovery(&self) -> bool {
        self.is_pausing() || self.claim.is_some()
    }

    /// Whether the next decision can depend on etcd. After a move it must not, because the switch command may stop
    /// etcd.
    pub fn depends_on_etcd(&self) -> bool {
        !self.has_promoted && self.switched_to.is_none()
    }

    /// Whether this process replays writes. Any other process only verifies them.
    pub fn writes_to(&self, etcd: &EtcdSite) -> bool {
        self.holds_claim(etcd) && !etcd.has(MarkKind::Fence)
    }

    pub fn holds_claim(&self, etcd: &EtcdSite) -> bool {
        self.claim.is_some_and(|claim| etcd.marks.contains(&claim))
    }

    /// Records an action before it is sent, because it can take effect even if it fails.
    pub fn begin(&mut self, action: MoveAction) {
        match action {
            MoveAction::Pause(fence) => self.cutover_fence = Some(fence),
            MoveAction::Add(mark) if mark.kind == MarkKind::Claim => self.claim = Some(mark),
            MoveAction::Add(fence) => self.replay_fence = Some(fence),
            MoveAction::Remove(mark) => self.is_fenced &= mark.kind != MarkKind::Fence,
            MoveAction::Promote => self.is_promoting = true,
            MoveAction::Demote { .. } => self.is_demoting = true,
            MoveAction::HandBack => self.is_handing_back = true,
            _ => {}
        }
        if matches!(action, MoveAction::Pause(_) | MoveAction::Add(_)) {
            self.next_number = self.next_number.wrapping_add(1);
        }
    }

    /// Records that an action has succeeded. Returns whether the remaining actions of its step are still valid.
    #[must_use]
    pub fn complete(&mut self, action: MoveAction) -> bool {
        match action {
            MoveAction::Copy { .. } | MoveAction::Compare => self.is_verified = true,
            MoveAction::Promote => self.has_promoted = true,
            MoveAction::HandBack => self.has_handed_back = true,
            MoveAction::PrepareEtcd => return !self.needs_fence,
            MoveAction::CopyLogins => self.needs_fence = false,
            MoveAction::Add(mark) => self.is_fenced |= mark.kind == MarkKind::Fence,
            MoveAction::Remove(mark) => self.has_lifted |= mark.kind == MarkKind::Fence,
            MoveAction::Resume | MoveAction::Abandon => self.has_reverted = true,
            MoveAction::Switch(side) => {
                *self = MoveAttempt { switched_to: Some(side), ..MoveAttempt::new(self.next_number) };
            }
            _ => {}
        }
        true
    }
}
