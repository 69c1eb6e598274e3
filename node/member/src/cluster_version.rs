//! Raises the cluster version to the highest version that all members support.
//!
//! When a member connects to a peer, it announces the highest version that it supports. The announcement is valid only
//! while that connection is open, so peers notice if the member restarts with an older build. The leader waits until it
//! knows the version of every member, including members that were added but have not joined yet. It then proposes the
//! lowest of those versions.
//!
//! A new cluster and the data of an old release begin below [`ClusterVersion::FLOOR`]. Until a member has applied that
//! version, it serves no client write through the log and no linearizable read of keys, so the code for these requests
//! need not consider a lower one. The leader raises the version to the floor even if members are absent, because no
//! member works with a peer that supports less.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_raft::types::{MemberId, Time};
use quorate_state::{ClusterVersion, Command, Overview};

use crate::io::MemberEffect;
use crate::member::Member;

/// How long the leader of a cluster below the floor waits for absent members before it proposes the floor. Members that
/// are started together then begin at the highest version that they support.
pub const ABSENT_MEMBERS_WAIT_US: u64 = 1_000_000;

/// The versions that connected members have announced.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerVersions {
    /// Announced versions, keyed by member and connection number. A member can briefly have several connections, which
    /// can close in any order.
    versions: BTreeMap<(MemberId, u64), ClusterVersion>,
    connections: u64,
}

/// Identifies the connection on which a version was announced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionSource(MemberId, u64);

impl PeerVersions {
    pub fn connected(&mut self, member: MemberId, version: ClusterVersion) -> VersionSource {
        self.connections += 1;
        self.versions.insert((member, self.connections), version);
        VersionSource(member, self.connections)
    }

    pub fn disconnected(&mut self, VersionSource(member, connection): VersionSource) {
        self.versions.remove(&(member, connection));
    }

    /// Returns the lowest version that `member` has announced on its open connections.
    pub fn of(&self, member: MemberId) -> Option<ClusterVersion> {
        self.versions.range((member, 0)..=(member, u64::MAX)).map(|(_, version)| *version).min()
    }

    /// Returns the lowest version among `members` and this member, or `None` if the version of any member is unknown.
    pub fn lowest<'a>(&self, own: MemberId, members: impl IntoIterator<Item = &'a MemberId>) -> Option<ClusterVersion> {
        let others = members.into_iter().filter(|member| **member != own).map(|member| self.of(*member));
        others.chain([Some(ClusterVersion::SUPPORTED)]).min().flatten()
    }
}

impl Member {
    /// Whether the state that this member has applied is below [`ClusterVersion::FLOOR`].
    pub(crate) fn is_below_floor(&self) -> bool {
        self.overview.cluster_version() < ClusterVersion::FLOOR
    }

    /// Whether this member leads a cluster whose clients wait for the version to reach the floor.
    pub fn must_raise_to_floor(&self) -> bool {
        self.is_below_floor() && self.is_serving_leader()
    }

    /// Replaces the applied state, and retries the waiting requests if it is the first one at the floor.
    pub(crate) fn set_overview(&mut self, now: Time, overview: Arc<Overview>) {
        let was_below_floor = self.is_below_floor();
        self.overview = overview;
        if was_below_floor && !self.is_below_floor() {
            self.retry.retry_now(now);
        }
    }

    /// Proposes the version that all members support, if it is higher than the cluster version.
    pub(crate) fn agree_on_version(&mut self, now: Time, versions: &PeerVersions, out: &mut Vec<MemberEffect>) {
        if !self.is_serving_leader() || self.node().status().is_change_in_flight {
            return;
        }
        let has_waited = now.since(self.serving_since) >= ABSENT_MEMBERS_WAIT_US;
        let supported_by_all = versions.lowest(self.node().id(), self.config.members.keys());
        let supported = supported_by_all.or(has_waited.then_some(ClusterVersion::FLOOR));
        let allowed = supported.map(|supported| supported.min(self.settings.version_max));
        if let Some(version) = allowed.filter(|allowed| *allowed > self.overview.cluster_version()) {
            self.propose_own(now, &Command::ClusterVersion(version), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: MemberId = MemberId(1);
    const OLD: ClusterVersion = ClusterVersion::new(0, 0);
    const ALL: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

    #[test]
    fn one_member_with_an_older_or_unknown_release_limits_the_cluster_version() {
        let mut versions = PeerVersions::default();
        assert_eq!(versions.lowest(OWN, [&OWN]), Some(ClusterVersion::SUPPORTED));
        versions.connected(MemberId(2), ClusterVersion::new(9, 0));
        assert_eq!(versions.lowest(OWN, &ALL), None, "the third member's version is unknown");
        let third = versions.connected(MemberId(3), OLD);
        assert_eq!(versions.lowest(OWN, &ALL), Some(OLD));
        versions.disconnected(third);
        assert_eq!(versions.lowest(OWN, &ALL), None, "a disconnected member may reconnect with any version");
    }

    /// A peer can accept an abandoned connection attempt later than the connection that replaced it. The test therefore
    /// closes the two connections in both orders.
    #[test]
    fn closing_one_connection_to_a_peer_keeps_the_version_reported_on_its_other_connection() {
        for ends_first in [0, 1] {
            let mut versions = PeerVersions::default();
            let both = [ClusterVersion::SUPPORTED, OLD].map(|version| versions.connected(MemberId(2), version));
            assert_eq!(
                versions.of(MemberId(2)),
                Some(OLD),
                "the lowest version applies while both connections are open"
            );
            versions.disconnected(both[ends_first]);
            assert_eq!(versions.of(MemberId(2)), Some([OLD, ClusterVersion::SUPPORTED][ends_first]));
            versions.disconnected(both[1 - ends_first]);
            assert_eq!(versions.of(MemberId(2)), None);
        }
    }
}
