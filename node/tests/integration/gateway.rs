//! The JSON gateway: input forms, error messages and streams.
#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use http_body_util::BodyExt;
use rustix::process::Signal;
use serde_json::{Value, json};
use tonic::body::Body;
use tower::ServiceExt;

use crate::common::{Cluster, Member, until};
use crate::websocket::JsonSocket;

pub async fn post(member: &Member, route: &str, headers: &[(&str, &str)], json: &str) -> http::Response<Value> {
    let channel = member.client_channel();
    let request = http::Request::post(format!("/v3/{route}"));
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let (parts, body) = channel.oneshot(request.body(Body::new(json.to_owned())).unwrap()).await.unwrap().into_parts();
    http::Response::from_parts(parts, serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap())
}

/// Starts one member and puts the key `a` with the value `x`.
async fn ready() -> Cluster {
    let cluster = Cluster::start(1, &[]);
    cluster.members[0].put_surely("a", "x").await;
    cluster
}

#[tokio::test]
async fn json_errors_name_the_field_and_its_invalid_value_and_state_the_expected_form() {
    let cluster = ready().await;
    for (route, json, words) in [
        ("kv/range", r#"{"limit":"n/a"}"#, r#"RangeRequest.limit: invalid value "n/a": expected a signed"#),
        ("kv/range", r#"{"keysOnly":"yes"}"#, r#".keysOnly: invalid value "yes": expected true or false"#),
        ("kv/range", r#"{"sort_order":"down"}"#, r#""down": expected one of NONE, ASCEND, DESCEND"#),
        ("kv/put", r#"{"key":"Zm9v","value":"smFsy"}"#, r#".value: invalid value "smFsy": expected a base64"#),
        ("kv/put", "[]", "PutRequest: invalid value []: expected an object"),
        ("kv/txn", r#"{"failure":[{},{"request_put":{"lease":1.5}}]}"#, ".failure[1].request_put.lease: invalid"),
        ("kv/txn", r#"{"success":{}}"#, ".success: invalid value {}: expected an array"),
        ("kv/txn", r#"{"compare":[{"lease":1,"version":1}]}"#, ".compare[0]: lease and version exclude"),
        ("watch", r#"{"create_request":{"filters":["PUT"]}}"#, ".create_request.filters[0]: invalid"),
    ] {
        let response = post(&cluster.members[0], route, &[], json).await;
        assert!(
            response.status() == 400 && response.body()["message"].as_str().unwrap().contains(words),
            "{response:?}"
        );
    }
}

#[tokio::test]
async fn only_the_routes_of_etcd_ignore_parts_of_a_request() {
    let cluster = ready().await;
    let member = &cluster.members[0];
    let execute = "transactions/execute";
    for (route, json, words) in [
        (
            execute,
            r#"{"shares":[{},{"success":[]}]}"#,
            "ExecuteRequest.shares[1].success: unknown field: the fields of Share are participant, compare, operations",
        ),
        (
            execute,
            r#"{"shares":[{"operations":[{"request_put":{"val":null}}]}]}"#,
            ".operations[0].request_put.val: unknown field",
        ),
        (execute, r#"{"shares":[{"compare":[{}],"compare":null}]}"#, ".shares[0].compare: the field is given twice"),
        (execute, r#"{"client_id":"a","clientId":"b"}"#, ".clientId: the field is given twice"),
        (execute, r#"{"shares":[{"operations":[{"request_put":{},"request_range":{}}]}]}"#, "exclude each other"),
        (
            execute,
            r#"{"shares":[{"compare":[{"key":"YQ==","value":"eA=="}]}]}"#,
            ".compare[0].value: a compare with the target VERSION ignores this field: set target to VALUE",
        ),
        (execute, r#"{"shares":[]},"client_id":"a"}"#, "text follows the end of the request"),
        ("transactions/list?over=true", "{}", "takes no query parameters"),
        ("transactions/get", r#"{"client_id":"a"}"#, "the fields of GetTransactionRequest are id"),
        ("transactions/watch", r#"{"ID":"1.1.1"}"#, ".ID: unknown field"),
        ("transactions/resolve", r#"{"id":"1.1.1","commit":true}"#, ".commit: unknown field"),
        ("register/write", r#"{"key":"YQ==","val":"eA=="}"#, ".val: unknown field"),
        ("register/read", r#"{"key":"YQ==","range_end":"eA=="}"#, ".range_end: unknown field"),
    ] {
        let response = post(member, route, &[], json).await;
        assert!(
            response.status() == 400 && response.body()["message"].as_str().unwrap().contains(words),
            "{response:?}"
        );
        assert_eq!(response.headers()["quorate-outcome"], "NOT_APPLIED");
    }
    let defaults = "{\"over\":null,\"limit\":0}\r\n";
    assert_eq!(post(member, "transactions/list", &[], defaults).await.status(), 200);
    let careless = r#"{"compares":[],"compare":[],"compare":[{"key":"YQ==","value":"eA=="}]}}"#;
    assert_eq!(post(member, "kv/txn?a=b", &[], careless).await.status(), 200);
}

#[tokio::test]
async fn a_transaction_without_a_commit_has_an_error_status_and_an_abort_has_the_state_aborted() {
    let clusters = [ready().await, ready().await];
    crate::transactions::introduce(&clusters, &["a", "b"], "http").await;
    let member = &clusters[0].members[0];
    let call =
        async |route: &str, body: &Value| post(member, &format!("transactions/{route}"), &[], &body.to_string()).await;
    let put = json!([{"request_put": {"key": "Yg=="}}]);
    let both = json!({"shares": [{"participant": "a", "operations": put}, {"participant": "b", "operations": put}]});
    assert_eq!(call("execute", &both).await.body()["state"], "COMMITTED");

    // While `b` is frozen, a transaction is undecided until it is resolved, and then cannot finish its abort.
    clusters[1].members[0].signal(Signal::STOP).unwrap();
    let resolve_undecided = async {
        let open = until("the transaction has begun", || async {
            call("list", &json!({})).await.body().get("coordinated").cloned()
        });
        let id = json!({"id": open.await[0]["id"]});
        let undecided = call("get", &id).await;
        assert!(undecided.status() == 503 && undecided.headers()["quorate-outcome"] == "UNKNOWN", "{undecided:?}");
        (call("resolve", &id).await, id)
    };
    let request = json!({"shares": both["shares"], "client_id": uuid::Uuid::now_v7().to_string()});
    let (executed, (resolved, id)) = tokio::join!(call("execute", &request), resolve_undecided);
    for response in [executed, resolved, call("execute", &request).await, call("get", &id).await] {
        let body = response.body();
        assert!(response.status() == 422 && response.headers()["quorate-reason"] == "ABORTED", "{response:?}");
        assert!(body["state"] == "ABORTED" && body["abort_cause"]["kind"] == "ADMINISTRATIVE", "{body}");
        assert!(body["code"] == 10 && body["id"] == id["id"] && body["error"] == body["message"], "{body}");
    }
    assert_eq!(call("list", &json!({})).await.body()["coordinated"][0]["state"], "ABORTED");
    let mut watch = JsonSocket::open(member, "transactions/watch", &[]).await.unwrap();
    assert_eq!(watch.call(&id).await["result"]["state"], "ABORTED");
    let mut socket = JsonSocket::open(member, "transactions/execute", &[]).await.unwrap();
    assert_eq!(socket.call(&request).await["state"], "ABORTED");
}

#[tokio::test]
async fn rejecting_a_malformed_request_uses_little_memory() {
    const BODY_BYTES: usize = 600_000;
    let cluster = ready().await;
    let member = &cluster.members[0];
    let peak_bytes = || -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid().unwrap())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        peak.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
    };
    let before = peak_bytes();
    for (route, start, item, words) in [
        ("kv/txn", r#"{"success":["#, "{}", "too many operations"),
        ("kv/put", r#"{"unknown":["#, r#"{"a":0}"#, "key is not provided"),
        ("kv/put", r#"{"key":["#, "[[]]", "expected a base64"),
        ("transactions/execute", r#"{"shares":["#, "{}", "too many operations"),
    ] {
        let json = format!("{start}{}]}}", vec![item; BODY_BYTES / (item.len() + 1)].join(","));
        let response = post(member, route, &[], &json).await;
        assert!(response.body()["message"].as_str().unwrap().contains(words), "{start}: {response:?}");
        let growth = peak_bytes() - before;
        assert!(growth < 25 * BODY_BYTES, "{start}{item}: the member's peak memory grew by {growth} bytes");
    }
}

#[tokio::test]
async fn enum_names_are_accepted_in_any_case() {
    let cluster = ready().await;
    for (result, holds) in [("not_equal", false), ("NotEqual", false), ("3", false), ("equal", true)] {
        let txn = json!({"compare": [{"key": "YQ==", "target": "value", "result": result, "value": "eA=="}]});
        let response = post(&cluster.members[0], "kv/txn", &[], &format!("\u{feff}{txn}")).await;
        assert!(response.status() == 200 && (response.body()["succeeded"] == true) == holds, "{result}: {response:?}");
    }
}

#[tokio::test]
async fn json_transactions_nest_up_to_the_documented_depth() {
    let cluster = ready().await;
    let nested = |levels: usize| r#"{"success":[{"request_txn":"#.repeat(levels - 1) + "{}" + &"}]}".repeat(levels - 1);
    assert_eq!(post(&cluster.members[0], "kv/txn", &[], &nested(42)).await.status(), 200);
    let response = post(&cluster.members[0], "kv/txn", &[], &nested(60)).await;
    assert!(response.status() == 400 && response.body().to_string().contains("at most 42"), "{response:?}");
}

#[tokio::test]
async fn a_large_response_is_complete_and_keeps_its_headers() {
    let cluster = ready().await;
    cluster.members[0].put("a", &"xxx".repeat(100_000)).await.unwrap();
    let response = post(&cluster.members[0], "kv/put", &[], r#"{"key":"YQ==","prev_kv":true}"#).await;
    assert!(response.body()["prev_kv"]["value"] == "eHh4".repeat(100_000));
    assert!(response.headers().contains_key("quorate-session"));
}

#[tokio::test]
async fn a_watch_ends_with_an_error_line_when_the_member_stops() {
    let cluster = ready().await;
    let mut socket = TcpStream::connect(cluster.members[0].client_address()).unwrap();
    let json = r#"{"create_request":{"key":"YQ=="}}"#;
    write!(socket, "POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{json}", json.len()).unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains(r#""created":true"#)));
    cluster.members[0].send_sigterm();
    assert!(lines.any(|line| line.contains(r#""code":14"#)));
    assert!(lines.any(|line| line == "0"), "the chunked body is terminated");
}

#[tokio::test]
async fn a_replication_error_arrives_before_the_deadline_and_names_the_members() {
    let cluster = ready().await;
    let headers = [("quorate-ack", "ANY 1 (elsewhere)"), ("grpc-timeout", "4S")];
    let response = until("replication policies are allowed, and a response arrives in time", || async {
        Some(post(&cluster.members[0], "kv/put", &headers, r#"{"key":"YQ=="}"#).await).filter(|response| {
            response.status() != 400 && response.body()["code"] != tonic::Code::DeadlineExceeded as i32
        })
    });
    let response = response.await;
    assert!(response.body().to_string().contains("the write is committed"), "{response:?}");
    assert!(response.headers().contains_key("quorate-acked"), "{response:?}");
}

#[tokio::test]
async fn registers_and_transactions_are_available_through_the_gateway() {
    let cluster = ready().await;
    let member = &cluster.members[0];
    let call = async |route, request: Value| post(member, route, &[], &request.to_string()).await.into_body();
    call("register/write", json!({"key": "cg==", "value": "eA=="})).await;
    assert_eq!(call("register/read", json!({"key": "cg=="})).await["value"], "eA==");

    let mut socket = TcpStream::connect(member.client_address()).unwrap();
    write!(socket, "POST /v3/transactions/watch HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "HTTP/1.1 200 OK");
    member.configure(&[("participant/a", &format!("http://{}", member.client_address()))]).await.unwrap();
    let shares = json!({"shares": [{"participant": "a", "operations": [{"request_put": {"key": "Yg=="}}]}]});
    let id = call("transactions/execute", shares.clone()).await["id"].take();
    assert_eq!(call("transactions/get", json!({"id": id})).await["state"], "COMMITTED");
    assert!(lines.any(|line| line.contains("COMMITTED")));
    call("maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "CORRUPT"})).await;
    assert_eq!(call("transactions/execute", shares).await["message"], "etcdserver: corrupt cluster");
}

#[tokio::test]
async fn every_route_has_cors_headers_and_a_stream_asks_proxies_not_to_buffer_it() {
    let cluster = Cluster::start(1, &["--cors=https://app.example"]);
    cluster.members[0].put_surely("a", "x").await;
    let send = async |request: http::request::Builder, json: &str| {
        cluster.members[0].client_channel().oneshot(request.body(Body::new(json.to_owned())).unwrap()).await.unwrap()
    };
    for route in ["/health", "/readyz", "/version", "/metrics"] {
        for (origin, is_allowed) in [("https://app.example", true), ("https://other.example", false)] {
            let response = send(http::Request::get(route).header("origin", origin), "").await;
            assert_eq!(response.headers().contains_key("access-control-allow-origin"), is_allowed, "{route}, {origin}");
        }
    }
    let watch = send(http::Request::post("/v3/watch"), r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert_eq!(watch.headers()["x-accel-buffering"], "no");
}
