//! Sends every RPC, and compares its audit record with the keys that it changed or returned.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::MethodDescriptor;
use quorate_testbed::TestbedMember;
use serde_json::{Value, json};

use super::audit_log::record;
use super::rpc::{METHODS, RpcCaller, b64, key};
use super::{Secured, secured};
use crate::common::until;

/// Calls whose requests do not name the keys that they use. The prefix filter must not drop their records.
const WITHOUT_KEY_LIST: [&str; 9] = [
    "Lease/LeaseRevoke",
    "Lease/LeaseTimeToLive",
    "Transactions/Get",
    "Transactions/List",
    "Transactions/Watch",
    "Diagnostics/Locks",
    "Diagnostics/Diagnose",
    "Usage/Sizes",
    "Usage/Top",
];

/// The revision of each stored key.
async fn stored(admin: &RpcCaller) -> BTreeMap<String, Value> {
    let all = admin.ok("KV/Range", json!({"key": "AA==", "range_end": "AA=="})).await;
    all["kvs"].as_array().into_iter().flatten().map(|kv| (keys_in(kv).concat(), kv["modRevision"].clone())).collect()
}

/// Every string in a response that is a key under `app/`.
fn keys_in(value: &Value) -> Vec<String> {
    match value {
        Value::String(text) => {
            let decoded = STANDARD.decode(text).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            decoded.filter(|key| key.starts_with("app/")).into_iter().collect()
        }
        Value::Array(items) => items.iter().flat_map(keys_in).collect(),
        Value::Object(fields) => fields.values().flat_map(keys_in).collect(),
        _ => Vec::new(),
    }
}

fn covers(record: &Value, key: &str) -> bool {
    record["keys"].as_array().into_iter().flatten().chain([record]).any(|used| {
        let [first, end] = ["key", "range_end"].map(|field| used[field].as_str().unwrap_or_default());
        key == first || (first..end).contains(&key)
    })
}

/// Leaves `app/1` as the only key, under lease 1, and returns a request that uses it or its neighbors.
async fn prepare(admin: &RpcCaller, name: &str, transaction: &Value) -> Value {
    let all = json!({"key": b64("app/"), "range_end": b64("app0")});
    admin.ok("KV/DeleteRange", all.clone()).await;
    let _exists = admin.call("Lease/LeaseGrant", json!({"ID": 1, "TTL": 3600})).await;
    let revision = admin.ok("KV/Put", json!({"key": b64("app/1"), "lease": 1})).await["header"]["revision"].clone();
    let writes = json!([{"request_put": key("app/2")}, {"request_range": key("app/1")}]);
    match name {
        "KV/Range" | "KV/RangeStream" | "KV/DeleteRange" => all,
        "KV/Put" | "Lock/Unlock" | "Register/Read" | "Register/Write" | "Restore/WriteRegister" => key("app/1"),
        "KV/Txn" => json!({"success": [{"request_txn": {"success": writes}}]}),
        "Transactions/Execute" => json!({"shares": [{"participant": "own", "operations": writes}]}),
        "Transactions/Get" | "Transactions/Watch" => json!({"id": transaction}),
        "Watch/Watch" => json!({"create_request": all}),
        "History/Changes" => json!({"key": b64("app/1"), "start_revision": revision}),
        "Lease/LeaseRevoke" => json!({"ID": 1}),
        "Lease/LeaseTimeToLive" => json!({"ID": 1, "keys": true}),
        "Lock/Lock" | "Election/Campaign" => json!({"name": b64("app"), "lease": 1}),
        "Election/Leader" | "Election/Observe" => json!({"name": b64("app")}),
        "Election/Proclaim" | "Election/Resign" => json!({"leader": {"key": b64("app/1"), "rev": revision}}),
        _ => json!({}),
    }
}

fn record_of(member: &TestbedMember, method: &MethodDescriptor, port: &str) -> Value {
    let operation = format!("{}/{}", method.parent_service().full_name(), method.name());
    record(member, &json!({"log": "audit", "operation": operation, "port": port}))
}

async fn check_every_rpc(prefix_flags: &[&str]) {
    let Secured { bed, admin, anonymous, .. } = secured(1, &[&["--audit-log-level=all"], prefix_flags].concat()).await;
    let (member, root) = (&bed.members[0], anonymous.log_in("root").await);
    admin.set("participant-secret/own", "the-secret-of-this-cluster").await;
    admin.set("participant/own", &member.client_url).await;
    admin.add_role("root@own", &[("READWRITE", "app/")]).await;
    let execute = prepare(&admin, "Transactions/Execute", &Value::Null).await;
    let transaction = &until("a transaction", || async {
        admin.call("Transactions/Execute", execute.clone()).await.ok()
    })
    .await["id"];
    record(member, &json!({"operation": "quorate.v1.Transactions/Execute", "parameters": {"id": transaction}}));
    let mut methods = Vec::from_iter(METHODS.iter().filter(|(name, _)| !name.starts_with("Health/")));
    methods.sort_by_key(|(name, _)| name == "Auth/AuthDisable");
    let mut with_keys = BTreeSet::new();
    for (name, method) in methods {
        let (caller, port) = if name.starts_with("Admin/") { (&admin, "admin") } else { (&root, "client") };
        let request = prepare(&admin, name, transaction).await;
        let before = stored(&admin).await;
        let response = caller.call(name, request.clone()).await;
        assert!(response.is_ok() || request == json!({}), "{name}: {response:?}");
        let after = stored(&admin).await;
        let changed = before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key));
        let changed = Vec::from_iter(changed.cloned());
        let used = [changed.clone(), keys_in(&response.unwrap_or_default()), keys_in(&request)].concat();
        if used.is_empty() && !prefix_flags.is_empty() {
            continue;
        }
        let record = record_of(member, method, port);
        assert!(changed.is_empty() || record["class"] == "write" || record["class"] == "admin", "{record}");
        if !WITHOUT_KEY_LIST.contains(&name.as_str()) && !name.starts_with("Archive/") {
            assert!(used.iter().all(|key| covers(&record, key)), "{used:?}: {record}");
            assert!(!covers(&record, "app-2") && !covers(&record, "other/1"), "{record}");
            with_keys.extend(used.first().map(|_| name));
        }
    }
    record(member, &json!({"operation": "v3electionpb.Election/Observe", "stage": "started"}));
    assert_eq!(with_keys.len(), 18, "{with_keys:?}");
    assert!(covers(&record(member, &json!({"operation": "quorate.v1.Participant/Prepare", "result": "OK"})), "app/2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: `cargo xtask test slow`"]
async fn every_rpc_has_a_record_with_the_keys_that_it_used() {
    check_every_rpc(&[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: `cargo xtask test slow`"]
async fn no_rpc_uses_a_key_under_an_audited_prefix_without_a_record() {
    check_every_rpc(&["--audit-log-prefixes=app/"]).await;
}
