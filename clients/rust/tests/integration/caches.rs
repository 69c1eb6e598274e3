//! Tests of prefix caches. Transactions, compaction and restore are covered by the table-driven scenario tests instead.

use crate::{single, soon};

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

/// The tokens name another cluster after the upgrade to cluster version 0.5, as they do after a switchover.
#[tokio::test]
async fn a_cache_reloads_if_the_history_changes_under_its_open_watch() {
    let mut cluster = quorate_testbed::Testbed::configure(3, "http", &[]);
    cluster.members[2].flags.push("--max-cluster-version=0.4".to_owned());
    let mut cluster = cluster.launch();
    let client = crate::connect(cluster.endpoints()[..1].to_vec()).await;
    let cache = client.cache("k").await.unwrap();
    let issuer = || client.session_token().unwrap().to_string().split('.').next().unwrap().to_owned();
    let earlier = issuer();
    cluster.members[2].kill();
    cluster.members[2].flags.pop();
    cluster.members[2].start();
    crate::until(async || client.put("k", "v").await.is_ok() && issuer() != earlier).await;
    assert_eq!(cache.sync().await.unwrap().len(), 1);
}
