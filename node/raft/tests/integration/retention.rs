//! How much of its log a leader keeps after a checkpoint.

use bytes::Bytes;
use quorate_raft::Settings;
use quorate_raft::types::{Index, MemberId};

use crate::net::{Net, bootstrap, id};

/// Builds a group whose leader has committed and checkpointed ten entries of 100 bytes while one follower was
/// unreachable. Returns the group, the leader, and the index that this follower had reached.
fn checkpoint_without_a_follower(retain_bytes_max: usize, cut_bytes_max: usize) -> (Net, MemberId, Index) {
    let mut net = Net::new(1);
    for number in 1..=3 {
        let settings = Settings { keep_entries: 0, retain_bytes_max, cut_bytes_max, ..Settings::lan(id(number)) };
        net.add(settings, bootstrap(&[1, 2, 3]));
    }
    net.run(2_000_000, |_, _| false);
    let leader = net.leader().expect("a leader");
    let (absent, reached) = (id(leader.0 % 3 + 1), net.member(leader).node().commit());
    net.propose_batch(leader, (0..10_u8).map(|number| Bytes::from(vec![number; 100])).collect());
    net.settle(|from, to| from == absent || to == absent);
    net.persist(leader);
    (net, leader, reached)
}

fn compacted(net: &Net, member: MemberId) -> Index {
    net.member(member).node().status().compacted
}

#[test]
fn entries_are_kept_for_an_absent_follower_up_to_the_retention_limit() {
    let (net, leader, reached) = checkpoint_without_a_follower(2_000, usize::MAX);
    assert_eq!(compacted(&net, leader), reached);
    let (net, leader, reached) = checkpoint_without_a_follower(1_000, usize::MAX);
    assert_eq!(compacted(&net, leader), reached + 10);
}

#[test]
fn a_long_log_is_compacted_in_steps() {
    let (mut net, leader, reached) = checkpoint_without_a_follower(0, 200);
    assert!(compacted(&net, leader) < reached + 5);
    net.settle(|_, _| true);
    assert_eq!(compacted(&net, leader), reached + 10);
}
