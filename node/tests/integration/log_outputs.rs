//! Tests logging to files and to pipes that are blocked.
#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::io::{BufRead, BufReader};

use quorate_proto::etcdserverpb as pb;
use serde_json::Value;

use crate::common::{Cluster, http, until};
use crate::gateway::post;

#[tokio::test]
async fn a_blocked_audit_log_drops_data_records_but_keeps_administrative_records() {
    let dir = tempfile::tempdir().unwrap();
    let (pipe, file) = (dir.path().join("audit.pipe"), dir.path().join("member.log"));
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let outputs = [format!("--audit-log-outputs={}", pipe.display()), format!("--log-outputs={}", file.display())];
    let cluster = Cluster::start(1, &["--audit-log-level=writes", &outputs[0], &outputs[1]]);
    let member = &cluster.members[0];
    member.put_surely("a", "b").await;
    let dropped = |queue: &str| -> u64 {
        let (_, page) = http(member.client_address(), "/metrics").unwrap();
        let name = format!("quorate_request_log_dropped_total{{queue=\"{queue}\"}} ");
        page.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
    };
    // Long keys make large log records, so a few requests fill the log queue. The pipe has no reader yet.
    let delete = pb::DeleteRangeRequest { key: "k".repeat(1_000).into(), ..Default::default() };
    let operation = pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) };
    let txn =
        pb::TxnRequest { success: vec![operation.clone(); 128], failure: vec![operation; 128], ..Default::default() };
    for _ in 0..48 {
        member.kv().txn(txn.clone()).await.unwrap();
    }
    assert_eq!(post(member, "kv/compaction", &[], r#"{"revision":2}"#).await.status(), 200);
    assert!(dropped("data") > 0 && dropped("admin") == 0);

    let mut lines = BufReader::new(std::fs::File::open(&pipe).unwrap()).lines().map(Result::unwrap);
    let compaction: Value = serde_json::from_str(&lines.find(|line| line.contains("KV/Compact")).unwrap()).unwrap();
    assert!(compaction["protocol"] == "json" && compaction["dropped_total"] == dropped("data"), "{compaction}");
    until("the file has the member's messages", || async {
        std::fs::read_to_string(&file).unwrap().contains("ready to serve").then_some(())
    })
    .await;
    assert_eq!(member.log(), "", "nothing goes to standard error");
}
