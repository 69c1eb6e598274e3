//! Unreadable backups, write-once buckets, and the removal of earlier histories.

use std::io::ErrorKind;
use std::time::Duration;

use jiff::Timestamp;
use quorate_archive::{ArchiveName, ArchiveObjectKind};

use super::bucket::BucketFaults;
use super::tests::{HISTORY, KEEP_ONE, OTHER_HISTORY, Rig, manifest, reasons, store};
use super::*;
use crate::FailureReason::{AccessDenied, ColdStorage, WrongKey};
use crate::envelope::Keyring;
use crate::{BackupState, FailureReason, RestorePoint, RestoreSelector};

/// A backup history whose incarnation encodes a restore time in the 23rd century, which is later than every object that
/// a test stores.
const SUCCESSOR: HistoryId = HistoryId { incarnation: 200 * 365 * 86_400_000_000, ..HISTORY };
const COLD: &str = "status code: 403 Forbidden: <Code>InvalidObjectState</Code>";

/// The name of the backup that a restore selects.
async fn selected(repository: &Repository, name: Option<&str>) -> Result<String, FailureReason> {
    let points = repository.restore_points().await.unwrap();
    let selector = RestoreSelector { backup: name.map(str::to_owned), ..RestoreSelector::default() };
    match repository.select(&points, &selector).await.map_err(|error| error.reason)? {
        RestorePoint::Backup(backup) => Ok(backup.manifest.name.clone()),
        RestorePoint::Archive(..) => panic!("a log archive was selected, but the repository has no archive"),
    }
}

/// Stores a verified backup that is newer than all objects in the bucket.
async fn store_now(repository: &Repository, manifest: BackupManifest) {
    // Sleep so that this backup gets a later modification time. Those times have a resolution of one millisecond.
    tokio::time::sleep(Duration::from_millis(2)).await;
    store(repository, BackupManifest { created_at: Timestamp::now(), ..manifest }, 'v').await;
}

#[tokio::test]
async fn an_unreadable_backup_does_not_block_other_backups() {
    for (response, reason) in
        [(COLD, ColdStorage), ("status code: 403 Forbidden", AccessDenied), ("status code: 500", StorageUnreachable)]
    {
        let rig = Rig::new("av bv", "").await;
        store_now(&rig.own, manifest('c')).await;
        rig.inject(BucketFaults { get: Some(("/backups/a/", response)), ..BucketFaults::default() });
        assert_eq!(rig.own.inventory_for_upload().await.unwrap().warnings().len(), 1);
        assert_eq!(selected(&rig.own, None).await.as_deref(), Ok("c"));
        assert_eq!(selected(&rig.own, Some("a")).await, Err(reason));
        let states = rig.own.scan_backups(HISTORY, &["a", "b"]).await;
        assert_eq!(states, Ok(vec![BackupState::Unreadable, BackupState::Intact]));
        assert_eq!(rig.prune().await.backups, ["b"]);
        assert_eq!(rig.own.delete_backup("a", None, false).await.unwrap_err().reason, reason);
        rig.own.delete_backup("a", None, true).await.unwrap();
        assert_eq!(rig.stored().await, "c");
    }
}

#[tokio::test]
async fn a_restore_does_not_skip_an_unreadable_backup_that_may_have_the_latest_data() {
    let replacement = HistoryId { dataset_id: 8, ..HISTORY };
    let empty = BackupManifest { history: replacement, revision: 1, keys: 0, ..manifest('b') };
    for (later, unreadable) in [(manifest('b'), "/backups/b/"), (empty, "/backups/a/")] {
        let rig = Rig::new("av", "").await;
        store_now(&rig.own, later).await;
        rig.inject(BucketFaults { get: Some((unreadable, COLD)), ..BucketFaults::default() });
        assert_eq!(selected(&rig.own, None).await, Err(ColdStorage), "{unreadable}");
    }
}

#[tokio::test]
async fn partner_clusters_do_not_choose_different_cuts_when_a_backup_is_unreadable() {
    let rig = Rig::new("1v 2v 3v", "1v 2v 3v").await;
    let path = "partner/0000000000000007-0000000000000001-1/backups/3/";
    rig.inject(BucketFaults { get: Some((path, COLD)), ..BucketFaults::default() });
    assert_eq!(selected(&rig.own, None).await, Err(ColdStorage));
}

#[tokio::test]
async fn a_consistent_cut_is_not_pruned_while_the_backup_of_a_partner_cluster_from_that_cut_is_unreadable() {
    let rig = Rig::new("1v 2v 3v", "1v 2v 3v").await;
    let path = "partner/0000000000000007-0000000000000001-1/backups/2/";
    rig.inject(BucketFaults { get: Some((path, COLD)), ..BucketFaults::default() });
    assert_eq!(reasons(&rig.prune().await), []);
    assert_eq!(rig.stored().await, "23");
}

#[tokio::test]
async fn a_new_backup_needs_the_key_of_the_newest_backup_unless_the_key_file_allows_lost_keys() {
    let rig = Rig::new("", "").await;
    let [old, new] = ["old", "new"].map(|name| name.repeat(11));
    let with = |file: &str| {
        let keys = Keyring::parse(file.as_bytes()).unwrap();
        Repository::new(rig.bucket.clone(), None, String::new(), keys, Duration::from_secs(600))
    };
    let check = async |file: &str| with(file).inventory_for_upload().await.map(drop).map_err(|error| error.reason);
    store_now(&with(&old), manifest('a')).await;
    assert_eq!((check(&new).await, check(&format!("{new}\nlost-keys")).await), (Err(WrongKey), Ok(())));
    store_now(&with(&new), manifest('b')).await;
    assert_eq!((check(&new).await, check(&old).await), (Ok(()), Err(WrongKey)));
    assert_eq!(selected(&with(&new), None).await.as_deref(), Ok("b"));
    assert_eq!(selected(&with(&old), None).await, Err(WrongKey));
}

#[tokio::test]
async fn a_write_once_bucket_accepts_a_repeated_upload_only_with_the_same_payload() {
    let rig = Rig::new("", "").await;
    rig.inject(BucketFaults { is_write_once: true, ..BucketFaults::default() });
    for (payload, expected) in [("first", Ok(())), ("first", Ok(())), ("other", Err(AccessDenied))] {
        assert_eq!(rig.own.put("object", payload.into()).await.map_err(|error| error.reason), expected);
    }
}

#[tokio::test]
async fn an_earlier_backup_history_is_pruned_only_if_a_verified_successor_replaces_it() {
    let successor = BackupManifest { history: SUCCESSOR, ..manifest('x') };
    let unrelated = HistoryId { dataset_id: 8, ..SUCCESSOR };
    for (case, old, new, health, hours, stored) in [
        ("replaced", "av bv", successor.clone(), 'v', Some(0), "x"),
        ("without the flag", "av bv", successor.clone(), 'v', None, "abx"),
        ("too recent", "av bv", successor.clone(), 'v', Some(1), "abx"),
        ("unverified", "av", successor.clone(), 'u', Some(0), "ax"),
        ("incomplete", "av", successor.clone(), 't', Some(0), "ax"),
        ("empty", "av", BackupManifest { keys: 0, ..successor.clone() }, 'v', Some(0), "ax"),
        ("no new cut", "1v", successor.clone(), 'v', Some(0), "1x"),
        ("another dataset", "av", BackupManifest { history: unrelated, ..successor.clone() }, 'v', Some(0), "ax"),
    ] {
        let (rig, current) = (Rig::new(old, "").await, new.history);
        rig.own.put(&format!("{}/segment", HISTORY.log_prefix()), "log".into()).await.unwrap();
        store(&rig.own, new, health).await;
        let policy = RetentionPolicy { keep_histories_for: hours.map(Duration::from_hours), ..KEEP_ONE };
        let inventory = rig.own.inventory().await.unwrap();
        for dry_run in [true, false] {
            let outcome = rig.own.prune(&inventory, current, &policy, dry_run).await;
            assert_eq!((outcome.histories == [HISTORY], reasons(&outcome)), (stored == "x", vec![]), "{case}");
        }
        assert_eq!(rig.stored().await, stored, "{case}");
        assert_eq!(rig.own.histories().await.unwrap().contains(&HISTORY), stored != "x", "{case}");
    }
}

#[tokio::test]
async fn expired_backups_are_kept_while_their_replacement_cannot_be_read() {
    for (own, stored, is_refused) in [
        ("ao bo", "ab", true),
        // Neither a failed nor an incomplete backup is a replacement.
        ("ao bo cf", "abc", true),
        ("ao bo ct", "abc", true),
        // A backup is not read if nothing has expired.
        ("bo", "b", false),
    ] {
        let rig = Rig::new(own, "").await;
        rig.inject(BucketFaults { get: Some(("/part-", COLD)), ..BucketFaults::default() });
        let failures = rig.prune().await.failures;
        let names_replacement = |error: &RepositoryError| error.to_string().contains("their replacement b cannot");
        assert_eq!(Vec::from_iter(failures.iter().map(names_replacement)), vec![true; is_refused.into()], "{own}");
        assert_eq!(rig.stored().await, stored, "{own}");
    }
}

#[tokio::test]
async fn after_a_rollback_both_the_highest_and_the_latest_backup_must_be_readable() {
    let rig = Rig::new("ao co", "").await;
    store(&rig.own, BackupManifest { created_at: manifest('d').created_at, ..manifest('b') }, 'o').await;
    let inventory = rig.own.inventory().await.unwrap();
    for unreadable in ["/backups/b/", "/backups/c/"] {
        rig.inject(BucketFaults { get: Some((unreadable, COLD)), ..BucketFaults::default() });
        assert_eq!(reasons(&rig.own.prune(&inventory, HISTORY, &KEEP_ONE, false).await), [ColdStorage], "{unreadable}");
        assert_eq!(rig.stored().await, "abc");
    }
    rig.inject(BucketFaults::default());
    assert_eq!(rig.prune().await.backups, ["a"]);
}

#[tokio::test]
async fn a_backup_history_is_kept_while_its_replacement_cannot_be_read() {
    let rig = Rig::new("av", "").await;
    store(&rig.own, BackupManifest { history: SUCCESSOR, ..manifest('x') }, 'o').await;
    let policy = RetentionPolicy { keep_histories_for: Some(Duration::ZERO), ..KEEP_ONE };
    let inventory = rig.own.inventory().await.unwrap();
    for (get, failures, stored) in [(Some(("/part-", COLD)), vec![ColdStorage], "ax"), (None, vec![], "x")] {
        rig.inject(BucketFaults { get, ..BucketFaults::default() });
        assert_eq!(reasons(&rig.own.prune(&inventory, SUCCESSOR, &policy, false).await), failures);
        assert_eq!(rig.stored().await, stored);
    }
}

#[tokio::test]
async fn a_replacement_that_was_just_verified_is_not_read_again() {
    let rig = Rig::new("ao bv", "").await;
    rig.inject(BucketFaults { get: Some(("/part-", COLD)), ..BucketFaults::default() });
    assert_eq!(reasons(&rig.prune().await), []);
    assert_eq!(rig.stored().await, "b");
}

#[tokio::test]
async fn retention_of_an_old_history_starts_when_pruning_first_finds_it_superseded() {
    let rig = Rig::new("av", "").await;
    let policy = RetentionPolicy { keep_histories_for: Some(Duration::from_millis(1)), ..KEEP_ONE };
    for (name, stored) in [('x', "ax"), ('y', "y")] {
        store_now(&rig.own, BackupManifest { history: SUCCESSOR, ..manifest(name) }).await;
        rig.own.prune(&rig.own.inventory().await.unwrap(), SUCCESSOR, &policy, false).await;
        assert_eq!(rig.stored().await, stored);
    }
}

#[tokio::test]
async fn a_backup_history_is_marked_as_superseded_only_once_and_not_by_a_dry_run() {
    let rig = Rig::new("av", "").await;
    store(&rig.own, BackupManifest { history: SUCCESSOR, ..manifest('x') }, 'v').await;
    let policy = RetentionPolicy { keep_histories_for: Some(Duration::from_hours(1)), ..KEEP_ONE };
    let inventory = rig.own.inventory().await.unwrap();
    for (dry_run, writes) in [(true, false), (false, true), (false, false)] {
        let before = rig.own.list("").await.unwrap();
        // Sleep so that a rewritten marker would get a different modification time.
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert_eq!(reasons(&rig.own.prune(&inventory, SUCCESSOR, &policy, dry_run).await), []);
        assert_eq!(rig.own.list("").await.unwrap() != before, writes, "{dry_run} {writes}");
    }
}

#[tokio::test]
async fn a_locked_backup_history_is_skipped_but_an_outage_ends_pruning() {
    for (error, reason, removed, stored) in [
        (ErrorKind::PermissionDenied, AccessDenied, vec![OTHER_HISTORY], "ax"),
        (ErrorKind::TimedOut, StorageUnreachable, vec![], "abx"),
    ] {
        let rig = Rig::new("av", "").await;
        for (name, history) in [('b', OTHER_HISTORY), ('x', SUCCESSOR)] {
            store(&rig.own, BackupManifest { history, ..manifest(name) }, 'v').await;
        }
        rig.inject(BucketFaults { delete: Some(("/backups/a/", error)), ..BucketFaults::default() });
        let policy = RetentionPolicy { keep_histories_for: Some(Duration::ZERO), ..KEEP_ONE };
        let outcome = rig.own.prune(&rig.own.inventory().await.unwrap(), SUCCESSOR, &policy, false).await;
        assert_eq!((reasons(&outcome), outcome.histories), (vec![reason], removed));
        assert_eq!(rig.stored().await, stored);
    }
}

#[tokio::test]
async fn a_locked_manifest_does_not_restart_the_retention_period_of_its_history() {
    let rig = Rig::new("av", "").await;
    store(&rig.own, BackupManifest { history: SUCCESSOR, ..manifest('x') }, 'v').await;
    rig.inject(BucketFaults { delete: Some(("/manifest", ErrorKind::PermissionDenied)), ..BucketFaults::default() });
    for (period, failures) in [(Duration::MAX, vec![]), (Duration::ZERO, vec![AccessDenied])] {
        let policy = RetentionPolicy { keep_histories_for: Some(period), ..KEEP_ONE };
        let outcome = rig.own.prune(&rig.own.inventory().await.unwrap(), SUCCESSOR, &policy, false).await;
        assert_eq!(reasons(&outcome), failures);
        let objects = rig.own.list(&HISTORY.to_string()).await.unwrap();
        assert!(objects.iter().any(|object| object.path.ends_with("/superseded")), "{period:?}");
    }
}

#[tokio::test]
async fn a_restored_copy_does_not_supersede_a_backup_history_that_is_still_being_written() {
    // The copy's only backup is `x`. The original writes `b` after it in the first case. In the second case `x` is the
    // newest backup, but the incarnation of `OTHER_HISTORY` shows that the copy was restored long before the original's
    // last backup.
    for (copy, names) in [(SUCCESSOR, "axb"), (OTHER_HISTORY, "abx")] {
        let rig = Rig::new("", "").await;
        for name in names.chars() {
            store_now(&rig.own, BackupManifest { history: if name == 'x' { copy } else { HISTORY }, ..manifest(name) })
                .await;
        }
        let policy = RetentionPolicy { keep_histories_for: Some(Duration::ZERO), ..KEEP_ONE };
        rig.own.prune(&rig.own.inventory().await.unwrap(), copy, &policy, false).await;
        assert_eq!(rig.own.delete_history(HISTORY, false).await.unwrap_err().reason, LastVerifiedBackup);
        assert_eq!(rig.stored().await, "abx", "{names}");
    }
}

#[tokio::test]
async fn a_backup_history_is_kept_until_its_successor_is_confirmed() {
    let rig = Rig::new("av", "").await;
    store(&rig.own, BackupManifest { history: SUCCESSOR, ..manifest('x') }, 'v').await;
    let confirmation = format!("{SUCCESSOR}/succession/replaces-{HISTORY}");
    rig.own.delete(&confirmation).await.unwrap();
    let policy = RetentionPolicy { keep_histories_for: Some(Duration::ZERO), ..KEEP_ONE };
    let prune = async || rig.own.prune(&rig.own.inventory().await.unwrap(), SUCCESSOR, &policy, false).await;
    assert!(prune().await.warnings.concat().contains(&format!("may be only a copy of {HISTORY}")));
    assert_eq!(rig.own.delete_history(HISTORY, false).await.unwrap_err().reason, LastVerifiedBackup);
    assert_eq!(rig.stored().await, "ax");
    rig.own.put(&confirmation, "".into()).await.unwrap();
    assert_eq!(prune().await.histories, [HISTORY]);
}

#[tokio::test]
async fn a_late_confirmation_does_not_show_that_a_backup_history_is_still_being_written() {
    let rig = Rig::new("av", "").await;
    for (name, history) in [('b', OTHER_HISTORY), ('x', SUCCESSOR)] {
        store(&rig.own, BackupManifest { history, ..manifest(name) }, 'v').await;
    }
    // Sleep so that the marker is newer than every object of the successor.
    tokio::time::sleep(Duration::from_millis(2)).await;
    rig.own.put(&format!("{OTHER_HISTORY}/succession/replaces-{HISTORY}"), "".into()).await.unwrap();
    assert_eq!(rig.own.delete_history(OTHER_HISTORY, false).await, Ok(true));
}

#[tokio::test]
async fn deleting_a_backup_history_needs_force_and_leaves_locked_backups_intact() {
    let rig = Rig::new("av bv", "").await;
    assert_eq!(rig.own.delete_history(HISTORY, false).await.unwrap_err().reason, LastVerifiedBackup);
    rig.inject(BucketFaults { delete: Some(("/backups/a/", ErrorKind::PermissionDenied)), ..BucketFaults::default() });
    assert_eq!(rig.own.delete_history(HISTORY, true).await.unwrap_err().reason, AccessDenied);
    assert_eq!(rig.stored().await, "a");
    rig.inject(BucketFaults::default());
    for existed in [true, false] {
        assert_eq!(rig.own.delete_history(HISTORY, true).await, Ok(existed));
    }
}

#[tokio::test]
async fn a_superseded_backup_history_is_kept_while_one_of_its_backups_is_unreadable() {
    let rig = Rig::new("av", "").await;
    for (name, history) in [('b', OTHER_HISTORY), ('x', SUCCESSOR)] {
        store(&rig.own, BackupManifest { history, ..manifest(name) }, 'v').await;
    }
    rig.inject(BucketFaults { get: Some(("/backups/a/", COLD)), ..BucketFaults::default() });
    let policy = RetentionPolicy { keep_histories_for: Some(Duration::ZERO), ..KEEP_ONE };
    let outcome = rig.own.prune(&rig.own.inventory().await.unwrap(), SUCCESSOR, &policy, false).await;
    assert_eq!((reasons(&outcome), outcome.histories), (vec![], vec![OTHER_HISTORY]));
    assert_eq!(rig.own.delete_history(HISTORY, false).await.unwrap_err().reason, ColdStorage);
    rig.inject(BucketFaults::default());
    assert_eq!(rig.stored().await, "ax");
}

#[tokio::test]
async fn deleting_a_superseded_backup_history_needs_no_force() {
    let rig = Rig::new("av", "").await;
    for (name, history) in [('x', SUCCESSOR), ('y', HistoryId { cluster_id: 2, ..SUCCESSOR })] {
        store(&rig.own, BackupManifest { history, ..manifest(name) }, 'v').await;
    }
    assert_eq!(rig.own.delete_history(HISTORY, false).await, Ok(true));
    assert_eq!(rig.stored().await, "xy");
}

#[tokio::test]
async fn deleting_a_backup_history_keeps_the_data_of_a_locked_manifest() {
    let base = ArchiveName { timeline: 1, index: 1, time_us: 1, revision: 1, kind: ArchiveObjectKind::Base };
    let segment = ArchiveName { index: 2, kind: ArchiveObjectKind::Segment { after: 1 }, ..base };
    for (locked, stored, archived) in [("/manifest", "a", vec![]), (".base", "", vec![base, base.part(0)])] {
        let (rig, log) = (Rig::new("av", "").await, HISTORY.log_prefix());
        for name in [base, base.part(0), segment] {
            rig.own.put(&format!("{log}/{name}"), "log".into()).await.unwrap();
        }
        rig.inject(BucketFaults { delete: Some((locked, ErrorKind::PermissionDenied)), ..BucketFaults::default() });
        assert_eq!(rig.own.delete_history(HISTORY, true).await.unwrap_err().reason, AccessDenied);
        assert_eq!(rig.stored().await, stored, "{locked}");
        let objects = rig.own.list(&log).await.unwrap();
        let names: Vec<_> = objects.iter().filter_map(|object| ArchiveName::parse(&object.path)).collect();
        assert_eq!(names, archived, "{locked}");
    }
}
