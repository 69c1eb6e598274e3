//! Stops the data from growing when members run out of space.
//!
//! A follower cannot refuse log entries, so only the leader can stop the data from growing. Each member reports to the
//! leader whether its disk or memory is nearly full, and whether its state has reached its quota. While too few members
//! have space, the leader rejects commands that add data. Deletions, compactions, votes and the leader's own entries
//! are still accepted. A leader whose own volume is full first hands over, if a majority has space.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::io as core;
use quorate_raft::quorum::majority;
use quorate_raft::settings::BufferLimits;
use quorate_raft::types::{Index, MemberId, Membership, Payload, Term, Time};
use quorate_state::StateReader;

use crate::io::{MemberEffect, PeerMessage};
use crate::member::Member;
use crate::proposal::decode_proposal;
use crate::quota::StorageQuota;
use crate::sizing::Sizing;

mod admission;

pub(crate) use admission::SpaceVerdict;

/// A member's disk space report expires after ten reporting intervals.
pub const DISK_SPACE_REPORT_VALID_US: u64 = 10 * DISK_SPACE_REPORT_EVERY_US;
/// The interval at which each member reports its disk space.
pub const DISK_SPACE_REPORT_EVERY_US: u64 = 1_000_000;
/// A leader with a full volume tries to hand over at this interval.
const HANDOVER_EVERY_US: u64 = 3 * DISK_SPACE_REPORT_EVERY_US;

/// The quota of a follower is ignored after it has stored none of its missing entries for this long.
const STALLED_AFTER_US: u64 = 5 * DISK_SPACE_REPORT_EVERY_US;

/// The time of each member's last report, and whether it was low on space.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskSpaceReports {
    reports: BTreeMap<MemberId, (Time, bool)>,
}

impl DiskSpaceReports {
    /// Records a report from any member, including this one, and drops expired reports.
    pub fn note(&mut self, now: Time, who: MemberId, is_low: bool) {
        self.reports.insert(who, (now, is_low));
        self.reports.retain(|_, (at, _)| now.since(*at) < DISK_SPACE_REPORT_VALID_US);
    }

    /// Whether `id` has reported that it is low on space.
    pub fn is_low(&self, id: MemberId) -> bool {
        self.reports.get(&id).is_some_and(|(_, is_low)| *is_low)
    }

    /// Whether `id` has reported that it has space.
    fn has_space(&self, id: MemberId) -> bool {
        self.reports.get(&id).is_some_and(|(_, is_low)| !is_low)
    }

    /// Whether any member of the configuration is low on space.
    pub fn is_any_low(&self, config: &Membership) -> bool {
        config.members.keys().any(|id| self.is_low(*id))
    }

    /// Whether the leader must reject writes that add data. This is true if the leader itself is low on space, or if
    /// fewer than a majority of the voters have space. A member that has sent no report counts as having space, unless
    /// it is `inactive` and another voter is low. Every commit would then depend on that voter, and so would the
    /// deletions that free space.
    pub fn must_refuse_growth(&self, leader: MemberId, config: &Membership, inactive: &[MemberId]) -> bool {
        let is_low = |id: &MemberId| self.is_low(*id);
        let is_gone = |id: &MemberId| inactive.contains(id) && !self.reports.contains_key(id);
        let lacks = |voters: &BTreeSet<MemberId>| {
            let with_space = voters.iter().filter(|id| !is_low(id) && !is_gone(id)).count();
            voters.iter().any(is_low) && with_space < majority(voters.len())
        };
        is_low(&leader) || lacks(&config.voters) || lacks(&config.voters_outgoing)
    }
}

/// A member's measurements of its own resources.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OwnSpace {
    pub is_disk_low: bool,
    pub is_memory_low: bool,
    /// The maximum size of the state.
    pub quota_bytes: u64,
    /// Whether the log is larger on disk than [`Sizing::log_bytes_max`].
    pub is_log_large: bool,
    /// `None` leaves the buffers of the Raft core as they were configured.
    pub sizing: Option<Sizing>,
}

impl Default for OwnSpace {
    /// Returns measurements that indicate unlimited space.
    fn default() -> OwnSpace {
        OwnSpace { is_disk_low: false, is_memory_low: false, quota_bytes: u64::MAX, is_log_large: false, sizing: None }
    }
}

/// The current restrictions on writes that add data. They are reported in the member's status and alarms.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GrowthLimits {
    /// Whether this member is the leader and too many members' disks are nearly full.
    pub is_disk_short: bool,
    /// Whether this member's local information indicates that writes that add data must be rejected.
    pub is_full: bool,
    /// Whether the leader has reported that it rejects writes that add data.
    pub is_leader_full: bool,
}

/// The disk, memory and quota status of this member and its peers.
#[derive(Debug)]
pub(crate) struct Space {
    own: OwnSpace,
    /// Which members are low on disk or memory.
    low: DiskSpaceReports,
    /// Which members have reached their quota.
    full: DiskSpaceReports,
    /// For each follower that is full and lacks committed entries: its last stored index, and when that was first seen.
    lagging: BTreeMap<MemberId, (Index, Time)>,
    /// The last committed index that was searched for compactions, and the index of the last compaction found.
    searched_index: Index,
    compaction_index: Index,
    /// When a full store may next accept a put in order to advance its revision.
    exemption_due: Time,
    pub(crate) quota: StorageQuota,
    /// Whether this member was full at the last check.
    was_full: bool,
    /// Whether this member, as the leader, last reported to its peers that it rejects writes that add data.
    has_reported_full: bool,
    limits: GrowthLimits,
    pub(crate) report_due: Time,
    configured_buffers: BufferLimits,
    /// When this member last became the leader.
    leading_since: Time,
    /// When this member last tried to hand over because its volume was full.
    handover_at: Option<Time>,
    /// The target of such a handover, while it is in progress. Writes wait for the next leader meanwhile.
    pub(crate) successor: Option<MemberId>,
}

impl Space {
    pub(crate) fn new(own: OwnSpace, configured_buffers: BufferLimits) -> Space {
        Space {
            own,
            low: DiskSpaceReports::default(),
            full: DiskSpaceReports::default(),
            lagging: BTreeMap::new(),
            searched_index: 0,
            compaction_index: 0,
            exemption_due: Time(0),
            quota: StorageQuota::new(own.quota_bytes),
            was_full: false,
            has_reported_full: false,
            limits: GrowthLimits::default(),
            report_due: Time(0),
            configured_buffers,
            leading_since: Time(0),
            handover_at: None,
            successor: None,
        }
    }

    /// Whether `id` would have to refuse writes as the leader.
    pub(crate) fn lacks_space(&self, id: MemberId) -> bool {
        self.low.is_low(id)
    }

    fn is_low(&self) -> bool {
        self.own.is_disk_low || self.own.is_memory_low
    }

    fn is_full(&self) -> bool {
        self.quota.is_exceeded() || self.own.is_memory_low
    }
}

impl Member {
    /// Whether this member still follows the leader of `term`, has a full volume, and has applied all that it can.
    pub(crate) fn is_full_follower_in(&self, term: Term) -> bool {
        let node = self.node();
        let is_following = node.term() == term && node.leader().is_some_and(|leader| leader != node.id());
        self.space.own.is_disk_low && is_following && self.overview.applied_index() >= node.commit()
    }

    /// Charges all unapplied log entries to the quota when this member becomes the leader, regardless of which leader
    /// appended them.
    pub(crate) fn inherit_growth(&mut self, now: Time, out: &mut Vec<MemberEffect>) {
        let node = self.node();
        let unapplied = (self.overview.applied_index() + 1..).map_while(|index| node.entry_at(index));
        let coming: Vec<(u64, u64)> = unapplied
            .filter_map(|entry| match &entry.payload {
                Payload::Data(data) => Some((entry.index, growth(&self.state, data)?)),
                Payload::Noop | Payload::Config(_) => None,
            })
            .collect();
        self.space.quota.inherit(coming);
        self.space.leading_since = now;
        // Discard the existing reports. They came from former leaders, so they describe the whole cluster and not
        // individual members. Followers send new reports to a new leader immediately.
        self.space.full = DiskSpaceReports::default();
        self.space.lagging.clear();
        self.report_space(now, out);
    }

    pub(crate) fn on_own_space(&mut self, now: Time, own: OwnSpace, out: &mut Vec<MemberEffect>) {
        let was_low = self.space.is_low();
        self.space.own = own;
        self.space.quota.set_limit(own.quota_bytes);
        self.size_buffers();
        if self.space.is_low() == was_low { self.note_fullness(now, out) } else { self.report_space(now, out) }
    }

    pub(crate) fn size_retained_log(&mut self) {
        let volume_bytes = self.space.own.sizing.map_or(u64::MAX, |sizing| sizing.limits.volume_bytes);
        let bytes = crate::sizing::retained_log_bytes(volume_bytes, self.overview.size_bytes());
        self.node_mut().set_retain_bytes_max(bytes);
        self.size_buffers();
    }

    pub(crate) fn size_buffers(&mut self) {
        let Space { own, configured_buffers, .. } = self.space;
        let Some(sizing) = own.sizing else { return };
        let mut limits = sizing.buffer_limits(configured_buffers, self.settings.write_bytes_max);
        if own.is_disk_low {
            // A single retained entry can keep a whole segment on the volume. Keep only what followers still need,
            // because a snapshot may not fit on their volumes.
            let status = self.node().status();
            let needed = status.progress.iter().map(|peer| status.last_index.saturating_sub(peer.matched)).max();
            limits.keep_entries = limits.keep_entries.min(needed.unwrap_or(0));
        }
        // The core counts the size of commands, but many small entries take far more space on disk.
        let hold_bytes_max = if own.is_log_large { 0 } else { limits.hold_bytes_max };
        self.node_mut().set_buffer_limits(BufferLimits { hold_bytes_max, ..limits });
    }

    pub(crate) fn on_space_report(
        &mut self,
        now: Time,
        from: MemberId,
        (is_low, is_full): (bool, bool),
        out: &mut Vec<MemberEffect>,
    ) {
        self.space.low.note(now, from, is_low);
        let earlier = self.space.lagging.remove(&from);
        let is_binding = is_full && !self.note_lag(now, from, earlier);
        self.space.full.note(now, from, is_binding);
        self.update_limits(now, out);
    }

    /// Records the progress of a full follower, and returns whether it has stalled. Such a follower cannot apply the
    /// compaction that would free its space, so it would block puts forever. It is treated like a member that is down.
    fn note_lag(&mut self, now: Time, id: MemberId, earlier: Option<(Index, Time)>) -> bool {
        let (peers, commit) = (self.node().peers(), self.node().commit());
        let Some(peer) = peers.iter().find(|peer| peer.id == id && peer.matched < commit) else { return false };
        let since = earlier.filter(|(matched, _)| *matched == peer.matched).map_or(now, |(_, since)| since);
        self.space.lagging.insert(id, (peer.matched, since));
        // A snapshot takes long, but ends unless the follower lacks the space for it.
        let is_catching_up = peer.is_snapshotting && !self.space.low.is_low(id);
        !is_catching_up && now.since(since) >= STALLED_AFTER_US
    }

    /// Sends a space report immediately if this member has become full or is no longer full.
    pub(crate) fn note_fullness(&mut self, now: Time, out: &mut Vec<MemberEffect>) {
        self.space.quota.see(self.overview.applied_index(), self.overview.size_bytes());
        let is_full = self.space.is_full();
        if std::mem::replace(&mut self.space.was_full, is_full) != is_full {
            self.report_space(now, out);
        }
    }

    /// Sends this member's space report. A follower reports to the leader whether it is low on space or has reached its
    /// quota. The leader reports to the other members whether it rejects writes that add data, so that every member can
    /// show that status.
    pub(crate) fn report_space(&mut self, now: Time, out: &mut Vec<MemberEffect>) {
        self.space.report_due = now.after(DISK_SPACE_REPORT_EVERY_US);
        let (own, is_low) = (self.node().id(), self.space.is_low());
        self.space.low.note(now, own, is_low);
        // Expire old reports of other members. `quota` tracks whether this member is full.
        self.space.full.note(now, own, false);
        self.space.quota.see(self.overview.applied_index(), self.overview.size_bytes());
        self.update_limits(now, out);
        let mut send_report = |to, is_full| {
            out.push(MemberEffect::SendPeerMessage { to, message: PeerMessage::DiskSpace { is_low, is_full } });
        };
        if !self.node().is_leader() {
            let is_full = self.space.quota.is_exceeded();
            return self.node().leader().into_iter().for_each(|leader| send_report(leader, is_full));
        }
        let is_full = self.space.limits.is_full;
        if std::mem::replace(&mut self.space.has_reported_full, is_full) || is_full {
            self.config.members.keys().filter(|id| **id != own).for_each(|id| send_report(*id, is_full));
        }
    }

    /// Updates the limits on writes that add data. Low disk space blocks such writes if it affects the leader or too
    /// many voters. An exhausted quota on any member blocks them too, because that member's state would otherwise grow
    /// without bound.
    fn update_limits(&mut self, now: Time, out: &mut Vec<MemberEffect>) {
        self.space.successor = self.hand_over_if_full(now, out);
        let (own, is_leader) = (self.node().id(), self.node().is_leader());
        let is_disk_short = is_leader && self.space.successor.is_none() && self.would_refuse_growth(now, own);
        let are_others_full = is_leader && self.space.full.is_any_low(&self.config);
        let leader = self.node().leader().filter(|_| !is_leader);
        let limits = GrowthLimits {
            is_disk_short,
            is_full: self.space.is_full() || is_disk_short || are_others_full,
            is_leader_full: leader.is_some_and(|leader| self.space.full.is_low(leader)),
        };
        if limits != self.space.limits {
            self.space.limits = limits;
            out.push(MemberEffect::Limits(limits));
        }
    }

    fn would_refuse_growth(&self, now: Time, leader: MemberId) -> bool {
        self.space.low.is_any_low(&self.config) && {
            let peers = self.node().status().progress;
            // A new leader has not heard from every peer yet.
            let has_waited = now.since(self.space.leading_since) >= DISK_SPACE_REPORT_VALID_US;
            let inactive: Vec<_> =
                peers.iter().filter(|peer| has_waited && !peer.is_active).map(|peer| peer.id).collect();
            self.space.low.must_refuse_growth(leader, &self.config, &inactive)
        }
    }

    /// Transfers leadership if this member's volume is full and another leader would accept writes. Returns the target
    /// of a transfer that is in progress.
    fn hand_over_if_full(&mut self, now: Time, out: &mut Vec<MemberEffect>) -> Option<MemberId> {
        if !self.space.own.is_disk_low || !self.node().is_leader() {
            return None;
        }
        let (status, low) = (self.node().status(), &self.space.low);
        let successors = status.progress.iter().filter(|peer| {
            let is_able = self.config.voters.contains(&peer.id) && peer.is_active && !peer.is_snapshotting;
            is_able && low.has_space(peer.id) && !self.would_refuse_growth(now, peer.id)
        });
        let to = successors.max_by_key(|peer| peer.matched)?.id;
        let is_due = self.space.handover_at.is_none_or(|at| now.since(at) >= HANDOVER_EVERY_US);
        if is_due && status.transferring.is_none() {
            self.space.handover_at = Some(now);
            self.step_core(now, core::Input::Yield { to }, out);
        }
        self.node().status().transferring
    }
}

/// An upper bound on how much a command adds to the state. `None` if it adds nothing or is malformed.
fn growth(state: &StateReader, payload: &Bytes) -> Option<u64> {
    let command = decode_proposal(payload.clone())?.command;
    command.grows().then(|| command.growth(&|key| state.value_bytes(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(low: &[u64]) -> DiskSpaceReports {
        let mut reports = DiskSpaceReports::default();
        for id in 1..=6 {
            reports.note(Time(0), MemberId(id), low.contains(&id));
        }
        reports
    }

    #[test]
    fn writes_that_add_data_are_rejected_if_the_leader_or_a_majority_lacks_space() {
        let ids = |numbers: &[u64]| numbers.iter().map(|id| MemberId(*id)).collect();
        let config = Membership { voters: ids(&[1, 2, 3]), ..Membership::default() };
        assert!(!reported(&[]).must_refuse_growth(MemberId(1), &config, &[]));
        assert!(!reported(&[3]).must_refuse_growth(MemberId(1), &config, &[]), "a majority still has space");
        assert!(reported(&[2, 3]).must_refuse_growth(MemberId(1), &config, &[]));
        assert!(reported(&[1]).must_refuse_growth(MemberId(1), &config, &[]));
        let joint = Membership { voters_outgoing: ids(&[4, 5, 6]), ..config };
        assert!(
            reported(&[4, 5]).must_refuse_growth(MemberId(1), &joint, &[]),
            "a joint configuration needs space in both voter sets"
        );
        assert!(!reported(&[3, 4]).must_refuse_growth(MemberId(1), &joint, &[]));
    }

    #[test]
    fn a_voter_that_is_down_does_not_make_up_for_one_that_is_full() {
        let config = Membership { voters: (1..=3).map(MemberId).collect(), ..Membership::default() };
        let refuses = |is_low, inactive: &[MemberId]| {
            let mut reports = DiskSpaceReports::default();
            reports.note(Time(0), MemberId(2), is_low);
            reports.must_refuse_growth(MemberId(1), &config, inactive)
        };
        assert!(refuses(true, &[MemberId(3)]) && !refuses(true, &[]) && !refuses(false, &[MemberId(3)]));
    }

    #[test]
    fn an_old_disk_space_report_expires() {
        let config = Membership { voters: (1..=3).map(MemberId).collect(), ..Membership::default() };
        let mut reports = reported(&[2, 3]);
        reports.note(Time(DISK_SPACE_REPORT_VALID_US - 1), MemberId(1), false);
        assert!(reports.must_refuse_growth(MemberId(1), &config, &[]));
        reports.note(Time(DISK_SPACE_REPORT_VALID_US), MemberId(1), false);
        assert!(!reports.must_refuse_growth(MemberId(1), &config, &[]));
    }
}
