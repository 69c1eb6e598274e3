//! Raises the cluster version to the highest version that all members support.
//!
//! When a member connects to a peer, it announces the highest version that it supports. The announcement is valid only
//! while that connection is open, so peers notice if the member restarts with an older build. The leader waits until it
//! knows the version of every member, including members that were added but have not joined yet. It then proposes the
//! lowest of those versions. [`quorate_state::ClusterVersion`] describes which features depend on the version.
//!
//! A new cluster does not wait for an initial member that has never started: see [`PeerVersions::for_new_cluster`].
//! If that member turns out to be too old, it is kept out: see [`AdmissionFacts::version_required_of`].

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::types::{MemberId, Membership, Time};
use quorate_state::{ClusterVersion, Command};

use crate::io::MemberEffect;
use crate::member::Member;

/// The version of the first release. Every supported build understands it.
pub const FIRST_RELEASE: ClusterVersion = ClusterVersion::new(0, 1);
/// The version that an initial member is assumed to support until it connects. With it, a new cluster has every feature
/// that clients use, and the previous release can still join.
const UNSEEN_FOUNDER: ClusterVersion = ClusterVersion::V0_6;
/// How long the leader of a new cluster waits for the remaining initial members before it chooses a version without
/// them.
pub const INITIAL_MEMBERS_WAIT_US: u64 = 1_000_000;

/// What the peer connections must know of a member's state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AdmissionFacts {
    /// The highest cluster version that the member's entries may have, but at most its own limit.
    version: ClusterVersion,
    /// The voters that have never published their client URLs, which a member does when it first joins.
    unjoined: BTreeSet<MemberId>,
    pub dataset_id: Option<u64>,
}

impl AdmissionFacts {
    /// Returns the version that a peer must support before it is accepted or gets any entry. Only an initial member
    /// that has never joined needs this check, because every other member has agreed to the cluster version.
    pub fn version_required_of(&self, peer: MemberId) -> Option<ClusterVersion> {
        Some(self.version).filter(|version| *version > FIRST_RELEASE && self.unjoined.contains(&peer))
    }
}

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

    /// Returns the initial version of a new cluster, based on the versions of the connected members. Returns `None` if
    /// fewer than a majority of the voters are connected.
    ///
    /// A member that is not connected is assumed to support the version that `unseen` returns for it.
    pub fn for_new_cluster(
        &self,
        own: MemberId,
        config: &Membership,
        unseen: impl Fn(MemberId) -> ClusterVersion,
    ) -> Option<ClusterVersion> {
        let of = |id: MemberId| if id == own { Some(ClusterVersion::SUPPORTED) } else { self.of(id) };
        let connected = config.voters.iter().filter_map(|id| of(*id)).count();
        let versions = config.members.keys().map(|id| of(*id).unwrap_or_else(|| unseen(*id)));
        versions.min().filter(|_| 2 * connected > config.voters.len())
    }
}

impl Member {
    /// Whether this member leads a cluster that has no cluster version yet. Clients wait until the initial version is
    /// set.
    pub fn needs_first_version(&self) -> bool {
        self.overview.cluster_version() < FIRST_RELEASE && self.is_serving_leader()
    }

    /// `at_start` is the cluster version that the data directory records. Its entry may not have been applied again
    /// yet.
    pub fn admission_facts(&self, at_start: ClusterVersion) -> AdmissionFacts {
        let applied = self.overview.cluster_version();
        // A former leader's proposal may have been replaced by a lower one.
        let is_settled = applied >= FIRST_RELEASE && !self.node().is_leader();
        let highest = applied.max(at_start).max(if is_settled { applied } else { self.proposed_version });
        AdmissionFacts {
            version: highest.min(self.settings.version_max),
            unjoined: self.config.voters.iter().copied().filter(|id| self.is_unjoined_voter(*id)).collect(),
            dataset_id: self.overview.catalog().dataset_id(),
        }
    }

    fn is_unjoined_voter(&self, id: MemberId) -> bool {
        self.config.voters.contains(&id) && self.config.members.get(&id).is_some_and(|info| info.client_urls.is_empty())
    }

    /// Proposes the version that all members support, if it is higher than the cluster version.
    pub(crate) fn agree_on_version(&mut self, now: Time, versions: &PeerVersions, out: &mut Vec<MemberEffect>) {
        if !self.is_serving_leader() || self.node().status().is_change_in_flight {
            return;
        }
        let own = self.node().id();
        let lowest = if self.needs_first_version() && now.since(self.serving_since) >= INITIAL_MEMBERS_WAIT_US {
            // A cluster of release 0.1 can have data but no version, and an absent member that has joined it is no late
            // founder. Data alone proves nothing, because a new cluster accepts writes if its first leader is slow.
            let is_empty = self.overview.revision() <= 1;
            let unseen = |id| if is_empty || self.is_unjoined_voter(id) { UNSEEN_FOUNDER } else { FIRST_RELEASE };
            versions.for_new_cluster(own, &self.config, unseen)
        } else {
            versions.lowest(own, self.config.members.keys())
        };
        let allowed = lowest.map(|lowest| lowest.min(self.settings.version_max));
        if let Some(version) = allowed.filter(|allowed| *allowed > self.overview.cluster_version()) {
            self.proposed_version = self.proposed_version.max(version);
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

    #[test]
    fn a_new_cluster_begins_at_the_lowest_version_of_its_connected_members_and_of_an_unseen_one() {
        let members = ALL.map(|id| (id, Default::default())).into();
        let config = Membership { voters: ALL.into(), members, ..Membership::default() };
        let (mut versions, unseen) = (PeerVersions::default(), |_| UNSEEN_FOUNDER);
        assert_eq!(versions.for_new_cluster(OWN, &config, unseen), None, "a minority cannot choose the version");
        versions.connected(ALL[1], ClusterVersion::SUPPORTED);
        assert_eq!(versions.for_new_cluster(OWN, &config, unseen), Some(ClusterVersion::V0_6));
        let older = versions.connected(ALL[1], ClusterVersion::V0_4);
        assert_eq!(versions.for_new_cluster(OWN, &config, unseen), Some(ClusterVersion::V0_4));
        versions.disconnected(older);
        versions.connected(ALL[2], ClusterVersion::SUPPORTED);
        assert_eq!(versions.for_new_cluster(OWN, &config, unseen), Some(ClusterVersion::SUPPORTED));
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
