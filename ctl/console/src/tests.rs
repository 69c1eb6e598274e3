//! Tests of the HTTP interface with a fake `ConsoleSource` that records requests. `tests/*.js` test the page with real
//! members.

use std::path::Path;
use std::sync::{Arc, Mutex};

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use serde_json::{Value, json};

use crate::access::{BrowserAccess, SESSIONS_MAX};
use crate::relay::READ_ONLY_METHODS;
use crate::routes::ConsoleServer;
use crate::{ConsoleSource, Document, MemberRequest, MemberResponse, SourceResult, assets};

const HOST: (&str, &str) = ("host", "127.0.0.1:4000");

/// Records the path and header names of each request, and refuses it as a member would.
#[derive(Default)]
struct RecordingSource(Mutex<Vec<String>>);

impl ConsoleSource for RecordingSource {
    fn document<'a>(&'a self, _: Document, _: &'a str) -> SourceResult<'a, Value> {
        Box::pin(async { Ok(json!({})) })
    }

    fn send<'a>(&'a self, _: &'a str, _: &'a str, request: MemberRequest) -> SourceResult<'a, MemberResponse> {
        let names: Vec<&str> = request.headers().keys().map(|name| name.as_str()).collect();
        self.0.lock().unwrap().push(format!("{} {}", request.uri(), names.join(" ")));
        Box::pin(async { Ok(tonic::Status::out_of_range("compacted").into_http()) })
    }
}

fn server() -> (ConsoleServer, Arc<RecordingSource>) {
    let source = Arc::new(RecordingSource::default());
    let access = BrowserAccess::new("http://127.0.0.1:4000/".to_owned()).unwrap();
    (ConsoleServer { access, source: source.clone(), silent: Default::default() }, source)
}

fn current_token(server: &ConsoleServer) -> String {
    let link = server.access.links().borrow().clone();
    link.split_once("#token=").unwrap().1.to_owned()
}

fn new_session(server: &ConsoleServer) -> String {
    server.access.redeem(&current_token(server)).unwrap().unwrap()
}

/// Sends a request such as `GET /`, and checks the headers that every response must have.
async fn send(server: &ConsoleServer, line: &str, headers: &[(&str, &str)]) -> (StatusCode, Value) {
    let (method, path) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(path);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let (head, body) = server.respond(request.body(Body::empty()).unwrap()).await.into_parts();
    let policy = head.headers["content-security-policy"].to_str().unwrap();
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    assert!(!head.headers.contains_key("set-cookie") && !head.headers.contains_key("access-control-allow-origin"));
    (head.status, serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap()).unwrap_or_default())
}

async fn send_as(server: &ConsoleServer, line: &str, secret: &str) -> (StatusCode, Value) {
    send(server, line, &[HOST, ("authorization", &format!("Bearer {secret}"))]).await
}

#[tokio::test]
async fn a_login_token_opens_only_one_session_and_cannot_be_used_as_a_session_key() {
    let (server, _) = server();
    let token = current_token(&server);
    assert_eq!(send_as(&server, "GET /api/clusters", &token).await.0, StatusCode::UNAUTHORIZED);
    let (_, opened) = send_as(&server, "POST /api/session", &token).await;
    let session = opened["session"].as_str().unwrap();
    assert_eq!(send_as(&server, "GET /api/clusters", session).await.0, StatusCode::OK);
    for spent in [token.as_str(), session, ""] {
        assert_eq!(send_as(&server, "POST /api/session", spent).await.0, StatusCode::UNAUTHORIZED);
    }
    assert_eq!(send_as(&server, "POST /api/session", &current_token(&server)).await.0, StatusCode::OK);
}

#[tokio::test]
async fn every_api_route_needs_a_session() {
    let (server, source) = server();
    let documents = ["clusters", "cluster", "events", "backups", "metrics"].map(|name| format!("GET /api/{name}"));
    for line in documents.iter().map(String::as_str).chain(["POST /api/call/etcdserverpb.KV/Range"]) {
        assert_eq!(send(&server, line, &[HOST]).await.0, StatusCode::UNAUTHORIZED, "{line}");
    }
    assert!(source.0.lock().unwrap().is_empty());
}

#[test]
fn only_the_newest_sessions_are_kept() {
    let (server, _) = server();
    let sessions: Vec<String> = (0..=SESSIONS_MAX).map(|_| new_session(&server)).collect();
    assert!(!server.access.is_session(&sessions[0]));
    assert!(sessions[1..].iter().all(|session| server.access.is_session(session)));
}

#[tokio::test]
async fn foreign_hosts_and_origins_are_refused() {
    let (server, _) = server();
    for host in ["127.0.0.1:4000", "LOCALHOST:9", "localhost", "[::1]:4000"] {
        let origin = format!("http://{host}");
        assert_eq!(send(&server, "GET /", &[("host", host), ("origin", &origin)]).await.0, StatusCode::OK, "{host}");
    }
    let refused: [&[(&str, &str)]; 8] = [
        &[],
        &[HOST, ("host", "site.example")],
        // In a DNS rebinding attack, the Origin header matches the Host header, so the host name itself must be
        // refused.
        &[("host", "site.example:4000"), ("origin", "http://site.example:4000")],
        &[("host", "localhost.site.example:4000")],
        &[("host", "localhost:4000@site.example")],
        &[HOST, ("origin", "http://site.example")],
        &[HOST, ("origin", "http://127.0.0.1:4001")],
        &[HOST, ("origin", "null")],
    ];
    for headers in refused {
        for line in ["GET /", "POST /api/session"] {
            assert_eq!(send(&server, line, headers).await.0, StatusCode::FORBIDDEN, "{line} {headers:?}");
        }
    }
}

#[tokio::test]
async fn the_relay_forwards_only_allowed_methods_and_drops_the_browser_headers() {
    let (server, source) = server();
    let session = new_session(&server);
    for method in [
        "etcdserverpb.KV/Put",
        "etcdserverpb.KV/Txn",
        "etcdserverpb.Maintenance/Alarm",
        "etcdserverpb.KV/Range/../Put",
        "quorate.admin.v1.Admin/Status",
        "v3/kv/put",
    ] {
        let (_, refusal) = send_as(&server, &format!("POST /api/call/{method}"), &session).await;
        assert_eq!(refusal["code"], 7, "{method}");
    }
    let (_, failure) = send_as(&server, "POST /api/call/etcdserverpb.KV/Range?x", &session).await;
    assert_eq!(failure, json!({"code": 11, "message": "compacted"}));
    assert_eq!(*source.0.lock().unwrap(), ["/etcdserverpb.KV/Range content-type te"]);
}

#[test]
fn the_web_page_uses_every_allowed_rpc_method() {
    let (_, messages) = assets::find("/data/messages.js").unwrap();
    for method in READ_ONLY_METHODS {
        assert!(messages.contains(&format!("\"{method}\"")), "remove {method}, which the page does not call");
    }
}

#[test]
fn every_file_of_the_page_is_embedded() {
    let web = Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
    let mut pending = vec![web.clone()];
    while let Some(path) = pending.pop() {
        let name = path.strip_prefix(&web).unwrap().display().to_string();
        match std::fs::read_dir(&path) {
            Ok(entries) => pending.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) if name.ends_with(".d.ts") => {}
            Err(_) => assert!(assets::find(&format!("/{name}")).is_some(), "add {name} to assets.rs"),
        }
    }
}
