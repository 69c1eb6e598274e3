//! Simulates a backup repository that loses data, running the same sequence of decisions as the controllers.
//!
//! Every tick checks two invariants. First, a lost backup or restore window is reported as restorable for at most one
//! scan interval. Second, an intact backup is never reported as lost.

use std::collections::BTreeMap;

use quorate_api::backup::{BackupPhase, ConsistentBackup, PointInTimeWindow, ScheduledBackupStatus};
use quorate_api::units::rfc3339;
use quorate_api::{Condition, ConditionStatus};
use quorate_plan::backup::archiver::{ArchiverPod, ArchiverReport, plan_archiver, report_archiver};
use quorate_plan::backup::run::{BackupJob, backup_name, backup_status};
use quorate_plan::backup::scan::{ArchiverScan, ScanInput, ScanPod, ScanRequest, plan_scan, scans_folder};
use quorate_plan::backup::{BackupOutput, ScannedState, backup_events};
use serde_json::{Value, from_value, json};

use super::{DAY, HOUR, ScheduleRig, archiver, problem, source};

const TICK: u64 = 10;
const MINUTE: u64 = 60;

#[derive(Clone, Copy, PartialEq, Debug)]
enum ArchiverMode {
    Off,
    Running,
    Unreachable,
}

struct RepositoryWorld {
    rig: ScheduleRig,
    has_schedule: bool,
    archiver: ArchiverMode,
    /// The state of each backup, by `CLUSTER/HISTORY/NAME`, and the time at which it entered that state.
    objects: BTreeMap<String, (ScannedState, u64)>,
    /// When the log archive was deleted. No new base snapshot is stored afterward, as if the bucket were full.
    log_lost_ms: Option<u64>,
    is_reachable: bool,
    /// The time of the archiver's last scan, the result of that scan, and the restore window that the archiver knows.
    scanned: Option<(u64, ArchiverScan, Option<PointInTimeWindow>)>,
    pod: Option<ScanRequest>,
    pods_started: usize,
    backups_started: usize,
    /// The resource and the reason of each Warning Event.
    warnings: Vec<(&'static str, String)>,
}

fn ready(conditions: &[Condition]) -> (ConditionStatus, &str) {
    (conditions[0].status, &conditions[0].reason)
}

impl RepositoryWorld {
    /// Creates a simulation with a weekly schedule, starting half an hour after the schedule's first backup.
    fn new(archiver: ArchiverMode, mut fields: Value) -> RepositoryWorld {
        (fields["schedule"], fields["pointInTime"]) = (json!("@weekly"), json!(archiver != ArchiverMode::Off));
        let mut world = RepositoryWorld {
            rig: ScheduleRig::new(fields),
            has_schedule: true,
            archiver: if archiver == ArchiverMode::Off { archiver } else { ArchiverMode::Running },
            objects: BTreeMap::new(),
            log_lost_ms: None,
            is_reachable: true,
            scanned: None,
            pod: None,
            pods_started: 0,
            backups_started: 0,
            warnings: Vec::new(),
        };
        world.run(30 * MINUTE);
        world.archiver = archiver;
        world
    }

    fn status(&self) -> &ScheduledBackupStatus {
        self.rig.schedule.status.as_ref().expect("a status")
    }

    fn backup_ready(&self, position: usize) -> (ConditionStatus, &str) {
        ready(&self.rig.backups[position].status.as_ref().expect("a status").conditions)
    }

    fn set_state(&mut self, prefix: &str, state: ScannedState) {
        let matching = self.objects.iter_mut().filter(|(path, old)| path.starts_with(prefix) && old.0 != state);
        matching.for_each(|(_, object)| *object = (state, self.rig.now_ms));
    }

    fn window(&self) -> Option<PointInTimeWindow> {
        self.log_lost_ms.is_none().then(PointInTimeWindow::default)
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds / TICK {
            self.rig.now_ms += TICK * 1_000;
            self.run_job();
            self.run_archiver();
            self.reconcile();
            self.check_invariant();
        }
    }

    /// Advances the Job of the latest backup. A Job stores its backup and applies retention in one tick, and completes
    /// in the next tick.
    fn run_job(&mut self) {
        let (now_ms, Some(backup)) = (self.rig.now_ms, self.rig.backups.last().cloned()) else { return };
        let clusters = || backup.spec.settings.cluster_names();
        let job = match backup.phase() {
            BackupPhase::Completed | BackupPhase::Failed => return,
            _ if !self.is_reachable => BackupJob::Failed(Some(problem("StorageUnreachable"))),
            BackupPhase::Pending => {
                if backup.spec.settings.retention.is_some() {
                    self.set_state("", ScannedState::Missing);
                }
                let path = |cluster| format!("{cluster}/h1/{}", backup_name(&backup));
                self.objects.extend(clusters().map(|cluster| (path(cluster), (ScannedState::Intact, now_ms))));
                BackupJob::Active(None)
            }
            BackupPhase::Running => {
                let entry = |cluster| json!({"cluster": cluster, "history": "h1", "verifiedAt": rfc3339(now_ms)});
                let output = json!({"backups": Vec::from_iter(clusters().map(entry)), "warnings": ["no quorum"]});
                BackupJob::Succeeded(from_value(output).expect("a result"))
            }
        };
        self.rig.backups.last_mut().expect("a backup").status = Some(backup_status(&backup, job, now_ms));
    }

    fn run_archiver(&mut self) {
        let now_ms = self.rig.now_ms;
        if self.scanned.as_ref().is_some_and(|(time_ms, ..)| now_ms < time_ms + MINUTE * 1_000) {
            return;
        }
        let listed = self.objects.iter().filter(|(_, (state, _))| *state != ScannedState::Missing);
        let backups = listed.map(|(path, (state, _))| (path.trim_start_matches("orders/h1/").to_owned(), *state));
        let scan = ArchiverScan {
            history: "h1".to_owned(),
            age_seconds: 0.0,
            backups: self.is_reachable.then(|| backups.collect()),
            error: (!self.is_reachable).then(|| problem("StorageUnreachable")),
        };
        let known = self.scanned.take().and_then(|(.., window)| window);
        self.scanned = Some((now_ms, scan, if self.is_reachable { self.window() } else { known }));
    }

    fn run_pod(&self, request: ScanRequest) -> ScanPod {
        let states = request.backups.iter().map(|path| self.objects[path].0).collect();
        let output =
            BackupOutput { states, window: request.log.as_ref().and(self.window()), ..BackupOutput::default() };
        ScanPod::Finished(request, self.is_reachable.then(|| Box::new(output)).ok_or(problem("StorageUnreachable")))
    }

    fn note_events(&mut self, resource: &'static str, before: &[Condition], after: &[Condition]) {
        let warnings = backup_events(before, after).into_iter().filter(|event| event.is_warning);
        self.warnings.extend(warnings.map(|event| (resource, event.reason.to_owned())));
    }

    fn reconcile(&mut self) {
        let (now_ms, before) = (self.rig.now_ms, self.rig.schedule.status.clone().unwrap_or_default());
        let (scanned_ms, scan, window) = self.scanned.clone().expect("a scan");
        let scan = ArchiverScan { age_seconds: (now_ms - scanned_ms) as f64 / 1_000.0, ..scan };
        let (schedule, backups) = (self.has_schedule.then_some(&self.rig.schedule), &self.rig.backups);
        let is_scanner = |backup: &&ConsistentBackup| {
            backup.phase() == BackupPhase::Completed && scans_folder(backup, backups.iter(), schedule.into_iter())
        };
        let scanners: Vec<_> = backups.iter().filter(is_scanner).collect();
        assert_eq!(scanners.len(), usize::from(!self.has_schedule));
        let pod = self.pod.clone().map(|request| self.run_pod(request));
        let plan = plan_scan(&ScanInput {
            settings: schedule.map_or_else(|| &scanners[0].spec.settings, |schedule| &schedule.spec.settings),
            schedule: schedule.map(|_| &before),
            backups,
            archiver: (self.archiver == ArchiverMode::Running).then_some(&scan),
            pod: pod.as_ref(),
            now_ms,
        });
        self.pods_started += usize::from(plan.start.is_some());
        self.pod = plan.start;
        for changed in plan.changed {
            let stored = self.rig.backups.iter_mut().find(|old| old.metadata == changed.metadata).expect("a backup");
            let [old, new] = [std::mem::replace(stored, changed.clone()), changed].map(|backup| backup.status);
            self.note_events("backup", &old.expect("a status").conditions, &new.expect("a status").conditions);
        }
        if !self.has_schedule {
            return;
        }
        self.rig.schedule.status = plan.schedule;
        self.backups_started += usize::from(self.rig.starts_after(0));
        let error = scan.error.or_else(|| window.is_none().then(|| problem("StorageFull")));
        let report = ArchiverReport { history: Some(scan.history), window, error, ..ArchiverReport::default() };
        let report =
            if self.archiver == ArchiverMode::Running { Ok(report) } else { Err(problem("ArchiverUnreachable")) };
        let (mut status, pods) = (self.status().clone(), [ArchiverPod { report, ..archiver("new", 0.0) }]);
        report_archiver(&self.rig.input(), plan_archiver(&self.rig.input(), &pods), &mut status);
        self.note_events("schedule", &before.conditions, &status.conditions);
        self.rig.schedule.status = Some(status);
    }

    fn check_invariant(&self) {
        let limit = match self.archiver {
            ArchiverMode::Running => MINUTE,
            _ if self.has_schedule => 5 * MINUTE,
            _ => HOUR,
        };
        let is_overdue = |since_ms: u64| self.rig.now_ms > since_ms + (limit + 2 * TICK) * 1_000;
        let lost_ms = |name: &str| {
            let own = self.objects.iter().filter(|(path, _)| path.ends_with(name));
            own.filter(|(_, (state, _))| *state != ScannedState::Intact).map(|(_, (_, since_ms))| *since_ms).min()
        };
        for backup in self.rig.backups.iter().filter(|backup| backup.phase() == BackupPhase::Completed) {
            let (name, status) = (backup_name(backup), backup.status.as_ref().expect("a status"));
            let mut own = self.objects.iter().filter(|(path, _)| path.ends_with(&name));
            let is_truthful = match ready(&status.conditions).0 {
                ConditionStatus::True => !lost_ms(&name).is_some_and(is_overdue),
                ConditionStatus::False => {
                    own.any(|(_, (state, since))| *state != ScannedState::Intact || !is_overdue(*since))
                }
                ConditionStatus::Unknown => true,
            };
            assert!(is_truthful, "{status:?}");
        }
        if self.has_schedule && self.is_reachable {
            let status = self.status();
            let reported = status.last_verified_backup.as_ref();
            assert!(!reported.and_then(|backup| lost_ms(&backup.backup_name)).is_some_and(is_overdue), "{status:?}");
            assert!(status.window.is_none() || !self.log_lost_ms.is_some_and(is_overdue), "{status:?}");
        }
    }

    fn warned(&self, resource: &str, reason: &str) -> usize {
        self.warnings.iter().filter(|warning| (warning.0, warning.1.as_str()) == (resource, reason)).count()
    }
}

const MODES: [ArchiverMode; 3] = [ArchiverMode::Running, ArchiverMode::Off, ArchiverMode::Unreachable];

#[test]
fn a_lost_backup_is_reported_and_replaced() {
    for mode in MODES {
        for (state, reason) in [(ScannedState::Missing, "BackupMissing"), (ScannedState::Damaged, "BackupDamaged")] {
            for keeps_resource in [true, false] {
                let mut world = RepositoryWorld::new(mode, json!({}));
                let first = world.status().last_verified_backup.clone();
                world.rig.backups.retain(|_| keeps_resource);
                world.set_state("", state);
                world.log_lost_ms = Some(world.rig.now_ms);
                world.run(10 * MINUTE);
                assert_eq!((world.backups_started, world.warned("schedule", reason)), (2, 1), "{mode:?} {reason}");
                assert_eq!(world.warned("backup", reason), usize::from(keeps_resource));
                assert_eq!(ready(&world.status().conditions), (ConditionStatus::True, "Verified"));
                assert!(world.status().last_verified_backup != first && world.status().lost_backup.is_none());
            }
        }
    }
}

#[test]
fn multi_cluster_backup_is_lost_if_any_clusters_part_is_lost() {
    let mut world = RepositoryWorld::new(ArchiverMode::Off, json!({"togetherWith": ["ledger"]}));
    world.set_state("ledger/", ScannedState::Missing);
    world.run(6 * MINUTE);
    assert_eq!((world.backups_started, world.backup_ready(0)), (2, (ConditionStatus::False, "BackupMissing")));
}

#[test]
fn unreachable_storage_gives_unknown_status_and_starts_no_backup() {
    for mode in MODES {
        let mut world = RepositoryWorld::new(mode, json!({}));
        let before = world.status().clone();
        world.is_reachable = false;
        world.run(HOUR);
        let unknown = (ConditionStatus::Unknown, "StorageUnreachable");
        assert_eq!((ready(&world.status().conditions), world.backup_ready(0)), (unknown, unknown), "{mode:?}");
        assert_eq!(world.status().last_verified_backup, before.last_verified_backup);
        world.is_reachable = true;
        world.run(6 * MINUTE);
        assert_eq!((world.backups_started, world.backup_ready(0).1), (1, "Verified"));
        assert!(world.status().conditions[0].message.ends_with("no quorum"), "{:?}", world.status());
    }
}

#[test]
fn an_unreadable_backup_is_neither_ready_nor_lost() {
    let mut world = RepositoryWorld::new(ArchiverMode::Running, json!({}));
    world.set_state("", ScannedState::Unreadable);
    world.run(MINUTE + TICK);
    assert_eq!(ready(&world.status().conditions), (ConditionStatus::Unknown, "BackupUnreadable"));
    assert_eq!((world.backups_started, &world.status().lost_backup), (1, &None));
}

#[test]
fn a_backup_whose_backup_history_was_pruned_is_reported_as_expired() {
    for (retention, history, reason) in [
        (json!({"keepHistoriesFor": "1d"}), "h2", "Expired"),
        (json!({"keepHistoriesFor": "1d"}), "another-dataset", "BackupMissing"),
        (json!({"keep": 9}), "h2", "BackupMissing"),
    ] {
        let mut world = RepositoryWorld::new(ArchiverMode::Off, json!({"retention": retention}));
        let mut later = world.rig.backups[0].clone();
        world.rig.now_ms += 2 * DAY * 1_000;
        let now = rfc3339(world.rig.now_ms);
        later.metadata =
            from_value(json!({"name": "later", "uid": "later", "creationTimestamp": now})).expect("metadata");
        let status = later.status.as_mut().expect("a status");
        (status.clusters[0].history, status.completion_time, status.last_check) = (history.to_owned(), Some(now), None);
        world.set_state("", ScannedState::Missing);
        world.objects.insert(format!("orders/{history}/{}", backup_name(&later)), (ScannedState::Intact, 0));
        world.rig.backups.push(later);
        world.has_schedule = false;
        world.run(3 * TICK);
        assert_eq!(world.backup_ready(0), (ConditionStatus::False, reason));
    }
}

#[test]
fn a_lost_backup_is_reported_until_it_is_replaced_or_reappears() {
    for is_suspended in [true, false] {
        let mut world = RepositoryWorld::new(ArchiverMode::Off, json!({}));
        world.rig.now_ms += 7 * DAY * 1_000;
        world.run(MINUTE);
        let [earlier, newest] = [0, 1].map(|position| backup_name(&world.rig.backups[position]));
        if is_suspended {
            world.rig.schedule.spec.suspend = true;
        } else {
            world.rig.sources = source(0, 1);
        }
        world.set_state(&format!("orders/h1/{newest}"), ScannedState::Missing);
        for is_reachable in [true, false] {
            world.is_reachable = is_reachable;
            world.run(HOUR);
            assert_eq!(ready(&world.status().conditions), (ConditionStatus::False, "BackupMissing"));
            assert_eq!(json!(world.status().last_verified_backup)["backupName"], earlier);
        }
        world.is_reachable = true;
        world.set_state("", ScannedState::Intact);
        world.run(6 * MINUTE);
        assert_eq!(json!(world.status().last_verified_backup)["backupName"], newest);
        assert_eq!((world.backups_started, world.backup_ready(1).1), (2, "Verified"));
    }
}

#[test]
fn backups_removed_by_retention_cause_no_warning_and_no_extra_backup() {
    for mode in [ArchiverMode::Running, ArchiverMode::Off] {
        // Vary the offset, so that scans happen at every stage of the Job.
        for offset in 0..6 {
            let mut world = RepositoryWorld::new(mode, json!({"retention": {"keep": 1}}));
            world.run(offset * TICK);
            world.rig.schedule.spec.schedule = "*/10 * * * *".to_owned();
            world.run(25 * MINUTE);
            assert_eq!((world.backups_started, world.backup_ready(0)), (4, (ConditionStatus::False, "Expired")));
            assert_eq!(world.warnings, [], "{mode:?}");
        }
    }
}

#[test]
fn backups_without_a_schedule_are_scanned_by_one_pod_per_hour() {
    let mut world = RepositoryWorld::new(ArchiverMode::Off, json!({}));
    world.rig.now_ms += 7 * DAY * 1_000;
    world.run(MINUTE);
    world.has_schedule = false;
    world.run(3 * HOUR);
    world.pods_started = 0;
    world.set_state("", ScannedState::Missing);
    world.run(2 * HOUR);
    assert_eq!((world.warned("backup", "BackupMissing"), world.pods_started), (2, 2));
}

#[test]
fn no_scan_pod_is_created_while_the_archiver_works() {
    let mut world = RepositoryWorld::new(ArchiverMode::Running, json!({}));
    world.run(2 * HOUR);
    assert_eq!((world.pods_started, world.backups_started, world.warnings.len()), (0, 1, 0));
}

#[test]
fn new_backups_start_with_backoff_if_the_storage_loses_every_backup() {
    let mut world = RepositoryWorld::new(ArchiverMode::Running, json!({}));
    for _ in 0..3 * HOUR / TICK {
        world.set_state("", ScannedState::Missing);
        world.run(TICK);
    }
    assert!((8..=13).contains(&world.backups_started), "{}", world.backups_started);
}

#[test]
fn each_gap_in_the_archive_emits_a_warning_event() {
    let rig = ScheduleRig::new(Value::Null);
    let [first, second] = [1, 2].map(|gaps| {
        let report = ArchiverReport { window: Some(PointInTimeWindow::default()), gaps, ..ArchiverReport::default() };
        let (mut status, pod) =
            (ScheduledBackupStatus::default(), ArchiverPod { report: Ok(report), ..archiver("new", 0.0) });
        report_archiver(&rig.input(), plan_archiver(&rig.input(), &[pod]), &mut status);
        status.conditions
    });
    assert!(backup_events(&[], &first)[0].is_warning && backup_events(&first, &second)[0].is_warning);
    assert!(backup_events(&second, &second).is_empty());
}

#[test]
fn another_writer_of_the_repository_emits_a_warning_event() {
    let (rig, mut status, mut pod) =
        (ScheduleRig::new(Value::Null), ScheduledBackupStatus::default(), archiver("new", 0.0));
    pod.report.as_mut().unwrap().warnings = vec!["two copies".to_owned()];
    report_archiver(&rig.input(), plan_archiver(&rig.input(), &[pod]), &mut status);
    let event = backup_events(&[], &status.conditions).remove(0);
    assert!(event.is_warning && event.reason == "AmbiguousHistory" && event.message.ends_with("two copies"));
}
