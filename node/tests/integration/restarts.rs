//! Tests that a member never serves an older state than before its restart, and stops if its files vanish.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::fs;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use serde_json::json;

use crate::auth::rpc::{RpcCaller, b64};
use crate::common::{Cluster, Member, http, until};

async fn assert_serves_no_state(member: &Member) {
    until("the member accepts clients", || async {
        RpcCaller::to(&member.client_url).call("Maintenance/Status", json!({})).await.ok()
    })
    .await;
    let caller = RpcCaller::to(&member.client_url);
    let read = json!({"key": b64("k"), "serializable": true});
    let calls = [
        ("KV/Range", read.clone()),
        ("KV/RangeStream", read.clone()),
        ("KV/Txn", json!({"success": [{"request_range": read}]})),
        ("Watch/Watch", json!({"create_request": {"key": b64("k")}})),
        ("Maintenance/Hash", json!({})),
        ("Maintenance/HashKV", json!({})),
        ("Auth/AuthStatus", json!({})),
        ("Usage/Sizes", json!({})),
    ];
    let errors = join_all(calls.iter().map(|(name, request)| caller.error(name, request.clone()))).await;
    for ((name, _), error) in calls.iter().zip(errors) {
        assert!(error.starts_with("Unavailable"), "{name}: {error}");
        assert_eq!(error.contains("has not caught up"), *name == "Watch/Watch", "{name}: {error}");
    }
    for name in ["Cluster/MemberList", "Maintenance/Alarm", "Usage/Top"] {
        caller.ok(name, json!({})).await;
    }
    assert_eq!(http(member.client_address(), "/metrics").unwrap().0, 200);
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_member_serves_no_state_until_it_has_caught_up_even_if_its_log_is_empty() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[0].put_surely("k", "1").await;
    cluster.members.iter_mut().for_each(|member| member.kill());
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.run(0, "new");
    assert_serves_no_state(&cluster.members[0]).await;
    cluster.run(1, "new");
    assert_eq!(until("a local read succeeds", || cluster.members[0].count_here()).await, 1);

    cluster.members.iter_mut().for_each(|member| member.kill());
    cluster.run(2, "new");
    assert_serves_no_state(&cluster.members[2]).await;
}

fn segment(data_dir: &Path) -> PathBuf {
    let files = fs::read_dir(data_dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "seg")).max().unwrap()
}

#[tokio::test]
async fn a_member_stops_and_says_why_if_its_log_files_vanish() {
    let mishaps: [fn(&Path); 5] = [
        |dir| fs::rename(dir, dir.with_extension("moved")).unwrap(),
        |dir| fs::remove_file(dir.join("log/meta")).unwrap(),
        |dir| fs::remove_file(segment(dir)).unwrap(),
        |dir| fs::write(segment(dir), b"").unwrap(),
        |dir| {
            fs::copy(segment(dir), dir.join("copy")).unwrap();
            fs::rename(dir.join("copy"), segment(dir)).unwrap();
        },
    ];
    for mishap in mishaps {
        let mut cluster = Cluster::start(1, &[]);
        cluster.members[0].put_surely("k", "1").await;
        mishap(&cluster.data_dir(0));
        let status = until("the member exits", || std::future::ready(cluster.members[0].ended())).await;
        let log = cluster.log(0);
        assert!(!status.success() && log.contains("in the data directory was deleted, moved"), "{log}");
    }
}
