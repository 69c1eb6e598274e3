//! Tests the status over time: transitions, timestamps and deadlines.

use crate::world::World;
use quorate_api::{ConsistentClusterStatus, FindingStatus, names, status_differs};
use quorate_plan::{Plan, StatusInput, TlsReport, plan, status};

fn status_of(
    world: &World,
    previous: Option<&ConsistentClusterStatus>,
    failure: Option<&str>,
) -> ConsistentClusterStatus {
    let (intent, observed) = (world.intent(), world.observe());
    let made: Plan = plan(&intent, &observed, world.now_ms, names::seed("c1"));
    status(StatusInput { intent: &intent, observed: &observed, plan: &made, previous, now_ms: world.now_ms, failure })
}

/// Returns a model of a three-member cluster in a steady state.
fn settled() -> World {
    let mut world = World::new(3);
    for _ in 0..200 {
        let next = plan(&world.intent(), &world.observe(), world.now_ms, names::seed("c1")).next;
        if let quorate_plan::Decision::Act(step) = &next {
            world.apply(step).expect("no other actor interferes");
        }
        world.tick();
    }
    world
}

fn reason(status: &ConsistentClusterStatus, kind: &str) -> String {
    let condition = status.condition(kind).expect("the condition exists");
    format!("{:?} {}", condition.status, condition.reason)
}

#[test]
fn idle_cluster_needs_no_status_write() {
    let mut world = settled();
    let first = status_of(&world, None, None);
    assert_eq!(reason(&first, "Ready"), "True Reconciled");
    for _ in 0..30 {
        world.tick();
    }
    let later = status_of(&world, Some(&first), None);
    assert_ne!(first, later, "the volatile numbers have changed");
    assert!(!status_differs(&first, &later), "volatile numbers alone need no write");
    for (before, after) in first.conditions.iter().zip(&later.conditions) {
        assert_eq!(before.last_transition_time, after.last_transition_time, "{}", before.kind);
    }
}

#[test]
fn only_conditions_that_change_get_a_new_transition_time() {
    let mut world = settled();
    let before = status_of(&world, None, None);
    let lost = world.followers()[0].clone();
    (0..5).for_each(|_| world.tick());
    world.lose_pod(&lost);
    let after = status_of(&world, Some(&before), None);
    assert!(status_differs(&before, &after));
    assert_eq!(reason(&after, "Ready"), "False OperationInProgress");
    assert_eq!(reason(&after, "Degraded"), "True MemberUnhealthy");
    assert_eq!(reason(&after, "FailoverReady"), "False NoMargin");
    assert_eq!(reason(&after, "Available"), "True QuorumHealthy");
    let date = |s: &ConsistentClusterStatus, kind: &str| s.condition(kind).unwrap().last_transition_time.clone();
    assert_ne!(date(&before, "Ready"), date(&after, "Ready"));
    assert_eq!(date(&before, "Available"), date(&after, "Available"));
    let quorum = after.quorum.expect("a leader is known");
    assert_eq!((quorum.required, quorum.reachable, quorum.caught_up, quorum.tolerates), (2, 2, 2, 0));
}

#[test]
fn failed_reconcile_is_reported_and_the_members_stay_in_the_status() {
    let world = settled();
    let reported = status_of(&world, None, Some("patch orders-bbbbb: 500"));
    assert_eq!(reason(&reported, "Ready"), "False ReconcileFailed");
    assert_eq!(reason(&reported, "Degraded"), "True ReconcileFailed");
    assert_eq!(reason(&reported, "Available"), "True QuorumHealthy");
    assert_eq!((reported.replicas, reported.ready_replicas), (3, 3));
}

#[test]
fn without_member_reports_health_is_unknown_and_the_voter_count_is_kept() {
    let mut world = settled();
    let before = status_of(&world, None, None);
    let names: Vec<_> = world.records.keys().cloned().collect();
    names.iter().for_each(|n| world.lose_pod(n));
    let after = status_of(&world, Some(&before), None);
    assert_eq!((after.replicas, after.ready_replicas), (3, 0));
    assert!(after.leader.is_none() && after.raft.is_none());
    for kind in ["Ready", "Available", "LeaderServing", "FailoverReady", "MembershipStable", "Degraded"] {
        assert!(reason(&after, kind).starts_with("Unknown"), "{kind}: {}", reason(&after, kind));
    }
    assert_eq!(after.last_observed_time, before.last_observed_time, "nothing was read from a member");
}

#[test]
fn status_matches_members_by_id_and_shows_at_most_one_leader() {
    let world = settled();
    let reported = status_of(&world, None, None);
    let leaders: Vec<_> = reported.members.iter().filter(|m| m.role == "Leader").collect();
    assert_eq!(leaders.len(), 1);
    let leader = reported.leader.expect("a leader");
    assert_eq!((leaders[0].name.as_str(), leaders[0].id.as_deref()), (leader.name.as_str(), Some(leader.id.as_str())));
}

#[test]
fn the_scripts_show_each_main_condition_as_true_and_as_false() {
    let text: String = crate::script::all().into_iter().map(|s| s.text).collect();
    for kind in [
        "Ready",
        "Available",
        "Writable",
        "Progressing",
        "Degraded",
        "LeaderServing",
        "FailoverReady",
        "MembershipStable",
        "Stalled",
    ] {
        for status in ["True", "False"] {
            assert!(text.contains(&format!("{kind}={status} ")), "no script shows {kind}={status}");
        }
    }
}

#[test]
fn certificates_that_cannot_be_renewed_make_a_cluster_degraded() {
    let world = settled();
    let (intent, mut observed) = (world.intent(), world.observe());
    let made = plan(&intent, &observed, world.now_ms, names::seed("c1"));
    let mut with = |fault: Option<&str>| {
        observed.tls =
            Some(TlsReport { fault: fault.map(str::to_owned), waits: None, rotated: Vec::new(), not_after: None });
        let (previous, failure) = (None, None);
        status(StatusInput { intent: &intent, observed: &observed, plan: &made, previous, now_ms: 0, failure })
    };
    assert_eq!(reason(&with(None), "Degraded"), "False AllCaughtUp");
    let reported = with(Some("Secret orders-tls-ca: forbidden"));
    assert_eq!(reason(&reported, "Degraded"), "True CertificateFault");
    assert_eq!(reason(&reported, "Available"), "True QuorumHealthy");
}

#[test]
fn a_cluster_scaled_to_zero_reports_certificate_faults() {
    let mut world = settled();
    world.spec.replicas = 0;
    for _ in 0..100 {
        if let quorate_plan::Decision::Act(step) =
            plan(&world.intent(), &world.observe(), world.now_ms, names::seed("c1")).next
        {
            world.apply(&step).expect("no other actor interferes");
        }
        world.tick();
    }
    let (intent, mut observed) = (world.intent(), world.observe());
    let made = plan(&intent, &observed, world.now_ms, names::seed("c1"));
    let fault = Some("Secret orders-tls-ca: forbidden".to_owned());
    observed.tls = Some(TlsReport { fault, waits: None, rotated: Vec::new(), not_after: None });
    let input =
        StatusInput { intent: &intent, observed: &observed, plan: &made, previous: None, now_ms: 0, failure: None };
    let reported = status(input);
    assert_eq!(reason(&reported, "Ready"), "True ScaledToZero");
    assert_eq!(reason(&reported, "TLSReady"), "False CertificateFault");
    assert!(reported.last_observed_time.is_some(), "the status of a cluster without running members stays current");
}

#[test]
fn data_consistency_is_unknown_without_a_recent_audit_except_just_after_an_election() {
    let world = settled();
    let (intent, observed) = (world.intent(), world.observe());
    let made = plan(&intent, &observed, world.now_ms, names::seed("c1"));
    let status_of = |audit_age_ms: u64, led_ms: u64, previous: Option<&ConsistentClusterStatus>| {
        let mut observed = observed.clone();
        observed.reports.iter_mut().for_each(|report| (report.audit_age_ms, report.led_ms) = (audit_age_ms, led_ms));
        status(StatusInput { intent: &intent, observed: &observed, plan: &made, previous, now_ms: 0, failure: None })
    };
    let (never, hour_ms) = (u64::MAX, 3_600_000);
    let audited = status_of(5_000, hour_ms, None);
    assert_eq!(reason(&audited, "DataConsistent"), "True NoViolation");
    assert_eq!(reason(&status_of(never, 1_000, Some(&audited)), "DataConsistent"), "True NoViolation");
    assert_eq!(
        reason(&status_of(never, 1_000, None), "DataConsistent"),
        "Unknown NotAudited",
        "no member has ever run an audit"
    );
    assert_eq!(reason(&status_of(never, hour_ms, Some(&audited)), "DataConsistent"), "Unknown NotAudited");
    assert_eq!(reason(&status_of(hour_ms, hour_ms, Some(&audited)), "DataConsistent"), "Unknown NotAudited");
}

#[test]
fn status_shows_each_members_lag_as_reported_by_the_leader() {
    let world = settled();
    let (intent, mut observed) = (world.intent(), world.observe());
    let made = plan(&intent, &observed, world.now_ms, names::seed("c1"));
    for progress in observed.reports.iter_mut().flat_map(|report| &mut report.progress) {
        (progress.behind_bytes, progress.behind_ms, progress.last_ack_age_ms) = (Some(4_096), Some(2_700), 1_200);
    }
    let input =
        StatusInput { intent: &intent, observed: &observed, plan: &made, previous: None, now_ms: 0, failure: None };
    let reported = status(input);
    for member in &reported.members {
        let lag = (member.lag_bytes, member.lag_seconds, member.heartbeat_age_seconds);
        let wanted = if member.role == "Leader" { (None, None, None) } else { (Some(4_096), Some(2), Some(1)) };
        assert_eq!(lag, wanted, "{}", member.name);
    }
}

/// Builds the current status from `previous`, and then executes one planner step. Returns the status from before that
/// step.
fn advance(world: &mut World, previous: &ConsistentClusterStatus) -> ConsistentClusterStatus {
    let status = status_of(world, Some(previous), None);
    if let quorate_plan::Decision::Act(step) =
        plan(&world.intent(), &world.observe(), world.now_ms, names::seed("c1")).next
    {
        world.apply(&step).expect("no other actor interferes");
    }
    world.tick();
    status
}

#[test]
fn a_scale_out_that_adds_learners_but_no_voter_is_reported_as_stalled() {
    let mut world = settled();
    world.learners_starve = true;
    world.edit(|spec| (spec.replicas, spec.progress_deadline) = (4, "11m".to_owned()));
    let mut status = status_of(&world, None, None);
    let mut members = std::collections::BTreeSet::new();
    // The planner replaces a learner after ten minutes, so no single step lasts as long as the progress deadline of
    // eleven minutes.
    for second in 0..700 {
        status = advance(&mut world, &status);
        members.extend(world.records.keys().cloned());
        let expected = if second > 660 { "True DeadlineExceeded" } else { "False NotStalled" };
        assert_eq!(reason(&status, "Stalled"), expected, "after {second} s");
    }
    assert_eq!(members.len(), 5, "two learners were tried");
    world.learners_starve = false;
    (0..20).for_each(|_| status = advance(&mut world, &status));
    assert_eq!((reason(&status, "Stalled").as_str(), status.awaited_voter), ("False NotStalled", None));
}

#[test]
fn a_new_cluster_reports_no_interruption_before_it_serves() {
    let (mut world, mut status) = (World::new(3), ConsistentClusterStatus::default());
    for _ in 0..30 {
        status = advance(&mut world, &status);
        let writable = reason(&status, "Writable");
        assert!(["False Starting", "False Bootstrapping", "True WritesAccepted"].contains(&&*writable), "{writable}");
    }
}

#[test]
fn missing_leader_is_reported_as_a_fault_only_after_five_seconds() {
    let mut world = settled();
    let mut status = status_of(&world, None, None);
    world.followers().iter().for_each(|name| world.cut_off(name));
    for second in 0..10 {
        status = advance(&mut world, &status);
        assert_eq!(reason(&status, "Writable"), if second > 5 { "False NoLeader" } else { "False Interrupted" });
    }
}

#[test]
fn condition_reference_lists_every_reason_that_the_scripts_produce() {
    let text: String = crate::script::all().into_iter().map(|script| script.text).collect();
    let mut checked = 0;
    for kind in quorate_api::ConditionType::ALL.iter().map(|kind| kind.as_str()) {
        for line in text.lines().filter_map(|line| line.strip_prefix(kind)?.strip_prefix('=')) {
            let name = line.split([' ', ':']).nth(1).expect("a reason follows the status");
            let reason = quorate_api::ConditionReason::ALL.iter().find(|reason| reason.as_str() == name);
            assert!(reason.is_some_and(|reason| reason.tags().contains(&kind)), "{name} is not listed under {kind}");
            checked += 1;
        }
    }
    assert!(checked > 100, "only {checked} conditions were found");
}

#[test]
fn a_broken_link_is_reported_once_the_cluster_has_settled_and_is_written_once() {
    let world = settled();
    let diagnosed = |previous: &ConsistentClusterStatus, after_ms: u64, error: &str| {
        let (intent, mut observed, now_ms) = (world.intent(), world.observe(), world.now_ms + after_ms);
        let message = format!("{}: {error}", world.followers().join(" cannot reach "));
        observed.findings.push(FindingStatus { reason: "LinkDown".to_owned(), message, ..FindingStatus::default() });
        let (made, previous) = (plan(&intent, &observed, now_ms, names::seed("c1")), Some(previous));
        status(StatusInput { intent: &intent, observed: &observed, plan: &made, previous, now_ms, failure: None })
    };
    let finished = status_of(&world, None, None);
    assert!(!status_differs(&finished, &diagnosed(&finished, 4_000, "timed out")));
    let broken = diagnosed(&finished, 15_000, "timed out");
    assert_eq!(reason(&broken, "Degraded"), "True FaultDiagnosed");
    assert_eq!(reason(&broken, "Ready"), "True Reconciled");
    assert!(status_differs(&finished, &broken));
    assert!(!status_differs(&broken, &diagnosed(&broken, 16_000, "connection refused")));
}
