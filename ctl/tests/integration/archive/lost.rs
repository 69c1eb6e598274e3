//! Tests with objects that are deleted or damaged in the repository. Every restore window that is reported afterwards
//! must be restorable.

use std::fs;
use std::path::Path;
use std::time::Instant;

use quorate_testbed::{Testbed, wait_for};
use serde_json::{Value, json};

use super::{ArchiveRig, ArchiverProcess, all_keys, connect, put};

const FREQUENT: &str = "--max-lag 1s --scan-every 1s --registers-every 1h";

type Damage = fn(&Path);

fn delete(path: &Path) {
    // The file may already be gone, because the archiver replaces segments that only record idle time.
    assert!(fs::remove_file(path).is_ok() || !path.exists());
}

fn truncate(path: &Path) {
    let bytes = fs::read(path).unwrap();
    fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
}

fn overwrite(path: &Path) {
    fs::write(path, vec![0; fs::read(path).unwrap().len()]).unwrap();
}

impl ArchiverProcess {
    /// Waits for a scan that begins after this call.
    fn next_scan(&self) -> Value {
        let called = Instant::now();
        wait_for("a scan", || {
            let limit = called.elapsed().as_secs_f64();
            let scan: Value = serde_json::from_str(&self.get("/backups")?).ok()?;
            (scan["ageSeconds"].as_f64()? < limit).then_some(scan)
        })
    }
}

/// Damages the objects whose path contains `pattern`, either while the archiver runs or during an archiver restart, and
/// then checks the restore window.
async fn check_window_after(pattern: &str, damage: Damage, restarts: bool) {
    let (cluster, rig) = (Testbed::start(1, &[]), ArchiveRig::new());
    let (client, mut archiver) = (connect(&cluster).await, rig.archive(&cluster.endpoints(), FREQUENT));
    for key in ["a", "b", "c"] {
        archiver.catch_up();
        put(&client, key).await;
    }
    assert_eq!(archiver.catch_up()["gaps"], 0);
    // If the pattern selects log segments, damage only the first match. That segment contains the revision's log entry,
    // and later segments that end at the same revision only record idle time.
    let count = if pattern.contains("after") { 1 } else { usize::MAX };
    let apply = || rig.objects(pattern).iter().take(count).for_each(|path| damage(path));
    if restarts {
        archiver.terminate();
        apply();
        archiver = rig.archive(&cluster.endpoints(), FREQUENT);
    } else {
        apply();
    }
    archiver.wait("a new window", |status| status["gaps"] != 0 && status["window"]["fromRevision"] == 4);
    let window = archiver.catch_up()["window"].take();
    assert_eq!(rig.fetch_keys("--to-revision 4").len(), 3, "{pattern}");
    assert_eq!(rig.fetch_keys("").len(), all_keys(&client).await.len(), "{pattern}");
    assert_eq!(rig.succeed("list")["window"]["fromRevision"], window["fromRevision"], "{pattern}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_restore_window_starts_after_all_archive_objects_are_deleted() {
    check_window_after("/log/", delete, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_restore_window_starts_after_part_of_the_base_snapshot_is_deleted() {
    check_window_after(".part-", delete, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_restore_window_starts_after_a_segment_is_deleted() {
    check_window_after("-3.after-", delete, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_restore_window_starts_after_a_segment_is_truncated() {
    check_window_after("-3.after-", truncate, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archiver_detects_damage_that_occurred_before_it_started() {
    check_window_after("-3.after-", overwrite, true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn scans_distinguish_missing_and_damaged_backups_from_unreachable_storage() {
    let (cluster, rig) = (Testbed::start(1, &[]), ArchiveRig::new());
    fs::write(rig.dir.path().join("key"), "secret".repeat(8)).unwrap();
    let flags = "--prefix orders --encryption-key-file key";
    put(&connect(&cluster).await, "a").await;
    let archiver = rig.archive(&cluster.endpoints(), &format!("{FREQUENT} {flags}"));
    let history = archiver.catch_up()["history"].as_str().unwrap().to_owned();
    let cases: [(&str, &str, Damage, &str); 6] = [
        ("intact", "manifest", |_| (), "Intact"),
        ("deleted", "", delete, "Missing"),
        ("no-part", "part-", delete, "Damaged"),
        ("short-part", "part-", truncate, "Damaged"),
        ("other-part", "part-", overwrite, "Damaged"),
        ("short-manifest", "manifest", truncate, "Damaged"),
    ];
    for (name, ..) in cases {
        rig.succeed(&format!("create {flags} --no-verify --name {name} --endpoints {}", cluster.endpoints().join(",")));
    }
    assert_eq!(archiver.next_scan()["backups"], Value::from_iter(cases.map(|(name, ..)| (name, "Intact"))));

    for (name, file, damage, _) in cases {
        let objects = rig.objects(&format!("/backups/{name}/"));
        objects.iter().filter(|path| path.to_str().unwrap().contains(file)).for_each(|path| damage(path));
    }
    let names = cases.map(|(name, ..)| format!("--backup orders/{history}/{name}")).join(" ");
    let scan = format!("scan --encryption-key-file key --log orders/{history} {names}");
    let (scanned, reported) = (rig.succeed(&scan), archiver.next_scan());
    assert_eq!(scanned["states"], json!(cases.map(|(.., state)| state)));
    assert_eq!(scanned["window"]["toRevision"], 2);
    for (name, .., state) in cases {
        assert_eq!(reported["backups"][name].as_str().unwrap_or("Missing"), state, "{name}");
        assert_eq!(rig.run(&format!("fetch out.db {flags} --backup {name}"))["ok"], state == "Intact", "{name}");
    }
    let listed = rig.succeed(&format!("list {flags}"));
    assert_eq!(listed["backups"].as_array().unwrap().iter().filter(|backup| backup["status"] == "damaged").count(), 3);

    rig.objects(".registers").iter().for_each(|copy| truncate(copy));
    wait_for("a new copy of the registers", || (rig.objects(".registers").len() == 2).then_some(()));
    assert_eq!(archiver.catch_up()["gaps"], 0);
    archiver.terminate();
    rig.objects(".part-").iter().for_each(|part| delete(part));
    assert!(rig.succeed(&scan)["window"].is_null());

    fs::rename(rig.dir.path().join("repository"), rig.dir.path().join("unmounted")).unwrap();
    let failed = rig.run(&scan);
    assert!(failed["ok"] == false && failed["states"].is_null(), "{failed}");
}
