//! A team declares a user in its own namespace, within a grant on the cluster.

use anyhow::{Context, Result, ensure};
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::super::common::{edit, object, up};
use super::{DENIED, REVOKED, UserFixture};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, WRITER, text};
use crate::poll;

const TEAM: &str = "quorate-e2e-team";

async fn reaches(cluster: &Cluster, reason: &str) -> Result<Value> {
    let path = format!("/apis/quorate.dev/v1alpha1/namespaces/{TEAM}/consistentusers/app");
    poll::until(&format!("the team's user to be {reason}"), LIMIT, POLL, async || {
        let status = cluster.api.get(&path).await?["status"].take();
        ensure!(status["conditions"][0]["reason"] == reason, "{status}");
        Ok(status)
    })
    .await
}

fn secret_path() -> String {
    format!("/api/v1/namespaces/{TEAM}/secrets/app-credentials")
}

/// Waits for the user's status to have `reason`, and returns its name and etcdctl's login flag.
async fn credentials(cluster: &Cluster, reason: &str) -> Result<(String, String)> {
    let username = text(&reaches(cluster, reason).await?, "/username");
    let password: ByteString =
        serde_json::from_value(cluster.api.get(&secret_path()).await?["data"]["password"].take())?;
    let login = format!("--user={username}:{}", String::from_utf8(password.0)?);
    Ok((username, login))
}

/// Restores a withdrawn grant, withdraws it together with authentication, and restores both. The user must get new
/// credentials each time. Its spec exceeds the grant throughout.
async fn regrant(fixture: &UserFixture<'_>, grant: Value, first: &str) -> Result<()> {
    let cluster = fixture.cluster;
    let put =
        async |login: &str, expected: &str| fixture.expect(WRITER, &format!("{login} put team/a/1 z"), expected).await;
    edit(cluster, fixture.name, grant.clone()).await?;
    let (username, second) = credentials(cluster, "GrantExceeded").await?;
    put(&second, "OK").await?;
    put(first, REVOKED).await?;

    edit(cluster, fixture.name, json!({"authentication": {"enabled": false, "grants": null}})).await?;
    fixture.expect(WRITER, "put open 1", "OK").await?;
    reaches(cluster, "RevocationPending").await?;
    let revoked = text(&object(cluster, fixture.name).await?, "/metadata/annotations/quorate.dev~1revoked-logins");
    ensure!(revoked.contains(&username), "{username} is not among the revoked logins {revoked:?}");

    edit(cluster, fixture.name, grant).await?;
    put(&credentials(cluster, "GrantExceeded").await?.1, "OK").await?;
    put(&second, REVOKED).await
}

pub async fn run(cluster: &Cluster) -> Result<String> {
    let fixture = UserFixture { cluster, name: "shared" };
    let grant = |prefix: &str| {
        let permissions = json!([{"prefix": prefix, "access": "ReadWrite"}]);
        let grant = json!({"namespace": TEAM, "permissions": permissions, "quota": {"bytes": "2Ki"}});
        json!({"authentication": {"enabled": true, "grants": [grant]}})
    };
    fixture.create(json!({"authentication": {"enabled": true}, "tls": {"client": {"mode": "Disabled"}}})).await?;
    cluster.kubectl(&["create", "namespace", TEAM], None).await?;
    let user = json!({
        "apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentUser", "metadata": {"name": "app", "namespace": TEAM},
        "spec": {
            "clusterName": fixture.name, "clusterNamespace": cluster.args.namespace,
            "permissions": [{"prefix": "team/", "access": "ReadWrite"}],
        },
    });
    cluster.kubectl(&["apply", "-f", "-"], Some(&user.to_string())).await?;
    up(cluster, fixture.name).await?;
    reaches(cluster, "NotGranted").await?;
    ensure!(cluster.api.get_once(&secret_path()).await.is_err(), "a user without a grant has a Secret");

    edit(cluster, fixture.name, grant("team/")).await?;
    let (username, login) = credentials(cluster, "Reconciled").await?;
    let quota = reaches(cluster, "Reconciled").await?["quota"].take();
    ensure!(quota["limits"]["historyBytes"] == 1 << 20, "the history has no default limit: {quota}");
    let expect =
        async |command: &str, expected: &str| fixture.expect(WRITER, &format!("{login} {command}"), expected).await;
    expect("put team/a/1 x", "OK").await?;
    expect("put other/1 x", DENIED).await?;
    expect(&format!("put team/a/large {}", "x".repeat(3_000)), "limits bytes").await?;
    let policy = cluster.mine(&["get", "networkpolicy", fixture.name, "-o", "json"]).await?;
    ensure!(policy.contains(TEAM), "the NetworkPolicy does not admit the team");
    let screen = cluster.plugin(&["status", fixture.name]).await?;
    ensure!(screen.contains(&format!("{TEAM}/app")), "the team's user is not shown: {screen}");

    let everything =
        json!({"spec": {"superuser": true, "permissions": [{"prefix": "", "access": "ReadWrite"}]}}).to_string();
    cluster.kubectl(&["-n", TEAM, "patch", "consistentuser/app", "--type=merge", "-p", &everything], None).await?;
    reaches(cluster, "GrantExceeded").await?;
    expect("put other/1 x", DENIED).await?;
    expect("user list", DENIED).await?;
    edit(cluster, fixture.name, grant("team/a/")).await?;
    expect("del team/b", DENIED).await?;
    expect("put team/a/1 y", "OK").await?;

    cluster.plugin(&["ctl", fixture.name, "--", "put", "by-hand", "1"]).await?;
    let me = cluster.kubectl(&["auth", "whoami", "-o", "jsonpath={.status.userInfo.username}"], None).await?;
    let log = cluster.mine(&["logs", "-l", &format!("quorate.dev/cluster={}", fixture.name), "--tail=-1"]).await?;
    let record =
        log.lines().find(|line| line.contains("by-hand")).context("the plugin's write is not in the audit log")?;
    ensure!(record.contains(&format!("\"actor\":\"{me}\"")), "{record}");
    let history = cluster.plugin(&["history", fixture.name, "by-hand"]).await?;
    ensure!(history.contains(&format!("{me} (admin port)")), "{history}");

    edit(cluster, fixture.name, json!({"authentication": {"grants": null}})).await?;
    expect("get team/a/1", REVOKED).await?;
    reaches(cluster, "NotGranted").await?;
    regrant(&fixture, grant("team/"), &login).await?;
    cluster.kubectl(&["delete", "namespace", TEAM, "--wait=false"], None).await?;
    fixture.remove(&[]).await?;
    Ok(format!("{username} stayed within its grant"))
}
