use std::io::ErrorKind;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use tempfile::NamedTempFile;

use super::bucket::{BucketFaults, FaultyBucket};
use super::*;
use crate::FailureReason::AccessDenied;
use crate::envelope::Keyring;
use crate::manifest::FORMAT;

pub(super) const HISTORY: HistoryId = HistoryId { dataset_id: 7, incarnation: 1, cluster_id: 1 };
pub(super) const OTHER_HISTORY: HistoryId = HistoryId { incarnation: 2, ..HISTORY };
pub(super) const KEEP_ONE: RetentionPolicy = RetentionPolicy {
    keep: NonZeroUsize::new(1),
    keep_for: None,
    keep_histories_for: None,
    schedule: None,
    includes_unnamed: false,
};
const BACKUP_BYTES: u64 = 10_000;

/// Builds a backup manifest. A digit names a consistent cut of the clusters `own` and `partner`, and a letter names an
/// independent backup. Names that sort later are newer.
pub(super) fn manifest(name: char) -> BackupManifest {
    let order = i64::from(u32::from(name));
    BackupManifest {
        format: FORMAT,
        name: name.to_string(),
        history: HISTORY,
        revision: order,
        created_at: Timestamp::from_second(order).unwrap(),
        keys: 1,
        cut: if name.is_ascii_digit() { vec!["own".to_owned(), "partner".to_owned()] } else { Vec::new() },
        ..BackupManifest::default()
    }
}

fn file_of(bytes: u64) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    file.as_file().set_len(bytes).unwrap();
    file
}

/// Uploads a backup as the successor of all earlier histories, and returns its folder. `health` is `v` for verified,
/// `o` for verified long ago, `u` for unverified, `f` for failed, or `t` for verified and then truncated.
pub(super) async fn store(repository: &Repository, manifest: BackupManifest, health: char) -> String {
    let stored = repository.upload(file_of(BACKUP_BYTES).path(), manifest, |_, _| {}).await.unwrap();
    let claim = crate::SuccessionClaim { replaces: vec![crate::ReplacedHistory::All] };
    repository.record_succession(stored.manifest.history, 0, &claim).await.unwrap();
    let (folder, time) =
        (stored.manifest.data.folder, if health == 'o' { Timestamp::UNIX_EPOCH } else { Timestamp::now() });
    if health != 'u' {
        let health = if health == 'f' { BackupHealth::Failed(time) } else { BackupHealth::Verified(time) };
        repository.put(&format!("{folder}/{}", health.marker()), Bytes::new()).await.unwrap();
    }
    if health == 't' {
        repository.put(&format!("{folder}/part-000000"), Bytes::new()).await.unwrap();
    }
    folder
}

pub(super) struct Rig {
    pub(super) bucket: Arc<FaultyBucket>,
    pub(super) own: Repository,
}

impl Rig {
    /// Creates the repositories of two clusters. Each word in `own` and `partner` is a backup name followed by its
    /// `health` letter, as in `store`.
    pub(super) async fn new(own: &str, partner: &str) -> Rig {
        let bucket = Arc::new(FaultyBucket::default());
        let root = Repository::new(bucket.clone(), None, String::new(), Keyring::default(), Duration::from_secs(600));
        for (cluster, backups) in [("own", own), ("partner", partner)] {
            for word in backups.split_whitespace().map(str::as_bytes) {
                store(&root.child(cluster), manifest(word[0].into()), word[1].into()).await;
            }
        }
        Rig { bucket, own: root.child("own") }
    }

    pub(super) fn inject(&self, faults: BucketFaults) {
        *self.bucket.faults.lock().unwrap() = faults;
    }

    pub(super) async fn prune(&self) -> PruneOutcome {
        self.own.prune(&self.own.inventory().await.unwrap(), HISTORY, &KEEP_ONE, false).await
    }

    /// Returns the concatenated names of all uploads that have data, whether or not they have a manifest.
    pub(super) async fn stored(&self) -> String {
        let objects = self.own.list("").await.unwrap();
        let parts = objects.iter().filter(|object| object.path.contains("/part-"));
        parts.filter_map(|object| object.path.split('/').nth(2)).collect()
    }
}

pub(super) fn reasons(outcome: &PruneOutcome) -> Vec<crate::FailureReason> {
    outcome.failures.iter().map(|error| error.reason).collect()
}

#[tokio::test]
async fn pruning_removes_what_a_dry_run_reports() {
    let rig = Rig::new("av bv cv", "").await;
    store(&rig.own, BackupManifest { history: OTHER_HISTORY, ..manifest('a') }, 'v').await;
    for name in ['x', 'y', 'z'] {
        let folder = store(&rig.own, manifest(name), 'u').await;
        rig.own.delete(&format!("{folder}/{MANIFEST}")).await.unwrap();
    }
    let mut inventory = rig.own.inventory().await.unwrap();
    // Make the first two unfinished uploads appear abandoned. The third upload, `z`, counts as still running.
    inventory.unfinished[..2].iter_mut().for_each(|folder| folder.modified = Timestamp::UNIX_EPOCH);
    for (dry_run, stored) in [(true, "abcxyza"), (false, "cza")] {
        let outcome = rig.own.prune(&inventory, HISTORY, &KEEP_ONE, dry_run).await;
        assert_eq!((outcome.backups.concat(), outcome.leftovers, reasons(&outcome)), ("ab".to_owned(), 2, vec![]));
        assert_eq!(rig.stored().await, stored);
    }
}

#[tokio::test]
async fn a_restored_cluster_removes_abandoned_uploads_of_its_original_only_if_it_has_replaced_it() {
    for (is_confirmed, stored) in [(false, "ab"), (true, "b")] {
        let rig = Rig::new("", "").await;
        let folder = store(&rig.own, manifest('a'), 'u').await;
        rig.own.delete(&format!("{folder}/{MANIFEST}")).await.unwrap();
        let restored = BackupManifest { history: OTHER_HISTORY, ..manifest('b') };
        rig.own.upload(file_of(BACKUP_BYTES).path(), restored, |_, _| {}).await.unwrap();
        if is_confirmed {
            let claim = crate::SuccessionClaim { replaces: vec![crate::ReplacedHistory::All] };
            rig.own.record_succession(OTHER_HISTORY, 0, &claim).await.unwrap();
        }
        let mut inventory = rig.own.inventory().await.unwrap();
        inventory.unfinished[0].modified = Timestamp::UNIX_EPOCH;
        rig.own.prune(&inventory, OTHER_HISTORY, &KEEP_ONE, false).await;
        assert_eq!(rig.stored().await, stored);
    }
}

#[tokio::test]
async fn an_incomplete_backup_neither_expires_early_nor_causes_other_backups_to_expire() {
    for (own, stored) in [("av bv ct", "bc"), ("av bt cu", "abc"), ("at bv", "b")] {
        let rig = Rig::new(own, "").await;
        rig.prune().await;
        assert_eq!(rig.stored().await, stored, "{own}");
    }
}

#[tokio::test]
async fn a_locked_backup_is_skipped_but_an_outage_ends_pruning() {
    for (error, reason, removed, stored) in
        [(ErrorKind::PermissionDenied, AccessDenied, "ac", "bd"), (ErrorKind::TimedOut, StorageUnreachable, "a", "bcd")]
    {
        let rig = Rig::new("av bv cv dv", "").await;
        rig.inject(BucketFaults { delete: Some(("/backups/b/", error)), ..BucketFaults::default() });
        let outcome = rig.prune().await;
        assert_eq!((outcome.backups.concat(), reasons(&outcome)), (removed.to_owned(), vec![reason]));
        assert_eq!(rig.stored().await, stored);
    }
}

#[tokio::test]
async fn an_interrupted_removal_leaves_no_listed_backup_without_data() {
    for (locked, listed) in [("/manifest", 2), ("/part-", 1)] {
        let rig = Rig::new("av bv", "").await;
        rig.inject(BucketFaults { delete: Some((locked, ErrorKind::TimedOut)), ..BucketFaults::default() });
        assert!(rig.prune().await.backups.is_empty());
        assert_eq!(rig.own.inventory().await.unwrap().backups.len(), listed);
        assert_eq!(rig.stored().await, "ab");
    }
}

#[tokio::test]
async fn pruning_after_a_backup_never_removes_that_backup() {
    for (own, reported, stored) in [("av bv cv", 2, "c"), ("av bv cv", 0, "ac"), ("av bv", 0, "ab")] {
        let rig = Rig::new(own, "").await;
        let inventory = rig.own.inventory().await.unwrap();
        rig.own.prune_after(&inventory.backups[reported], &inventory, &KEEP_ONE).await;
        assert_eq!(rig.stored().await, stored, "{own} {reported}");
    }
}

#[tokio::test]
async fn pruning_keeps_the_newest_consistent_cuts_that_every_participating_cluster_can_restore() {
    for (own, partner, stored) in [
        ("1v 2v 3v", "1v 2v 3v", "3"),
        ("1v 2v 3v", "1v 2v", "23"),
        ("1u 2u 3u", "1u 2u", "23"),
        ("1v 2v 3v", "1v 2u", "123"),
        ("1v 2u 3v", "1v 2v", "123"),
        ("1v 2v 3v", "1v 2f", "13"),
        ("1v 2f 3v", "1v 2v", "13"),
        ("1v 2v xv yv", "1v", "12y"),
        ("1u xv yv", "1u", "1y"),
        ("1v 2v 3v", "1v 2t", "123"),
        ("1v 2t 3v", "1v 2v", "123"),
        ("1u 2u 3u", "1u 2t", "123"),
    ] {
        let rig = Rig::new(own, partner).await;
        assert_eq!(reasons(&rig.prune().await), []);
        assert_eq!(rig.stored().await, stored, "{own} beside {partner}");
    }
}

#[tokio::test]
async fn consistent_cuts_of_partner_clusters_match_only_if_name_and_time_are_equal() {
    for other in [
        BackupManifest { name: "2".to_owned(), ..manifest('9') },
        BackupManifest { name: "9".to_owned(), ..manifest('2') },
    ] {
        let rig = Rig::new("1v 2v 3v", "1v").await;
        store(&rig.own.sibling("partner"), other, 'v').await;
        rig.prune().await;
        assert_eq!(rig.stored().await, "13");
    }
}

#[tokio::test]
async fn a_consistent_cut_stays_complete_when_later_cuts_include_an_additional_cluster() {
    let rig = Rig::new("1v 2v", "1v 2v").await;
    let cut = ["own", "partner", "added"].map(str::to_owned).into();
    store(&rig.own, BackupManifest { cut, ..manifest('3') }, 'v').await;
    rig.prune().await;
    assert_eq!(rig.stored().await, "23");
}

#[tokio::test]
async fn no_consistent_cut_is_pruned_while_the_backups_of_a_partner_cluster_are_unreadable() {
    for (own, stored, failures) in [("1v 2v 3v xv yv", "123y", &[AccessDenied][..]), ("1v xv yv", "1y", &[])] {
        let rig = Rig::new(own, "1v 2v 3v").await;
        rig.inject(BucketFaults { list: Some(("partner/", ErrorKind::PermissionDenied)), ..BucketFaults::default() });
        assert_eq!(reasons(&rig.prune().await), failures);
        assert_eq!(rig.stored().await, stored);
    }
}

#[tokio::test]
async fn a_full_bucket_is_pruned_only_if_that_frees_enough_space_for_the_new_backup() {
    for (free, bytes, expected, stored) in [
        (9 * BACKUP_BYTES, BACKUP_BYTES, Ok(0), "abcd"),
        (0, BACKUP_BYTES, Ok(1), "cd"),
        (0, 2 * BACKUP_BYTES, Ok(1), "cd"),
        (0, 2 * BACKUP_BYTES + 1, Err(StorageFull), "abc"),
    ] {
        let (rig, file, mut warnings) = (Rig::new("av bv cv", "").await, file_of(bytes), Vec::new());
        rig.inject(BucketFaults { capacity: Some(rig.bucket.used_bytes().await + free), ..BucketFaults::default() });
        let uploaded = rig.own.upload_or_prune(file.path(), manifest('d'), &KEEP_ONE, &mut warnings, |_, _| {}).await;
        assert_eq!(uploaded.map(|_| warnings.len()).map_err(|error| error.reason), expected, "{free} {bytes}");
        assert_eq!(rig.stored().await, stored);
    }
}

#[tokio::test]
async fn an_upload_records_its_schedule_and_is_not_pruned_by_another() {
    let (rig, file) = (Rig::new("", "").await, file_of(BACKUP_BYTES));
    let weekly = RetentionPolicy { schedule: "weekly".parse().ok(), ..KEEP_ONE };
    for (name, policy) in [('a', &weekly), ('b', &KEEP_ONE), ('c', &KEEP_ONE)] {
        rig.own.upload_or_prune(file.path(), manifest(name), policy, &mut Vec::new(), |_, _| {}).await.unwrap();
    }
    assert_eq!(rig.prune().await.backups, ["b"]);
}

#[tokio::test]
async fn an_upload_failure_other_than_full_storage_removes_no_backups() {
    // Pass a directory as the backup file. It has a size and can be opened, but reading it fails.
    let (rig, dir) = (Rig::new("av bv cv", "").await, tempfile::tempdir().unwrap());
    assert!(rig.own.upload_or_prune(dir.path(), manifest('d'), &KEEP_ONE, &mut Vec::new(), |_, _| {}).await.is_err());
    assert_eq!(rig.stored().await, "abc");
}

#[tokio::test]
async fn deleting_the_last_verified_backup_needs_force() {
    for (name, force, expected, stored) in [
        ("a", false, Ok(true), "bbc"),
        ("c", false, Ok(true), "abb"),
        ("b", false, Err(LastVerifiedBackup), "abbc"),
        ("b", true, Ok(true), "ac"),
        ("x", true, Ok(false), "abbc"),
    ] {
        let rig = Rig::new("av bv bu cu", "").await;
        let deleted = rig.own.delete_backup(name, None, force).await;
        assert_eq!(deleted.map(|folders| !folders.is_empty()).map_err(|error| error.reason), expected, "{name}");
        assert_eq!(rig.stored().await, stored, "{name}");
    }
}

#[tokio::test]
async fn deletion_affects_only_the_given_name_and_history() {
    for state in ["intact", "damaged", "unfinished"] {
        let rig = Rig::new("", "").await;
        for (name, history) in [('a', HISTORY), ('b', HISTORY), ('a', OTHER_HISTORY)] {
            let path =
                format!("{}/{MANIFEST}", store(&rig.own, BackupManifest { history, ..manifest(name) }, 'u').await);
            match state {
                "damaged" => rig.own.put(&path, "{".into()).await.unwrap(),
                "unfinished" => rig.own.delete(&path).await.unwrap(),
                _ => {}
            }
        }
        if state == "intact" {
            assert_eq!(rig.own.delete_backup("a", None, true).await.unwrap_err().reason, AmbiguousHistory);
        }
        assert_eq!(rig.own.delete_backup("a", Some(HISTORY), false).await.unwrap().len(), 1, "{state}");
        assert_eq!(rig.stored().await, "ba", "{state}");
    }
}
