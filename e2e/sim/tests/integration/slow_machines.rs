//! Runs each kind of lasting slowness on the leader, on a follower and on all members.

use quorate_sim::net::SlowConnections;
use quorate_sim::slow_machines::SlowMembers::{All, EveryLeader, Follower, Leader};
use quorate_sim::slow_machines::Slowdown::{Flush, Link, Stops};
use quorate_sim::slow_machines::{SlowMembers, Slowdown, run};

const QUOTA: Slowdown = Stops { ms: 80, every_ms: 100 };
const PAUSES: Slowdown = Stops { ms: 400, every_ms: 2_000 };

fn assert_all_pass(cells: impl IntoIterator<Item = (u64, Slowdown, SlowMembers)>) {
    let seeds = if std::env::var_os("ALL_FAULTS").is_some() { 10 } else { 1 };
    let mut failures = Vec::new();
    for (cell, (voters, slowdown, members)) in (0..).zip(cells) {
        for seed in (0..seeds).map(|seed| 100 * seed + cell) {
            if let Err(violation) = run(seed, voters, slowdown, members) {
                failures.push(format!("seed {seed}, {slowdown:?} on {members:?} of {voters}: {}", violation.0));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn writes_continue_and_only_a_single_slow_leader_is_replaced() {
    let loss = Link(SlowConnections { delay_us: 0, loss_per_mille: 50 });
    let delay = Link(SlowConnections { delay_us: 50_000, loss_per_mille: 0 });
    let slowdowns = [Flush { ms: 50 }, Flush { ms: 700 }, Flush { ms: 3_000 }, QUOTA, PAUSES, loss, delay];
    assert_all_pass(slowdowns.into_iter().flat_map(|slowdown| [Leader, Follower, All].map(|on| (3, slowdown, on))));
}

#[test]
fn clusters_of_other_sizes_keep_serving() {
    let disk = Flush { ms: 700 };
    assert_all_pass([(1, disk, All), (1, PAUSES, All), (2, disk, All), (5, disk, All), (5, QUOTA, Leader)]);
}

#[test]
fn leadership_does_not_flap_if_every_leader_is_throttled() {
    assert_all_pass([(3, QUOTA, EveryLeader), (5, QUOTA, EveryLeader)]);
}
