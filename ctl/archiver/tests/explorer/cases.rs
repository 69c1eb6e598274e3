//! Single faults at chosen requests, for the requirements that the oracle of the seeds does not check.

use quorate_repository::FailureReason::{AccessDenied, AmbiguousHistory, Corrupt, LogDiverged};
use quorate_repository::{Repository, RestoreSelector};

use crate::objects::{Kind, Object};
use crate::scenario::{RunningArchiver, Scenario, begin, settle, skip, write};
use crate::storage::Fault;
use crate::time::{DAY, HOUR, MINUTE, SECOND, now, sleep};
use crate::users::{self, primary_history};
use crate::world::{BASE_EVERY, world};
use crate::{commands, run_case};

/// Archives revisions 1 to 4, each in a segment of its own.
async fn archived() -> Scenario {
    let scenario = begin();
    for _ in 0..3 {
        sleep(8 * SECOND).await;
        write(0).await;
    }
    settle().await;
    scenario
}

pub fn inject(rule: impl FnMut(&str, &str) -> Option<Fault> + 'static) {
    world(|w| w.rule = Some(Box::new(rule)));
}

pub fn connect() -> Repository {
    users::connect(world(|w| w.start_process(0, "a command")))
}

fn take_count(event: &str) -> u64 {
    world(|w| w.outcome.counts.remove(event).unwrap_or(0))
}

fn set_damaged(kind: Kind, is_damaged: bool) {
    world(|w| {
        let last = w.objects.values_mut().rfind(|object| object.kind == kind);
        last.expect("the object exists").damaged = is_damaged.then(now);
    });
}

async fn listed_revisions() -> Vec<(i64, i64)> {
    let report = commands::list(&connect()).await.expect("the repository can be listed");
    report.windows.iter().map(|window| (window.from_revision, window.to_revision)).collect()
}

#[test]
fn a_brief_denial_at_the_start_costs_no_restore_point() {
    for denied in [".after-", ".base"] {
        run_case(async || {
            archived().await.stop_cluster(0);
            write(0).await;
            write(0).await;
            let until = now() + 8 * SECOND;
            inject(move |method, path| {
                (method == "GET" && path.contains(denied) && now() < until).then_some(Fault::Denial)
            });
            let running = RunningArchiver::start(0);
            sleep(2 * MINUTE).await;
            let window = running.archiver.status().window.unwrap();
            assert_eq!((window.from_revision, window.to_revision, take_count("Denial") > 0), (1, 6, true), "{denied}");
        });
    }
}

#[test]
fn an_archiver_that_cannot_start_backs_off() {
    run_case(async || {
        inject(|_, _| Some(Fault::Denial));
        let _scenario = begin();
        sleep(10 * MINUTE).await;
        assert!((10..20).contains(&take_count("requests")));
    });
}

#[test]
fn a_slow_upload_is_no_error_and_a_refused_one_names_the_answer() {
    run_case(async || {
        let scenario = archived().await;
        world(|w| w.delay = 3 * SECOND);
        for _ in 0..40 {
            write(0).await;
            assert_eq!(scenario.archivers[0].archiver.status().error, None);
        }
        world(|w| w.delay = 0);
        inject(|method, _| (method == "PUT").then_some(Fault::ErrorStatus));
        write(0).await;
        sleep(20 * SECOND).await;
        assert!(scenario.archivers[0].archiver.status().error.unwrap().message.contains("<Code>"));
    });
}

#[test]
fn locked_copies_of_the_registers_do_not_keep_expired_segments() {
    run_case(async || {
        let (_scenario, started) = (archived().await, now());
        world(|w| {
            let copy = w.objects.values().find(|object| object.kind == Kind::Registers).unwrap().clone();
            for age in 1..=120 {
                let path = copy.path.replace(&format!("{}-0.", copy.time), &format!("{}-0.", copy.time - age));
                w.objects.insert(path.clone(), Object::new(&path, copy.bytes.clone(), 0, 0));
            }
        });
        inject(|method, path| (method == "DELETE" && path.ends_with(".registers")).then_some(Fault::Denial));
        for _ in 0..3 {
            skip(BASE_EVERY).await;
            write(0).await;
            settle().await;
            skip(2 * HOUR).await;
            settle().await;
        }
        assert!(take_count("Denial") > 100);
        assert!(world(|w| w.objects.values().all(|object| !object.is_log() || object.stored > started)));
    });
}

#[test]
fn damage_that_a_restore_sees_changes_the_reports_until_a_reader_succeeds() {
    for reader in ["restore", "verify", "archiver"] {
        run_case(async || {
            archived().await.stop_cluster(0);
            set_damaged(Kind::BasePart, true);
            assert_eq!(listed_revisions().await, [(1, 4)]);
            assert_eq!(users::restore(&RestoreSelector::default(), None).await.unwrap_err().reason, Corrupt);
            assert_eq!(listed_revisions().await, []);
            set_damaged(Kind::BasePart, false);
            match reader {
                "restore" => drop(users::restore(&RestoreSelector::default(), None).await.unwrap()),
                "verify" => users::verify().await,
                _ => drop(RunningArchiver::start(0)),
            }
            sleep(10 * SECOND).await;
            assert_eq!(listed_revisions().await, [(1, 4)], "{reader}");
        });
    }
}

#[test]
fn verify_reports_a_damaged_segment_that_it_reads_only_to_compare_a_backup() {
    run_case(async || {
        archived().await.stop_cluster(0);
        sleep(10 * SECOND).await;
        users::create(0).await;
        let scratch = users::scratch();
        let verify = async || commands::verify(&connect(), primary_history(), scratch.path()).await.unwrap().warnings;
        assert_eq!(verify().await, [""; 0]);
        let path = world(|w| {
            let segment = w.objects.values_mut().rfind(|object| object.is_idle_segment()).unwrap();
            segment.damaged = Some(now());
            segment.path.clone()
        });
        let warnings = verify().await;
        assert!(warnings.len() == 1 && warnings[0].contains(&path), "{warnings:?}");
    });
}

#[test]
fn a_damaged_backup_is_reported_keeps_its_predecessor_and_is_not_skipped_silently() {
    run_case(async || {
        begin().stop_cluster(0);
        for _ in 0..2 {
            write(0).await;
            users::create(0).await;
        }
        world(|w| w.keep = 1);
        skip(DAY).await;
        set_damaged(Kind::BackupPart, true);
        for _ in 0..2 {
            users::prune().await;
            assert_eq!(commands::list(&connect()).await.unwrap().backups.len(), 1);
            assert_eq!(users::restore(&RestoreSelector::default(), None).await.unwrap_err().reason, Corrupt);
        }
        set_damaged(Kind::BackupPart, false);
        users::verify().await;
        assert_eq!(commands::list(&connect()).await.unwrap().backups.len(), 2);
    });
}

#[test]
fn a_replica_starts_from_an_earlier_base_and_then_lists_once_for_each_poll() {
    run_case(async || {
        let _scenario = archived().await;
        skip(BASE_EVERY).await;
        settle().await;
        settle().await;
        set_damaged(Kind::BasePart, true);
        let (mut position, _, mut reader) = commands::seed_replica(&connect(), primary_history()).await.unwrap();
        assert_eq!(position.revision, 1);
        let process = world(|w| w.processes.len() - 1);
        for poll in 0..40 {
            while let Some(segment) = reader.segment_after(position).await.unwrap() {
                position = segment.end();
            }
            assert!(world(|w| std::mem::take(&mut w.processes[process].listings)) == 1 || poll == 0, "{poll}");
            assert!(position.revision == 4 && now() - position.complete_us < 100 * SECOND);
            sleep(11 * SECOND).await;
        }
    });
}

/// Adds a copy of the cluster's volumes as cluster 1, after which both clusters write.
async fn clone_volumes() {
    world(|w| {
        w.clusters.push(w.clusters[0].clone());
        (w.clusters[1].term, w.copy) = (2, Some(1));
    });
    for cluster in [0, 1, 1, 1] {
        write(cluster).await;
    }
    sleep(10 * SECOND).await;
}

#[test]
fn a_clone_makes_the_archive_ambiguous_until_its_timeline_is_deleted() {
    run_case(async || {
        let mut scenario = archived().await;
        let replica = users::Replica::seed().await.unwrap();
        clone_volumes().await;
        scenario.archivers.push(RunningArchiver::start(1));
        sleep(10 * SECOND).await;
        let replica = replica.follow().await.unwrap();
        sleep(3 * MINUTE).await;
        write(0).await;
        sleep(10 * SECOND).await;
        assert_eq!(replica.follow().await.unwrap().position.revision, 6);
        for (status, revision) in scenario.archivers.iter().map(|running| running.archiver.status()).zip([6, 7]) {
            assert_eq!((status.warnings.len(), status.window.unwrap().to_revision), (1, revision));
        }
        assert_eq!(users::restore(&RestoreSelector::default(), None).await.unwrap_err().reason, AmbiguousHistory);

        let (repository, scratch) = (connect(), users::scratch());
        let timeline_of = |cluster| world(|w| w.objects.values().find(|o| o.cluster == cluster).unwrap().timeline);
        for (cluster, revision) in [(0, 6), (1, 7)] {
            let selector = RestoreSelector { timeline: Some(timeline_of(cluster)), ..Default::default() };
            let fetched = repository.fetch(&selector, &scratch.path().join("fetched"), |_| ()).await;
            assert_eq!(fetched.unwrap().revision, revision);
        }
        scenario.stop_cluster(1);
        // The oracle must not take this deletion for one by retention.
        world(|w| w.keep_for = 0);
        assert_eq!(repository.archive(primary_history()).delete_timeline(timeline_of(1)).await, Ok(true));
        assert!(repository.archive(primary_history()).delete_timeline(timeline_of(0)).await.is_err());
        settle().await;
        assert_eq!(scenario.archivers[0].archiver.status().warnings, [""; 0]);
        assert_eq!(users::restore(&RestoreSelector::default(), None).await.unwrap().revision, 6);
    });
}

#[test]
fn a_clone_does_not_continue_the_timeline_of_an_idle_original() {
    run_case(async || {
        let _scenario = archived().await;
        world(|w| {
            w.clusters.push(w.clusters[0].clone());
            w.clusters[1].term += 1;
        });
        write(1).await;
        let _clone = RunningArchiver::start(1);
        sleep(5 * MINUTE).await;
        assert_eq!(users::restore(&RestoreSelector::default(), None).await.unwrap().revision, 4);
    });
}

#[test]
fn a_replica_stops_once_rolled_back_volumes_have_replaced_its_source() {
    run_case(async || {
        let mut scenario = archived().await;
        world(|w| w.clusters.push(w.clusters[0].clone()));
        write(0).await;
        settle().await;
        scenario.stop_cluster(0);
        let (position, mut reader) = (world(|w| w.clusters[0].end()), connect().archive_reader(primary_history()));
        let _rolled_back = RunningArchiver::start(1);
        sleep(10 * SECOND).await;
        write(1).await;
        sleep(10 * SECOND).await;
        while reader.segment_after(position).await.unwrap().is_some() {}
        settle().await;
        // A follower would take an empty answer between two denials for a gap in the archive.
        inject(|method, _| (method == "GET").then_some(Fault::Denial));
        for _ in 0..3 {
            assert_eq!(reader.segment_after(position).await.unwrap_err().reason, AccessDenied);
        }
        world(|w| w.rule = None);
        settle().await;
        assert_eq!(reader.segment_after(position).await.unwrap_err().reason, LogDiverged);
    });
}

#[test]
fn a_cluster_that_returns_after_a_rollback_continues_neither_earlier_timeline() {
    run_case(async || {
        let mut scenario = archived().await;
        world(|w| w.clusters.push(w.clusters[0].clone()));
        for (cluster, writes) in [(0, 2), (1, 1), (0, 1)] {
            scenario.archivers.push(RunningArchiver::start(cluster));
            sleep(15 * SECOND).await;
            for _ in 0..writes {
                write(cluster).await;
            }
            settle().await;
            scenario.stop_cluster(cluster);
            world(|w| w.clusters[cluster].restarted = w.clusters[cluster].end().index);
        }
        assert_eq!(users::restore(&RestoreSelector::default(), None).await.unwrap().revision, 7);
    });
}

#[test]
fn two_archivers_of_one_cluster_do_not_conflict_when_their_overlap_becomes_unusable() {
    run_case(async || {
        let _scenario = begin();
        sleep(1_000).await;
        let twin = RunningArchiver::start(0);
        for _ in 0..2 {
            settle().await;
            write(0).await;
        }
        settle().await;
        assert_eq!(listed_revisions().await, [(1, 3); 2]);
        let ended = now();
        world(|w| w.kill(twin.process));
        skip(BASE_EVERY).await;
        settle().await;
        settle().await;
        world(|w| {
            w.objects.values_mut().filter(|o| o.is_log() && o.stored < ended).for_each(|o| o.damaged = Some(ended))
        });
        assert_eq!(users::restore(&RestoreSelector::default(), None).await.unwrap().revision, 3);
    });
}

/// Stops the original's archiver, and lets the archiver of a clone continue its timeline.
async fn let_clone_take_over(scenario: &mut Scenario) {
    scenario.stop_cluster(0);
    clone_volumes().await;
    scenario.archivers.push(RunningArchiver::start(1));
    sleep(5 * MINUTE).await;
    assert_eq!(listed_revisions().await, [(1, 7)]);
}

#[test]
fn a_backup_of_the_original_shows_that_a_clone_has_taken_over_its_timeline() {
    run_case(async || {
        let mut scenario = archived().await;
        let_clone_take_over(&mut scenario).await;
        // Both copies now have the same revision at the same index.
        for _ in 0..2 {
            write(0).await;
        }
        users::create(0).await;
        sleep(3 * MINUTE).await;
        let error = users::restore(&RestoreSelector::default(), None).await.unwrap_err();
        assert!(error.reason == AmbiguousHistory && error.message.contains("does not continue timeline"), "{error}");
        assert_eq!(scenario.archivers[0].archiver.status().warnings.len(), 1);
        let (_, name) = commands::list(&connect()).await.unwrap().backups.remove(0);
        let named = RestoreSelector { backup: Some(name), ..RestoreSelector::default() };
        assert_eq!(users::restore(&named, None).await.unwrap().keys, world(|w| w.clusters[0].last().keys.clone()));
    });
}

#[test]
fn a_replica_stops_where_a_clone_has_taken_over_its_timeline() {
    for shows_original in ["a timeline", "a backup"] {
        run_case(async || {
            let mut scenario = archived().await;
            let replica = users::Replica::seed().await.unwrap().follow().await.unwrap();
            let_clone_take_over(&mut scenario).await;
            match shows_original {
                "a timeline" => scenario.archivers.push(RunningArchiver::start(0)),
                _ => users::create(0).await,
            }
            sleep(3 * MINUTE).await;
            assert_eq!(replica.follow().await.unwrap().position.revision, 4, "{shows_original}");
        });
    }
}

#[test]
fn a_replica_waits_while_the_new_timeline_of_the_original_is_young_or_has_no_base() {
    for has_base in [true, false] {
        run_case(async || {
            let mut scenario = archived().await;
            let replica = users::Replica::seed().await.unwrap().follow().await.unwrap();
            let_clone_take_over(&mut scenario).await;
            // The original's timeline must begin beyond the replica's position, or the replica would change to it.
            write(0).await;
            inject(move |method, path| {
                (!has_base && method == "PUT" && path.contains(".part-")).then_some(Fault::Denial)
            });
            scenario.archivers.push(RunningArchiver::start(0));
            sleep(8 * SECOND).await;
            if !has_base {
                sleep(5 * MINUTE).await;
                write(1).await;
                sleep(5 * SECOND).await;
            }
            assert_eq!(listed_revisions().await, if has_base { vec![(1, 7), (6, 6)] } else { vec![(1, 8)] });
            let replica = replica.follow().await.unwrap();
            assert_eq!(replica.position.revision, 4, "{has_base}");
            sleep(3 * MINUTE).await;
            assert_eq!(replica.follow().await.unwrap().position.revision, 4, "{has_base}");
        });
    }
}

#[test]
fn a_replica_follows_an_archiver_that_resumes_after_an_election() {
    run_case(async || {
        archived().await.stop_cluster(0);
        let replica = users::Replica::seed().await.unwrap().follow().await.unwrap();
        world(|w| w.clusters[0].term += 1);
        write(0).await;
        users::create(0).await;
        let _resumed = RunningArchiver::start(0);
        sleep(5 * MINUTE).await;
        users::create(0).await;
        assert_eq!(replica.follow().await.unwrap().position.revision, 5);
        assert_eq!(users::restore(&RestoreSelector::default(), None).await.unwrap().revision, 5);
    });
}

#[test]
fn a_denied_comparison_of_two_archivers_is_reported_as_a_denial() {
    run_case(async || {
        inject(|method, path| (method == "GET" && path.contains(".after-")).then_some(Fault::Denial));
        let scenario = begin();
        sleep(1_000).await;
        let _twin = RunningArchiver::start(0);
        for _ in 0..3 {
            write(0).await;
            sleep(MINUTE).await;
        }
        inject(|method, path| (method == "GET" && path.contains("/log/")).then_some(Fault::Denial));
        skip(2 * DAY).await;
        settle().await;
        let status = scenario.archivers[0].archiver.status();
        assert_eq!((status.error.map(|error| error.reason), status.warnings), (Some(AccessDenied), Vec::new()));
    });
}
