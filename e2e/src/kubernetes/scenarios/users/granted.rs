//! A team declares a user in its own namespace, within a grant on the cluster.

use anyhow::{Context, Result, ensure};
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::super::common::{edit, up};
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

pub async fn run(cluster: &Cluster) -> Result<String> {
    let fixture = UserFixture { cluster, name: "shared" };
    let grant = |prefix: &str| {
        let permissions = json!([{"prefix": prefix, "access": "ReadWrite"}]);
        json!({"authentication": {"grants": [{"namespace": TEAM, "permissions": permissions, "quota": {"bytes": "2Ki"}}]}})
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
    let secret_path = format!("/api/v1/namespaces/{TEAM}/secrets/app-credentials");
    ensure!(cluster.api.get_once(&secret_path).await.is_err(), "a user without a grant has a Secret");

    edit(cluster, fixture.name, grant("team/")).await?;
    let username = text(&reaches(cluster, "Reconciled").await?, "/username");
    let password: ByteString = serde_json::from_value(cluster.api.get(&secret_path).await?["data"]["password"].take())?;
    let login = format!("--user={username}:{}", String::from_utf8(password.0)?);
    let expect =
        async |command: &str, expected: &str| fixture.expect(WRITER, &format!("{login} {command}"), expected).await;
    expect("put team/a/1 x", "OK").await?;
    expect("put other/1 x", DENIED).await?;
    expect(&format!("put team/a/large {}", "x".repeat(3_000)), "limits bytes").await?;
    let policy = cluster.mine(&["get", "networkpolicy", fixture.name, "-o", "json"]).await?;
    ensure!(policy.contains(TEAM), "the NetworkPolicy does not admit the team");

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
    cluster.kubectl(&["delete", "namespace", TEAM, "--wait=false"], None).await?;
    fixture.remove(&[]).await?;
    Ok(format!("{username} stayed within its grant"))
}
