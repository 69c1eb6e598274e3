//! Users survive each kind of restore.

use std::process::Command;

use quorate_testbed::Testbed;

use super::rpc::{RpcCaller, key};
use super::{ANONYMOUS, DENIED, INVALID, Secured, secured};

fn backup_tool(endpoint: &str, words: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-backup"))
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
