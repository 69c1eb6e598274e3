//! Cross-cluster transactions between clusters with authentication.

use serde_json::{Value, json};

use super::rpc::key;
use super::{DENIED, Secured, secured};
use crate::common::until;

const SHARED: &str = "between-clusters-a-and-b";

fn share(participant: &str, name: &str) -> Value {
    json!({"participant": participant, "operations": [{"request_range": key(name)}, {"request_put": key(name)}]})
}

async fn linked() -> (Secured, Secured) {
    let (a, b) = (secured(1, &[]).await, secured(1, &[]).await);
    a.admin.set("participant/a", &a.bed.endpoints()[0]).await;
    a.admin.set("participant/b", &b.bed.endpoints()[0]).await;
    b.admin.set("participant/a", &a.bed.endpoints()[0]).await;
    a.admin.set("participant-secret/a", "cluster-a-to-itself").await;
    a.admin.set("participant-secret/b", SHARED).await;
    (a, b)
}

async fn settled(cluster: &Secured) {
    until("no transaction is open", || async {
        (cluster.admin.ok("Transactions/List", json!({})).await == json!({})).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_cross_cluster_write_needs_permission_in_both_clusters() {
    let (a, b) = linked().await;
    let mut request = json!({"shares": [share("a", "app/k"), share("b", "app/k")]});
    let aborted = a.app.ok("Transactions/Execute", request.clone()).await;
    assert!(aborted["message"].as_str().unwrap().contains("participant-secret/NAME"), "{aborted}");
    settled(&a).await;
    b.admin.set("participant-secret/a", SHARED).await;
    // The participant cluster has its own roles named `app` and `root`, but they do not apply to callers from another
    // cluster.
    for (caller, role) in [(&a.app, "app@a"), (&a.anonymous.log_in("root").await, "root@a")] {
        let aborted = caller.ok("Transactions/Execute", request.clone()).await;
        let hint = format!(
            r#"read permission on the key "app/k": in this participant, grant it to one of the roles "{role}", "*@a""#
        );
        assert!(aborted["message"].as_str().unwrap().ends_with(&hint), "{aborted}");
        settled(&a).await;
    }
    b.admin.add_role("app@a", &[("READWRITE", "app/"), ("READWRITE", "no/")]).await;
    assert!(a.app.error("Transactions/Execute", json!({"shares": [share("b", "no/k")]})).await.starts_with(DENIED));
    b.app.ok("KV/Put", key("app/k")).await;
    request["client_id"] = uuid::Uuid::now_v7().to_string().into();
    let done = a.app.ok("Transactions/Execute", request.clone()).await;
    assert_eq!((&done["state"], &done["participants"][1]["kvs"][0]["version"]), (&json!("COMMITTED"), &json!("1")));
    for name in ["Transactions/Get", "Transactions/Watch"] {
        for (caller, sees_keys) in [(&a.app, false), (&a.admin, true)] {
            let found = caller.ok(name, json!({"id": done["id"]})).await;
            assert_eq!((&found["state"], found.to_string().contains("kvs")), (&done["state"], sees_keys));
        }
    }
    a.admin.ok("Auth/RoleDelete", json!({"role": "app"})).await;
    assert!(a.app.error("Transactions/Execute", request).await.starts_with(DENIED));

    let to = b.anonymous.ok("Participant/Identify", json!({})).await;
    let id = format!("{:x}.1.5", to["clusterId"].as_str().unwrap().parse::<u64>().unwrap());
    let as_own = json!({"id": id, "to": to, "share": share("b", "app/k"), "caller_roles": [super::rpc::b64("root")]});
    assert_eq!(b.anonymous.with("participant-secret", SHARED).error("Participant/Prepare", as_own).await, DENIED);
}

#[tokio::test]
async fn a_prepared_transaction_commits_after_its_permissions_are_revoked() {
    let (a, b) = linked().await;
    b.admin.set("participant-secret/a", SHARED).await;
    b.admin.add_role("*@a", &[("READWRITE", "app/")]).await;
    // Lock the key in the coordinating cluster with another prepared transaction. This delays that cluster's vote until
    // the test has revoked the permissions.
    let to = a.admin.ok("Participant/Identify", json!({})).await;
    let blocker =
        a.admin.ok("Participant/Prepare", json!({"id": "1.1.1", "to": to, "share": share("a", "app/k")})).await;
    assert_eq!(blocker["yes"], true);
    let request = json!({"shares": [share("b", "app/k"), share("a", "app/k")], "lock_wait_ms": 9_900});
    tokio::join!(a.app.ok("Transactions/Execute", request), async {
        until("the vote", || async { b.admin.ok("Transactions/List", json!({})).await.get("inDoubt").cloned() }).await;
        b.admin.ok("Auth/RoleDelete", json!({"role": "*@a"})).await;
        b.admin.set("participant-secret/a", "").await;
        a.admin.ok("Auth/UserDelete", json!({"name": "app"})).await;
        a.admin.ok("Participant/Decide", json!({"id": "1.1.1", "to": to})).await;
    });
    for cluster in [&a, &b] {
        settled(cluster).await;
        assert_eq!(cluster.admin.ok("KV/Range", key("app/k")).await["count"], "1");
    }
}

#[tokio::test]
async fn three_phase_commit_needs_the_permission_of_every_participant() {
    let clusters = [("a", secured(1, &[]).await), ("b", secured(1, &[]).await), ("c", secured(1, &[]).await)];
    for (own, cluster) in &clusters {
        for (name, other) in &clusters {
            let secret = format!("between-clusters-{}-and-{}", own.min(name), own.max(name));
            cluster.admin.set(&format!("participant/{name}"), &other.bed.endpoints()[0]).await;
            cluster.admin.set(&format!("participant-secret/{name}"), &secret).await;
        }
    }
    let [(_, a), (_, b), (_, c)] = &clusters;
    let shares = ["a", "b", "c"].map(|name| share(name, "app/k"));
    for (permitting, state, count) in [(b, "ABORTED", Value::Null), (c, "COMMITTED", json!("1"))] {
        permitting.admin.add_role("app@a", &[("READWRITE", "app/")]).await;
        let begun = a.app.ok("Transactions/Execute", json!({"shares": shares, "protocol": "THREE_PHASE"})).await;
        for (_, cluster) in &clusters {
            settled(cluster).await;
            assert_eq!(cluster.app.ok("KV/Range", key("app/k")).await["count"], count, "{begun}");
        }
        assert_eq!(a.app.ok("Transactions/Get", json!({"id": begun["id"]})).await["state"], state);
    }
}
