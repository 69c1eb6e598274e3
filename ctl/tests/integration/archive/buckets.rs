//! Tests the archiver on an idle cluster, and with encryption keys that are rotated or lost.

use std::fs;

use jiff::Timestamp;
use quorate_testbed::{Testbed, wait_for};
use serde_json::json;

use super::{ArchiveRig, connect, put};

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_archiver_uploads_nothing_and_reports_a_small_lag() {
    let (cluster, rig) = (Testbed::start(1, &["--audit-interval=100ms"]), ArchiveRig::new());
    let archiver = rig.archive(&cluster.endpoints(), "--max-lag 1s --idle-every 1h --registers-every 1s");
    let client = connect(&cluster).await;
    archiver.wait("the first base", |status| status["window"].is_object());
    let revision = put(&client, "a").await;
    // The lag is measured from the archiver's last log read, so it stays below the time since the last upload.
    let status = archiver.wait("two idle seconds", |status| {
        let end = status["window"]["toTime"].as_str().and_then(|time| time.parse().ok());
        let age = end.map_or(0.0, |end| Timestamp::now().duration_since(end).as_secs_f64());
        status["window"]["toRevision"] == revision && status["lagSeconds"].as_f64() < Some(age - 2.0)
    });
    assert_eq!(rig.fetch_keys(&format!("--to-time {}", status["window"]["toTime"].as_str().unwrap())).len(), 1);

    client.write_register("register", "written while the log is idle").await.unwrap();
    wait_for("the register to be restorable", || (rig.fetch("").extension().registers.len() == 1).then_some(()));
    archiver.terminate();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_encryption_key_is_needed_only_for_restore_points_before_the_rotation() {
    let (cluster, mut rig) = (Testbed::start(1, &[]), ArchiveRig::new());
    rig.env.push(("QUORATE_ENCRYPTION_KEY_FILE", "keys".to_owned()));
    let [old, new, third] = ["old", "new", "third"].map(|name| name.repeat(11));
    let set_keys = |lines: &[&str]| fs::write(rig.dir.path().join("keys"), lines.join("\n")).unwrap();
    let client = connect(&cluster).await;
    for (keys, bases) in [(&[old.as_str()][..], 1), (&[new.as_str(), old.as_str()], 2)] {
        set_keys(keys);
        let archiver = rig.archive(&cluster.endpoints(), "--max-lag 1s");
        wait_for("a base with the current key", || (rig.objects(".base").len() == bases).then_some(()));
        put(&client, &format!("key{bases}")).await;
        archiver.catch_up();
        archiver.terminate();
    }
    set_keys(&[&new, &old, &third]);
    let listed = rig.succeed("list");
    assert_eq!((&listed["window"]["fromRevision"], &listed["unusedKeys"]), (&json!(1), &json!([3])), "{listed}");

    set_keys(&[&new]);
    let listed = rig.succeed("list");
    assert!(listed["window"]["fromRevision"] == 2 && listed["warnings"].is_array(), "{listed}");
    assert_eq!(rig.run("fetch never.db --to-revision 1")["reason"], "WrongKey");
    assert_eq!(rig.fetch_keys("").len(), 2);
    assert_eq!(rig.archive(&cluster.endpoints(), "--max-lag 1s").catch_up()["window"]["fromRevision"], 2);

    set_keys(&[&third, "lost-keys"]);
    assert_eq!(rig.archive(&cluster.endpoints(), "--max-lag 1s").catch_up()["window"]["fromRevision"], 3);
    assert_eq!(rig.fetch_keys("").len(), 2);
}
