//! Tests `history` and `undo` on revisions that exist only in the log archive.

use std::process::Command;

use quorate_client::{Client, Keys, Txn};
use quorate_testbed::Testbed;
use serde_json::Value;

use super::{ArchiveRig, all_keys, connect, put};
use crate::quoratectl::undo::{enable_auth, forget_writes};

/// Runs `quoratectl` with the rig's repository. Returns the printed objects, or else the error output.
pub(super) fn quoratectl(rig: &ArchiveRig, cluster: &Testbed, words: &str) -> Result<Vec<Value>, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quoratectl"));
    command.env_clear().envs(rig.env.clone()).env("ETCDCTL_ENDPOINTS", cluster.endpoints().join(","));
    let output = command.args(words.split_whitespace()).args(["-w", "json"]).output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(String::from_utf8(output.stdout).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect())
}

async fn contents(client: &Client) -> String {
    let pairs =
        all_keys(client).await.into_iter().map(|kv| format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii()));
    pairs.collect::<Vec<_>>().join(" ")
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn compacted_deletions_can_be_found_and_undone_even_after_a_restore() {
    let (rig, mut cluster) = (ArchiveRig::new(), Testbed::start(1, &[]));
    let client = connect(&cluster).await;
    // Revisions 2 and 3 are written before archiving starts, so they exist only in the archive's base snapshot.
    client
        .txn(Txn::new().put("a/1", "1").put("a/2", "2").put("a/3", "3").put("b/1", "1").put("c/1", "1"))
        .await
        .unwrap();
    client.delete("c/1").await.unwrap();
    let archiver = rig.archive(&cluster.endpoints(), "--max-lag 1s");
    let history = archiver.catch_up()["history"].as_str().unwrap().to_owned();
    let before = jiff::Timestamp::now();
    client.delete(Keys::prefix("a/")).await.unwrap();
    client.delete("b/1").await.unwrap();
    put(&client, "a/2").await;
    archiver.catch_up();
    archiver.terminate();
    quoratectl(&rig, &cluster, "compact 6").unwrap();
    // A restart discards the commit times that the member keeps in memory.
    cluster.members[0].kill();
    cluster.members[0].start();
    cluster.members[0].wait_ready();
    let client = connect(&cluster).await;
    put(&client, "a/4").await;

    let rows = quoratectl(&rig, &cluster, "history a/ --prefix").unwrap();
    let summary = rows.iter().map(|row| (row["revision"].as_i64().unwrap(), row["deleted"].as_i64().unwrap()));
    assert_eq!(Vec::from_iter(summary), [(7, 0), (6, 0), (4, 3), (2, 0)]);
    assert!(
        rows[2]["time"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap() >= before && rows[3]["time"].is_null(),
        "{rows:?}"
    );
    let rows = quoratectl(&rig, &cluster, "history a/ --prefix --limit 1").unwrap();
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| row["revision"].as_i64().unwrap())),
        [7, 4],
        "the deletion is beyond the limit"
    );
    let refused = quoratectl(&rig, &cluster, "undo a/ --prefix --revision 4 --yes --no-archive").unwrap_err();
    assert!(refused.contains("revision 4 are not available"), "{refused}");
    quoratectl(&rig, &cluster, &format!("undo a/ --prefix --to-time {before} --yes")).unwrap();
    quoratectl(&rig, &cluster, "undo c/1 --revision 3 --yes").unwrap();
    assert_eq!(contents(&client).await, "a/1=1 a/2=a/2 a/3=3 a/4=a/4 c/1=1");

    let restored = rig.restore("");
    let refused = quoratectl(&rig, &restored, "undo b/1 --revision 5 --yes").unwrap_err();
    assert!(refused.contains(&format!("--history {history}")), "{refused}");
    let printed =
        quoratectl(&rig, &restored, &format!("undo a/ --prefix --revision 4 --yes --history {history}")).unwrap();
    assert_eq!((&printed[1]["written"], printed[1]["conflicts"].as_array().unwrap().len()), (&Value::from(2), 1));
    assert_eq!(contents(&connect(&restored).await).await, "a/1=1 a/2=a/2 a/3=3");
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn the_archive_supplies_the_users_that_no_member_has_and_only_the_selected_prefixes() {
    let (mut rig, mut cluster) = (ArchiveRig::new(), Testbed::start(1, &["--bcrypt-cost=4", "--snapshot-count=5"]));
    enable_auth(&cluster).await;
    rig.env.push(("ETCDCTL_USER", "root:p".to_owned()));
    let archiver = rig.archive(&cluster.endpoints(), "--max-lag 1s");
    archiver.catch_up();
    for words in [
        "--user writer:p txn put a/1/k=good put a/2/k=good put a/3/k=good",
        "--user deploy:p txn put a/1/k=bad put a/2/k=bad",
        "--user writer:p put a/1/order paid",
        "--user deploy:p put a/3/k bad",
    ] {
        quoratectl(&rig, &cluster, words).unwrap();
    }
    archiver.catch_up();
    archiver.terminate();
    forget_writes(&mut cluster, 0);
    let undo = "undo a/1/ a/3/ --prefix --revision 3-5 --by-user deploy --yes";
    let refused = quoratectl(&rig, &cluster, &format!("{undo} --no-archive")).unwrap_err();
    assert!(refused.contains("knows their users"), "{refused}");
    let printed = quoratectl(&rig, &cluster, undo).unwrap();
    assert_eq!(printed[0]["users"], serde_json::json!([{"user": "deploy", "created": 0, "updated": 2, "deleted": 0}]));
    assert_eq!(printed[1]["written"], 2);
}
