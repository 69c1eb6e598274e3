//! Tests the backup program against clusters of real processes that lose members during the operation.
#![allow(clippy::unwrap_used, reason = "a test may fail by panicking, in its helpers too")]

use std::path::Path;
use std::process::{Output, Stdio};

use crate::common::Cluster;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use tokio::process::Command;

const TRANSACTIONS: usize = 60;
const KEYS_EACH: usize = 100;
const LEASE: i64 = 77;

pub async fn backup(cluster: &Cluster, members: &[usize], words: &[&str]) -> Output {
    let endpoints: Vec<String> = members.iter().map(|at| cluster.members[*at].client_address().to_string()).collect();
    let mut command = Command::new(quorate_testbed::program("quorate-backup"));
    command.args(["--endpoints", &endpoints.join(",")]).args(words).stdin(Stdio::null());
    command.output().await.expect("the program starts")
}

/// Runs the backup program, asserts that it succeeds, and returns its output.
pub async fn succeeds(cluster: &Cluster, members: &[usize], words: &[&str]) -> String {
    let output = backup(cluster, members, words).await;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{words:?}: {said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

/// Extracts the key count and the checksum from the backup program's output.
pub fn content(said: &str) -> (String, String) {
    let keys = said.split_whitespace().zip(said.split_whitespace().skip(1)).find(|(_, next)| *next == "keys");
    let checksum = said.split("checksum ").nth(1).and_then(|rest| rest.split(' ').next());
    (keys.expect("it says how many").0.to_owned(), checksum.expect("it has one").to_owned())
}

pub async fn fill(cluster: &Cluster) {
    let member = &cluster.members[cluster.leader().await];
    let channel = member.client_channel();
    LeaseClient::new(channel).lease_grant(LeaseGrantRequest { id: LEASE, ttl: 900 }).await.unwrap();
    for transaction in 0..TRANSACTIONS {
        let put = |key: usize| {
            let request = PutRequest {
                key: format!("{key}/{transaction}").into(),
                value: vec![b'v'; key * 10].into(),
                lease: if key == 1 { LEASE } else { 0 },
                ..Default::default()
            };
            RequestOp { request: Some(Request::RequestPut(request)) }
        };
        let success = (0..KEYS_EACH).map(put).collect();
        member.kv().txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    }
    let gone = DeleteRangeRequest { key: "7/".into(), range_end: "70".into(), ..Default::default() };
    member.kv().delete_range(gone).await.unwrap();
}

pub fn in_directory(path: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(path).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn backup_and_restore_preserve_the_keys_despite_member_failures() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    let source = Cluster::start(3, &[]);
    fill(&source).await;
    // A backup from a follower also contains every acknowledged write.
    let follower = (source.leader().await + 1) % 3;
    let saved = content(&succeeds(&source, &[follower], &["save", path, "--keep", "1"]).await);
    assert_eq!(saved.0, ((KEYS_EACH - 1) * TRANSACTIONS).to_string());
    assert_eq!(in_directory(directory.path()).len(), 1, "nothing unfinished is left");

    // The leader of the target cluster is paused before the restore's first write, and is never resumed.
    let mut copy = Cluster::start(3, &[]);
    for member in &copy.members {
        member.await_published_urls().await;
    }
    let leader = copy.leader().await;
    copy.members[leader].freeze();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    succeeds(&copy, &others, &["restore", path]).await;
    copy.members[leader].kill();
    // A client that remembers a revision of the source cluster must not wait forever for that revision on the restored
    // cluster.
    let remembered = RangeRequest { key: "1/1".into(), revision: 1_000, ..Default::default() };
    let refused = copy.members[others[0]].kv().range(remembered).await.unwrap_err();
    assert!(refused.message().contains("compacted"), "{refused}");
    let copied = directory.path().join("copy");
    let copied = copied.to_str().unwrap();
    assert_eq!(content(&succeeds(&copy, &others, &["save", copied]).await), saved);

    // A second restore would mix the data of two clusters, so it is rejected without effect.
    let refused = backup(&copy, &others, &["restore", copied]).await;
    assert!(!refused.status.success());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--overwrite"));
    succeeds(&copy, &others, &["restore", copied, "--overwrite"]).await;
    assert_eq!(content(&succeeds(&copy, &others, &["save", copied]).await), saved);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_member_without_a_quorum_can_still_be_backed_up() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("last");
    let file = file.to_str().unwrap();
    let mut cluster = Cluster::start(3, &[]);
    fill(&cluster).await;
    let left = cluster.leader().await;
    let before = content(&succeeds(&cluster, &[left], &["save", file]).await);
    for lost in [(left + 1) % 3, (left + 2) % 3] {
        cluster.members[lost].kill();
    }
    // The member cannot rule out that newer writes exist, so the backup fails unless a stale backup is requested
    // explicitly. The failed backup leaves the earlier backup file in place.
    assert!(!backup(&cluster, &[left], &["save", file]).await.status.success());
    assert_eq!(content(&succeeds(&cluster, &[left], &["check", file]).await), before);
    let alone = ["save", file, "--consistency", "eventual"];
    assert_eq!(content(&succeeds(&cluster, &[left], &alone).await), before);
    cluster.members[left].kill();
    assert!(!backup(&cluster, &[left], &alone).await.status.success());
    assert_eq!(content(&succeeds(&cluster, &[left], &["check", file]).await), before);
}
