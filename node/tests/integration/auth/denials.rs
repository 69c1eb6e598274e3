//! Tests that a denial names the permission that is missing.

use serde_json::json;

use super::rpc::{b64, key};
use super::{DENIED, Secured, secured};

#[tokio::test]
async fn a_denial_by_etcds_api_keeps_its_text_and_has_a_hint() {
    let Secured { bed: _bed, admin, app, .. } = secured(1, &[]).await;
    admin.ok("Lease/LeaseGrant", json!({"ID": 1, "TTL": 600})).await;
    admin.ok("KV/Put", json!({"key": b64("secret"), "lease": 1})).await;
    let app = app.with("authorization", app.token());
    let nested =
        json!({"success": [{"request_put": key("app/k")}], "failure": [{"request_txn": {"compare": [key("wo/k")]}}]});
    let lease = "access to the lease, which belongs to another user or has other keys attached";
    let long = format!("write permission on the key \"{}...\"", "\\n".repeat(128));
    for (route, request, missing) in [
        ("kv/put", key("ro/k"), r#"write permission on the key "ro/k""#),
        ("kv/put", json!({"key": b64("wo/k"), "prev_kv": true}), r#"read permission on the key "wo/k""#),
        ("kv/put", key(&"\n".repeat(20_000)), &long),
        ("kv/range", json!({"key": b64("no/"), "range_end": b64("no0")}), r#"read permission on the prefix "no/""#),
        (
            "kv/deleterange",
            json!({"key": b64("a"), "range_end": b64("c")}),
            r#"write permission on the keys from "a" to "c""#,
        ),
        ("kv/txn", nested, r#"read permission on the key "wo/k""#),
        ("lock/lock", json!({"name": b64("no")}), r#"readwrite permission on the prefix "no/""#),
        ("lease/revoke", json!({"ID": 1}), lease),
        ("lease/timetolive", json!({"ID": 1, "keys": true}), lease),
        ("auth/user/list", json!({}), "the role root"),
    ] {
        let response = super::credentials::post(&app, &format!("/v3/{route}"), request).await;
        let error: serde_json::Value = serde_json::from_str(&response).unwrap();
        assert_eq!(error["message"], "etcdserver: permission denied", "{route}");
        assert_eq!(error["hint"], format!("the user \"app\" lacks {missing}"), "{route}");
    }
}

#[tokio::test]
async fn a_denial_by_quorates_api_names_the_key_or_role_in_its_text() {
    let Secured { bed: _bed, app, .. } = secured(1, &[]).await;
    let shares = json!({"shares": [{"participant": "a", "operations": [{"request_put": key("app/k")}, {"request_put": key("ro/k")}]}]});
    for (name, request, missing) in [
        ("Register/Write", key("ro/k"), r#"write permission on the key "ro/k""#),
        ("Register/Read", key("wo/k"), r#"read permission on the key "wo/k""#),
        ("History/Changes", key("wo/k"), r#"read permission on the key "wo/k""#),
        ("Usage/Sizes", json!({"prefix": b64("no/")}), r#"read permission on the prefix "no/""#),
        ("Transactions/Execute", shares, r#"write permission on the key "ro/k""#),
        ("Transactions/List", json!({}), "the role root"),
        ("Transactions/Watch", json!({}), "the role root"),
    ] {
        assert_eq!(app.error(name, request).await, format!("{DENIED}: the user \"app\" lacks {missing}"), "{name}");
    }
}
