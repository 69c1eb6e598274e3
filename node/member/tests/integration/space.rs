//! Tests that a lack of space ends after keys are deleted and compacted.

use crate::bench::{Bench, LEADER, OTHER};
use quorate_member::sizing::{MemberLimits, Sizing};
use quorate_member::{CallError, MemberInput, MemberSettings, OwnSpace, PeerMessage};
use quorate_raft::types::{Term, Token};
use quorate_state::{Command, DeleteRange, KeyRange, Put};

const FULL: PeerMessage = PeerMessage::DiskSpace { is_low: false, is_full: true };

/// Returns a leader that has put and then deleted `count` keys, with its term and revision.
fn leader_after_deleting(count: i64, value_bytes: usize) -> (Bench, Term, i64) {
    let mut bench = Bench::new(MemberSettings::default());
    let put = |n: i64| Put { key: n.to_string().into(), value: vec![0; value_bytes].into(), ..Put::default() };
    let delete = Command::DeleteRange(DeleteRange { range: KeyRange::all(), prev_kv: false });
    bench.commit_commands(LEADER, 1, &Vec::from_iter((0..count).map(put).map(Command::Put).chain([delete])));
    let term = bench.lead();
    (bench, term, count + 2)
}

fn commit_all(bench: &mut Bench, term: Term) {
    bench.pass(10_000);
    let last_index = bench.member.node().status().last_index;
    bench.acknowledge(OTHER, term, last_index);
    bench.answer_heartbeat(OTHER, term, last_index);
}

/// Returns whether a put was appended. Panics if it was neither appended nor refused for lack of space.
fn accepts(bench: &mut Bench, token: u64, value_bytes: usize) -> bool {
    let mut output = bench.write(Token(token), "key", value_bytes);
    output.add(bench.pass(10_000));
    assert!(output.appended == 1 || output.failed == [(Token(token), CallError::NoSpace)], "{output:?}");
    output.appended == 1
}

#[test]
fn a_put_waits_for_a_compaction_that_is_committed_but_not_applied() {
    let (mut bench, term, revision) = leader_after_deleting(1, 9_000);
    bench.step(MemberInput::Space(OwnSpace { quota_bytes: 10_000, ..OwnSpace::default() }));
    bench.is_apply_stalled = true;
    bench.propose(Token(1), &Command::Compact { revision });
    commit_all(&mut bench, term);
    let mut output = bench.write(Token(2), "key", 5_000);
    output.add(bench.pass(10_000));
    assert!(output.failed.is_empty() && output.appended == 0, "{output:?}");
    bench.is_apply_stalled = false;
    bench.step(MemberInput::Tick);
    assert_eq!(bench.pass(50_000).appended, 1);
    assert!(!accepts(&mut bench, 3, 5_000));
}

#[test]
fn a_full_follower_blocks_puts_only_while_it_stores_entries() {
    for is_stalled in [false, true] {
        let (mut bench, term, _) = leader_after_deleting(1, 1);
        let commit = bench.member.node().commit();
        bench.acknowledge(LEADER, term, commit - u64::from(is_stalled));
        bench.hear(LEADER, FULL);
        assert!(!accepts(&mut bench, 1, 1));
        for _ in 0..600 {
            commit_all(&mut bench, term);
            bench.hear(LEADER, FULL);
        }
        assert_eq!(accepts(&mut bench, 2, 1), is_stalled);
    }
}

#[test]
fn a_store_that_is_full_of_tombstones_accepts_one_small_put() {
    let (disk, quota) = (
        OwnSpace { is_disk_low: true, ..OwnSpace::default() },
        OwnSpace { quota_bytes: 100_000, ..OwnSpace::default() },
    );
    for space in [disk, quota] {
        let (mut bench, term, revision) = leader_after_deleting(1_000, 0);
        bench.step(MemberInput::Space(space));
        assert!(!accepts(&mut bench, 1, 1), "the history is not compacted yet");
        // Each repetition discards more of the history.
        for token in 2..20 {
            bench.propose(Token(token), &Command::Compact { revision });
            commit_all(&mut bench, term);
        }
        assert!(!accepts(&mut bench, 20, 5_000));
        assert!(accepts(&mut bench, 21, 1));
        assert!(!accepts(&mut bench, 22, 1), "the first put is in flight");
        (0..200).for_each(|_| commit_all(&mut bench, term));
        assert!(!accepts(&mut bench, 23, 1), "a compaction can now discard the tombstones");
    }
}

#[test]
fn a_member_with_a_full_volume_keeps_only_the_entries_that_its_followers_need() {
    let (mut bench, sizing) = (Bench::new(MemberSettings::default()), Some(Sizing::of(MemberLimits::default(), 0)));
    for is_disk_low in [true, false] {
        bench.step(MemberInput::Space(OwnSpace { is_disk_low, sizing, ..OwnSpace::default() }));
        assert_eq!(bench.member.node().settings().keep_entries == 0, is_disk_low);
    }
    let (mut bench, term, _) = leader_after_deleting(10, 1);
    bench.acknowledge(LEADER, term, bench.member.node().commit() - 3);
    bench.step(MemberInput::Space(OwnSpace { is_disk_low: true, sizing, ..OwnSpace::default() }));
    assert_eq!(bench.member.node().settings().keep_entries, 3);
}

#[test]
fn a_follower_with_a_full_volume_does_not_keep_its_clients_waiting() {
    for is_disk_low in [true, false] {
        let mut bench = Bench::new(MemberSettings::default());
        bench.follow(LEADER, 1);
        bench.step(MemberInput::Space(OwnSpace { is_disk_low, ..OwnSpace::default() }));
        let mut output = bench.write(Token(1), "key", 1);
        for _ in 0..30 {
            output.add(bench.pass(50_000));
            output.add(bench.follow(LEADER, 1));
        }
        assert_eq!(output.failed, Vec::from_iter(is_disk_low.then_some((Token(1), CallError::Timeout))));
    }
}
