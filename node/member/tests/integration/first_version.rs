//! The first cluster version, which the leader chooses while one member is absent.

use quorate_member::cluster_version::{FIRST_RELEASE, INITIAL_MEMBERS_WAIT_US};
use quorate_member::{MemberInput, MemberSettings, PeerVersions};
use quorate_raft::types::{MemberId, MemberInfo, Membership, Token};
use quorate_state::ClusterVersion;

use crate::bench::{Bench, OTHER, OWN};

const ABSENT: MemberId = MemberId(2);
const STEP_US: u64 = 10_000;

/// Returns three voters, of which those in `joined` have published their client URLs.
fn voters(joined: &[MemberId]) -> Membership {
    let all = [OWN, ABSENT, OTHER];
    let info = |id| MemberInfo {
        client_urls: Vec::from_iter(joined.contains(&id).then(|| "url".to_owned())),
        ..MemberInfo::default()
    };
    Membership { voters: all.into(), members: all.map(|id| (id, info(id))).into(), ..Membership::default() }
}

/// Returns the version that the leader chooses while its only connected peer announces the version `peer`.
fn first_version(config: Membership, has_data: bool, peer: ClusterVersion) -> ClusterVersion {
    let mut bench = Bench::with_config(MemberSettings::default(), config);
    let term = bench.lead();
    let mut versions = PeerVersions::default();
    versions.connected(OTHER, peer);
    if has_data {
        bench.write(Token(1), "key", 1);
    }
    for _ in 0..2 * INITIAL_MEMBERS_WAIT_US / STEP_US {
        bench.pass(STEP_US);
        bench.step(MemberInput::Versions(versions.clone()));
        let last = bench.member.node().status().last_index;
        bench.acknowledge(OTHER, term, last);
        bench.answer_heartbeat(OTHER, term, last);
    }
    assert_eq!(bench.read("key").is_some(), has_data);
    bench.cluster_version()
}

#[test]
fn a_write_before_the_first_version_does_not_cost_a_new_cluster_its_features() {
    for has_data in [false, true] {
        let version = first_version(voters(&[OWN, OTHER]), has_data, ClusterVersion::SUPPORTED);
        assert_eq!(version, ClusterVersion::V0_6, "with data: {has_data}");
    }
    assert_eq!(first_version(voters(&[OWN, OTHER]), true, FIRST_RELEASE), FIRST_RELEASE);
}

#[test]
fn an_absent_member_that_would_not_be_kept_out_holds_a_cluster_with_data_at_the_first_release() {
    let all_joined = voters(&[OWN, ABSENT, OTHER]);
    let mut with_learner = voters(&[OWN, OTHER]);
    with_learner.voters.remove(&ABSENT);
    with_learner.learners.insert(ABSENT);
    for config in [all_joined, with_learner] {
        assert_eq!(first_version(config.clone(), true, ClusterVersion::SUPPORTED), FIRST_RELEASE, "{config:?}");
        assert_eq!(first_version(config, false, ClusterVersion::SUPPORTED), ClusterVersion::V0_6);
    }
}
