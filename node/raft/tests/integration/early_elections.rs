//! Followers that lose their connections to a killed leader elect another one without an election timeout.

use bytes::Bytes;
use quorate_raft::io::{Effect, Input};
use quorate_raft::types::MemberId;
use quorate_raft::wire::Msg;
use quorate_raft::{RoleName, Settings};

use crate::net::{Net, bootstrap, id};

const TIMEOUT_US: u64 = 1_000_000;
/// The time that a message or a flush takes.
const HOP_US: u64 = 4_000;

/// Elects member 1 and kills it. The members in `behind` lack its last entry.
fn after_kill(size: u64, behind: &[u64], seed: u64) -> Net {
    let (mut net, voters) = (Net::new(seed), Vec::from_iter(1..=size));
    for voter in &voters {
        let election_us = (TIMEOUT_US, 2 * TIMEOUT_US);
        let settings = Settings { election_us, start_refusal_us: TIMEOUT_US, ..Settings::lan(id(*voter)) };
        net.add(settings, bootstrap(&voters));
    }
    net.now = net.now.after(2 * TIMEOUT_US);
    net.tick(id(1));
    net.settle(|_, _| false);
    assert_eq!(net.leader(), Some(id(1)));
    net.propose(id(1), Bytes::from_static(b"last"));
    net.settle(|_, to| behind.contains(&to.0));
    net.crash(id(1), 0);
    net.trace.clear();
    net
}

fn notice(net: &mut Net, member: u64) {
    net.step(id(member), Input::PeerGone { peer: id(1) });
}

fn hear_dead_leader(net: &mut Net, member: u64) {
    net.step(id(member), Input::Msg { from: id(1), msg: Msg::Commit { term: 1, commit: 1 } });
}

fn deliver(net: &mut Net, is_cut: impl Fn(MemberId, MemberId) -> bool) {
    for flight in std::mem::take(&mut net.flights) {
        if !is_cut(flight.from, flight.to) {
            net.deliver(flight);
        }
    }
}

fn elects_within(net: &mut Net, micros: u64) -> bool {
    (0..micros / HOP_US).any(|_| {
        net.now = net.now.after(HOP_US);
        deliver(net, |_, _| false);
        for member in net.up() {
            net.flush(member, usize::MAX);
            net.tick(member);
        }
        net.leader().is_some()
    })
}

/// Each follower has the last entry or lacks it. It notices early, late, or early and again after a late message.
#[test]
fn every_order_of_noticing_ends_without_a_timeout() {
    for (size, cases) in [(3, 10 * 6_u64.pow(2)), (5, 6_u64.pow(4))] {
        for case in 0..cases {
            let having = |kinds: &[u64]| -> Vec<u64> {
                let followers = (2..=size).zip([1, 6, 36, 216]);
                followers.filter(|(_, unit)| kinds.contains(&(case / unit % 6))).map(|(member, _)| member).collect()
            };
            let (early, late, twice) = (having(&[0, 1]), having(&[2, 3]), having(&[4, 5]));
            let mut net = after_kill(size, &having(&[1, 3, 5]), case);
            early.iter().chain(&twice).for_each(|member| notice(&mut net, *member));
            elects_within(&mut net, case % 11 * HOP_US);
            twice.iter().for_each(|member| hear_dead_leader(&mut net, *member));
            elects_within(&mut net, case % 13 * HOP_US);
            late.iter().chain(&twice).for_each(|member| notice(&mut net, *member));
            assert!(elects_within(&mut net, 150_000), "case {case} of {size} members:\n{}", net.summary());
        }
    }
}

/// Members 2 and 3 of five have won their pre-votes, and have not yet sent their vote requests for term 2.
fn with_two_candidates() -> Net {
    let mut net = after_kill(5, &[], 0);
    (2..=5).for_each(|member| notice(&mut net, member));
    net.now = net.now.after(50_000);
    net.tick(id(2));
    net.tick(id(3));
    for _ in 0..2 {
        deliver(&mut net, |from, to| from.0.max(to.0) == 3);
    }
    net
}

#[test]
fn a_candidate_waits_while_its_rival_can_still_win() {
    let mut net = with_two_candidates();
    let is_cut = |from: MemberId, to: MemberId| from == id(2) || to == id(2);
    net.settle(is_cut);
    assert_eq!(net.leader(), Some(id(3)));
    // Neither silence nor refusals show that the vote is split.
    for voter in 3..=5 {
        net.run(TIMEOUT_US / 10, is_cut);
        net.step(id(2), Input::Msg { from: id(voter), msg: Msg::VoteReply { term: 2, granted: false } });
    }
    net.run(TIMEOUT_US / 10, is_cut);
    assert_eq!(net.member(id(2)).node().status().role, RoleName::Candidate);

    net.run(TIMEOUT_US / 4, |_, _| false);
    let loser = net.member(id(2)).node();
    assert_eq!((loser.term(), loser.leader()), (2, Some(id(3))));
}

#[test]
fn a_split_vote_is_repeated_without_a_timeout() {
    let mut net = with_two_candidates();
    net.settle(|from, to| from.0 % 2 != to.0 % 2);
    let votes = [2, 3, 4, 5].map(|member| net.member(id(member)).node().status().vote);
    assert_eq!(votes, [2, 3, 2, 3].map(|member| Some(id(member))));
    assert!(elects_within(&mut net, 100_000), "{}", net.summary());
}

#[test]
fn a_late_refusal_does_not_hide_the_end_of_the_last_connection() {
    let mut net = after_kill(3, &[], 0);
    notice(&mut net, 2);
    hear_dead_leader(&mut net, 2);
    net.step(id(2), Input::Msg { from: id(3), msg: Msg::PreVoteReply { term: 2, granted: false } });
    notice(&mut net, 2);
    assert_eq!(net.member(id(2)).node().status().leader_contact, None);
}

#[test]
fn a_member_that_cannot_win_sends_few_requests_and_keeps_its_term() {
    let mut net = after_kill(3, &[], 0);
    net.crash(id(3), 0);
    notice(&mut net, 2);
    net.run(10 * TIMEOUT_US, |_, _| false);
    let is_request = |effect: &Effect| matches!(effect, Effect::Send { to: MemberId(3), msg: Msg::PreVote { .. }, .. });
    let requests = net.trace.iter().filter(|(_, effect)| is_request(effect)).count();
    assert!(requests <= 65, "{requests} requests");
    assert_eq!(net.member(id(2)).node().term(), 1);
}
