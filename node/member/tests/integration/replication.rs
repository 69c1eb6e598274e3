//! Tests replication policies on one member, with the test acting as its two peers.

use std::sync::Arc;

use crate::bench::{Bench, LEADER, OTHER, OWN, StepOutput};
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

fn ask(bench: &mut Bench, index: Index, demand: ReplicationDemand, within_us: u64) -> StepOutput {
    bench.step(MemberInput::AwaitReplication { token: QUESTION, index, demand: Arc::new(demand), within_us })
}

/// Returns the text of the replication report in `output`, if there is one. `output` contains at most one report.
fn report_text(output: &StepOutput) -> Option<String> {
    let [(QUESTION, report)] = &output.replicated[..] else { return None };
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
fn a_leader_sends_a_replication_report_when_the_policy_is_met_or_the_wait_times_out() -> Result<(), String> {
    let (mut bench, term, index) = written();
    let output = ask(&mut bench, index, demand("ANY 2 (1, 3)"), SECOND_US);
    assert!(report_text(&output).as_deref() == Some("2/2 replicas acknowledged"), "both have it already: {output:?}");
    let output = ask(&mut bench, index, demand("ALL"), SECOND_US);
    assert!(output.replicated.is_empty(), "one lacks it: {output:?}");
    bench.pass(200_000);
    let output = bench.acknowledge(LEADER, term, index);
    let Some((_, Some(report))) = output.replicated.first() else { return Err(format!("now all have it: {output:?}")) };
    assert!(report.is_met() && report.acked.len() == 3, "{report:?}");
    let took = |name: &str| report.acked.iter().find(|(target, _)| target == name).and_then(|(_, after_us)| *after_us);
    assert!(took("2") >= Some(200_000) && took("3") < Some(200_000), "each took its own time: {report:?}");

    let (mut bench, term, index) = written();
    ask(&mut bench, index, demand("ALL"), 2 * SECOND_US);
    let mut output = StepOutput::default();
    for _ in 0..30 {
        // Keep answering heartbeats while time passes, because the leader steps down if no follower responds.
        output.add(bench.pass(100_000));
        output.add(bench.answer_heartbeat(OTHER, term, index));
    }
    assert!(report_text(&output).as_deref() == Some("2/3 replicas acknowledged; missing: 2"), "{output:?}");
    Ok(())
}

#[test]
fn an_uncommitted_member_removal_does_not_weaken_a_policy() {
    let (mut bench, term, index) = written();
    bench.step(MemberInput::Change { token: Token(3), expect: None, change: Change::Remove { id: LEADER } });
    let barrier = bench.member.node().status().last_index;
    bench.acknowledge(OTHER, term, barrier);
    assert!(!bench.member.config().contains(LEADER), "the removal is in this leader's log");
    let output = ask(&mut bench, index, demand("ALL"), SECOND_US);
    assert!(output.replicated.is_empty(), "a member that may stay lacks it: {output:?}");
}

#[test]
fn the_report_names_skipped_members() -> Result<(), String> {
    assert_eq!(OWN.to_string(), "1", "members without a name are called by their id");
    let (mut bench, term, index) = written();
    let degrading = ReplicationDemand { may_degrade: true, ..demand("ALL") };
    let output = ask(&mut bench, index, degrading, SECOND_US);
    assert!(output.replicated.is_empty(), "a new leader has not heard of everybody yet: {output:?}");
    let mut output = StepOutput::default();
    for _ in 0..3 {
        output.add(bench.pass(100_000));
        output.add(bench.answer_heartbeat(OTHER, term, index));
    }
    let [(_, Some(report))] = &output.replicated[..] else { return Err(format!("one is silent: {output:?}")) };
    assert!(report.is_met() && report.left_out == ["2"], "it has to say whom it did not wait for: {report:?}");
    Ok(())
}

/// Returns the recipient and the request number of each request for a replication report.
fn asked_of(output: &StepOutput) -> Vec<(u64, u64)> {
    let asked = output.messages.iter().filter_map(|(to, message)| match message {
        PeerMessage::ReplicationRequest { number, .. } => Some((to.0, *number)),
        _ => None,
    });
    asked.collect()
}

#[test]
fn a_high_latency_follower_still_receives_the_report_that_the_leader_sends_on_timeout() {
    let mut bench = Bench::new(MemberSettings::default());
    bench.follow(LEADER, 1);
    bench.commit_from(LEADER, 1, 3);
    ask(&mut bench, 3, demand("ALL"), SECOND_US);
    bench.pass(SECOND_US + 400_000);
    let report = ReplicationReport { needed: 3, held: 2, ..ReplicationReport::default() };
    let output = bench.hear(LEADER, PeerMessage::ReplicationAnswer { number: QUESTION.0, report });
    assert_eq!(report_text(&output).as_deref(), Some("2/3 replicas acknowledged"));
}

#[test]
fn a_replication_request_is_resent_to_a_new_leader() {
    let mut bench = Bench::new(MemberSettings::default());
    bench.follow(LEADER, 1);
    bench.commit_from(LEADER, 1, 3);
    let output = ask(&mut bench, 3, demand("ALL"), SECOND_US);
    assert!(asked_of(&output) == [(LEADER.0, QUESTION.0)], "{output:?}");
    let output = bench.follow(OTHER, 2);
    assert!(asked_of(&output) == [(OTHER.0, QUESTION.0)], "another one leads: {output:?}");
    let report = ReplicationReport { needed: 3, held: 3, ..ReplicationReport::default() };
    let answer = PeerMessage::ReplicationAnswer { number: QUESTION.0, report };
    let output = bench.hear(OTHER, answer.clone());
    assert!(report_text(&output).as_deref() == Some("3/3 replicas acknowledged"), "{output:?}");
    assert!(bench.hear(LEADER, answer).replicated.is_empty(), "the former leader comes too late");
    ask(&mut bench, 3, demand("ALL"), SECOND_US);
    let output = bench.pass(3 * SECOND_US);
    assert!(report_text(&output).as_deref() == Some("unknown"), "nobody answers: {output:?}");
    ask(&mut bench, 3, demand("ALL"), SECOND_US);
    bench.step(MemberInput::GiveUp { token: QUESTION });
    assert!(bench.pass(3 * SECOND_US).replicated.is_empty(), "its client is gone");
}

#[test]
fn a_leader_polls_a_member_until_it_has_applied_a_write_that_requires_remote_apply() {
    let (mut bench, _, index) = written();
    let serving = ReplicationDemand { needs_applied: true, ..demand("ANY 2 (1, 3)") };
    let output = ask(&mut bench, index, serving, SECOND_US);
    assert!(output.replicated.is_empty(), "it holds the entry, and nobody knows whether it serves it: {output:?}");
    let question = PeerMessage::AppliedRequest { upto: index };
    assert!(output.messages.contains(&(OTHER, question.clone())), "{output:?}");
    assert!(bench.hear(OTHER, PeerMessage::ApplyReported { index: index - 1 }).replicated.is_empty(), "not yet");
    let output = bench.hear(OTHER, PeerMessage::ApplyReported { index });
    assert!(report_text(&output).as_deref() == Some("2/2 replicas acknowledged"), "{output:?}");

    let mut follower = Bench::new(MemberSettings::default());
    follower.follow(LEADER, 1);
    follower.commit_from(LEADER, 1, 2);
    let apply_report = |index| (LEADER, PeerMessage::ApplyReported { index });
    assert!(
        follower.hear(LEADER, PeerMessage::AppliedRequest { upto: 3 }).messages == [apply_report(2)],
        "what it has"
    );
    assert!(follower.commit_from(LEADER, 1, 1).messages.contains(&apply_report(3)), "and when there is more");
    assert!(!follower.commit_from(LEADER, 1, 1).messages.contains(&apply_report(4)), "nobody wants to know more");
}

#[test]
fn a_leader_sends_replication_reports_only_for_committed_entries() {
    let mut bench = Bench::new(MemberSettings::default());
    bench.lead();
    bench.write(WRITE, "key", 1);
    let index = bench.member.node().status().last_index;
    let demand = Arc::new(demand("ANY 1 (1)"));
    let output = bench.hear(OTHER, PeerMessage::ReplicationRequest { number: 5, index, demand, within_us: SECOND_US });
    assert!(output.messages.is_empty(), "it holds an entry there, but perhaps not the one that is meant: {output:?}");
    let output = bench.acknowledge(OTHER, bench.member.node().term(), index);
    let is_answer = |message: &PeerMessage| matches!(message, PeerMessage::ReplicationAnswer { number: 5, report } if report.is_met());
    assert!(output.messages.iter().any(|(to, message)| *to == OTHER && is_answer(message)), "{output:?}");
}

const KEPT: Token = Token(10);
const DECIDED: Token = Token(11);

/// Returns a command that logs a pending write for a client of this member. The write is a put of the key `pending`,
/// and is executed once `policy` is met.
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
fn a_pending_write_is_executed_once_its_members_have_stored_it() {
    let (mut bench, term, index) = kept("ALL");
    assert!(bench.read("pending").is_none(), "one lacks it, so it is not executed");
    let output = bench.acknowledge(LEADER, term, index);
    assert!(output.appended == 1 && bench.read("pending").is_none(), "the decision is not committed: {output:?}");
    let output = bench.acknowledge(OTHER, term, index + 1);
    assert!(bench.read("pending").is_some() && output.failed.is_empty(), "now it is: {output:?}");
    assert!(bench.pass(100_000).appended == 0, "it is decided on once");
}

#[test]
fn slow_disks_extend_the_wait_for_a_decision() {
    for (is_disk_stalled, seconds) in [(false, 5), (true, 15)] {
        let (mut bench, term, index) = kept("ALL");
        bench.is_disk_stalled = is_disk_stalled;
        bench.acknowledge(LEADER, term, index);
        assert_eq!(bench.pass(seconds * SECOND_US - 100_000).failed, []);
        assert_eq!(bench.pass(200_000).failed, [(DECIDED, CallError::Unknown)]);
    }
}

#[test]
fn a_rollback_is_not_reported_before_it_is_committed() {
    let (mut bench, term, index) = kept("ALL");
    let mut output = StepOutput::default();
    for _ in 0..12 {
        output.add(bench.pass(100_000));
        output.add(bench.answer_heartbeat(OTHER, term, index));
    }
    assert!(output.appended == 1, "the time is over, and it will be dropped: {output:?}");
    assert!(output.failed.is_empty(), "the next leader may not know of that, and execute it: {output:?}");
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
fn a_pending_write_whose_decision_arrives_in_a_snapshot_has_an_unknown_outcome() {
    let settings = MemberSettings::default();
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    let version = Command::ClusterVersion(ClusterVersion::SUPPORTED);
    bench.step(MemberInput::AwaitDecision { token: DECIDED, kept: KEPT, within_us: 5 * SECOND_US });
    bench.commit_commands(LEADER, 1, &[version, keep("ALL", settings.incarnation)]);
    let output = bench.install(LEADER, 1, 1);
    assert!(output.failed.is_empty(), "it still waits in that state: {output:?}");
    let decision = WriteDecision { index: 2, is_executed: true, report: Bytes::new() };
    bench.decide_unseen(&decision);
    let output = bench.install(LEADER, 1, 1);
    assert!(output.failed == [(DECIDED, CallError::Unknown)], "it was decided on where nobody here saw it: {output:?}");
}
