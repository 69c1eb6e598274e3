//! `du` and `top` against a running cluster.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::io::{Read, Write};
use std::net::TcpStream;

use quorate_client::{Client, ClientConfig, Keys};
use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_testbed::{Testbed, wait_for};
use serde_json::Value;

use super::{check, shell};

async fn connect(cluster: &Testbed, member: usize) -> Client {
    Client::connect(ClientConfig::new([cluster.members[member].client_url.as_str()])).await.unwrap()
}

fn json(cluster: &Testbed, command: &str) -> Value {
    let (status, output) = shell(cluster, &format!("quoratectl {command} -w json 2> notes || cat notes"));
    serde_json::from_str(&output).unwrap_or_else(|_| panic!("`{command}` exited with {status} and printed {output:?}"))
}

fn row<'a>(report: &'a Value, ranking: &str, name: &str) -> &'a Value {
    report[ranking]["rows"].as_array().unwrap().iter().find(|row| row["name"] == name).unwrap_or(&Value::Null)
}

/// Writes the key `json/1` through the JSON gateway.
fn put_through_gateway(cluster: &Testbed) {
    let body = r#"{"key":"anNvbi8x","value":"dg=="}"#;
    let mut stream = TcpStream::connect(cluster.members[2].client_url.trim_start_matches("http://")).unwrap();
    let head =
        format!("POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

/// Adds root, and the user ann, who may read and write `a/`.
async fn enable_authentication(client: &Client) {
    let mut auth = AuthClient::new(client.connection());
    auth.role_add(pb::AuthRoleAddRequest { name: "ann".into() }).await.unwrap();
    let perm =
        Some(Permission { perm_type: permission::Type::Readwrite.into(), key: "a/".into(), range_end: "a0".into() });
    auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "ann".into(), perm }).await.unwrap();
    for name in ["root", "ann"] {
        let user = pb::AuthUserAddRequest { name: name.into(), password: "p".into(), ..Default::default() };
        auth.user_add(user).await.unwrap();
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await.unwrap();
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn du_and_top_cover_all_members_obey_permissions_and_need_no_quorum() {
    let mut cluster = Testbed::start(3, &["--bcrypt-cost=4"]);
    let client = connect(&cluster, 0).await;
    let mut watch = client.watch(Keys::prefix("churn/")).await.unwrap();
    for member in 0..3 {
        connect(&cluster, member).await.put("churn/key", [b'v'; 10_000]).await.unwrap();
        watch.next().await.unwrap();
    }
    client.put(b"a/\x1b[2J\n\xff", "v").await.unwrap();
    put_through_gateway(&cluster);

    // Poll, because a member counts a request only after it has sent the response.
    wait_for("all requests in top", || {
        let top = json(&cluster, "top --window 5m");
        let watched_bytes = row(&top, "keys", "churn/")["bytes"].as_u64() >= Some(30_000);
        let puts = row(&top, "keys", "churn/key")["requests"].as_u64() >= Some(3);
        (watched_bytes && puts && row(&top, "prefixes", "json/")["requests"] == 1).then_some(())
    });
    check(&cluster, &[("quoratectl lease grant 10m > /dev/null", 0, "")]);
    let du = json(&cluster, "du");
    let number = |value: &Value| value.as_u64().unwrap();
    assert_eq!(
        (du["entries"][0]["name"].as_str(), number(&du["entries"][0]["history_bytes"])),
        (Some("churn/"), 20_530)
    );
    let tables: u64 = du["tables"].as_array().unwrap().iter().map(|table| number(&table["bytes"])).sum();
    assert_eq!(number(&du["total"]["live_bytes"]) + number(&du["total"]["history_bytes"]) + tables, du["store_bytes"]);

    enable_authentication(&client).await;
    let steps = [
        ("quoratectl --user root:p put secret/1 v && quoratectl --user ann:p put a/1 v", 0, "OK\nOK\n"),
        ("quoratectl --user ann:p du --depth 2", 0, r"  a/\x1b[2J\n\xff"),
        ("quoratectl --user ann:p top --window 5m", 0, r"a/\x1b[2J\n\xff"),
        ("quoratectl --user root:p top --window 5m", 0, "127.0.0.1 (ann, root)"),
        (
            "(quoratectl --user ann:p du; quoratectl --user ann:p top) 2>&1 | grep -cE 'root|secret|churn|leases'",
            1,
            "0\n",
        ),
        ("quoratectl --user ann:p du secret/", 1, "permission denied"),
        ("quoratectl top", 1, "user name is empty"),
        ("quoratectl top --window 6m", 2, "from 1s to 5m"),
    ];
    // Use a single endpoint, so that no step depends on how fast the other members respond.
    for (script, status, output) in steps {
        let script = format!("export ETCDCTL_ENDPOINTS={}; {script}", cluster.members[0].client_url);
        check(&cluster, &[(&script, status, output)]);
    }

    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    let survivor = format!("--user root:p --endpoints {}", cluster.members[0].client_url);
    let du = json(&cluster, &format!("{survivor} du churn/"));
    assert_eq!((du["is_stale"].as_bool(), du["total"]["keys"].as_u64()), (Some(true), Some(1)));
    let missing = format!("the requests of member {} are missing", cluster.members[2].name);
    check(&cluster, &[(&format!("quoratectl {survivor} top"), 0, &missing)]);
}
