//! Tests the decisions about backups, schedules and archivers.

mod lost;

use quorate_api::backup::{
    ANNOTATION_SOURCE_HASH, BackupPhase, ConsistentBackup, ConsistentScheduledBackup, LABEL_SCHEDULE_UID,
    PointInTimeWindow,
};
use quorate_api::units::{rfc3339, unix_ms};
use quorate_plan::backup::BackupOutput;
use quorate_plan::backup::archiver::{ArchiverPod, ArchiverReport, plan_archiver, report_archiver};
use quorate_plan::backup::run::{BackupJob, backup_name, backup_status, start_refusal};
use quorate_plan::backup::schedule::{ScheduleInput, check_backup, check_schedule, plan_schedule};
use quorate_plan::backup::{BackupProblem, BackupSource, backup_events};
use serde_json::{Value, from_value, json};

const START: &str = "2026-03-27T12:00:00Z";
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

fn source(replicas: u32, incarnation: u64) -> Result<Vec<BackupSource>, BackupProblem> {
    let available =
        json!({"type": "Available", "status": "True", "reason": "Read", "message": "", "lastTransitionTime": START});
    let cluster = json!({
        "metadata": {"name": "orders", "uid": "c1"}, "spec": {"replicas": replicas},
        "status": {"incarnation": incarnation, "conditions": [available]},
    });
    Ok(vec![BackupSource::of(&from_value(cluster).expect("a cluster"), None)?])
}

fn verified() -> BackupJob {
    BackupJob::Succeeded(from_value(json!({"backup": {"revision": 7, "verifiedAt": START}})).expect("a result"))
}

fn problem(reason: &str) -> BackupProblem {
    BackupProblem::new(reason, "details")
}

struct ScheduleRig {
    schedule: ConsistentScheduledBackup,
    sources: Result<Vec<BackupSource>, BackupProblem>,
    backups: Vec<ConsistentBackup>,
    now_ms: u64,
}

impl ScheduleRig {
    fn new(fields: Value) -> ScheduleRig {
        let mut spec =
            json!({"clusterName": "orders", "schedule": "30 2 * * *", "repository": {"url": "s3://backups"}});
        fields.as_object().into_iter().flatten().for_each(|(key, value)| spec[key] = value.clone());
        let schedule = json!({"metadata": {"name": "nightly", "uid": "s1", "creationTimestamp": START}, "spec": spec});
        let now_ms = unix_ms(START).expect("a time");
        ScheduleRig {
            schedule: from_value(schedule).expect("a schedule"),
            sources: source(3, 1),
            backups: Vec::new(),
            now_ms,
        }
    }

    /// Returns a schedule whose first backup has started, with that backup's Job in the state `job`.
    fn started(job: BackupJob) -> ScheduleRig {
        let mut rig = ScheduleRig::new(Value::Null);
        assert!(rig.starts_after(0));
        rig.observe(job);
        rig
    }

    fn input(&self) -> ScheduleInput<'_> {
        let sources = self.sources.as_deref().map_err(Clone::clone);
        ScheduleInput { schedule: &self.schedule, sources, backups: &self.backups, now_ms: self.now_ms }
    }

    fn starts_after(&mut self, seconds: u64) -> bool {
        self.now_ms += seconds * 1_000;
        let plan = plan_schedule(&self.input());
        self.schedule.status = Some(plan.status);
        self.backups.retain(|backup| !plan.delete.iter().any(|name| backup.metadata.name.as_ref() == Some(name)));
        let Some(run) = plan.start else { return false };
        let metadata = json!({
            "name": run.name, "uid": run.name, "creationTimestamp": rfc3339(self.now_ms),
            "annotations": {ANNOTATION_SOURCE_HASH: run.source_hash},
        });
        self.backups
            .push(from_value(json!({"metadata": metadata, "spec": self.schedule.spec.settings})).expect("a backup"));
        true
    }

    fn observe(&mut self, job: BackupJob) -> (BackupPhase, String) {
        let backup = self.backups.last_mut().expect("a backup");
        let status = backup.status.insert(backup_status(backup, job, self.now_ms));
        (status.phase, status.conditions[0].reason.clone())
    }

    fn status(&self, pointer: &str) -> Value {
        json!(plan_schedule(&self.input()).status).pointer(pointer).cloned().unwrap_or_default()
    }

    fn reason(&self) -> Value {
        self.status("/conditions/0/reason")
    }
}

#[test]
fn a_year_of_missed_scheduled_runs_starts_only_one_backup() {
    let mut rig = ScheduleRig::started(verified());
    assert_eq!(rig.status("/nextScheduleTime"), "2026-03-28T02:30:00Z");
    assert_eq!(rig.status("/overdueTime"), "2026-03-28T03:30:00Z");
    assert!(!rig.starts_after(HOUR));
    assert!(rig.starts_after(380 * DAY));
    rig.observe(verified());
    assert!(!rig.starts_after(60));
    assert_eq!(rig.reason(), "Verified");
}

#[test]
fn losing_the_status_or_backup_resources_does_not_repeat_a_backup() {
    let mut rig = ScheduleRig::started(verified());
    rig.schedule.status = None;
    assert!(!rig.starts_after(5));
    rig.backups.clear();
    assert!(!rig.starts_after(5));
    assert_eq!(rig.status("/lastVerifiedBackup/clusters/0/revision"), 7);
}

#[test]
fn a_daily_backup_runs_once_on_daylight_saving_transition_days() {
    for start in [START, "2026-10-23T12:00:00Z"] {
        let mut rig = ScheduleRig::new(json!({"timeZone": "Europe/Paris"}));
        rig.now_ms = unix_ms(start).unwrap();
        for _ in 0..4 * 48 {
            if rig.starts_after(HOUR / 2) {
                rig.observe(verified());
            }
        }
        assert_eq!(rig.backups.len(), 1 + 4, "{start}");
    }
}

#[test]
fn failures_are_retried_with_backoff_and_keep_the_last_verified_backup() {
    let mut rig = ScheduleRig::started(verified());
    assert!(rig.starts_after(DAY));
    for delay in [30, 60, 120, 240, 480, 960, 1_920, 1_920, 1_920] {
        rig.observe(BackupJob::Failed(Some(problem("StorageFull"))));
        assert!(!rig.starts_after(delay - 1) && rig.starts_after(1), "{delay}");
        assert_eq!(rig.reason(), "StorageFull");
    }
    assert_eq!((rig.backups.len(), rig.status("/lastVerifiedBackup/time")), (8, json!(START)));
    rig.observe(verified());
    assert_eq!(rig.reason(), "Verified");
}

#[test]
fn each_kind_of_job_failure_ends_the_current_backup_before_the_next_backup_starts() {
    for (seconds, job, reason) in [
        (1, BackupJob::Absent(problem("Unused")), "JobDeleted"),
        (1, BackupJob::Failed(None), "Interrupted"),
        (
            1,
            BackupJob::Failed(BackupOutput::of_exit(137, quorate_plan::ExitCause::OutOfMemory, "").err()),
            "OutOfMemory",
        ),
        (1, BackupJob::Succeeded(from_value(json!({"backup": {"revision": 7}})).unwrap()), "VerificationFailed"),
        (DAY, BackupJob::Active(None), "DeadlineExceeded"),
    ] {
        let mut rig = ScheduleRig::started(BackupJob::Active(None));
        assert!(!rig.starts_after(seconds));
        assert_eq!(rig.observe(job), (BackupPhase::Failed, reason.to_owned()));
        assert!(rig.starts_after(30));
    }
}

#[test]
fn multi_cluster_backup_needs_a_verified_backup_of_every_cluster() {
    let mut rig = ScheduleRig::new(json!({"togetherWith": ["ledger"]}));
    rig.starts_after(0);
    assert_eq!(rig.observe(verified()).0, BackupPhase::Failed);
    let both = ["ledger", "orders"].map(|name| json!({"cluster": name, "verifiedAt": START}));
    assert_eq!(
        rig.observe(BackupJob::Succeeded(from_value(json!({"backups": both})).unwrap())).0,
        BackupPhase::Completed
    );
}

#[test]
fn a_stuck_backup_is_replaced_once_the_schedules_spec_is_corrected() {
    let mut rig = ScheduleRig::started(BackupJob::Active(Some(problem("PodNotStarted"))));
    assert!(!rig.starts_after(5));
    rig.schedule.spec.settings.repository.url = Some("s3://other".to_owned());
    assert!(rig.starts_after(1));
    assert_eq!((rig.backups.len(), rig.reason()), (1, json!("InProgress")));
}

#[test]
fn a_restored_cluster_is_backed_up_immediately() {
    let mut rig = ScheduleRig::started(verified());
    rig.sources = source(3, 2);
    assert_eq!(rig.reason(), "InProgress");
    assert!(rig.starts_after(5));
}

#[test]
fn no_backup_is_due_while_the_cluster_is_stopped_or_the_schedule_suspended() {
    let (mut stopped, mut suspended) = (ScheduleRig::started(verified()), ScheduleRig::started(verified()));
    (stopped.sources, suspended.schedule.spec.suspend) = (source(0, 1), true);
    for (mut rig, reason) in [(stopped, "ClusterStopped"), (suspended, "Suspended")] {
        assert!(!rig.starts_after(90 * DAY));
        assert_eq!((rig.reason(), rig.status("/overdueTime")), (json!(reason), Value::Null));
    }
}

#[test]
fn long_backup_names_are_shortened_to_distinct_label_values() {
    let [a, b] = ["s1", "s2"].map(|uid| {
        let mut rig = ScheduleRig::new(Value::Null);
        (rig.schedule.metadata.name, rig.schedule.metadata.uid) = (Some("a.".repeat(120) + uid), Some(uid.to_owned()));
        rig.starts_after(0);
        rig.backups.remove(0)
    });
    assert!(a.metadata.name != b.metadata.name && backup_name(&a) != backup_name(&b));
    assert!(backup_name(&a).len() <= 63 && !backup_name(&a).contains('.'));
}

#[test]
fn backup_resource_copied_by_a_namespace_restore_does_not_run() {
    let mut rig = ScheduleRig::started(BackupJob::Absent(problem("ClusterUnavailable")));
    assert_eq!(start_refusal(&rig.backups[0], rig.now_ms), None);
    rig.backups[0].metadata.labels = Some([(LABEL_SCHEDULE_UID.to_owned(), "old".to_owned())].into());
    assert_eq!(start_refusal(&rig.backups[0], rig.now_ms).unwrap().reason, "Orphaned");
}

#[test]
fn errors_for_invalid_backup_specs_name_the_field() {
    let check = |fields| check_schedule(&ScheduleRig::new(fields).schedule, std::iter::empty());
    for schedule in ["@daily", "0/15 * * * *", " 0\t3 * * mon-FRI\r\n", "0 0 29 2 *", "0 0 ? * 7"] {
        assert_eq!(check(json!({"schedule": schedule})), Ok(()));
    }
    for (fields, field) in [
        (json!({"schedule": "0 30 3 * * *"}), "spec.schedule"),
        (json!({"schedule": "0 0 30 2 *"}), "spec.schedule"),
        (json!({"schedule": "*/0 * * * *"}), "spec.schedule"),
        (json!({"schedule": "@reboot"}), "spec.schedule"),
        (json!({"timeZone": "Mars/Olympus"}), "spec.timeZone"),
        (json!({"retention": {"keepFor": "0"}}), "spec.retention.keepFor"),
        (json!({"togetherWith": ["orders"]}), "spec.togetherWith"),
        (json!({"togetherWith": ["ledger"], "pointInTime": true}), "spec.pointInTime"),
        (json!({"repository": {"claimName": "backups", "region": "x"}}), "spec.repository.region"),
    ] {
        assert!(check(fields.clone()).is_err_and(|problem| problem.message.starts_with(field)), "{fields}");
    }
}

#[test]
fn a_second_schedule_for_the_same_repository_folder_is_rejected() {
    let first = ScheduleRig::new(Value::Null).schedule;
    let mut second = ScheduleRig::new(json!({"repository": {"url": "s3://backups/"}})).schedule;
    second.metadata.name = Some("weekly".to_owned());
    assert_eq!(check_schedule(&first, [&first, &second].into_iter()), Ok(()));
    assert_eq!(check_schedule(&second, [&first].into_iter()).unwrap_err().reason, "RepositoryInUse");
}

#[test]
fn multi_cluster_and_single_cluster_backups_cannot_share_a_folder() {
    let [single, cut] =
        [Value::Null, json!({"togetherWith": ["ledger"]})].map(|fields| ScheduleRig::new(fields).schedule);
    for (like, schedule, is_allowed) in
        [(&single, &single, true), (&cut, &cut, true), (&single, &cut, false), (&cut, &single, false)]
    {
        let backup = from_value(json!({"metadata": {}, "spec": like.spec.settings})).unwrap();
        assert_eq!(check_backup(&backup, [schedule].into_iter()).is_ok(), is_allowed);
    }
}

fn archiver(name: &str, lag_seconds: f64) -> ArchiverPod {
    let report = ArchiverReport {
        window: Some(PointInTimeWindow::default()),
        lag_seconds: Some(lag_seconds),
        ..ArchiverReport::default()
    };
    ArchiverPod { name: name.to_owned(), age_ms: 60_000, is_current: name == "new", is_lost: false, report: Ok(report) }
}

#[test]
fn old_archiver_pod_is_kept_until_its_replacement_works() {
    let mut rig = ScheduleRig::new(Value::Null);
    let (old, new) = (archiver("old", 1.0), archiver("new", 1.0));
    let denied = ArchiverPod { report: Err(problem("AccessDenied")), ..new.clone() };
    for (pods, create, delete) in [
        (vec![old.clone()], true, ""),
        (vec![old.clone(), denied.clone()], false, ""),
        (vec![old.clone(), ArchiverPod { age_ms: 3_000, ..new.clone() }], false, ""),
        (vec![old.clone(), new.clone()], false, "old"),
        (vec![ArchiverPod { is_lost: true, ..new }], true, "new"),
        (vec![ArchiverPod { age_ms: 300_000, ..denied }], true, "new"),
    ] {
        let plan = plan_archiver(&rig.input(), &pods);
        assert_eq!((plan.create, plan.delete.concat().as_str()), (create, delete), "{pods:?}");
    }
    rig.sources = Err(problem("ClusterUnavailable"));
    assert!(plan_archiver(&rig.input(), &[old]).delete.is_empty());
}

#[test]
fn archive_lag_is_reported_even_without_an_archiver_error() {
    let rig = ScheduleRig::new(Value::Null);
    let mut status = plan_schedule(&rig.input()).status;
    report_archiver(&rig.input(), plan_archiver(&rig.input(), &[archiver("new", 45.0)]), &mut status);
    assert_eq!((status.conditions[1].reason.as_str(), status.window.is_some()), ("Lagging", true));
}

#[test]
fn tolerated_archive_lag_depends_on_max_lag_in_the_spec() {
    let rig = ScheduleRig::new(json!({"archive": {"maxLag": "20s"}}));
    for (lag_seconds, reason) in [(45.0, "UpToDate"), (61.0, "Lagging")] {
        let mut status = plan_schedule(&rig.input()).status;
        report_archiver(&rig.input(), plan_archiver(&rig.input(), &[archiver("new", lag_seconds)]), &mut status);
        assert_eq!(status.conditions[1].reason, reason);
    }
}

#[test]
fn errors_for_invalid_archive_and_history_durations_name_the_field() {
    for (fields, field) in [
        (json!({"archive": {"maxLag": "2m"}}), "spec.archive.maxLag"),
        (json!({"archive": {"keepFor": "0s"}}), "spec.archive.keepFor"),
        (json!({"retention": {"keepHistoriesFor": "0s"}}), "spec.retention.keepHistoriesFor"),
    ] {
        let problem = check_schedule(&ScheduleRig::new(fields).schedule, std::iter::empty()).unwrap_err();
        assert!(problem.message.starts_with(field), "{problem}");
    }
}

/// Runs a pass, and returns the reasons of its warnings.
fn warnings(rig: &mut ScheduleRig) -> Vec<String> {
    let before = rig.schedule.status.clone().unwrap_or_default().conditions;
    rig.starts_after(5);
    let after = rig.schedule.status.clone().unwrap_or_default().conditions;
    let events = backup_events(&before, &after).into_iter();
    events.filter(|event| event.is_warning).map(|event| event.reason.to_owned()).collect()
}

#[test]
fn a_schedule_does_not_warn_of_a_cluster_that_is_starting() {
    for (reason, expected) in [
        ("Bootstrapping", None),
        ("Recovering", None),
        ("Starting", None),
        ("ScaledToZero", None),
        ("NoLeader", Some("ClusterUnavailable")),
    ] {
        let writable = json!({"type": "Writable", "status": "False", "reason": reason, "message": "", "lastTransitionTime": START});
        let cluster = json!({"metadata": {"name": "orders"}, "spec": {}, "status": {"conditions": [writable]}});
        let mut rig = ScheduleRig::new(Value::Null);
        rig.sources = BackupSource::of(&from_value(cluster).unwrap(), None).map(|source| vec![source]);
        assert_eq!(warnings(&mut rig), Vec::from_iter(expected), "{reason}");
    }
}

#[test]
fn a_schedule_waits_until_the_first_member_is_activated() {
    let conditions = [("Available", "True", "QuorumHealthy"), ("Writable", "False", "Bootstrapping")].map(|(kind, status, reason)| {
        json!({"type": kind, "status": status, "reason": reason, "message": "", "lastTransitionTime": START})
    });
    let cluster = json!({"metadata": {"name": "orders"}, "spec": {}, "status": {"conditions": conditions}});
    assert_eq!(BackupSource::of(&from_value(cluster).unwrap(), None).unwrap_err().reason, BackupProblem::IN_PROGRESS);
}

#[test]
fn a_schedule_warns_once_that_its_folder_holds_the_data_of_another_cluster() {
    let mut rig = ScheduleRig::started(verified());
    assert_eq!(warnings(&mut rig).len(), 0);
    let output = json!({"backup": {"verifiedAt": START}, "warnings": ["the folder holds another cluster's data"]});
    for expected in [&["SharedFolder"][..], &[]] {
        assert!(rig.starts_after(DAY));
        rig.observe(BackupJob::Succeeded(from_value(output.clone()).unwrap()));
        assert_eq!(warnings(&mut rig), expected);
    }
}

/// Runs a pass with these archiver pods, and returns the reasons of its Events.
fn archiver_events(rig: &mut ScheduleRig, pods: &[ArchiverPod]) -> Vec<String> {
    let mut status = plan_schedule(&rig.input()).status;
    report_archiver(&rig.input(), plan_archiver(&rig.input(), pods), &mut status);
    let before = rig.schedule.status.replace(status.clone()).unwrap_or_default();
    backup_events(&before.conditions, &status.conditions).iter().map(|event| event.reason.to_owned()).collect()
}

#[test]
fn replacing_a_working_archiver_emits_no_event() {
    let mut rig = ScheduleRig::new(Value::Null);
    assert_eq!(archiver_events(&mut rig, &[archiver("new", 1.0)]), ["UpToDate"]);
    let old = archiver("old", 1.0);
    let starting = ArchiverPod { report: Err(problem(BackupProblem::IN_PROGRESS)), ..archiver("new", 1.0) };
    for pods in [vec![old.clone()], vec![old.clone(), starting], vec![old.clone(), archiver("new", 1.0)]] {
        assert_eq!(archiver_events(&mut rig, &pods), [""; 0], "{pods:?}");
    }
    let denied = ArchiverPod { report: Err(problem("AccessDenied")), ..archiver("new", 1.0) };
    assert_eq!(archiver_events(&mut rig, &[old, denied]), ["AccessDenied"]);
}

#[test]
fn a_problem_that_both_conditions_report_emits_one_event() {
    let mut rig = ScheduleRig::new(Value::Null);
    rig.sources = Err(problem("ClusterUnavailable"));
    assert_eq!(archiver_events(&mut rig, &[]), ["ClusterUnavailable"]);
}

#[test]
fn the_window_of_a_stopped_cluster_is_kept_until_archiving_is_turned_off() {
    let mut rig = ScheduleRig::new(Value::Null);
    archiver_events(&mut rig, &[archiver("new", 1.0)]);
    rig.sources = source(0, 1);
    archiver_events(&mut rig, &[]);
    assert!(rig.status("/window").is_object());
    rig.schedule.spec.point_in_time = Some(false);
    archiver_events(&mut rig, &[]);
    assert!(rig.status("/window").is_null());
}
