//! Tests which files of a backup directory are chosen for a restore and which are pruned.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate_backup::{Backup, BackupExtension, BackupOrigin, directory};
use quorate_state::{Command, Machine, Put};
use tempfile::TempDir;

/// The cluster ID, the incarnation and the dataset ID of a backup.
type History = (u64, u64, u64);

const OWN: History = (1, 1, 7);
const RESTORED: History = (2, 99, 7);
const RECREATED: History = (1, 1, 8);
/// The backup origin of a cluster below cluster version 0.2. Such a cluster has no dataset ID.
const UNIDENTIFIED: History = (1, 1, 0);
/// The placeholder origin for files written by etcd or by release 0.1, neither of which records an origin.
const NO_ORIGIN: History = (0, 0, 0);

fn backup((cluster_id, incarnation, dataset_id): History, revision: i64, warnings: &[&str]) -> Vec<u8> {
    let mut machine = Machine::new();
    while machine.revision() < revision {
        let put = Command::Put(Put { key: "k".into(), ..Put::default() });
        machine.apply(machine.applied_index() + 1, 1, Some(&put));
    }
    let warnings = warnings.iter().map(ToString::to_string).collect();
    let origin = BackupOrigin { cluster_id, incarnation, dataset_id, revision, warnings, ..BackupOrigin::default() };
    let extension = BackupExtension { origin: (cluster_id != 0).then_some(origin), ..BackupExtension::default() };
    Backup::of(&machine.view(), extension).pieces(1 << 20).collect::<Vec<_>>().concat()
}

fn path_of(dir: &TempDir, day: usize) -> PathBuf {
    dir.path().join(format!("quorate-202601{day:02}T000000Z.db"))
}

/// Creates a directory with one backup per day, starting at day 1.
fn daily(backups: &[(History, i64)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (day, (history, revision)) in (1..).zip(backups) {
        fs::write(path_of(&dir, day), backup(*history, *revision, &[])).unwrap();
    }
    dir
}

fn days(dir: &TempDir) -> Vec<usize> {
    (1..10).filter(|day| path_of(dir, *day).exists()).collect()
}

fn prune(dir: &TempDir, saved: usize, keep: usize) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    directory::prune(dir.path(), &path_of(dir, saved), keep, |line| lines.push(line)).map(|()| lines)
}

#[test]
fn pruning_counts_and_removes_only_earlier_backups_of_the_same_cluster_incarnation() {
    for (backups, keep, remaining) in [
        (&[(OWN, 2), (OWN, 3), (OWN, 3), (OWN, 4)][..], 1, &[4][..]),
        (&[(OWN, 2), (OWN, 3), (OWN, 3), (OWN, 4)], 3, &[2, 3, 4]),
        (&[(OWN, 2), (OWN, 3)], 2, &[1, 2]),
        (&[(OWN, 2), (OWN, 3), (RECREATED, 3), (OWN, 4)], 2, &[2, 3, 4]),
        (&[(OWN, 2), (RESTORED, 3), (RESTORED, 4)], 1, &[1, 3]),
        (&[((2, 1, 7), 2), ((1, 2, 7), 2), (UNIDENTIFIED, 2), (NO_ORIGIN, 2), (OWN, 3)], 1, &[1, 2, 3, 4, 5]),
        // The revision decreased after the first backup. That backup is kept, because it has writes that the later
        // backups lack.
        (&[(OWN, 5), (OWN, 2), (OWN, 6)], 1, &[1, 3]),
        (&[(NO_ORIGIN, 5), (NO_ORIGIN, 2), (NO_ORIGIN, 3)], 1, &[1, 3]),
    ] {
        let dir = daily(backups);
        let lines = prune(&dir, backups.len(), keep).unwrap();
        assert_eq!(days(&dir), remaining, "{backups:?}");
        assert_eq!(lines.iter().filter(|line| line.contains(": removed")).count(), backups.len() - remaining.len());
    }
}

#[test]
fn pruning_keeps_an_unreadable_backup_and_restore_does_not_skip_it() {
    let dir = daily(&[(OWN, 2), (OWN, 3), (OWN, 4)]);
    fs::write(path_of(&dir, 2), "damaged").unwrap();
    assert!(prune(&dir, 3, 2).unwrap()[0].contains(": kept"));
    assert_eq!(directory::resolve(dir.path()).unwrap(), path_of(&dir, 3));

    fs::write(path_of(&dir, 4), "damaged").unwrap();
    assert!(prune(&dir, 4, 1).is_err() && directory::resolve(dir.path()).is_err());
    assert_eq!(days(&dir), [1, 2, 3, 4]);
}

#[test]
fn pruning_removes_nothing_after_an_incomplete_or_backdated_backup() {
    let dir = daily(&[(OWN, 2), (OWN, 4), (OWN, 3)]);
    assert!(prune(&dir, 2, 1).unwrap_err().to_string().contains("dated later"));
    fs::write(path_of(&dir, 4), backup(OWN, 5, &["taken without a quorum"])).unwrap();
    assert!(prune(&dir, 4, 1).unwrap()[0].contains("may be incomplete"));
    assert_eq!(days(&dir), [1, 2, 3, 4]);
}

#[test]
fn files_with_custom_names_are_neither_selected_for_restore_nor_pruned() {
    let dir = daily(&[(OWN, 2), (OWN, 3)]);
    let copies = [
        "quorate-2025-before-move.db",
        "quorate-9999-before-move.db",
        "quorate-20250101-000000Z.db",
        "quorate-20250101T0000001.db",
        "quorate-2025010xT000000Z.db",
        "quorate-20250101T00000xZ.db",
        "quorate-202501T000000Z.db",
        "quorate-20250101T0000Z.db",
        "quorate-20250101T000000Z.db.copy",
        "orders-20250101T000000Z.db",
    ];
    for name in copies {
        fs::copy(path_of(&dir, 1), dir.path().join(name)).unwrap();
    }
    assert_eq!(directory::resolve(dir.path()).unwrap(), path_of(&dir, 2));
    prune(&dir, 2, 1).unwrap();
    assert_eq!(days(&dir), [2]);
    assert_eq!(copies.map(|name| dir.path().join(name).exists()), copies.map(|_| true));
}

#[test]
fn the_newest_backup_is_restored_only_if_it_may_be_a_later_state_of_all_other_backups() {
    for (backups, is_chosen) in [
        (&[][..], false),
        (&[(OWN, 2), (OWN, 2), (OWN, 3)], true),
        (&[(OWN, 3), (OWN, 2)], false),
        (&[(OWN, 5), (RESTORED, 2)], true),
        (&[(RESTORED, 5), (RESTORED, 2)], false),
        (&[(OWN, 2), (RECREATED, 3)], false),
        (&[(RECREATED, 2), (RESTORED, 3)], false),
        (&[(RECREATED, 2), (OWN, 3), (OWN, 4)], false),
        (&[(OWN, 5), (OWN, 2), (OWN, 6)], false),
        (&[(NO_ORIGIN, 2), (UNIDENTIFIED, 3), (OWN, 4)], true),
        (&[(NO_ORIGIN, 5), (OWN, 2)], false),
        (&[(UNIDENTIFIED, 5), (RESTORED, 2)], true),
        (&[(UNIDENTIFIED, 2), ((2, 1, 0), 3)], false),
    ] {
        let dir = daily(backups);
        assert_eq!(directory::resolve(dir.path()).ok(), is_chosen.then(|| path_of(&dir, backups.len())), "{backups:?}");
    }
    assert_eq!(directory::resolve(Path::new("any.db")).unwrap(), Path::new("any.db"));
}

#[test]
fn only_abandoned_partial_backups_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let files = [
        ("quorate-20260101T000000Z.db.part", 121, false),
        ("quorate-20260102T000000Z.db.part", 30, true),
        ("quorate-20260103T000000Z.db", 999, true),
        ("orders-20260101T000000Z.db.part", 999, true),
        ("quorate-0.4.0-linux-amd64.tar.gz.part", 999, true),
    ];
    for (name, age, _) in files {
        let modified = SystemTime::now() - Duration::from_secs(age);
        File::create(dir.path().join(name)).unwrap().set_modified(modified).unwrap();
    }
    let mut lines = Vec::new();
    directory::remove_unfinished(dir.path(), |line| lines.push(line)).unwrap();
    assert_eq!(files.map(|(name, ..)| dir.path().join(name).exists()), files.map(|(.., stays)| stays));
    assert_eq!(lines.len(), 1);
}

#[tokio::test]
async fn restore_recognizes_the_file_name_reserved_for_the_next_backup() {
    let dir = tempfile::tempdir().unwrap();
    let path = directory::reserve_next(dir.path()).await.unwrap();
    assert_eq!(path.parent(), Some(dir.path()));
    fs::write(&path, backup(OWN, 2, &[])).unwrap();
    assert_eq!(directory::resolve(dir.path()).unwrap(), path);
}
