//! Sessions and watches, also across a restore.

use std::time::Duration;

use quorate_client::{Consistency, Keys, Outcome, Reason};
use quorate_testbed::program;

use crate::{LONG, assert_fails, connect_through_proxy, single, soon, version};

#[tokio::test]
async fn an_eventual_read_waits_for_the_revision_in_the_session_token() {
    let (_cluster, client) = single().await;
    client.put("k", "").await.unwrap();
    let eventual = client.with_consistency(Consistency::Eventual);
    assert_eq!(version(&eventual, "k").await, 1);
    client.advance_session(format!("{}000", client.session_token().unwrap()).parse().unwrap());
    assert!(eventual.with_timeout(Duration::from_millis(500)).get("k").await.unwrap_err().is_transient());
}

#[tokio::test]
async fn a_watch_without_events_resumes_from_its_start_revision() {
    let (cluster, direct) = single().await;
    let (proxy, client) = connect_through_proxy(&cluster).await;
    let mut watcher = client.watch("k").await.unwrap();
    let event = proxy.lose_response(soon(watcher.next()), async { drop(direct.put("k", "missed").await.unwrap()) });
    assert_eq!(event.await.unwrap().kv.unwrap().value, "missed");
}

#[tokio::test]
async fn unread_watches_do_not_block_large_reads_and_dropped_watches_are_closed() {
    let (cluster, client) = single().await;
    let watchers = futures::future::try_join_all((0..4).map(|_| client.watch(Keys::prefix("")))).await.unwrap();
    for key in 1..=5 {
        client.put([key], vec![0; 1 << 20]).await.unwrap();
    }
    assert_eq!(client.range(Keys::prefix("")).await.unwrap().kvs.len(), 5);
    drop(watchers);
    crate::until(async || cluster.members[0].get("/metrics").is_some_and(|page| page.contains("mvcc_watcher_total 0")))
        .await;
}

#[tokio::test]
async fn a_restore_invalidates_session_tokens_locks_and_watches_but_the_client_keeps_working() {
    let (cluster, client) = single().await;
    let backup = async |args: &[&str]| {
        let mut command = tokio::process::Command::new(program("quorate-backup"));
        command.env_clear().args(["--endpoints", &cluster.endpoints()[0]]).args(args).arg(cluster.dir().join("b.db"));
        let output = command.output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let lock = client.lock("l", LONG).await.unwrap();
    client.put("k", "saved").await.unwrap();
    backup(&["save"]).await;
    client.put("k", "lost").await.unwrap();
    let mut watcher = client.watch("k").await.unwrap();
    backup(&["restore", "--overwrite"]).await;

    let sequential = client.with_consistency(Consistency::Sequential);
    assert_fails(sequential.get("k").await, Reason::Restored, Outcome::NotApplied);
    assert_eq!(sequential.get("k").await.unwrap().unwrap().value, "saved");
    assert_fails(soon(watcher.next()).await, Reason::Compacted, Outcome::NotApplied);
    assert_fails(lock.put("k", "stale").await, Reason::Restored, Outcome::NotApplied);
    lock.release().await.unwrap();
    client.lock("l", LONG).await.unwrap().put("k", "new").await.unwrap();
    assert_eq!(version(&sequential, "k").await, 2);
}
