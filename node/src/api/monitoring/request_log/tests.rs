use bytes::Bytes;
use http::HeaderValue;
use prost::Message;
use prost_reflect::DynamicMessage;
use serde_json::{Value, json};

use super::*;
use crate::api::rpcs::Rpc;
use crate::tls::{ClientAddress, ConnectionOrigin};

const PUT: &str = "etcdserverpb.KV/Put";
const TXN: &str = "etcdserverpb.KV/Txn";
const COMPACT: &str = "etcdserverpb.KV/Compact";

fn base64(text: &str) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, text)
}

fn record(operation: &str, request: &Value) -> RequestRecord {
    let method = Rpc::at(operation).unwrap();
    let origin = ConnectionOrigin::new(ClientAddress::Tcp(([192, 0, 2, 7], 4711).into()), None);
    let mut record = RequestRecord::new(method, origin);
    let message = DynamicMessage::deserialize(method.input.clone().unwrap(), request).unwrap();
    record.add_request(message.encode_to_vec().into());
    record
}

fn line_of(record: &RequestRecord) -> Value {
    let context =
        LineContext { time: SystemTime::UNIX_EPOCH, member: "m1", is_slow_log: false, is_denial: false, dropped: 0 };
    let line = String::from_utf8(line::format(record, &context)).unwrap();
    assert_eq!(line.lines().count(), 1, "{line}");
    serde_json::from_str(&line).unwrap()
}

#[test]
fn a_log_line_contains_the_caller_the_key_and_the_result() {
    let mut put = record(PUT, &json!({"key": base64("a\n\"b"), "value": base64("secret"), "lease": i64::MAX}));
    (put.user, put.revision, put.duration) = (Bytes::from("shop"), 12, Duration::from_micros(2_005));
    let expected = json!({
        "timestamp": "1970-01-01T00:00:00.000000Z", "log": "audit", "member": "m1", "class": "write", "user": "shop",
        "address": "192.0.2.7:4711", "port": "client", "protocol": "grpc", "operation": PUT, "key": "a\n\"b",
        "parameters": {"lease": "9223372036854775807"}, "result": "OK", "revision": 12, "duration_ms": 2.005,
        "lease": "7fffffffffffffff",
    });
    assert_eq!(line_of(&put), expected);
    assert_eq!(line_of(&record(PUT, &json!({"key": "/w=="})))["key_base64"], "/w==");
    let long = line_of(&record(PUT, &json!({"key": base64(&"€".repeat(1_000))})));
    assert_eq!((long["key"].as_str().map(str::len), &long["key_length"]), (Some(1_023), &json!(3_000)));
}

#[test]
fn the_log_line_of_a_transaction_lists_its_writes_first() {
    let nested =
        json!({"request_txn": {"success": [{"request_delete_range": {"key": base64("d"), "range_end": base64("e")}}]}});
    let txn = json!({"compare": [{"key": base64("c")}], "success": [{"request_put": {"key": base64("p")}}], "failure": [nested]});
    let line = line_of(&record(TXN, &txn));
    let keys = json!([
        {"action": "put", "key": "p", "branch": "success"},
        {"action": "delete", "key": "d", "range_end": "e", "branch": "failure"},
        {"action": "compare", "key": "c"},
    ]);
    assert_eq!((&line["key"], &line["keys"]), (&json!("p"), &keys));
}

#[test]
fn no_request_log_line_contains_a_value_or_a_secret() {
    let (secret, encoded) = ("hunter2", base64("hunter2"));
    let put = json!({"request_put": {"key": "YQ==", "value": encoded}});
    for (operation, request, shown) in [
        ("etcdserverpb.Auth/Authenticate", json!({"name": secret, "password": secret}), Value::Null),
        (
            "etcdserverpb.Cluster/MemberAdd",
            json!({"peerURLs": [format!("http://a:{secret}@b:2380"), "http://c:2380"]}),
            json!({"peerURLs": ["b:2380", "http://c:2380"]}),
        ),
        (
            "etcdserverpb.Auth/UserAdd",
            json!({"name": "a", "password": secret, "hashedPassword": secret}),
            json!({"name": "a"}),
        ),
        (
            "etcdserverpb.Auth/RoleGrantPermission",
            json!({"name": "r", "perm": {"permType": "WRITE", "key": "YQ=="}}),
            json!({"name": "r", "perm": {"permType": "WRITE", "key": "a"}}),
        ),
        (
            "quorate.admin.v1.Admin/Configure",
            json!({"settings": {"participant-secret/b": secret}}),
            json!({"settings": ["participant-secret/b"]}),
        ),
        (
            "quorate.v1.Restore/Stage",
            json!({"number": 1, "keys": [{"value": encoded}], "auth": encoded}),
            json!({"number": 1}),
        ),
        ("quorate.v1.Replica/Promote", json!({"token": secret}), Value::Null),
        (
            "quorate.v1.Transactions/Execute",
            json!({"shares": [{"participant": "b", "operations": [put]}]}),
            Value::Null,
        ),
        ("v3electionpb.Election/Campaign", json!({"name": "YQ==", "value": encoded}), Value::Null),
        (TXN, json!({"compare": [{"key": "YQ==", "value": encoded}], "success": [put]}), Value::Null),
    ] {
        let line = line_of(&record(operation, &request));
        assert_eq!(line["parameters"], shown, "{operation}");
        assert!(!line.to_string().contains(secret) && !line.to_string().contains(&encoded), "{line}");
    }
}

#[test]
fn the_audit_level_and_prefix_filters_apply_only_to_data_requests() {
    use AuditLogLevel::{Admin, All, Writes};
    let (inside, outside) = (json!({"key": base64("shop/1")}), json!({"key": base64("blog/1")}));
    for (operation, request, lowest_level) in [
        (COMPACT, json!({}), Some(Admin)),
        ("etcdserverpb.Auth/Authenticate", json!({}), Some(Admin)),
        ("etcdserverpb.Maintenance/Alarm", json!({"action": "ACTIVATE"}), Some(Admin)),
        ("etcdserverpb.Maintenance/Alarm", json!({"action": "GET"}), None),
        (PUT, inside.clone(), Some(Writes)),
        (PUT, outside.clone(), None),
        ("etcdserverpb.Lease/LeaseRevoke", json!({"ID": 1}), Some(Writes)),
        ("etcdserverpb.KV/DeleteRange", json!({"key": "AA==", "range_end": "AA=="}), Some(Writes)),
        (TXN, json!({"success": [{"request_put": outside}, {"request_put": inside}]}), Some(Writes)),
        (TXN, json!({"success": [{"request_range": inside}]}), Some(All)),
    ] {
        let is_recorded = |level: &AuditLogLevel| {
            let policy =
                RequestLogPolicy { level: *level, prefixes: vec!["shop/".to_owned()], slow_after: Duration::ZERO };
            policy.audit_queue(&record(operation, &request)).is_some()
        };
        assert_eq!([Admin, Writes, All].into_iter().find(is_recorded), lowest_level, "{operation} {request}");
    }
}

#[test]
fn only_privileged_callers_can_fill_the_queue_of_administrative_audit_records() {
    let policy = RequestLogPolicy { level: AuditLogLevel::Admin, prefixes: Vec::new(), slow_after: Duration::ZERO };
    for (operation, code, reason, is_privileged, queue) in [
        (COMPACT, Code::OutOfRange, "COMPACTED", true, Some(RecordQueue::Admin)),
        (COMPACT, Code::Cancelled, "OTHER", false, Some(RecordQueue::Denial)),
        (COMPACT, Code::PermissionDenied, "PERMISSION_DENIED", false, Some(RecordQueue::Denial)),
        (PUT, Code::InvalidArgument, "UNAUTHENTICATED", false, Some(RecordQueue::Denial)),
        (PUT, Code::ResourceExhausted, "QUOTA_EXCEEDED", false, Some(RecordQueue::Quota)),
        (PUT, Code::ResourceExhausted, "RATE_LIMITED", false, None),
    ] {
        let mut record = record(operation, &json!({}));
        (record.code, record.reason, record.is_privileged) =
            (code, Some(HeaderValue::from_static(reason)), is_privileged);
        assert_eq!(policy.audit_queue(&record), queue, "{operation} {reason}");
    }
}

#[test]
fn polling_the_raft_log_is_audited_once_a_minute_per_user_and_on_every_error() {
    let (polls, start) = (RecordedPolls::default(), Instant::now());
    for (second, user, code, is_recorded) in [
        (0, "a", Code::Ok, true),
        (1, "a", Code::Ok, false),
        (2, "b", Code::Ok, true),
        (3, "a", Code::PermissionDenied, true),
        (59, "a", Code::Ok, false),
        (60, "a", Code::Ok, true),
    ] {
        let mut record = record(POLLED_METHOD, &json!({}));
        (record.user, record.code) = (Bytes::from(user), code);
        assert_eq!(!polls.covers(&record, || start + Duration::from_secs(second)), is_recorded, "at {second} s");
    }
}

#[test]
fn parameters_show_only_the_alternative_that_the_decoder_keeps() {
    let mut promote = record("quorate.v1.Replica/Promote", &json!({}));
    promote.message = Bytes::from_static(b"\x10\x05\x18\x07");
    assert_eq!(line_of(&promote)["parameters"], json!({"failover_revision": 7}));
}
