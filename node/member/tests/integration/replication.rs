//! Writes that wait for more than a commit: one member between two others that the test plays, and planted bugs.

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

/// Fails the story with this text unless the condition holds.
macro_rules! hold {
    ($condition:expr, $($text:tt)*) => {
        if !$condition {
            return Err(format!($($text)*));
        }
    };
}

type Story = fn(MemberSettings) -> Result<(), String>;

/// Each with the name of the planted bug that breaks it, if there is one.
const STORIES: [(Story, &str); 10] = [
    (a_removal_that_is_not_committed_makes_no_policy_easier, "policy-judged-on-uncommitted"),
    (who_is_left_out_is_named, "degraded-silently"),
    (a_leader_answers_when_all_have_it_or_the_time_is_over, ""),
    (whoever_leads_next_is_asked_again, ""),
    (a_replica_that_must_serve_is_asked_until_it_does, ""),
    (a_leader_speaks_of_committed_entries_only, ""),
    (nobody_hears_of_a_drop_before_it_is_committed, "drop-told-before-commit"),
    (a_pending_write_is_executed_once_it_is_held, ""),
    (a_new_leader_decides_on_what_it_finds, ""),
    (a_snapshot_hides_what_was_decided, ""),
];

fn demand(policy: &str) -> ReplicationDemand {
    ReplicationDemand { policy: policy.parse().expect("a policy"), ..ReplicationDemand::default() }
}

fn ask(bench: &mut Bench, index: Index, demand: ReplicationDemand, within_us: u64) -> Told {
    bench.step(MemberInput::AwaitReplicas { token: QUESTION, index, demand: Arc::new(demand), within_us })
}

/// The one answer, as text.
fn said(told: &Told) -> Option<String> {
    let [(QUESTION, report)] = &told.replicated[..] else { return None };
    Some(report.as_ref().map_or("unknown".to_owned(), ReplicationReport::to_string))
}

/// This member leads, and a write of its client is held by one other member.
fn written(settings: MemberSettings) -> (Bench, Term, Index) {
    let mut bench = Bench::new(settings);
    let term = bench.lead();
    bench.write(WRITE, "key", 1);
    let index = bench.member.node().status().last_index;
    bench.acknowledge(OTHER, term, index);
    assert_eq!(bench.member.node().commit(), index);
    (bench, term, index)
}

fn a_leader_answers_when_all_have_it_or_the_time_is_over(settings: MemberSettings) -> Result<(), String> {
    let (mut bench, term, index) = written(settings);
    let told = ask(&mut bench, index, demand("ANY 2 (1, 3)"), SECOND_US);
    hold!(said(&told).as_deref() == Some("2/2 replicas acknowledged"), "both have it already: {told:?}");
    let told = ask(&mut bench, index, demand("ALL"), SECOND_US);
    hold!(told.replicated.is_empty(), "one lacks it: {told:?}");
    bench.pass(200_000);
    let told = bench.acknowledge(LEADER, term, index);
    let Some((_, Some(report))) = told.replicated.first() else { return Err(format!("now all have it: {told:?}")) };
    hold!(report.is_met() && report.acked.len() == 3, "{report:?}");
    let took =
        |name: &str| report.acked.iter().find(|(replica, _)| replica == name).and_then(|(_, after_us)| *after_us);
    hold!(took("2") >= Some(200_000) && took("3") < Some(200_000), "each took its own time: {report:?}");

    let (mut bench, term, index) = written(settings);
    ask(&mut bench, index, demand("ALL"), 2 * SECOND_US);
    let mut told = Told::default();
    for _ in 0..30 {
        // Whoever leads must be heard.
        told.add(bench.pass(100_000));
        told.add(bench.answer_heartbeat(OTHER, term, index));
    }
    hold!(said(&told).as_deref() == Some("2/3 replicas acknowledged; missing: 2"), "{told:?}");
    Ok(())
}

fn a_removal_that_is_not_committed_makes_no_policy_easier(settings: MemberSettings) -> Result<(), String> {
    let (mut bench, _, index) = written(settings);
    bench.step(MemberInput::Change { token: Token(3), expect: None, change: Change::Remove { id: LEADER } });
    hold!(!bench.member.config().contains(LEADER), "the removal is in this leader's log");
    let told = ask(&mut bench, index, demand("ALL"), SECOND_US);
    hold!(told.replicated.is_empty(), "a member that may stay lacks it: {told:?}");
    Ok(())
}

fn who_is_left_out_is_named(settings: MemberSettings) -> Result<(), String> {
    let (mut bench, term, index) = written(settings);
    let degrading = ReplicationDemand { may_degrade: true, ..demand("ALL") };
    let told = ask(&mut bench, index, degrading, SECOND_US);
    hold!(told.replicated.is_empty(), "a new leader has not heard of everybody yet: {told:?}");
    let mut told = Told::default();
    for _ in 0..3 {
        told.add(bench.pass(100_000));
        told.add(bench.answer_heartbeat(OTHER, term, index));
    }
    let [(_, Some(report))] = &told.replicated[..] else { return Err(format!("one is silent: {told:?}")) };
    hold!(report.is_met() && report.left_out == ["2"], "it has to say whom it did not wait for: {report:?}");
    Ok(())
}

/// The question that was put to a member.
fn asked_of(told: &Told) -> Vec<(u64, u64)> {
    let asked = told.messages.iter().filter_map(|(to, message)| match message {
        PeerMessage::ReplicasAsked { number, .. } => Some((to.0, *number)),
        _ => None,
    });
    asked.collect()
}

fn whoever_leads_next_is_asked_again(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    bench.commit_from(LEADER, 1, 3);
    let told = ask(&mut bench, 3, demand("ALL"), SECOND_US);
    hold!(asked_of(&told) == [(LEADER.0, QUESTION.0)], "{told:?}");
    let told = bench.follow(OTHER, 2);
    hold!(asked_of(&told) == [(OTHER.0, QUESTION.0)], "another one leads: {told:?}");
    let report = ReplicationReport { needed: 3, held: 3, ..ReplicationReport::default() };
    let answer = PeerMessage::ReplicasAnswer { number: QUESTION.0, report };
    let told = bench.hear(OTHER, answer.clone());
    hold!(said(&told).as_deref() == Some("3/3 replicas acknowledged"), "{told:?}");
    hold!(bench.hear(LEADER, answer).replicated.is_empty(), "the former leader comes too late");
    ask(&mut bench, 3, demand("ALL"), SECOND_US);
    let told = bench.pass(2 * SECOND_US);
    hold!(said(&told).as_deref() == Some("unknown"), "nobody answers: {told:?}");
    ask(&mut bench, 3, demand("ALL"), SECOND_US);
    bench.step(MemberInput::GiveUp { token: QUESTION });
    hold!(bench.pass(2 * SECOND_US).replicated.is_empty(), "its client is gone");
    Ok(())
}

fn a_replica_that_must_serve_is_asked_until_it_does(settings: MemberSettings) -> Result<(), String> {
    let (mut bench, _, index) = written(settings);
    let serving = ReplicationDemand { needs_applied: true, ..demand("ANY 2 (1, 3)") };
    let told = ask(&mut bench, index, serving, SECOND_US);
    hold!(told.replicated.is_empty(), "it holds the entry, and nobody knows whether it serves it: {told:?}");
    let question = PeerMessage::AppliedAsked { upto: index };
    hold!(told.messages.contains(&(OTHER, question.clone())), "{told:?}");
    hold!(bench.hear(OTHER, PeerMessage::AppliedTold { index: index - 1 }).replicated.is_empty(), "not yet");
    let told = bench.hear(OTHER, PeerMessage::AppliedTold { index });
    hold!(said(&told).as_deref() == Some("2/2 replicas acknowledged"), "{told:?}");

    let mut follower = Bench::new(settings);
    follower.follow(LEADER, 1);
    follower.commit_from(LEADER, 1, 2);
    let tells = |index| (LEADER, PeerMessage::AppliedTold { index });
    hold!(follower.hear(LEADER, PeerMessage::AppliedAsked { upto: 3 }).messages == [tells(2)], "what it has");
    hold!(follower.commit_from(LEADER, 1, 1).messages.contains(&tells(3)), "and when there is more");
    hold!(!follower.commit_from(LEADER, 1, 1).messages.contains(&tells(4)), "nobody wants to know more");
    Ok(())
}

fn a_leader_speaks_of_committed_entries_only(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.lead();
    bench.write(WRITE, "key", 1);
    let index = bench.member.node().status().last_index;
    let demand = Arc::new(demand("ANY 1 (1)"));
    let told = bench.hear(OTHER, PeerMessage::ReplicasAsked { number: 5, index, demand, within_us: SECOND_US });
    hold!(told.messages.is_empty(), "it holds an entry there, but perhaps not the one that is meant: {told:?}");
    let told = bench.acknowledge(OTHER, bench.member.node().term(), index);
    let is_answer =
        |message: &PeerMessage| matches!(message, PeerMessage::ReplicasAnswer { number: 5, report } if report.is_met());
    hold!(told.messages.iter().any(|(to, message)| *to == OTHER && is_answer(message)), "{told:?}");
    Ok(())
}

const KEPT: Token = Token(10);
const DECIDED: Token = Token(11);

/// A put of the key `pending` by a client of this member, to be decided on when `policy` is met.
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

/// This member leads, and a write of its client is kept by a majority.
fn kept(settings: MemberSettings, policy: &str) -> (Bench, Term, Index) {
    let mut bench = Bench::new(settings);
    let term = bench.lead();
    bench.propose(Token(9), &Command::ClusterVersion(ClusterVersion::SPOKEN));
    bench.step(MemberInput::AwaitDecision { token: DECIDED, kept: KEPT, within_us: 5 * SECOND_US });
    bench.propose(KEPT, &keep(policy, settings.incarnation));
    let index = bench.member.node().status().last_index;
    bench.acknowledge(OTHER, term, index);
    assert_eq!(bench.member.node().commit(), index);
    (bench, term, index)
}

fn a_pending_write_is_executed_once_it_is_held(settings: MemberSettings) -> Result<(), String> {
    let (mut bench, term, index) = kept(settings, "ALL");
    hold!(bench.read("pending").is_none(), "one lacks it, so it is not executed");
    let told = bench.acknowledge(LEADER, term, index);
    hold!(told.appended == 1 && bench.read("pending").is_none(), "the decision is not committed: {told:?}");
    let told = bench.acknowledge(OTHER, term, index + 1);
    hold!(bench.read("pending").is_some() && told.failed.is_empty(), "now it is: {told:?}");
    hold!(bench.pass(100_000).appended == 0, "it is decided on once");
    Ok(())
}

fn nobody_hears_of_a_drop_before_it_is_committed(settings: MemberSettings) -> Result<(), String> {
    let (mut bench, term, index) = kept(settings, "ALL");
    let mut told = Told::default();
    for _ in 0..12 {
        told.add(bench.pass(100_000));
        told.add(bench.answer_heartbeat(OTHER, term, index));
    }
    hold!(told.appended == 1, "the time is over, and it will be dropped: {told:?}");
    hold!(told.failed.is_empty(), "the next leader may not know of that, and execute it: {told:?}");
    bench.acknowledge(OTHER, term, index + 1);
    hold!(bench.read("pending").is_none(), "it never was");
    bench.acknowledge(LEADER, term, index + 1);
    hold!(bench.pass(100_000).appended == 0, "nothing is left to decide on");
    Ok(())
}

fn a_new_leader_decides_on_what_it_finds(settings: MemberSettings) -> Result<(), String> {
    for (incarnation, is_executed) in [(settings.incarnation, true), (settings.incarnation + 1, false)] {
        let mut bench = Bench::new(settings);
        bench.follow(LEADER, 1);
        let version = Command::ClusterVersion(ClusterVersion::SPOKEN);
        bench.commit_commands(LEADER, 1, &[version, keep("ANY 1 (3)", incarnation)]);
        let term = bench.elect();
        let last = |bench: &Bench| bench.member.node().status().last_index;
        hold!(last(&bench) == 3, "before its own term's entry is applied it may not know of every decision");
        bench.acknowledge(OTHER, term, 3);
        hold!(last(&bench) == 4, "now it decides");
        bench.acknowledge(OTHER, term, 4);
        hold!(bench.read("pending").is_some() == is_executed, "incarnation {incarnation}");
    }
    Ok(())
}

fn a_snapshot_hides_what_was_decided(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    let version = Command::ClusterVersion(ClusterVersion::SPOKEN);
    bench.step(MemberInput::AwaitDecision { token: DECIDED, kept: KEPT, within_us: 5 * SECOND_US });
    bench.commit_commands(LEADER, 1, &[version, keep("ALL", settings.incarnation)]);
    let told = bench.install(LEADER, 1, 1);
    hold!(told.failed.is_empty(), "it still waits in that state: {told:?}");
    let decision = WriteDecision { index: 2, is_executed: true, report: Bytes::new() };
    bench.decide_unseen(&decision);
    let told = bench.install(LEADER, 1, 1);
    hold!(told.failed == [(DECIDED, CallError::Unknown)], "it was decided on where nobody here saw it: {told:?}");
    Ok(())
}

#[test]
fn every_story_ends_well() {
    assert_eq!(OWN.to_string(), "1", "members without a name are called by their id");
    for (number, (story, _)) in STORIES.iter().enumerate() {
        assert_eq!(story(MemberSettings::default()), Ok(()), "story {number}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn every_planted_bug_is_killed() {
    for (story, name) in STORIES.iter().filter(|(_, name)| !name.is_empty()) {
        let settings =
            MemberSettings { mutant: Some(name.parse().expect("a planted bug")), ..MemberSettings::default() };
        let began = std::time::Instant::now();
        let Err(what) = story(settings) else { panic!("SURVIVED {name}") };
        println!("killed {name} {} ms {what}", began.elapsed().as_millis());
    }
}
