//! Tests the JSON gateway over WebSocket, and cross-origin calls from web pages.
#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::time::Duration;

use futures::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use crate::common::{Cluster, Member, http, until};
use crate::gateway::post;

const WATCH_A: &str = r#"{"create_request":{"key":"YQ=="}}"#;

pub struct JsonSocket(WebSocketStream<TcpStream>);

impl JsonSocket {
    /// Opens a WebSocket. If the handshake is refused, the error is its HTTP status.
    pub async fn open(member: &Member, route: &str, headers: &[(&str, &str)]) -> Result<JsonSocket, u16> {
        let request = ClientRequestBuilder::new(format!("ws://member/v3/{route}").parse().unwrap());
        let request = headers.iter().fold(request, |request, (name, value)| request.with_header(*name, *value));
        match client_async(request, TcpStream::connect(member.client_address()).await.unwrap()).await {
            Ok((socket, _)) => Ok(JsonSocket(socket)),
            Err(Error::Http(response)) => Err(response.status().as_u16()),
            Err(error) => panic!("{error}"),
        }
    }

    /// Watches the key `a`.
    pub async fn watch(member: &Member) -> Option<JsonSocket> {
        let mut socket = JsonSocket::open(member, "watch", &[]).await.unwrap();
        (socket.call(WATCH_A).await["result"]["created"] == true).then_some(socket)
    }

    async fn next(&mut self) -> Message {
        let mut messages = (&mut self.0).map(Result::unwrap).filter(|message| std::future::ready(!message.is_ping()));
        tokio::time::timeout(Duration::from_secs(90), messages.next()).await.unwrap().unwrap()
    }

    pub async fn read(&mut self) -> Value {
        serde_json::from_str(self.next().await.to_text().unwrap()).unwrap()
    }

    pub async fn call(&mut self, request: impl ToString) -> Value {
        self.0.send(Message::text(request.to_string())).await.unwrap();
        self.read().await
    }

    async fn assert_closed(mut self, code: CloseCode) {
        let last = self.next().await;
        assert!(matches!(&last, Message::Close(Some(frame)) if frame.code == code), "{last:?}");
    }
}

async fn ready(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(1, flags);
    cluster.members[0].put_surely("a", "x").await;
    cluster
}

fn budget_used(member: &Member, budget: &str) -> u64 {
    let (_, page) = http(member.client_address(), "/metrics").unwrap();
    let line = page.lines().find(|line| line.contains(&format!("bytes{{budget=\"{budget}\"}}"))).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_websocket_watch_delivers_large_events_and_reports_shutdown() {
    let cluster = ready(&[]).await;
    let member = &cluster.members[0];
    let mut socket = JsonSocket::watch(member).await.unwrap();
    member.put("a", &"xxx".repeat(100_000)).await.unwrap();
    assert!(socket.read().await["result"]["events"][0]["kv"]["value"] == "eHh4".repeat(100_000));
    socket.0.send(Message::Ping("hello".into())).await.unwrap();
    assert_eq!(socket.next().await, Message::Pong("hello".into()));
    socket.0.send(Message::binary(format!("\u{feff}{WATCH_A}\r\n{{\"cancel_request\":{{}}}}\r\n"))).await.unwrap();
    assert_eq!(socket.read().await["result"]["watch_id"], "1");
    assert_eq!(socket.read().await["result"]["canceled"], true);
    member.send_sigterm();
    assert_eq!(socket.read().await["error"]["code"], 14);
    socket.assert_closed(CloseCode::Away).await;
}

#[tokio::test]
async fn websockets_also_serve_other_streams_and_unary_calls() {
    let cluster = ready(&[]).await;
    let open = async |route| JsonSocket::open(&cluster.members[0], route, &[]).await.unwrap();
    let mut grant = open("lease/grant").await;
    assert_eq!(grant.call(json!({"ID": 7, "TTL": 600})).await["ID"], "7");
    grant.assert_closed(CloseCode::Normal).await;
    let mut keepalive = open("lease/keepalive").await;
    for _ in 0..2 {
        assert_eq!(keepalive.call(json!({"ID": 7})).await["result"]["TTL"], "600");
    }
    let candidate = json!({"name": "ZQ==", "lease": 7, "value": "eA=="});
    open("election/campaign").await.call(&candidate).await;
    assert_eq!(open("election/observe").await.call(&candidate).await["result"]["kv"]["value"], "eA==");
    let entry = json!({"key": "YQ==", "value": "eHh4".repeat(100_000)});
    open("kv/put").await.call(&entry).await;
    assert!(open("kv/range").await.call(json!({"key": "YQ=="})).await["kvs"][0]["value"] == entry["value"]);
    assert_eq!(open("kv/put").await.call("{}").await["message"], "etcdserver: key is not provided");
    let misspelled = open("register/write").await.call(json!({"key": "YQ==", "val": "eA=="})).await;
    assert!(misspelled["message"].to_string().contains(".val: unknown field"), "{misspelled}");
}

#[tokio::test]
async fn an_invalid_message_gets_an_error_and_closes_the_socket() {
    let cluster = ready(&[]).await;
    let oversized = " ".repeat(70_000);
    for (request, words) in
        [("{", "JSON"), (r#"{"create_request":{"key":1}}"#, ".create_request.key"), (oversized.as_str(), "65536")]
    {
        let mut socket = JsonSocket::watch(&cluster.members[0]).await.unwrap();
        let response = socket.call(request).await;
        assert!(response["error"]["message"].to_string().contains(words), "{response}");
        socket.assert_closed(CloseCode::Policy).await;
    }
}

#[tokio::test]
async fn a_slow_websocket_client_counts_against_the_memory_budget_and_misses_no_events() {
    const PUTS: i64 = 32;
    let cluster = ready(&[]).await;
    let member = &cluster.members[0];
    let (mut slow, vanishing) = (JsonSocket::watch(member).await.unwrap(), JsonSocket::watch(member).await.unwrap());
    for _ in 0..PUTS {
        member.put("a", &"x".repeat(200_000)).await.unwrap();
    }
    assert!(budget_used(member, "streams") > 0);
    drop(vanishing);
    let mut revision = 2;
    while revision < 2 + PUTS {
        for event in slow.read().await["result"]["events"].as_array().unwrap() {
            revision += 1;
            assert_eq!(event["kv"]["mod_revision"], revision.to_string());
        }
    }
    slow.0.close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() })).await.unwrap();
    slow.assert_closed(CloseCode::Normal).await;
    for budget in ["streams", "responses", "watchers"] {
        until("the memory is released", || async { (budget_used(member, budget) == 0).then_some(()) }).await;
    }
}

#[tokio::test]
async fn only_origins_listed_in_the_cors_flag_may_call_the_gateway() {
    let cluster = ready(&["--cors=https://app.example/"]).await;
    for (origin, agent, socket_refusal, post_status) in [
        ("https://app.example", "Mozilla/5.0", None, 200),
        ("https://other.example", "Mozilla/5.0", Some(403), 403),
        ("http://member", "Mozilla/5.0", Some(403), 403),
        ("http://member", "a-library", None, 403),
    ] {
        let headers = [("origin", origin), ("user-agent", agent)];
        assert_eq!(JsonSocket::open(&cluster.members[0], "watch", &headers).await.err(), socket_refusal, "{headers:?}");
        let response = post(&cluster.members[0], "maintenance/status", &headers, "{}").await;
        assert_eq!(response.status(), post_status);
        assert_eq!(response.headers().contains_key("access-control-allow-origin"), post_status == 200);
    }
}

#[tokio::test]
async fn a_token_is_accepted_in_every_form_that_etcd_accepts() {
    let cluster = ready(&["--bcrypt-cost=4", "--cors=*", "--log-level=info,tungstenite=trace"]).await;
    let member = &cluster.members[0];
    let call = async |route, headers: &[(&str, &str)], request: &str| {
        JsonSocket::open(member, route, headers).await.unwrap().call(request).await
    };
    let root = r#"{"name":"root","password":"open\nsesame"}"#;
    call("auth/user/add", &[], root).await;
    call("auth/user/grant", &[], r#"{"user":"root","role":"root"}"#).await;
    call("auth/enable", &[], "{}").await;
    assert_eq!(call("auth/authenticate", &[], &root.replace("\\n", "")).await["code"], 3);
    let login = call("auth/authenticate", &[], root).await;
    let token = login["token"].as_str().unwrap();
    let (protocols, cookie) = (format!("Bearer, {token}"), format!("theme=dark; token={token}"));
    // The token is sent as a WebSocket subprotocol, so it must contain only characters that browsers accept in a
    // subprotocol name.
    assert!(token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)), "{token}");
    for (headers, expected) in [
        (&[("authorization", token)][..], "events"),
        (&[("sec-websocket-protocol", protocols.as_str())], "events"),
        (&[("cookie", cookie.as_str())], "events"),
        (&[("cookie", cookie.as_str()), ("origin", "https://unlisted.example")], "user name is empty"),
        (&[("sec-websocket-protocol", "Bearer,wrong")], "invalid auth token"),
    ] {
        let mut socket = JsonSocket::open(member, "watch", headers).await.unwrap();
        let mut response = socket.call(r#"{"create_request":{"key":"YQ==","start_revision":1}}"#).await;
        if expected == "events" {
            response = socket.read().await;
        }
        assert!(response.to_string().contains(expected), "{headers:?}: {response}");
    }
    assert!(!cluster.log(0).contains("sesame"));
}
