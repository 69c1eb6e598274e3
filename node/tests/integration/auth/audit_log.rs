//! The audit log and the slow-request log of a member with authentication.

use futures::SinkExt;
use quorate_testbed::{TestbedMember, wait_for};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Message};

use super::rpc::{b64, key, next};
use super::{PASSWORD, Secured, secured};

/// Waits for a record that has all of these fields, and returns it.
pub(super) fn record(member: &TestbedMember, fields: &Value) -> Value {
    wait_for(&format!("a record with {fields}"), || {
        let log = member.log();
        let lines = log.lines().filter(|line| line.contains(fields["operation"].as_str().unwrap_or_default()));
        let mut records = lines.filter_map(|line| serde_json::from_str::<Value>(line).ok());
        records.find(|record| fields.as_object().unwrap().iter().all(|(name, value)| record[name] == *value))
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_kind_of_call_is_recorded_with_its_user_and_result() {
    let flags = ["--audit-log-level=writes", "--warning-unary-request-duration=1ns"];
    let Secured { bed, admin, anonymous, app } = secured(1, &flags).await;
    let (member, root) = (&bed.members[0], anonymous.log_in("root").await);
    let expect = |fields: Value| record(member, &fields);

    let put = app.ok("KV/Put", json!({"key": b64("app/1"), "value": b64("private-value")})).await;
    let revision: i64 = put["header"]["revision"].as_str().unwrap().parse().unwrap();
    let written = expect(json!({"log": "audit", "user": "app", "key": "app/1", "result": "OK", "revision": revision}));
    assert!(
        written["address"].as_str().unwrap().starts_with("127.0.0.1:") && written["duration_ms"].is_f64(),
        "{written}"
    );
    app.ok("KV/Range", key("app/1")).await;
    expect(json!({"log": "slow", "class": "read", "user": "app", "key": "app/1", "keys_visited": 1}));

    app.error("KV/Range", key("other/1")).await;
    app.error("KV/Compact", json!({"revision": revision})).await;
    let create = json!({"create_request": key("other/2")});
    next(&mut app.open("Watch/Watch", futures::stream::iter([create])).await.unwrap()).await.unwrap();
    for (operation, key) in
        [("KV/Range", json!("other/1")), ("KV/Compact", Value::Null), ("Watch/Watch", json!("other/2"))]
    {
        expect(json!({"class": "denial", "user": "app", "operation": format!("etcdserverpb.{operation}"), "key": key}));
    }
    anonymous.error("Auth/Authenticate", json!({"name": "app", "password": "wrong-guess"})).await;
    anonymous.error("Auth/Authenticate", json!({"name": PASSWORD, "password": "app"})).await;
    for user in [json!("app"), Value::Null] {
        expect(json!({"class": "login", "user": user, "reason": "UNAUTHENTICATED"}));
    }

    root.ok("Maintenance/Snapshot", json!({})).await;
    for stage in ["started", "ended"] {
        expect(
            json!({"class": "admin", "user": "root", "operation": "etcdserverpb.Maintenance/Snapshot", "stage": stage}),
        );
    }
    admin.set("participant-secret/b", "shared-with-cluster-b").await;
    expect(json!({"class": "admin", "port": "admin", "parameters": {"settings": ["participant-secret/b"]}}));

    // The first lock call acquires the lock. The second call waits in the queue until the client cancels it.
    for lease in [1, 2] {
        app.ok("Lease/LeaseGrant", json!({"ID": lease, "TTL": 600})).await;
    }
    app.ok("Lock/Lock", json!({"name": b64("app/lock"), "lease": 1})).await;
    let is_queued = crate::common::until("the second call waits in the queue", || async {
        let keys = app.ok("KV/Range", json!({"key": b64("app/lock/"), "range_end": b64("app/lock0")})).await;
        (keys["count"] == "2").then_some(())
    });
    tokio::select! {
        result = app.call("Lock/Lock", json!({"name": b64("app/lock"), "lease": 2})) => panic!("{result:?}"),
        () = is_queued => {}
    }
    expect(json!({"operation": "v3lockpb.Lock/Lock", "user": "app", "result": "Canceled", "outcome": "UNKNOWN"}));

    let request =
        ClientRequestBuilder::new("ws://member/v3/kv/put".parse().unwrap()).with_header("authorization", app.token());
    let socket = tokio::net::TcpStream::connect(("127.0.0.1", member.ports.client)).await.unwrap();
    let (mut socket, _) = tokio_tungstenite::client_async(request, socket).await.unwrap();
    socket.send(Message::text(key("app/socket").to_string())).await.unwrap();
    expect(json!({"log": "audit", "user": "app", "key": "app/socket", "protocol": "websocket", "result": "OK"}));

    let (log, metrics) = (member.log(), member.get("/metrics").unwrap());
    for secret in
        [PASSWORD, "wrong-guess", "private-value", &b64("private-value"), "shared-with-cluster-b", app.token()]
    {
        assert!(!log.contains(secret), "the log contains {secret}");
    }
    assert!(!log.lines().any(|line| line.contains(r#""log":"audit""#) && line.contains(r#""class":"read""#)), "{log}");
    for line in [r#"quorate_logins_total{result="success"} 2"#, r#"quorate_logins_total{result="failure"} 2"#] {
        assert!(metrics.contains(line), "{line} is missing");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: `cargo xtask test slow`"]
async fn records_that_cannot_be_written_are_counted_and_reported() {
    let dir = tempfile::tempdir().unwrap();
    let output = format!("--audit-log-outputs={}/audit.log", dir.path().display());
    let Secured { bed, app, .. } = secured(1, &["--audit-log-level=writes", &output]).await;
    // The member can create the file again while the directory is being removed.
    wait_for("the directory is removed", || std::fs::remove_dir_all(&dir).ok());
    app.ok("KV/Put", key("app/1")).await;
    let (member, count) = (&bed.members[0], r#"quorate_request_log_dropped_total{queue="data"} 1"#);
    wait_for("the record is counted", || member.get("/metrics").unwrap().contains(count).then_some(()));
    wait_for("a warning", || member.log().contains("the audit log is incomplete").then_some(()));
}
