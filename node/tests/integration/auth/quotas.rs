//! Tests quotas on real members. The state machine's tests cover the quota rules. This test checks that the rules are
//! enforced for each kind of request.

use futures::StreamExt;
use futures::future::join_all;
use serde_json::{Value, json};

use super::rpc::{RpcCaller, b64, key, next};
use super::{DENIED, PASSWORD, Secured, enable, secured};
use crate::common::{Cluster, until};

async fn set_quota(admin: &RpcCaller, limits: &[(&str, u64)]) {
    let limits: Vec<_> =
        limits.iter().map(|(resource, amount)| json!({"resource": resource, "amount": amount})).collect();
    let quota = json!({"name": "app", "users": [b64("app")], "prefixes": [b64("app/")], "limits": limits});
    admin.ok("Quotas/Set", json!({"quota": quota})).await;
}

fn put(name: &str, value_bytes: usize) -> Value {
    json!({"key": b64(name), "value": b64(&"v".repeat(value_bytes))})
}

#[track_caller]
fn assert_refused(error: &str, limit: &str) {
    assert!(error.contains("ResourceExhausted") && error.contains(&format!("quota \"app\" limits {limit}")), "{error}");
}

async fn check_sizes(admin: &RpcCaller, app: &RpcCaller) {
    set_quota(admin, &[("bytes", 1_000), ("register-bytes", 1_000)]).await;
    let rollback = app.with("quorate-ack", "ALL").with("quorate-on-timeout", "rollback");
    assert_refused(&rollback.error("KV/Put", put("app/k", 1_000)).await, "bytes to 1000");
    for (method, limit) in [("KV/Put", "bytes to 1000"), ("Register/Write", "register-bytes to 1000")] {
        app.ok(method, put("app/k", 600)).await;
        app.ok(method, put("app/k", 700)).await;
        assert_refused(&app.error(method, put("app/other", 600)).await, limit);
        app.ok(method, put("app/k", 0)).await;
        app.ok(method, put("app/other", 400)).await;
    }
    app.ok("KV/DeleteRange", json!({"key": b64("app/"), "range_end": b64("app0")})).await;
}

async fn check_watchers_and_lock_waiters(admin: &RpcCaller, app: &RpcCaller) {
    set_quota(admin, &[("watchers", 1), ("lock-waiters", 0), ("leases", 2)]).await;
    let create = json!({"create_request": key("app/k")});
    let requests = [create.clone(), create.clone(), json!({"cancel_request": {"watch_id": 0}}), create];
    let mut watch =
        app.open("Watch/Watch", futures::stream::iter(requests).chain(futures::stream::pending())).await.unwrap();
    let mut reasons = Vec::new();
    for _ in 0..4 {
        reasons.push(next(&mut watch).await.unwrap()["cancelReason"].as_str().map(str::to_owned));
    }
    assert_refused(&reasons.remove(1).unwrap(), "watchers to 1");
    assert_eq!(reasons, [None, None, None], "a cancelled watcher frees its place");

    for id in [1, 2] {
        app.ok("Lease/LeaseGrant", json!({"ID": id, "TTL": 600})).await;
    }
    assert_refused(&app.error("Lease/LeaseGrant", json!({"TTL": 600})).await, "leases to 2");
    app.ok("Lock/Lock", json!({"name": b64("app/lock"), "lease": 1})).await;
    assert_refused(&app.error("Lock/Lock", json!({"name": b64("app/lock"), "lease": 2})).await, "lock-waiters to 0");
    assert_eq!(app.ok("KV/Range", key("app/lock/2")).await["kvs"], Value::Null, "the refused waiter left the queue");
}

async fn check_rate(admin: &RpcCaller, app: &RpcCaller) {
    // The first put far exceeds the burst allowance, so the limit stays exceeded however slowly this test runs.
    set_quota(admin, &[("write-bytes-per-second", 1)]).await;
    app.ok("KV/Put", put("app/k", 10_000)).await;
    for error in join_all((0..3).map(|_| app.error("KV/Put", put("app/k", 1)))).await {
        assert_refused(&error, "write-bytes-per-second to 1");
    }
    app.ok("KV/DeleteRange", key("app/k")).await;
    assert_eq!(app.ok("Lease/LeaseKeepAlive", json!({"ID": 1})).await["TTL"], "600");
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_limit_every_kind_of_request() {
    let Secured { bed, admin, app, .. } = &secured(1, &[]).await;
    check_sizes(admin, app).await;
    check_watchers_and_lock_waiters(admin, app).await;
    check_rate(admin, app).await;
    assert!(app.error("Quotas/Delete", json!({"name": "app"})).await.starts_with(DENIED));
    assert_eq!(app.ok("Quotas/List", json!({})).await["quotas"][0]["breaches"][0]["amount"], "3");
    let metrics = bed.members[0].get("/metrics").unwrap();
    assert!(metrics.contains("quorate_quota_used{quota=\"app\",resource=\"leases\"} 2"), "{metrics}");
    admin.ok("Auth/UserDelete", json!({"name": "app"})).await;
    assert_eq!(admin.ok("Quotas/Holders", json!({"leases_of": ""})).await["leases"], json!(["1"]));
    assert_eq!(admin.ok("KV/Range", key("app/lock/1")).await["count"], "1", "a leased key outlives its user");
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn registers_under_a_shared_prefix_do_not_block_a_users_other_registers() {
    let mut cluster = Cluster::unstarted(1, &["--bcrypt-cost=4"]);
    cluster.run_under(0, "new", "ulimit -c 0; ulimit -d 524288", std::process::Stdio::null());
    let anonymous = RpcCaller::to(&format!("http://{}", cluster.members[0].client_address()));
    until("registers are served", || async { anonymous.call("Register/Read", key("k")).await.ok() }).await;
    anonymous.add_role("other", &[("READWRITE", "other/"), ("WRITE", "wo/")]).await;
    anonymous.ok("Auth/UserAdd", json!({"name": "other", "password": PASSWORD})).await;
    anonymous.ok("Auth/UserGrantRole", json!({"user": "other", "role": "other"})).await;
    enable(&anonymous).await;
    let (app, other) = (anonymous.log_in("app").await, anonymous.log_in("other").await);
    for number in 0.. {
        if let Err(error) = other.call("Register/Write", put(&format!("wo/{number}"), 50_000)).await {
            assert!(error.starts_with("ResourceExhausted"), "{error}");
            break;
        }
    }
    app.error("Register/Write", put("wo/k", 60_000)).await;
    app.ok("Register/Write", put("app/k", 60_000)).await;
}
