//! Tests of prefix caches. Transactions, compaction and restore are covered by the table-driven scenario tests instead.

use quorate_testbed::{Testbed, program};

use crate::{connect, single, soon, until};

#[tokio::test]
async fn a_cache_reloads_from_a_cluster_that_lost_its_data_and_has_a_lower_revision() {
    let (mut cluster, client) = single().await;
    let mut cache = client.cache("c/").await.unwrap();
    client.put("c/lost", "").await.unwrap();
    let before = tokio::spawn(async move { (cache.changed().await, cache) });
    let (before, mut cache) = soon(before).await.unwrap();

    let member = &mut cluster.members[0];
    member.kill();
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    member.start();
    member.wait_ready();
    assert!(soon(cache.changed()).await.is_empty());
    assert!(before.get("c/lost").is_some(), "a snapshot never changes");

    client.put("c/new", "").await.unwrap();
    let synced = tokio::spawn(async move { cache.sync().await }).await.unwrap().unwrap();
    assert_eq!(synced.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"c/new"]);
}

/// After a switchover, the watch continues without an error, but the tokens name another cluster.
#[tokio::test]
async fn a_cache_reloads_if_the_history_changes_under_its_open_watch() {
    let [primary, replica] = [(); 2].map(|()| Testbed::start(1, &[]));
    let [source, target] = [&primary, &replica].map(|cluster| cluster.members[0].client_url.as_str());
    let replica_command = |args: &[&str]| {
        let mut command = tokio::process::Command::new(program("quoratectl"));
        command.env_clear().kill_on_drop(true).args(["--endpoints", target, "replica"]).args(args);
        command
    };
    let client = connect([source, target]).await;
    client.put("other", "").await.unwrap();
    let _follower = replica_command(&["follow", "--source-endpoints", source]).spawn().unwrap();
    let status = async || String::from_utf8(replica_command(&["status"]).output().await.unwrap().stdout).unwrap();
    until(async || status().await.contains("lag:")).await;
    let cache = client.cache("k").await.unwrap();

    let switchover = replica_command(&["switchover", "--source-endpoints", source]).output().await.unwrap();
    assert!(switchover.status.success(), "{switchover:?}");
    client.put("k", "v").await.unwrap();
    assert_eq!(cache.sync().await.unwrap().len(), 1);
}
