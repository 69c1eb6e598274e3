//! Seeds in which a second cluster takes backups in the same prefix, while the first one has no archiver and stores
//! little or nothing. The times of the objects then cannot tell a rehearsal from a successor. Fixed cases with two such
//! clusters follow.

use bytes::Bytes;
use quorate_repository::FailureReason::AmbiguousHistory;
use quorate_repository::RestoreSelector;

use crate::cases::{connect, inject};
use crate::cluster::Cluster;
use crate::objects::{Kind, Object};
use crate::scenario::{RunningArchiver, below, restored_from, skip, write};
use crate::storage::Fault;
use crate::time::{DAY, HOUR, SECOND, now, sleep};
use crate::world::{World, world};
use crate::{commands, run_case, users};

const ROUNDS: u64 = 5;
pub const ROLES: [&str; 3] = ["rehearsals", "confirmed successors", "rollbacks"];

/// Runs one seed. A first cluster takes backups, and then a second one does so under some of the `allowed` faults. The
/// second cluster is a rehearsal, a successor or the first one on older volumes, chosen at random.
pub async fn explore(allowed: &[Fault]) {
    let role = ROLES[below(3) as usize];
    world(|w| {
        (w.keep, w.keep_for, w.page_size) = (w.rng.usize(1..=3), DAY, 1_000);
        w.removes_histories = true;
        w.clusters.push(Cluster::new());
        w.count(role);
    });
    write(0).await;
    let older_volumes = world(|w| w.clusters[0].clone());
    for _ in 0..=below(4) {
        // A rolled back cluster must stay below these revisions.
        for _ in 0..2 * ROUNDS {
            write(0).await;
        }
        users::create(0).await;
        skip(below(DAY)).await;
    }
    world(|w| {
        let restored = restored_from(&w.clusters[0], w.rng.u64(1..=2)).expect("a new backup can be restored");
        w.clusters.push(if role == "rollbacks" { older_volumes } else { restored });
        (w.primary, w.copy) = if role == "rehearsals" { (0, Some(1)) } else { (1, None) };
    });
    let faults: Vec<_> = (0..below(3)).filter_map(|_| world(|w| w.rng.choice(allowed).copied())).collect();
    for _ in 0..ROUNDS {
        faults.iter().filter(|_| below(2) == 0).for_each(|fault| world(|w| w.begin_fault(*fault)));
        write(1).await;
        users::create(1).await;
        // A backup succeeds even if the storage refuses its marker. The default restore must then be refused.
        world(|w| {
            let has_marker = w.objects.keys().any(|path| path.contains("/succession/replaces-"));
            w.is_succession_unrecorded = role == "confirmed successors" && !has_marker && !w.faults.is_empty();
        });
        if role != "rollbacks" {
            let _ = users::restore(&RestoreSelector::default(), None).await;
        }
        world(World::end_faults);
        if role == "rehearsals" && below(8) == 0 {
            write(0).await;
            users::create(0).await;
        }
        skip(HOUR + below(2 * DAY)).await;
    }
}

/// Takes a backup of a new cluster 0, and adds cluster 1, which is restored from it. `primary` is in production.
async fn restore_second_cluster(primary: usize) {
    world(|w| w.clusters.push(Cluster::new()));
    write(0).await;
    users::create(0).await;
    skip(HOUR).await;
    world(|w| {
        w.clusters.push(restored_from(&w.clusters[0], 2).expect("a new backup can be restored"));
        (w.primary, w.copy) = (primary, (primary == 0).then_some(1));
    });
    write(1).await;
}

#[test]
fn an_archiver_confirms_its_succession_once_the_storage_allows_it() {
    for fault in ["a denied marker", "an omitted predecessor"] {
        run_case(async || {
            restore_second_cluster(1).await;
            match fault {
                "a denied marker" => inject(|_, path| path.contains("/replaces-").then_some(Fault::Denial)),
                _ => world(|w| w.hidden.extend(w.objects.keys().cloned())),
            }
            let _archiver = RunningArchiver::start(1);
            sleep(20 * SECOND).await;
            assert!(world(|w| w.objects.keys().all(|path| !path.contains("/replaces-"))), "{fault}");
            world(|w| w.rule = None);
            world(World::end_faults);
            sleep(20 * SECOND).await;
            let restored = users::restore(&RestoreSelector::default(), None).await.unwrap();
            assert_eq!(restored.history, users::primary_history(), "{fault}");
        });
    }
}

#[test]
fn a_foreign_name_does_not_make_a_rehearsal_the_default_restore() {
    run_case(async || {
        restore_second_cluster(0).await;
        world(|w| {
            let path = format!("{}/notes/plan.txt", w.clusters[1].history);
            w.objects.insert(path.clone(), Object::new(&path, Bytes::new(), 1, 0));
        });
        users::create(1).await;
        assert_eq!(commands::list(&connect()).await.unwrap().backups.len(), 2);
        assert_eq!(users::restore(&RestoreSelector::default(), None).await.unwrap_err().reason, AmbiguousHistory);
    });
}

#[test]
fn a_copy_keeps_a_backup_of_its_original_that_has_lost_its_manifest() {
    run_case(async || {
        restore_second_cluster(0).await;
        write(0).await;
        users::create(0).await;
        let parts = || world(|w| w.objects.values().filter(|o| o.kind == Kind::BackupPart && o.cluster == 0).count());
        world(|w| w.objects.values_mut().find(|object| object.kind == Kind::Backup).unwrap().lost = Some(now()));
        skip(30 * DAY).await;
        users::create(1).await;
        assert_eq!(parts(), 2);
    });
}
