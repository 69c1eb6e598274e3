//! Users survive each kind of restore.

use std::process::Command;

use quorate_testbed::Testbed;
use serde_json::json;

use super::rpc::{RpcCaller, key};
use super::{ANONYMOUS, DENIED, INVALID, Secured, secured};

fn backup_tool(endpoint: &str, words: &[&str]) {
    let output = Command::new(quorate_testbed::program("quorate-backup"))
        .args(["--endpoints", endpoint])
        .args(words)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn assert_protected(bed: &Testbed, old: &RpcCaller) {
    let url = &bed.members[0].client_url;
    let app = RpcCaller::to(url).log_in("app").await;
    assert_eq!(app.ok("KV/Range", key("ro/k")).await["count"], "1");
    assert_eq!(app.error("KV/Put", key("ro/k")).await, DENIED);
    assert_eq!(RpcCaller::to(url).error("KV/Range", key("ro/k")).await, ANONYMOUS);
    assert_eq!(old.at(url).error("KV/Range", key("ro/k")).await, INVALID);
}

#[tokio::test]
async fn a_restored_cluster_has_the_users_but_not_their_tokens() {
    let Secured { mut bed, admin, app, .. } = secured(1, &[]).await;
    admin.ok("KV/Put", key("ro/k")).await;
    let file = bed.dir().join("backup.db").display().to_string();
    backup_tool(&bed.members[0].admin_url, &["save", &file]);

    let running = Testbed::start(1, &[]);
    backup_tool(&running.members[0].client_url, &["restore", &file]);
    assert_protected(&running, &app).await;
    assert_protected(&Testbed::start(1, &["--restore-from", &file]), &app).await;
    backup_tool(&bed.members[0].admin_url, &["restore", "--overwrite", &file]);
    assert_protected(&bed, &app).await;

    let app = app.log_in("app").await;
    bed.members[0].kill();
    bed.members[0].flags.push("--force-new-cluster".to_owned());
    assert_protected(&bed.launch(), &app).await;
}

/// The file is an `etcdctl snapshot save` of etcd with the key `ro/k` and a user `app` who may read `ro/`.
#[tokio::test]
async fn a_snapshot_of_etcd_keeps_its_users_and_passwords() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/auth/etcd-3.7.3.db");
    let bed = Testbed::start(1, &["--restore-from", file]);
    assert_protected(&bed, &RpcCaller::to(&bed.members[0].client_url).with("token", "aTokenOfEtcd.9")).await;
}

#[tokio::test]
async fn a_survivor_without_a_quorum_gives_its_log_only_to_the_administrator() {
    let Secured { mut bed, admin, app, .. } = secured(3, &[]).await;
    admin.ok("KV/Put", key("ro/k")).await;
    app.at(&bed.members[0].client_url).ok("KV/Range", key("ro/k")).await;
    // A member can apply entries before it has written them. This write makes all earlier ones durable on the survivor.
    app.with("quorate-ack", "ALL").ok("KV/Put", key("app/k")).await;
    bed.members.iter_mut().for_each(|member| member.kill());
    // It has no checkpoint, so its applied state predates authentication.
    bed.members[0].start();
    quorate_testbed::wait_for("the survivor", || bed.members[0].get("/metrics"));
    let anonymous = RpcCaller::to(&bed.members[0].client_url).with("quorate-consistency", "eventual");
    assert_eq!(anonymous.error("Maintenance/Snapshot", json!({})).await, ANONYMOUS);
    let file = bed.dir().join("salvaged.db").display().to_string();
    backup_tool(&bed.members[0].admin_url, &["save", "--consistency=eventual", &file]);
    assert_protected(&Testbed::start(1, &["--restore-from", &file]), &app).await;
}
