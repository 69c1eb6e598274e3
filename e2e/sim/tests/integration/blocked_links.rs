//! Runs links that carry heartbeats, but no entries or forwarded writes.

use quorate_sim::blocked_links::BlockedLinks::{
    AllToLeader, FollowerToLeader, LeaderToAll, LeaderToBareMajority, LeaderToFollower,
};
use quorate_sim::blocked_links::run;

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn a_member_with_a_blocked_link_neither_leads_nor_counts_as_serving() {
    for (seed, voters) in [(1, 3), (2, 3), (3, 5)] {
        for links in [LeaderToAll, LeaderToFollower, FollowerToLeader, AllToLeader, LeaderToBareMajority] {
            assert_eq!(run(seed, voters, links).map_err(|violation| violation.0), Ok(()), "seed {seed}, {links:?}");
        }
    }
}
