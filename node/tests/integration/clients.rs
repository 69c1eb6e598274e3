//! Tests compatibility with etcd's tools and clients. The tests start members with etcd's flags, and send requests in
//! the same way as client libraries for other languages.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::common::{Cluster, channel, until};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_testbed::{OwnedProcess, free_port};
use tonic::Code;
use tonic::codec::CompressionEncoding;

// ---- starting with etcd's flags --------------------------------------------------------------------------------

/// Starts a member in a shared working directory, without the testbed's default flags.
fn start(dir: &Path, name: &str, flags: &[String], variables: &[(String, String)]) -> OwnedProcess {
    let log = File::create(dir.join(format!("{name}.log"))).expect("a log file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-node"));
    command.args(flags).envs(variables.iter().cloned()).current_dir(dir);
    OwnedProcess::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log)).expect("the member starts")
}

async fn voters(port: u16) -> Option<Vec<String>> {
    let list = pb::MemberListRequest { linearizable: false };
    let members = ClusterClient::new(channel(port)).member_list(list).await.ok()?.into_inner().members;
    Some(members.into_iter().filter(|member| !member.is_learner).map(|member| member.name).collect())
}

#[tokio::test]
async fn a_cluster_starts_with_etcd_flags_and_a_member_joins_with_the_variables_printed_by_etcdctl() {
    let dir = tempfile::tempdir().expect("a directory");
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let ports: Vec<(u16, u16)> = (0..4).map(|_| (free_port(), free_port())).collect();
    let cluster: Vec<String> = (0..3).map(|n| format!("m{n}={}", url(ports[n].1))).collect();
    let own = |n: usize| {
        let (client, peer) = (url(ports[n].0), url(ports[n].1));
        let flags = [
            ("listen-client-urls", &client),
            ("advertise-client-urls", &client),
            ("listen-peer-urls", &peer),
            // Use long timeouts, because parallel tests compete for CPU.
            ("election-timeout", &"1000".to_owned()),
            ("heartbeat-interval", &"100".to_owned()),
        ];
        flags.map(|(flag, value)| format!("--{flag}={value}")).to_vec()
    };
    let mut running: Vec<OwnedProcess> = (0..3)
        .map(|n| {
            let (name, peer) = (format!("m{n}"), url(ports[n].1));
            let more = [
                format!("--name={name}"),
                format!("--data-dir={name}.etcd"),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--initial-cluster={}", cluster.join(",")),
                "--initial-cluster-token=etcd-cluster-1".to_owned(),
                "--initial-cluster-state=new".to_owned(),
            ];
            start(dir.path(), &name, &[own(n), more.to_vec()].concat(), &[])
        })
        .collect();
    for (client, _) in &ports[..3] {
        let put = || pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        until("each member accepts a put", || async { KvClient::new(channel(*client)).put(put()).await.ok() }).await;
        until("each member has published its name", || async {
            voters(*client).await.filter(|names| names.iter().all(|name| !name.is_empty()))
        })
        .await;
    }

    // Send the same request as `etcdctl member add m3 --peer-urls=…`, and build the environment variables that etcdctl
    // would print.
    let request = pb::MemberAddRequest { peer_ur_ls: vec![url(ports[3].1)], is_learner: false };
    let added = until("the member is added", || async {
        ClusterClient::new(channel(ports[0].0)).member_add(request.clone()).await.ok()
    })
    .await
    .into_inner();
    let new = added.member.expect("the new member").id;
    let named = |member: &pb::Member| {
        let name = if member.id == new { "m3" } else { member.name.as_str() }.to_owned();
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}")).collect::<Vec<_>>()
    };
    let variables = [
        ("ETCD_NAME", "m3".to_owned()),
        ("ETCD_INITIAL_CLUSTER", added.members.iter().flat_map(named).collect::<Vec<_>>().join(",")),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", url(ports[3].1)),
        ("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned()),
    ];
    // The variables that etcdctl prints do not include the cluster token, because etcd members can join without it.
    running.push(start(dir.path(), "m3", &own(3), &variables.map(|(name, value)| (name.to_owned(), value))));
    until("the new member is a voter and has published its name", || async {
        voters(ports[0].0).await?.iter().any(|name| name == "m3").then_some(())
    })
    .await;
    let read = || pb::RangeRequest { key: "k".into(), ..Default::default() };
    let found =
        until("the new member serves reads", || async { KvClient::new(channel(ports[3].0)).range(read()).await.ok() })
            .await;
    assert_eq!(found.into_inner().kvs.len(), 1);
}

#[tokio::test]
async fn systemd_is_notified_when_the_member_is_ready() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("notify");
    let socket = std::os::unix::net::UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("a socket");
    let (client, peer) = (free_port(), free_port());
    let flags =
        [("client", client), ("peer", peer)].map(|(who, port)| format!("--listen-{who}-urls=http://127.0.0.1:{port}"));
    let variables = [("NOTIFY_SOCKET".to_owned(), path.display().to_string())];
    let _running = start(dir.path(), "a", &flags, &variables);
    let mut word = [0; 64];
    let length = socket.recv(&mut word).expect("a notification");
    assert_eq!(&word[..length], b"READY=1");
    let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    KvClient::new(channel(client)).put(put).await.expect("the member accepts a put");
}

// ---- clients in other languages --------------------------------------------------------------------------------

async fn ready() -> (Cluster, u16) {
    let cluster = Cluster::start(1, &[]);
    cluster.leader().await;
    let port = cluster.members[0].client_address().port();
    (cluster, port)
}

/// Sends raw bytes and reads the response until `is_enough` holds, the connection closes or a read times out.
fn said(port: u16, bytes: &[u8], is_enough: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("connects");
    socket.set_read_timeout(Some(Duration::from_secs(30))).expect("a socket");
    socket.write_all(bytes).expect("writes");
    let (mut all, mut part) = (Vec::new(), [0; 4096]);
    while !is_enough(&all) {
        match socket.read(&mut part) {
            Ok(0) | Err(_) => break,
            Ok(length) => all.extend_from_slice(&part[..length]),
        }
    }
    all
}

fn over_http1(port: u16, method: &str, path: &str, kind: &str, body: &[u8]) -> (u16, String) {
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let answer = String::from_utf8_lossy(&said(port, &[head.as_bytes(), body].concat(), |_| false)).into_owned();
    let code = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
    (code, answer.split_once("\r\n\r\n").expect("a body").1.to_owned())
}

/// A gRPC frame with a `PutRequest` that sets the key `h` to the value `i`.
const PUT: &[u8] = b"\0\0\0\0\x06\n\x01h\x12\x01i";

#[tokio::test]
async fn grpc_over_http1_and_unknown_paths_return_404() {
    let (cluster, port) = ready().await;
    for kind in ["application/grpc", "application/json"] {
        let (code, why) = over_http1(port, "POST", "/etcdserverpb.KV/Put", kind, PUT);
        assert!(code == 404 && why.contains("HTTP/2"), "{code} {why}");
    }
    assert_eq!(cluster.members[0].get("h").await.expect("reads"), None, "the rejected put must not be applied");
    for (path, word) in [
        ("/", "/health"),
        ("/healthz", "/healthz"),
        ("/v3/kv", "no such call"),
        ("/v2/keys/a", "v2"),
        ("/readyz/nonsense", "linearizable_read"),
    ] {
        let (code, why) = over_http1(port, "GET", path, "text/plain", b"");
        assert!(code == 404 && why.contains(word), "{path}: {code} {why}");
    }
    for path in [
        "/livez/serializable_read",
        "/readyz/linearizable_read",
        "/readyz/serializable_read",
        "/readyz/non_learner",
        "/readyz/data_corruption",
        "/readyz?exclude=linearizable_read&verbose",
        "/health?serializable=true&exclude=NOSPACE",
    ] {
        until(path, || async { (over_http1(port, "GET", path, "", b"").0 == 200).then_some(()) }).await;
    }
}

#[tokio::test]
async fn health_endpoints_accept_options_requests() {
    let (_cluster, port) = ready().await;
    for path in ["/", "/health", "/readyz", "/livez/serializable_read", "/version"] {
        until(path, || async { (over_http1(port, "OPTIONS", path, "", b"").0 == 200).then_some(()) }).await;
    }
    for (method, path) in [("GET", "/"), ("OPTIONS", "/healthz"), ("OPTIONS", "/readyz/nonsense")] {
        assert_eq!(over_http1(port, method, path, "", b"").0, 404, "{method} {path}");
    }
}

#[tokio::test]
async fn health_reports_alarms_unless_excluded() {
    let (cluster, port) = ready().await;
    let raise = pb::AlarmRequest { action: 1, member_id: 0, alarm: 1 };
    until("an alarm is raised", || async { cluster.members[0].maintenance().alarm(raise).await.ok() }).await;
    let health = |query: &str| over_http1(port, "GET", &format!("/health{query}"), "", b"");
    assert_eq!(health(""), (503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}".to_owned()));
    assert_eq!(health("?exclude=NOSPACE"), (200, "{\"health\":\"true\",\"reason\":\"\"}".to_owned()));
}

#[tokio::test]
async fn compressed_requests_get_compressed_responses() {
    let (_cluster, port) = ready().await;
    for encoding in [CompressionEncoding::Gzip, CompressionEncoding::Deflate] {
        let mut kv = KvClient::new(channel(port)).send_compressed(encoding).accept_compressed(encoding);
        let value = "x".repeat(100_000);
        let put = pb::PutRequest { key: "k".into(), value: value.clone().into(), ..Default::default() };
        kv.put(put).await.expect("a compressed put");
        let found =
            kv.range(pb::RangeRequest { key: "k".into(), ..Default::default() }).await.expect("a compressed answer");
        assert_eq!(
            found.metadata().get("grpc-encoding").map(|name| name.as_bytes()),
            Some(encoding.to_string().as_bytes())
        );
        assert_eq!(found.into_inner().kvs[0].value, value);
    }
    // Most client libraries advertise that they accept compression. The member compresses a response only if the
    // request was compressed too.
    let mut kv = KvClient::new(channel(port)).accept_compressed(CompressionEncoding::Gzip);
    let found = kv.range(pb::RangeRequest { key: "k".into(), ..Default::default() }).await.expect("reads");
    assert!(found.metadata().get("grpc-encoding").is_none());
}

/// A frame of HTTP/2.
fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).expect("a small frame");
    [&[0, 0, length, kind, flags, 0, 0, 0, stream][..], payload].concat()
}

/// Whether stream 1 has ended, normally or with a reset.
fn has_ended(mut bytes: &[u8]) -> bool {
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    while let Some((&[high, middle, low, kind, flags, .., stream], _)) = bytes.split_first_chunk::<9>() {
        if stream == 1 && (kind == RESET || (kind == HEADERS && flags & 1 == 1)) {
            return true;
        }
        let length = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
        bytes = bytes.get(9 + length..).unwrap_or_default();
    }
    false
}

fn field(name: &str, value: &str) -> Vec<u8> {
    let length = |text: &str| u8::try_from(text.len()).expect("a short text");
    [&[0, length(name)], name.as_bytes(), &[length(value)], value.as_bytes()].concat()
}

#[tokio::test]
async fn a_request_with_an_invalid_authority_header_is_served() {
    const SETTINGS: u8 = 4;
    let (cluster, port) = ready().await;
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/etcdserverpb.KV/Put"),
        (":authority", "#initially=[http://127.0.0.1:2379]"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    let headers: Vec<u8> = headers.iter().flat_map(|(name, value)| field(name, value)).collect();
    let call = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(1, 4, 1, &headers),
        frame(0, 1, 1, PUT),
    ];
    let sent = tokio::task::spawn_blocking(move || said(port, &call.concat(), has_ended));
    sent.await.expect("no panic");
    assert_eq!(cluster.members[0].get("h").await.expect("reads").as_deref(), Some("i"));
}

/// The sum of a metric over all its labels.
fn sum(page: &str, metric: &str) -> f64 {
    let of = |line: &str| line.strip_prefix(metric)?.strip_prefix('{')?.rsplit_once(' ')?.1.parse::<f64>().ok();
    page.lines().filter_map(of).sum()
}

#[tokio::test]
async fn the_leader_exports_peer_latency_traffic_and_send_failures() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader().await;
    let port = cluster.members[leader].client_address().port();
    let page = || over_http1(port, "GET", "/metrics", "", b"").1;
    until("both peers have round-trip samples", async || {
        let page = page();
        let counts =
            page.lines().filter(|line| line.starts_with("etcd_network_peer_round_trip_time_seconds_count{To="));
        (counts.filter(|line| !line.ends_with(" 0")).count() == 2).then_some(())
    })
    .await;
    let before = page();
    cluster.members[leader].put_surely("k", &"v".repeat(100_000)).await;
    let sent = |page: &str| sum(page, "etcd_network_peer_sent_bytes_total");
    assert!(sent(&page()) >= sent(&before) + 100_000.0, "{before}\n{}", page());
    assert!(sum(&page(), "etcd_network_peer_received_bytes_total") > 0.0);
    let failures = |page: &str| sum(page, "etcd_network_peer_sent_failures_total");
    let before = failures(&page());
    cluster.members[(leader + 1) % 3].kill();
    until("send failures are counted", async || (failures(&page()) > before).then_some(())).await;
}

#[tokio::test]
async fn the_metrics_used_by_etcd_dashboards_are_exported() {
    let (cluster, port) = ready().await;
    cluster.members[0].put_surely("k", "v").await;
    let mut unknown = tonic::client::Grpc::new(channel(port));
    unknown.ready().await.expect("connects");
    let path = axum::http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Get");
    let codec = tonic_prost::ProstCodec::<pb::PutRequest, pb::PutResponse>::default();
    let refused = unknown
        .unary(tonic::Request::new(pb::PutRequest::default()), path, codec)
        .await
        .expect_err("the method does not exist");
    assert_eq!(refused.message(), "unknown method Get for service etcdserverpb.KV");
    let large = pb::PutRequest { key: "k".into(), value: vec![0; 3 << 20].into(), ..Default::default() };
    let refused = KvClient::new(channel(port)).put(large).await.expect_err("the request exceeds the size limit");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().starts_with("grpc: received message larger than max (3145"), "{}", refused.message());
    let too_new = pb::RangeRequest { key: "k".into(), revision: 1_000, ..Default::default() };
    KvClient::new(channel(port)).range(too_new).await.expect_err("a future revision");
    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    KvClient::new(channel(port)).delete_range(delete).await.expect("deletes");
    let (_, page) = over_http1(port, "GET", "/metrics", "", b"");
    for name in [
        "etcd_server_has_leader 1",
        "etcd_server_leader_changes_seen_total ",
        "etcd_server_proposals_failed_total ",
        "etcd_server_proposals_pending ",
        "etcd_disk_wal_fsync_duration_seconds_bucket{",
        "etcd_disk_backend_commit_duration_seconds_bucket{",
        "etcd_mvcc_db_total_size_in_bytes ",
        "etcd_mvcc_put_total ",
        "etcd_mvcc_delete_total 1",
        "etcd_mvcc_range_total ",
        "etcd_mvcc_txn_total 0",
        "etcd_server_quota_backend_bytes ",
        "etcd_network_client_grpc_received_bytes_total ",
        "etcd_network_client_grpc_sent_bytes_total ",
        "grpc_server_started_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 0",
        "grpc_server_handled_total{grpc_code=\"OutOfRange\",grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 1",
        "grpc_server_handling_seconds_bucket{grpc_method=\"Put\",",
        "process_resident_memory_bytes ",
        "process_open_fds ",
        "process_max_fds ",
        "process_start_time_seconds ",
    ] {
        assert!(page.lines().any(|line| line.starts_with(name)), "{name} in\n{page}");
    }
    for seen in ["etcd_mvcc_put_total 0", "etcd_mvcc_range_total 0"] {
        assert!(!page.lines().any(|line| line == seen), "{seen} in\n{page}");
    }
}

#[tokio::test]
async fn the_json_gateway_serves_calls_and_watches() {
    let (cluster, port) = ready().await;
    let call =
        |path: &str, json: &str| over_http1(port, "POST", path, "application/x-www-form-urlencoded", json.as_bytes());
    let (code, put) = call("/v3/kv/put", r#"{"key": "Zm9v", "value": "YmFy"}"#);
    assert!(code == 200 && put.contains(r#""revision":"2""#), "{code} {put}");
    assert_eq!(cluster.members[0].get("foo").await.expect("reads").as_deref(), Some("bar"));
    let (code, found) = call("/v3alpha/kv/range", r#"{"key": "Zm9v", "limit": "1", "what_older_releases_knew": 1}"#);
    assert!(code == 200 && found.contains(r#""kvs":[{"key":"Zm9v","create_revision":"2""#), "{code} {found}");
    for (path, json, wanted, words) in [
        ("/v3/kv/range", "{}", 400, "key is not provided"),
        ("/v3/kv/range", r#"{"key": 5}"#, 400, "base64"),
        ("/v3/kv/put", r#"{"key": "Zm9v", "value": "#, 400, "invalid JSON"),
        ("/v3/lease/revoke", r#"{"ID": 70}"#, 404, "requested lease not found"),
        ("/v3/maintenance/downgrade", "{}", 501, "is not implemented"),
    ] {
        let (code, why) = call(path, json);
        assert!(code == wanted && why.contains(words), "{path} {json}: {code} {why}");
    }
    assert_eq!(cluster.members[0].get("foo").await.expect("reads").as_deref(), Some("bar"));
    // The HTTP request body ends after the watch's create request. The watch must still deliver events afterward.
    let watch = br#"{"create_request": {"key": "Zm9v"}}"#;
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("connects");
    let head = format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", watch.len());
    socket.write_all(&[head.as_bytes(), watch].concat()).expect("writes");
    let mut lines = BufReader::new(socket).lines().map(|line| line.expect("the stream stays open"));
    assert!(lines.any(|line| line.contains(r#""created":true"#)));
    cluster.members[0].put("foo", "new").await.expect("a write");
    assert!(lines.any(|line| line.contains(r#""value":"bmV3""#)));
}

/// When Bitnami's etcd image restarts a member that has data, its startup script waits for this log line.
#[tokio::test]
async fn peer_connections_are_logged_with_etcds_message() {
    let cluster = Cluster::start(3, &[]);
    cluster.leader().await;
    until("each member has logged a peer connection", || async {
        let says = |at| cluster.log(at).contains("established TCP streaming connection with remote peer");
        (0..3).all(says).then_some(())
    })
    .await;
}
