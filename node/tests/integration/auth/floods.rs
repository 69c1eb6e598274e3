//! Silent, slow, unread, reset and half-finished requests on every port of a member that is sized for 128 MiB.

use std::net::Ipv4Addr;
use std::time::Duration;

use futures::future::join_all;
use quorate_testbed::{Testbed, TestbedMember};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

use super::enable;
use super::rpc::{RpcCaller, b64, key};

/// What remains of 128 MiB beside a full store and an idle member.
const GROWTH_KIB_MAX: u64 = 48 << 10;
/// A member may stop reading, so a flood ends when it has written what it can in this time.
const WRITE_TIME: Duration = Duration::from_secs(3);
const GRPC: (&str, &str) = ("content-type", "application/grpc");
const DATA: u8 = 0;
const RST_STREAM: u8 = 3;
const PING: u8 = 6;
const GOAWAY: u8 = 7;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn header_block(method: &str, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let text = |text: &str| {
        let mut encoded = vec![u8::try_from(text.len().min(127)).unwrap()];
        if let Some(rest) = text.len().checked_sub(127) {
            prost::encoding::encode_varint(rest as u64, &mut encoded);
        }
        [&encoded, text.as_bytes()].concat()
    };
    let pseudo = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "x")];
    pseudo.iter().chain(more).flat_map(|(name, value)| [vec![0], text(name), text(value)].concat()).collect()
}

/// The input of an HTTP/2 connection with `count` streams. Its window is zero, so it receives no response body.
fn http2(count: u32, stream: impl Fn(u32) -> Vec<u8>) -> Vec<u8> {
    let opening =
        [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]), &frame(4, 1, 0, &[])];
    [opening.concat(), Vec::from_iter((0..count).map(|number| stream(2 * number + 1))).concat()].concat()
}

/// An HTTP/2 client first waits for the server's settings and window, or its data would be a protocol error.
async fn send(stream: &mut TcpStream, bytes: &[u8]) -> std::io::Result<()> {
    let opening = http2(0, |_| Vec::new());
    let Some(rest) = bytes.strip_prefix(&opening[..]) else { return stream.write_all(bytes).await };
    stream.write_all(&opening).await?;
    stream.read_exact(&mut [0; 55]).await?;
    stream.write_all(rest).await
}

/// The name of a flood, its number of connections, and what each sends.
type Flood = (&'static str, usize, Vec<u8>);

fn anonymous_floods() -> Vec<Flood> {
    let (scrape, json) = (header_block("GET", "/metrics", &[]), header_block("POST", "/v3/kv/put", &[]));
    let login = header_block("POST", "/etcdserverpb.Auth/Authenticate", &[GRPC]);
    let half_login = |id| {
        [frame(1, 4, id, &login), frame(0, 0, id, &[0, 0, 16, 0, 0]), frame(0, 0, id, &[0; 16_000]).repeat(40)].concat()
    };
    let socket = "GET /v3/kv/put HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                  Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
    let long = |start: &[u8]| [start, &vec![b'a'; 390_000]].concat();
    vec![
        ("silence", 450, Vec::new()),
        ("half a TLS record", 450, vec![0x16, 3]),
        ("idle HTTP/2", 450, http2(0, |_| Vec::new())),
        ("half HTTP/1 headers", 200, long(b"GET /livez HTTP/1.1\r\nx: ")),
        (
            "half a JSON body",
            60,
            long(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 900000\r\n\r\n{\"key\":\""),
        ),
        ("half a WebSocket message", 100, long(&[socket.as_bytes(), b"\x81\xff\0\0\0\0\0\x10\0\0\0\0\0\0"].concat())),
        ("a WebSocket length", 150, [socket.as_bytes(), b"\x81\xff\0\0\0\0\0\x20\0\0\0\0\0\0"].concat()),
        ("unread HTTP/1 pages", 20, b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".repeat(5)),
        ("unread HTTP/2 pages", 2, http2(1_300, |id| frame(1, 5, id, &scrape))),
        ("JSON calls without a body", 30, http2(150, |id| frame(1, 4, id, &json))),
        ("half logins", 30, http2(4, half_login)),
        ("half HTTP/2 headers", 60, http2(1, |id| frame(1, 0, id, &[0x8f; 16_000]))),
        ("resets", 2, http2(2_000, |id| [frame(1, 4, id, &login), frame(3, 0, id, &[0, 0, 0, 8])].concat())),
    ]
}

struct Flooded {
    bed: Testbed,
    metrics_port: u16,
    app: RpcCaller,
    idle_kib: u64,
}

fn anonymous_kib(member: &TestbedMember) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid().unwrap())).unwrap();
    let kib =
        |name| status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok());
    kib("VmHWM:").expect("the member is running") - kib("RssFile:").unwrap()
}

async fn status_line(port: u16, method: &str, path: &str) -> String {
    let (mut stream, mut text) = (TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap(), String::new());
    stream
        .write_all(format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    stream.read_to_string(&mut text).await.unwrap();
    text.lines().next().unwrap_or_default().to_owned()
}

impl Flooded {
    async fn start() -> Flooded {
        // On a busy machine, a flood can outlast the default lifetime of an unused token.
        let mut bed = Testbed::configure(1, "http", &["--bcrypt-cost=4", "--auth-token-ttl=3600"]);
        let metrics_port = bed.members[0].ports.metrics.unwrap();
        bed.members[0].wrapper = ["sh", "-c", r#"ulimit -d 262144 && exec "$0" "$@""#].map(String::from).into();
        let bed = bed.launch();
        enable(&RpcCaller::to(&bed.members[0].admin_socket)).await;
        let app = RpcCaller::to(&bed.members[0].client_url).log_in("app").await;
        app.ok("KV/Put", key("app/k")).await;
        Flooded { idle_kib: anonymous_kib(&bed.members[0]), bed, metrics_port, app }
    }

    /// Checks that the member serves users and probes while the connections of a flood are open.
    async fn withstands(&self, port: u16, (name, connections, bytes): &Flood) {
        let member = &self.bed.members[0];
        println!("port {port}: {name}, after a growth of {} KiB", anonymous_kib(member).saturating_sub(self.idle_kib));
        let open = async || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
            socket.set_recv_buffer_size(4096).unwrap();
            let mut stream = socket.connect((Ipv4Addr::LOCALHOST, port).into()).await.ok()?;
            let _may_be_refused = tokio::time::timeout(WRITE_TIME, send(&mut stream, bytes)).await;
            Some(stream)
        };
        let _open = join_all((0..*connections).map(|_| open())).await;
        for port in [member.ports.client, self.metrics_port] {
            assert_eq!(status_line(port, "GET", "/version").await, "HTTP/1.1 200 OK", "{name}");
            assert_eq!(status_line(port, "GET", "/metrics").await, "HTTP/1.1 200 OK", "{name}");
        }
        let root = RpcCaller::to(&member.client_url).log_in("root").await;
        root.at(&member.client_url).ok("KV/Range", json!({"key": b64(&"k".repeat(600_000))})).await;
        self.app.ok("KV/Put", key("app/k")).await;
        RpcCaller::to(&member.admin_socket).ok("Admin/Status", json!({})).await;
        let growth = anonymous_kib(member).saturating_sub(self.idle_kib);
        assert!(growth < GROWTH_KIB_MAX, "{name}: the member grew by {growth} KiB");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_metrics_port_serves_no_api() {
    let Flooded { bed: _bed, metrics_port, app, .. } = Flooded::start().await;
    assert_eq!(status_line(metrics_port, "POST", "/v3/auth/status").await, "HTTP/1.1 404 Not Found");
    let refused = app.at(&format!("http://127.0.0.1:{metrics_port}")).error("KV/Range", key("app/k")).await;
    assert!(refused.starts_with("Unimplemented: the metrics port serves no API"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_burst_of_calls_on_a_new_connection_is_charged_to_its_user() {
    let Flooded { bed, app, .. } = Flooded::start().await;
    let (member, call) = (&bed.members[0], header_block("POST", "/v3/kv/put", &[("authorization", app.token())]));
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, member.ports.client)).await.unwrap();
    stream.write_all(&http2(1_200, |id| frame(1, 4, id, &call))).await.unwrap();
    quorate_testbed::wait_for("the calls fill the user's share", || {
        let page = member.get("/metrics").unwrap();
        let used =
            page.lines().find_map(|line| line.strip_prefix(r#"quorate_client_memory_bytes{budget="requests"} "#));
        used?.parse::<u64>().ok().filter(|bytes| *bytes > 20 << 20)
    });
    app.ok("Auth/AuthStatus", json!({})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: `cargo xtask test slow`"]
async fn no_flood_takes_what_users_and_probes_need() {
    // The floods run in turn, so that they need fewer than 1,024 descriptors.
    for at in 0..3 {
        let flooded = Flooded::start().await;
        let ports = &flooded.bed.members[0].ports;
        // Every gRPC call on the admin port has root's rights, so only its other floods are anonymous.
        let (port, count) = [(ports.client, usize::MAX), (flooded.metrics_port, usize::MAX), (ports.admin, 10)][at];
        for flood in anonymous_floods().iter().take(count) {
            flooded.withstands(port, flood).await;
        }
    }
    let flooded = Flooded::start().await;
    let ports = &flooded.bed.members[0].ports;
    let huge_hello = [&(40_u32 << 20).to_le_bytes()[..], &vec![1; 30 << 20]].concat();
    for flood in [("silence", 450, Vec::new()), ("half a hello", 8, huge_hello)] {
        flooded.withstands(ports.peer, &flood).await;
    }
    let watch = header_block("POST", "/etcdserverpb.Watch/Watch", &[GRPC, ("token", flooded.app.token())]);
    let (progress, missing) = ([0, 0, 0, 0, 2, 0x1a, 0].repeat(2_000), header_block("GET", "/a.B/C", &[]));
    let after_login = |count, stream: &dyn Fn(u32) -> Vec<u8>| {
        http2(count, |id| if id == 1 { frame(1, 4, id, &watch) } else { stream(id) })
    };
    for flood in [
        (
            "a user's unread data",
            20,
            http2(7, |id| [frame(1, 4, id, &watch), frame(0, 0, id, &progress).repeat(70)].concat()),
        ),
        ("a user's unread refusals", 4, after_login(30_000, &|id| frame(1, 5, id, &missing))),
    ] {
        flooded.withstands(ports.client, &flood).await;
    }
}

/// Opens an HTTP/2 connection with the default settings.
async fn connect_http2(port: u16) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[])].concat()).await.unwrap();
    BufReader::new(stream)
}

/// Sends `bytes`, and reads until `count` frames of the type `awaited` have arrived. Fails if the member ends the
/// connection.
async fn exchange(
    stream: &mut BufReader<TcpStream>,
    bytes: &[u8],
    awaited: u8,
    mut count: usize,
) -> std::io::Result<()> {
    stream.write_all(bytes).await?;
    while count > 0 {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        stream.read_exact(&mut payload).await?;
        if head[3] == GOAWAY {
            return Err(std::io::Error::other(format!("GOAWAY {}", payload[8..].escape_ascii())));
        }
        count -= usize::from(head[3] == awaited);
    }
    Ok(())
}

/// Some proxies send an empty frame after each message.
#[tokio::test]
async fn a_connection_survives_empty_data_frames_between_messages() {
    let bed = Testbed::start(1, &[]);
    let mut stream = connect_http2(bed.members[0].ports.client).await;
    let call = header_block("POST", "/etcdserverpb.Lease/LeaseKeepAlive", &[GRPC]);
    stream.write_all(&frame(1, 4, 1, &call)).await.unwrap();
    let keep_alive = [frame(DATA, 0, 1, &[0, 0, 0, 0, 2, 8, 1]), frame(DATA, 0, 1, &[])].concat();
    for number in 1..=300 {
        exchange(&mut stream, &keep_alive, DATA, 1).await.unwrap_or_else(|error| panic!("message {number}: {error}"));
    }
}

/// The HTTP/2 library remembers the streams that the member resets. Each connection stays open after its burst, so the
/// memory of all bursts would add up.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_flood_of_reset_streams_takes_a_bounded_amount_of_memory() {
    const CONNECTIONS: usize = 12;
    const BATCHES: u32 = 100;
    const BATCH_STREAMS: u32 = 100;
    // The member answers this call before the request is complete, and therefore resets it.
    let unknown = header_block("POST", "/a.B/C", &[GRPC]);
    let refused = |id| frame(1, 4, id, &unknown);
    // The member resets a stream without the required headers, but the client's reset replaces that frame.
    let malformed = |id| [frame(1, 5, id, &[0x83]), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat();
    let floods = [
        ("anonymous refusals", false, &refused as &dyn Fn(u32) -> Vec<u8>, (RST_STREAM, BATCH_STREAMS as usize)),
        ("a user's refusals", true, &refused, (RST_STREAM, BATCH_STREAMS as usize)),
        ("a user's malformed requests", true, &malformed, (PING, 1)),
    ];
    let mut growth_kib = Vec::new();
    for (name, logs_in, request, (awaited, count)) in floods {
        let Flooded { bed, app, idle_kib, .. } = Flooded::start().await;
        let member = &bed.members[0];
        let watch = header_block("POST", "/etcdserverpb.Watch/Watch", &[GRPC, ("token", app.token())]);
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            let mut stream = connect_http2(member.ports.client).await;
            if logs_in {
                stream.write_all(&frame(1, 4, 1, &watch)).await.unwrap();
            }
            for batch in 0..BATCHES {
                let ids = (0..BATCH_STREAMS).map(|number| 2 * (batch * BATCH_STREAMS + number) + 3);
                let bytes = Vec::from_iter(ids.flat_map(request).chain(frame(PING, 0, 0, &[0; 8])));
                let answered = tokio::time::timeout(WRITE_TIME, exchange(&mut stream, &bytes, awaited, count)).await;
                if !matches!(answered, Ok(Ok(()))) {
                    break;
                }
            }
            connections.push(stream);
        }
        app.ok("KV/Put", key("app/k")).await;
        growth_kib.push((name, anonymous_kib(member).saturating_sub(idle_kib)));
    }
    println!("growth in KiB: {growth_kib:?}");
    assert!(growth_kib.iter().all(|(_, kib)| *kib < GROWTH_KIB_MAX / 2), "growth in KiB: {growth_kib:?}");
}
