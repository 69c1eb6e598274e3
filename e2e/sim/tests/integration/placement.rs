//! Where the leader of a cluster with one distant member ends up, with and without a preferred zone.

use quorate_raft::types::MemberId;
use quorate_sim::oracle::SimViolation;
use quorate_sim::placement::PlacedCluster;

const SECOND_US: u64 = 1_000_000;
const PREFERRED: MemberId = MemberId(1);
const DISTANT: MemberId = PlacedCluster::DISTANT;

/// Starts a cluster that prefers the domains of `members`, and checks that the first of them becomes the leader.
fn start_with_preference(seed: u64, members: &[MemberId]) -> Result<PlacedCluster, SimViolation> {
    let mut cluster = PlacedCluster::start(seed)?;
    cluster.prefer_domains_of(members)?;
    cluster.run_for(12 * SECOND_US)?;
    assert_eq!(cluster.world.leader(), Some(members[0]), "seed {seed}");
    Ok(cluster)
}

#[test]
fn the_preferred_member_leads_again_within_15_seconds_of_a_kill_or_a_rolling_restart() -> Result<(), SimViolation> {
    for seed in 0..4 {
        let mut cluster = start_with_preference(seed, &[PREFERRED, DISTANT])?;
        cluster.world.crash(PREFERRED, false)?;
        cluster.run_for(3 * SECOND_US)?;
        assert_eq!(cluster.world.leader(), Some(DISTANT), "seed {seed}: the second zone is next");
        cluster.world.restart(PREFERRED)?;
        cluster.run_for(12 * SECOND_US)?;
        assert_eq!(cluster.world.leader(), Some(PREFERRED), "seed {seed}");
        for id in [DISTANT, MemberId(2), PREFERRED] {
            cluster.run_for(2 * SECOND_US)?;
            cluster.restart_gracefully(id)?;
        }
        cluster.run_for(13 * SECOND_US)?;
        assert_eq!(cluster.world.leader(), Some(PREFERRED), "seed {seed}");
    }
    Ok(())
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn a_preferred_member_that_keeps_crashing_gets_leadership_back_at_most_three_times() -> Result<(), SimViolation> {
    for every_s in [10, 15, 45] {
        let mut cluster = start_with_preference(every_s, &[PREFERRED])?;
        let mut returns = 0;
        for _ in 0..600 / every_s {
            cluster.world.crash(PREFERRED, false)?;
            cluster.run_for(SECOND_US)?;
            cluster.world.restart(PREFERRED)?;
            cluster.run_for((every_s - 1) * SECOND_US)?;
            returns += u64::from(cluster.world.leader() == Some(PREFERRED));
        }
        assert!(returns <= 3, "{returns} returns with a crash every {every_s} s");
    }
    Ok(())
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn a_requested_transfer_lasts_ten_minutes_or_until_the_former_leader_restarts() -> Result<(), SimViolation> {
    let mut cluster = start_with_preference(1, &[PREFERRED])?;
    cluster.world.transfer(PREFERRED, vec![DISTANT])?;
    assert_eq!(cluster.run_for(595 * SECOND_US)?, 1);
    assert_eq!(cluster.run_for(10 * SECOND_US)?, 1);
    assert_eq!(cluster.world.leader(), Some(PREFERRED));
    cluster.world.transfer(PREFERRED, vec![DISTANT, MemberId(2)])?;
    cluster.run_for(20 * SECOND_US)?;
    assert_eq!(cluster.world.leader(), Some(MemberId(2)), "the nearer candidate is chosen");
    cluster.restart_gracefully(PREFERRED)?;
    cluster.run_for(13 * SECOND_US)?;
    assert_eq!(cluster.world.leader(), Some(PREFERRED));
    Ok(())
}

#[test]
fn without_a_preference_a_distant_leader_hands_over_once_within_a_minute() -> Result<(), SimViolation> {
    let mut cluster = start_with_preference(1, &[DISTANT])?;
    assert_eq!(cluster.run_for(60 * SECOND_US)?, 0, "a preference outranks distance");
    cluster.prefer_domains_of(&[])?;
    assert_eq!(cluster.run_for(60 * SECOND_US)?, 1);
    assert_eq!(cluster.run_for(120 * SECOND_US)?, 0);
    Ok(())
}

#[test]
fn a_preferred_member_whose_network_keeps_failing_waits_longer_each_time() -> Result<(), SimViolation> {
    let mut cluster = start_with_preference(1, &[PREFERRED])?;
    cluster.run_for(200 * SECOND_US)?;
    let mut returns = 0;
    for _ in 0..20 {
        for peer in [MemberId(2), DISTANT] {
            cluster.world.net.cut(PREFERRED, peer);
            cluster.world.net.cut(peer, PREFERRED);
        }
        cluster.run_for(2 * SECOND_US)?;
        cluster.world.net.heal_links();
        cluster.run_for(6 * SECOND_US)?;
        returns += u64::from(cluster.world.leader() == Some(PREFERRED));
    }
    assert!(returns <= 4, "{returns} returns in 20 failures");
    Ok(())
}

#[test]
fn a_new_preference_takes_effect_at_once_after_a_requested_transfer() -> Result<(), SimViolation> {
    let mut cluster = start_with_preference(1, &[PREFERRED])?;
    cluster.world.transfer(PREFERRED, vec![MemberId(2)])?;
    cluster.run_for(2 * SECOND_US)?;
    cluster.prefer_domains_of(&[DISTANT])?;
    cluster.run_for(12 * SECOND_US)?;
    assert_eq!(cluster.world.leader(), Some(DISTANT));
    Ok(())
}
