//! Tests the log archive while members, the storage or archivers fail.

use std::fs;

use quorate_testbed::s3::S3Server;
use quorate_testbed::{Testbed, wait_for};

use super::{ArchiveRig, all_keys, connect, files_below, put};

const SHORT_LOG: [&str; 2] = ["--snapshot-count=5", "--snapshot-catchup-entries=2"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn two_archivers_keep_one_restore_window_while_leaders_are_frozen_and_killed() {
    let (mut cluster, rig) = (Testbed::start(3, &SHORT_LOG), ArchiveRig::new());
    let archivers = ["--max-lag 1s", "--max-lag 2s"].map(|flags| {
        let archiver = rig.archive(&cluster.endpoints(), flags);
        archiver.catch_up();
        archiver
    });
    let client = connect(&cluster).await;
    for kills in [false, true] {
        let leader = cluster.leader();
        if kills {
            cluster.members[leader].kill()
        } else {
            cluster.members[leader].freeze()
        }
        for number in 0..20 {
            put(&client, &format!("{kills}{number}")).await;
        }
        for status in archivers.iter().map(|archiver| archiver.catch_up()) {
            assert!(status["window"]["fromRevision"] == 1 && status["gaps"] == 0, "{status}");
        }
        if !kills {
            cluster.members[leader].resume();
            cluster.members[leader].wait_ready();
        }
    }
    assert_eq!(rig.fetch_keys(""), all_keys(&client).await);
    assert_eq!(rig.fetch_keys("--to-revision 26").len(), 25);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_log_or_a_rolled_back_volume_starts_a_new_restore_window() {
    let (mut cluster, rig) = (Testbed::start(1, &SHORT_LOG), ArchiveRig::new());
    let (client, endpoints) = (connect(&cluster).await, cluster.endpoints());
    let archived = put(&client, "archived").await;
    rig.archive(&endpoints, "--max-lag 1s").catch_up();
    for number in 0..100 {
        put(&client, &format!("missed{number}")).await;
    }
    let member = &mut cluster.members[0];
    member.kill();
    let volume = Vec::from_iter(files_below(&member.data_dir).into_iter().map(|path| (fs::read(&path).unwrap(), path)));
    member.start();
    let archiver = rig.archive(&endpoints, "--max-lag 1s");
    assert_eq!(archiver.catch_up()["gaps"], 1);
    assert_eq!(rig.fetch_keys(&format!("--to-revision {archived}")).len(), 1);
    assert_eq!(rig.run("fetch never.db --to-revision 50")["reason"], "TargetOutsideWindow");

    put(&client, "lost").await;
    archiver.terminate();
    member.kill();
    files_below(&member.data_dir).iter().for_each(|path| fs::remove_file(path).unwrap());
    volume.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    member.start();
    put(&client, "instead").await;
    assert_eq!(rig.archive(&endpoints, "--max-lag 1s").catch_up()["gaps"], 1);
    assert_eq!(rig.fetch_keys(""), all_keys(&client).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_or_missing_segment_fails_restores_until_a_new_restore_window_starts() {
    let (cluster, rig) = (Testbed::start(1, &[]), ArchiveRig::new());
    let (client, archiver) = (connect(&cluster).await, rig.archive(&cluster.endpoints(), "--max-lag 1s"));
    for key in ["a", "b", "c"] {
        archiver.catch_up();
        put(&client, key).await;
    }
    archiver.terminate();
    let segment = &rig.objects("-3.after-")[0];
    let mut bytes = fs::read(segment).unwrap();
    bytes[40] ^= 1;
    fs::write(segment, bytes).unwrap();
    let expect = |reason: &str| {
        for selector in ["", "--to-revision 3", "--to-revision 4"] {
            assert_eq!(rig.run(&format!("fetch never.db {selector}"))["reason"], reason);
        }
        assert_eq!(rig.fetch_keys("--to-revision 2").len(), 1);
    };
    expect("Corrupt");
    fs::remove_file(segment).unwrap();
    expect("LogGap");

    let first_base = rig.objects(".base").remove(0);
    let archiver = rig.archive(&cluster.endpoints(), "--max-lag 1s --base-every 1s --keep-for 2s");
    archiver.catch_up();
    let revision = put(&client, "d").await;
    archiver.wait("retention", |status| status["window"]["fromRevision"] == revision);
    wait_for("the old window to expire", || (!first_base.exists()).then_some(()));
    drop(archiver);
    assert_eq!(rig.fetch_keys(""), all_keys(&client).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_base_snapshot_is_replaced_and_a_damaged_one_is_skipped() {
    let (cluster, rig) = (Testbed::start(1, &[]), ArchiveRig::new());
    let archiver = rig.archive(&cluster.endpoints(), "--max-lag 1s --base-every 2s");
    archiver.catch_up();
    archiver.wait("the loss to be noticed", |status| {
        rig.objects(".base").iter().for_each(|base| fs::remove_file(base).unwrap());
        status["gaps"] != 0
    });
    wait_for("a new base", || rig.objects("-1.base").pop());
    put(&connect(&cluster).await, "a").await;
    wait_for("a later base", || rig.objects("-2.base").pop());
    drop(archiver);
    rig.objects("-2.part-").iter().for_each(|part| fs::write(part, "").unwrap());
    let report = rig.succeed("fetch fetched.db");
    assert!(report["keys"] == 1 && report["warnings"][0].as_str().unwrap().contains("unusable"), "{report}");
    assert_eq!(report["dataBytes"], 2, "one byte each for the key and its value");

    rig.objects(".registers").iter().for_each(|copy| fs::remove_file(copy).unwrap());
    assert_eq!(rig.run("fetch never.db")["reason"], "Corrupt");
    assert!(
        rig.succeed("fetch fetched.db --to-revision 2")["warnings"].to_string().contains("registers are not included")
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MinIO and curl: `cargo xtask test tools`"]
async fn a_hung_bucket_or_a_wrong_key_is_reported_and_loses_no_writes() {
    let (cluster, server, mut rig) = (Testbed::start(1, &SHORT_LOG), S3Server::start(), ArchiveRig::new());
    rig.env = [server.env(), vec![("QUORATE_REPOSITORY", server.url("orders"))]].concat();
    for name in ["right", "wrong"] {
        fs::write(rig.dir.path().join(name), name.repeat(8)).unwrap();
    }
    let client = connect(&cluster).await;
    let write_megabytes = async |prefix: &str| {
        for number in 0..9 {
            client.put(format!("{prefix}{number}"), vec![number; 1 << 20]).await.unwrap();
        }
    };
    write_megabytes("base").await;
    let archiver = rig.archive(&cluster.endpoints(), "--max-lag 1s --encryption-key-file right");
    archiver.catch_up();
    server.freeze();
    write_megabytes("log").await;
    let status = archiver.wait_for_error("StorageUnreachable");
    assert!(status["lagSeconds"].as_f64() > Some(1.0) && status["window"]["toRevision"] == 10, "{status}");
    server.resume();
    assert_eq!(archiver.catch_up()["gaps"], 0);
    for flags in ["--encryption-key-file wrong", ""] {
        rig.archive(&cluster.endpoints(), flags).wait_for_error("WrongKey");
    }
    let replacement = Testbed::start(1, &[]);
    rig.archive(&replacement.endpoints(), "--encryption-key-file wrong").wait_for_error("WrongKey");
    assert!(rig.fetch_keys("--encryption-key-file right") == all_keys(&client).await);
}
