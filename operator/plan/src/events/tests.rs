//! Replays sequences of statuses. The model of the planner checks the Events of whole operations.

use ConditionStatus::{False, True, Unknown};
use quorate_api::{
    Condition, ConditionStatus, ConsistentClusterStatus, FailoverStatus, LeaderStatus, MemberStatus, OperationStatus,
};
use serde_json::{from_value, json};

use super::draft::EventInput;
use super::published::Published;
use crate::model::observation::Observation;
use crate::model::report::{Blocked, Decision, Operation, Plan, Report, Waiting};
use crate::model::step::recovery::RecoveryStep;

/// An operator that watches a cluster of three.
#[derive(Default)]
struct EventReplay {
    tracker: Published,
    stored: ConsistentClusterStatus,
    status: ConsistentClusterStatus,
    operation: Option<Operation>,
    next: Option<Decision>,
    now_ms: u64,
    loses_status: bool,
    loses_events: bool,
    last_text: String,
}

impl EventReplay {
    fn set(&mut self, kind: &str, status: ConditionStatus, reason: &str) -> &mut EventReplay {
        let condition = Condition::following(
            &self.status.conditions,
            (kind, status),
            (reason, reason.to_owned()),
            None,
            self.now_ms,
        );
        self.status.conditions.retain(|old| old.kind != kind);
        self.status.conditions.push(condition);
        self
    }

    fn answering(&mut self, count: usize) -> &mut EventReplay {
        self.status.replicas = 3;
        self.status.members = vec![MemberStatus { source: "Direct".to_owned(), ..MemberStatus::default() }; count];
        self
    }

    fn led_by(&mut self, name: &str, term: i64) -> &mut EventReplay {
        self.status.leader = Some(LeaderStatus { name: name.into(), id: name.into(), term, ..LeaderStatus::default() });
        self
    }

    /// Runs a pass, and returns the reasons of its Events.
    fn pass(&mut self) -> String {
        self.now_ms += 5_000;
        let report = Report { operation: self.operation, ..Report::default() };
        let plan = &Plan { next: self.next.clone().unwrap_or(Decision::Steady), upcoming: Vec::new(), report };
        let done = if let Decision::Act(step) = &plan.next { Some(step) } else { None };
        let input = EventInput {
            observed: &Observation::default(),
            plan,
            status: &self.status,
            done,
            failure: None,
            now_ms: self.now_ms,
        };
        let drafts = self.tracker.events_of(Some(&self.stored), &input);
        for note in drafts.iter().filter(|_| !self.loses_events) {
            self.last_text.clone_from(&note.text);
            self.tracker.is_published(note.clone());
        }
        if !self.loses_status {
            self.stored = self.status.clone();
            self.tracker.is_in_status();
        }
        Vec::from_iter(drafts.iter().map(|note| note.reason.as_str())).join(" ")
    }
}

#[test]
fn a_new_leader_is_reported_once_with_the_failover_time() {
    let mut replay = EventReplay::default();
    assert_eq!(replay.led_by("a", 4).pass(), "LeaderChanged");
    replay.status.leader = None;
    assert_eq!(replay.pass() + &replay.led_by("a", 4).pass(), "");
    replay.status.failover = Some(FailoverStatus { count: 1, last_duration_ms: Some(412), last_reason: None });
    assert_eq!(replay.led_by("b", 5).pass(), "LeaderChanged");
    assert_eq!(replay.last_text, "b leads term 5 after a; the cluster had no leader for 412 ms");
}

#[test]
fn while_the_status_cannot_be_written_an_event_is_drafted_until_it_is_published() {
    let mut replay = EventReplay { loses_status: true, loses_events: true, ..EventReplay::default() };
    replay.led_by("a", 4).set("Writable", False, "NoSpace").set("Degraded", True, "MemberSlow").pass();
    replay.loses_events = false;
    assert_eq!([replay.pass(), replay.pass()], ["LeaderChanged MemberSlow WritesRefused", ""]);
    replay.led_by("b", 5).set("Writable", True, "WritesAccepted");
    assert_eq!([replay.pass(), replay.pass()], ["LeaderChanged WritesResumed", ""]);
}

#[test]
fn the_loss_and_the_return_of_a_quorum_are_reported_once() {
    let mut replay = EventReplay::default();
    for (at, (answering, available, expected)) in [
        (3, True, ""),
        (2, False, ""),
        (0, Unknown, ""),
        (1, False, "QuorumLost"),
        (0, Unknown, ""),
        (1, False, ""),
        (2, False, ""),
        (2, True, "QuorumRestored"),
        (1, False, "QuorumLost"),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(replay.answering(answering).set("Available", available, "NoLeader").pass(), expected, "pass {at}");
    }
    replay.tracker = Published::default();
    assert_eq!(replay.pass(), "", "a new operator must not repeat the warning");
    assert_eq!(replay.set("Available", False, "QuorumLost").pass(), "QuorumLost", "the loss has become permanent");
}

#[test]
fn each_cause_of_an_outage_emits_one_event_but_an_election_emits_none() {
    let mut replay = EventReplay::default();
    for (kind, status, reason, expected) in [
        ("Writable", False, "Bootstrapping", ""),
        ("Writable", True, "WritesAccepted", ""),
        ("Writable", False, "Interrupted", ""),
        ("Writable", False, "NoSpace", "WritesRefused"),
        ("Writable", False, "NoLeader", "WritesRefused"),
        ("Writable", False, "NoEndpoints", ""),
        ("Writable", False, "NoSpace", ""),
        ("Writable", True, "WritesAccepted", "WritesResumed"),
        ("Following", False, "Copying", ""),
        ("Following", True, "Following", "Following"),
        ("Following", False, "Diverged", "NotFollowing"),
        ("Following", Unknown, "NoLeader", ""),
        ("Following", False, "Diverged", ""),
        ("Following", False, "Primary", ""),
        ("Following", False, "Superseded", "NotFollowing"),
    ] {
        assert_eq!(replay.set(kind, status, reason).pass(), expected, "{reason}");
    }
}

#[test]
fn a_rollback_emits_a_warning_only_if_the_cluster_does_not_return() {
    let mut replay = EventReplay::default();
    let (recover, bootstrap) = (Some(Operation::Recover), Some(Operation::Bootstrap));
    for (operation, reason) in [
        (recover, "NoLeader"),
        (recover, "NoEndpoints"),
        (recover, "Recovering"),
        (None, "NoLeader"),
        (bootstrap, "Recovering"),
        (Some(Operation::ScaleOut), "NoEndpoints"),
    ] {
        replay.operation = operation;
        assert_eq!(replay.answering(1).set("Available", False, "NoLeader").set("Writable", False, reason).pass(), "");
    }
    assert_eq!(String::from_iter((0..60).map(|_| replay.pass())), "QuorumLost WritesRefused");
}

#[test]
fn a_crash_loop_emits_one_warning_for_each_edit() {
    let mut replay = EventReplay::default();
    for generation in 1..3 {
        replay.status.observed_generation = Some(generation);
        let events = ["Error", "CrashLoopBackOff", "it is starting, last exit Error, 2 restarts"].map(|reason| {
            replay.next = Some(Decision::Blocked(Blocked::CanaryFailed { member: "a".into(), reason: reason.into() }));
            replay.pass()
        });
        assert_eq!(events, ["UpgradePaused", "", ""]);
    }
}

#[test]
fn a_fault_that_comes_and_goes_is_reported_again_only_after_a_healthy_period() {
    for (kind, bad, reason, event) in [
        ("Stalled", True, "DeadlineExceeded", "Stalled"),
        ("StorageHealthy", False, "DiskStalled", "StorageUnhealthy"),
        ("Degraded", True, "MemberSlow", "MemberSlow"),
        ("Degraded", True, "NodeNotReady", "MemberDown"),
    ] {
        let mut replay = EventReplay::default();
        for (healthy_ms, expected) in [(0, event), (60_000, ""), (300_000, event)] {
            replay
                .set(kind, Unknown, "None")
                .set("Ready", True, "Reconciled")
                .set("Degraded", False, "AllCaughtUp")
                .pass();
            replay.now_ms += healthy_ms;
            assert_eq!(replay.set("Ready", False, "Unavailable").set(kind, bad, reason).pass(), expected);
        }
    }
}

#[test]
fn a_new_operator_reports_the_end_of_an_upgrade_but_waiting_starts_none() {
    let mut replay = EventReplay { operation: Some(Operation::ScaleToZero), ..EventReplay::default() };
    replay.stored.operation = Some(OperationStatus { kind: "Upgrade".to_owned(), ..OperationStatus::default() });
    assert_eq!(replay.pass(), "", "a cluster without running members has not finished its upgrade");
    replay.operation = None;
    assert_eq!([replay.pass(), replay.pass()], ["UpgradeFinished", ""]);
    (replay.operation, replay.next) =
        (Some(Operation::Upgrade), Some(Decision::Wait(Waiting::Resizing { member: "a".into() })));
    assert_eq!(replay.pass(), "");
}

#[test]
fn a_restore_is_reported_once_with_its_source_and_adopts_no_volumes() {
    let restore = json!({
        "source": "s3://backups/shop/orders", "revision": 159, "time": "2026-03-01T14:05:00Z",
        "completionTime": "2026-03-01T15:00:00Z", "incarnation": 7,
    });
    let status = from_value(json!({"incarnation": 7, "lastRestore": restore})).unwrap();
    let identity = from_value(json!({"resource": "a", "lineage": "a", "incarnation": 1, "origin": "volumes"})).unwrap();
    let mut replay = EventReplay {
        status,
        next: Some(Decision::act(RecoveryStep::SetIdentity(identity))),
        ..EventReplay::default()
    };
    assert_eq!([replay.pass(), replay.pass()], ["Restored", ""]);
    assert!(replay.last_text.ends_with("from s3://backups/shop/orders (revision 159, as of 2026-03-01T14:05:00Z)"));
    replay.operation = Some(Operation::Recover);
    assert_eq!([replay.pass(), replay.pass()], ["VolumesAdopted"; 2], "every executed step emits its Event");
}
