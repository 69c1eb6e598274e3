//! Tests replication policies on one member, with the test acting as its two peers.

use std::sync::Arc;

use crate::bench::{Bench, LEADER, OTHER, OWN, Told};
use bytes::{Bytes, BytesMut};
use quorate_member::{CallError, MemberInput, MemberSettings, PeerMessage, ReplicationDemand, ReplicationReport};
use quorate_raft::io::Change;
use quorate_raft::types::{Index, Term, Token};
use quorate_state::{ClusterVersion, Command, PendingWrite, Put, WriteDecision};

const WRITE: Token = Token(1);
const QUESTION: Token = Token(2);
const SECOND_US: u64 = 1_000_000;

fn demand(policy: &str) -> ReplicationDemand {
    ReplicationDemand { policy: policy.parse().expect("a policy"), ..ReplicationDemand::default() }
}

fn ask(bench: &mut Bench, index: Index, demand: ReplicationDemand, within_us: u64) -> Told {
    bench.step(MemberInput::AwaitReplicas { token: QUESTION, index, demand: Arc::new(demand), within_us })
}

/// Returns the text of the replication report among the effects. The effects contain at most one report.
fn said(told: &Told) -> Option<String> {
    let [(QUESTION, report)] = &told.replicated[..] else { return None };
    Some(report.as_ref().map_or("unknown".to_owned(), ReplicationReport::to_string))
}

/// Returns a leader that has replicated a client's write to one other member.
fn written() -> (Bench, Term, Index) {
    let mut bench = Bench::new(MemberSettings::default());
    let term = bench.lead();
    bench.write(WRITE, "key", 1);
    let index = bench.member.node().status().last_index;
    bench.acknowledge(OTHER, term, index);
    assert_eq!(bench.member.node().commit(), index);
    (bench, term, index)
}

#[test]
fn a_leader_reports_when_the_policy_is_met_or_times_out() -> Result<(), String> {
    let (mut bench, term, index) = written();
    let told = ask(&mut bench, index, demand("ANY 2 (1, 3)"), SECOND_US);
    assert!(said(&told).as_deref() == Some("2/2 replicas acknowledged"), "both have it already: {told:?}");
    let told = ask(&mut bench, index, demand("ALL"), SECOND_US);
    assert!(told.replicated.is_empty(), "one lacks it: {told:?}");
    bench.pass(200_000);
    let told = bench.acknowledge(LEADER, term, index);
    let Some((_, Some(report))) = told.replicated.first() else { return Err(format!("now all have it: {told:?}")) };
    assert!(report.is_met() && report.acked.len() == 3, "{report:?}");
    let took =
        |name: &str| report.acked.iter().find(|(replica, _)| replica == name).and_then(|(_, after_us)| *after_us);
    assert!(took("2") >= Some(200_000) && took("3") < Some(200_000), "each took its own time: {report:?}");

    let (mut bench, term, index) = written();
    ask(&mut bench, index, demand("ALL"), 2 * SECOND_US);
    let mut told = Told::default();
    for _ in 0..30 {
        // The leader steps down unless a follower responds.
        told.add(bench.pass(100_000));
        told.add(bench.answer_heartbeat(OTHER, term, index));
    }
    assert!(said(&told).as_deref() == Some("2/3 replicas acknowledged; missing: 2"), "{told:?}");
    Ok(())
}

#[test]
fn a_removal_that_is_not_committed_makes_no_policy_easier() {
    let (mut bench, term, index) = written();
    bench.step(MemberInput::Change { token: Token(3), expect: None, change: Change::Remove { id: LEADER } });
    let barrier = bench.member.node().last_index();
    bench.acknowledge(OTHER, term, barrier);
    assert!(!bench.member.config().contains(LEADER), "the removal is in this leader's log");
    let told = ask(&mut bench, index, demand("ALL"), SECOND_US);
    assert!(told.replicated.is_empty(), "a member that may stay lacks it: {told:?}");
}

#[test]
fn who_is_left_out_is_named() -> Result<(), String> {
    assert_eq!(OWN.to_string(), "1", "members without a name are called by their id");
    let (mut bench, term, index) = written();
    let degrading = ReplicationDemand { may_degrade: true, ..demand("ALL") };
    let told = ask(&mut bench, index, degrading, SECOND_US);
    assert!(told.replicated.is_empty(), "a new leader has not heard of everybody yet: {told:?}");
    let mut told = Told::default();
    for _ in 0..3 {
        told.add(bench.pass(100_000));
        told.add(bench.answer_heartbeat(OTHER, term, index));
    }
    let [(_, Some(report))] = &told.replicated[..] else { return Err(format!("one is silent: {told:?}")) };
    assert!(report.is_met() && report.left_out == ["2"], "it has to say whom it did not wait for: {report:?}");
    Ok(())
}

/// The recipient and number of each request for a report.
fn asked_of(told: &Told) -> Vec<(u64, u64)> {
    let asked = told.messages.iter().filter_map(|(to, message)| match message {
        PeerMessage::ReplicasAsked { number, .. } => Some((to.0, *number)),
        _ => None,
    });
    asked.collect()
}

#[test]
fn a_distant_follower_waits_for_the_report_that_is_sent_at_the_timeout() {
    let mut bench = Bench::new(MemberSettings::default());
    bench.follow(LEADER, 1);
    bench.commit_from(LEADER, 1, 3);
    ask(&mut bench, 3, demand("ALL"), SECOND_US);
    bench.pass(SECOND_US + 400_000);
    let report = ReplicationReport { needed: 3, held: 2, ..ReplicationReport::default() };
    let told = bench.hear(LEADER, PeerMessage::ReplicasAnswer { number: QUESTION.0, report });
    assert_eq!(said(&told).as_deref(), Some("2/3 replicas acknowledged"));
}

#[test]
fn a_replication_request_is_resent_to_a_new_leader() {
    let mut bench = Bench::new(MemberSettings::default());
    bench.follow(LEADER, 1);
    bench.commit_from(LEADER, 1, 3);
    let told = ask(&mut bench, 3, demand("ALL"), SECOND_US);
    assert!(asked_of(&told) == [(LEADER.0, QUESTION.0)], "{told:?}");
    let told = bench.follow(OTHER, 2);
    assert!(asked_of(&told) == [(OTHER.0, QUESTION.0)], "another one leads: {told:?}");
    let report = ReplicationReport { needed: 3, held: 3, ..ReplicationReport::default() };
    let answer = PeerMessage::ReplicasAnswer { number: QUESTION.0, report };
    let told = bench.hear(OTHER, answer.clone());
    assert!(said(&told).as_deref() == Some("3/3 replicas acknowledged"), "{told:?}");
    assert!(bench.hear(LEADER, answer).replicated.is_empty(), "the former leader comes too late");
    ask(&mut bench, 3, demand("ALL"), SECOND_US);
    let told = bench.pass(3 * SECOND_US);
    assert!(said(&told).as_deref() == Some("unknown"), "nobody answers: {told:?}");
    ask(&mut bench, 3, demand("ALL"), SECOND_US);
    bench.step(MemberInput::GiveUp { token: QUESTION });
    assert!(bench.pass(3 * SECOND_US).replicated.is_empty(), "its client is gone");
}

#[test]
fn remote_apply_polls_a_replica_until_it_has_applied() {
    let (mut bench, _, index) = written();
    let serving = ReplicationDemand { needs_applied: true, ..demand("ANY 2 (1, 3)") };
    let told = ask(&mut bench, index, serving, SECOND_US);
    assert!(told.replicated.is_empty(), "it holds the entry, and nobody knows whether it serves it: {told:?}");
    let question = PeerMessage::AppliedAsked { upto: index };
    assert!(told.messages.contains(&(OTHER, question.clone())), "{told:?}");
    assert!(bench.hear(OTHER, PeerMessage::ApplyReported { index: index - 1 }).replicated.is_empty(), "not yet");
    let told = bench.hear(OTHER, PeerMessage::ApplyReported { index });
    assert!(said(&told).as_deref() == Some("2/2 replicas acknowledged"), "{told:?}");

    let mut follower = Bench::new(MemberSettings::default());
    follower.follow(LEADER, 1);
    follower.commit_from(LEADER, 1, 2);
    let tells = |index| (LEADER, PeerMessage::ApplyReported { index });
    assert!(follower.hear(LEADER, PeerMessage::AppliedAsked { upto: 3 }).messages == [tells(2)], "what it has");
    assert!(follower.commit_from(LEADER, 1, 1).messages.contains(&tells(3)), "and when there is more");
    assert!(!follower.commit_from(LEADER, 1, 1).messages.contains(&tells(4)), "nobody wants to know more");
}

#[test]
fn a_leader_reports_only_on_committed_entries() {
    let mut bench = Bench::new(MemberSettings::default());
    bench.lead();
    bench.write(WRITE, "key", 1);
    let index = bench.member.node().status().last_index;
    let demand = Arc::new(demand("ANY 1 (1)"));
    let told = bench.hear(OTHER, PeerMessage::ReplicasAsked { number: 5, index, demand, within_us: SECOND_US });
    assert!(told.messages.is_empty(), "it holds an entry there, but perhaps not the one that is meant: {told:?}");
    let told = bench.acknowledge(OTHER, bench.member.node().term(), index);
    let is_answer =
        |message: &PeerMessage| matches!(message, PeerMessage::ReplicasAnswer { number: 5, report } if report.is_met());
    assert!(told.messages.iter().any(|(to, message)| *to == OTHER && is_answer(message)), "{told:?}");
}

const KEPT: Token = Token(10);
const DECIDED: Token = Token(11);

/// A put of the key `pending` by a client of this member, which is executed when `policy` is met.
fn keep(policy: &str, incarnation: u64) -> Command {
    let mut wanted = BytesMut::new();
    demand(policy).encode(&mut wanted);
    Command::KeepWrite(PendingWrite {
        origin: OWN.0,
        token: DECIDED.0,
        incarnation,
        demand: wanted.freeze(),
        timeout_us: SECOND_US,
        write: Box::new(Command::Put(Put { key: "pending".into(), value: "v".into(), ..Put::default() })),
    })
}

/// Returns a leader that has committed a client's pending write.
fn kept(policy: &str) -> (Bench, Term, Index) {
    let settings = MemberSettings::default();
    let mut bench = Bench::new(settings);
    let term = bench.lead();
    bench.propose(Token(9), &Command::ClusterVersion(ClusterVersion::SUPPORTED));
    bench.step(MemberInput::AwaitDecision { token: DECIDED, kept: KEPT, within_us: 5 * SECOND_US });
    bench.propose(KEPT, &keep(policy, settings.incarnation));
    let index = bench.member.node().status().last_index;
    bench.acknowledge(OTHER, term, index);
    assert_eq!(bench.member.node().commit(), index);
    (bench, term, index)
}

#[test]
fn a_pending_write_is_executed_once_its_replicas_have_stored_it() {
    let (mut bench, term, index) = kept("ALL");
    assert!(bench.read("pending").is_none(), "one lacks it, so it is not executed");
    let told = bench.acknowledge(LEADER, term, index);
    assert!(told.appended == 1 && bench.read("pending").is_none(), "the decision is not committed: {told:?}");
    let told = bench.acknowledge(OTHER, term, index + 1);
    assert!(bench.read("pending").is_some() && told.failed.is_empty(), "now it is: {told:?}");
    assert!(bench.pass(100_000).appended == 0, "it is decided on once");
}

#[test]
fn nobody_hears_of_a_drop_before_it_is_committed() {
    let (mut bench, term, index) = kept("ALL");
    let mut told = Told::default();
    for _ in 0..12 {
        told.add(bench.pass(100_000));
        told.add(bench.answer_heartbeat(OTHER, term, index));
    }
    assert!(told.appended == 1, "the time is over, and it will be dropped: {told:?}");
    assert!(told.failed.is_empty(), "the next leader may not know of that, and execute it: {told:?}");
    bench.acknowledge(OTHER, term, index + 1);
    assert!(bench.read("pending").is_none(), "it never was");
    bench.acknowledge(LEADER, term, index + 1);
    assert!(bench.pass(100_000).appended == 0, "nothing is left to decide on");
}

#[test]
fn a_new_leader_decides_inherited_pending_writes() {
    let settings = MemberSettings::default();
    for (incarnation, is_executed) in [(settings.incarnation, true), (settings.incarnation + 1, false)] {
        let mut bench = Bench::new(settings);
        bench.follow(LEADER, 1);
        let version = Command::ClusterVersion(ClusterVersion::SUPPORTED);
        bench.commit_commands(LEADER, 1, &[version, keep("ANY 1 (3)", incarnation)]);
        let term = bench.elect();
        let last = |bench: &Bench| bench.member.node().status().last_index;
        assert!(last(&bench) == 3, "before its own term's entry is applied it may not know of every decision");
        bench.acknowledge(OTHER, term, 3);
        assert!(last(&bench) == 4, "now it decides");
        bench.acknowledge(OTHER, term, 4);
        assert!(bench.read("pending").is_some() == is_executed, "incarnation {incarnation}");
    }
}

#[test]
fn a_decision_within_a_snapshot_has_an_unknown_outcome() {
    let settings = MemberSettings::default();
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    let version = Command::ClusterVersion(ClusterVersion::SUPPORTED);
    bench.step(MemberInput::AwaitDecision { token: DECIDED, kept: KEPT, within_us: 5 * SECOND_US });
    bench.commit_commands(LEADER, 1, &[version, keep("ALL", settings.incarnation)]);
    let told = bench.install(LEADER, 1, 1);
    assert!(told.failed.is_empty(), "it still waits in that state: {told:?}");
    let decision = WriteDecision { index: 2, is_executed: true, report: Bytes::new() };
    bench.decide_unseen(&decision);
    let told = bench.install(LEADER, 1, 1);
    assert!(told.failed == [(DECIDED, CallError::Unknown)], "it was decided on where nobody here saw it: {told:?}");
}
