//! Runs the hosted control plane of the manual, and rotates everything that it uses to reach its store.

use std::cell::Cell;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tokio::process::Command;

use super::backups;
use super::common::{edit, up};
use super::tls::{DEFAULT_LIFETIME, certificate_lifetime, secret};
use crate::kubernetes::api::KubeApi;
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, text};
use crate::poll;

const STORE: &str = "tenant-store";
const CREDENTIALS: &str = "tenant-credentials";
/// Each phase of a CA rotation lasts a tenth of this time, which is enough because the scenario refreshes the mounted
/// Secrets.
const LIFETIME_SECONDS: u32 = 300;

pub async fn rotations(cluster: &Cluster) -> Result<String> {
    let dir = tempfile::tempdir()?;
    let manual = std::fs::read_to_string(cluster.args.manifest.with_file_name("../docs/operate/control-plane.md"))?;
    let mut blocks = manual.split("```sh\n").filter_map(|rest| rest.split("```").next());
    let script = blocks.find(|block| block.starts_with("mkdir pki")).context("the manual creates no certificates")?;
    let made = Command::new("sh").args(["-ec", script]).current_dir(&dir).output().await?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    cluster
        .mine(&["create", "secret", "generic", "tenant-pki", &format!("--from-file={}/pki", dir.path().display())])
        .await?;
    let example = std::fs::read_to_string(cluster.args.manifest.with_file_name("control-plane.yaml"))?;
    let example = example.replace("KUBE-APISERVER-IMAGE", &cluster.args.image);
    backups::apply(cluster, &example).await?;
    up(cluster, STORE).await?;
    cluster.mine(&["rollout", "status", "deployment/tenant-api", "--timeout=140s"]).await?;

    let port = quorate_testbed::free_port();
    let mut forward = Command::new(&cluster.args.kubectl);
    forward.args(["-n", &cluster.args.namespace, "port-forward", "service/tenant-api", &format!("{port}:6443")]);
    let _forward = forward.stdout(Stdio::null()).kill_on_drop(true).spawn()?;
    let tenant = connect(dir.path(), port).await?;
    let requests = Cell::new(0);
    certificate_lifetime(cluster, LIFETIME_SECONDS).await?;
    let outcome = tokio::select! {
        failed = use_api(&tenant, &requests) => failed,
        failed = refresh_mounts(cluster) => failed,
        rotated = rotate_all(cluster) => rotated,
    };
    certificate_lifetime(cluster, DEFAULT_LIFETIME).await?;
    edit(cluster, STORE, json!({"storage": {"onClusterDelete": "Delete"}})).await?;
    cluster.kubectl(&["-n", &cluster.args.namespace, "delete", "-f", "-"], Some(&example)).await?;
    cluster.mine(&["delete", "secret", "tenant-pki"]).await?;
    outcome.map(|()| format!("{} API requests; none failed", requests.get()))
}

async fn connect(dir: &Path, port: u16) -> Result<KubeApi> {
    let config = json!({
        "current-context": "t",
        "contexts": [{"name": "t", "context": {"cluster": "t", "user": "t"}}],
        "clusters": [{"name": "t", "cluster": {"server": format!("https://127.0.0.1:{port}"), "certificate-authority": "pki/ca.crt"}}],
        "users": [{"name": "t", "user": {"client-certificate": "admin.crt", "client-key": "admin.key"}}],
    });
    std::fs::write(dir.join("kubeconfig"), config.to_string())?;
    let tenant = KubeApi::from_file(&dir.join("kubeconfig")).await?;
    poll::until("the tenant's API server", LIMIT, POLL, async || tenant.get("/api/v1/namespaces/default").await)
        .await?;
    Ok(tenant)
}

/// Returns only if a request fails. The list is served by the watch cache, so it also fails if the API server's watch
/// is broken.
async fn use_api(tenant: &KubeApi, requests: &Cell<u64>) -> Result<()> {
    let path = "/api/v1/namespaces/default/configmaps";
    tenant.post(path, &json!({"metadata": {"name": "counter"}})).await?;
    loop {
        let count = requests.get().to_string();
        tenant.merge(&format!("{path}/counter"), &json!({"data": {"count": count}})).await?;
        let listed = tenant.get_once(path).await?;
        ensure!(text(&listed, "/items/0/data/count") == count, "the list is stale: {listed}");
        requests.set(requests.get() + 2);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Changes the pods continuously, which makes the kubelet refresh their Secrets without its usual delay.
async fn refresh_mounts(cluster: &Cluster) -> Result<()> {
    let (pods, since) = (format!("/api/v1/namespaces/{}/pods", cluster.args.namespace), Instant::now());
    loop {
        let patch = json!({"metadata": {"annotations": {"refresh": since.elapsed().as_secs().to_string()}}});
        for pod in cluster.api.items(&pods).await? {
            let name = text(&pod, "/metadata/name");
            if name.starts_with("tenant-") {
                // The pod may have been deleted since it was listed.
                let _ = cluster.api.merge(&format!("{pods}/{name}"), &patch).await;
            }
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}

async fn rotate_all(cluster: &Cluster) -> Result<()> {
    let user = async |field: &str| {
        cluster.mine(&["get", "consistentuser/tenant", "-o", &format!("jsonpath={{.status.{field}}}")]).await
    };
    // The API server may have restarted while it waited for its store to be created.
    let restarts =
        async || cluster.mine(&["get", "pod", "-l", "app=tenant-api", "-o", "jsonpath={..restartCount}"]).await;
    let restarts_before = restarts().await?;
    let first = user("username").await?;
    let rotate =
        json!({"metadata": {"annotations": {"quorate.dev/rotate": "1"}}, "spec": {"rotation": {"gracePeriod": "45s"}}});
    cluster.mine(&["patch", "consistentuser/tenant", "--type=merge", "-p", &rotate.to_string()]).await?;
    poll::until("the first login to be revoked", LIMIT, POLL, async || {
        ensure!(user("username").await? != first && user("previousValidUntil").await?.is_empty(), "it is still valid");
        Ok(())
    })
    .await?;

    let issuer = async || {
        anyhow::Ok(text(
            &secret(cluster, &format!("{STORE}-client-tls")).await?,
            "/metadata/annotations/quorate.dev~1issuer",
        ))
    };
    let (old, certificate) = (issuer().await?, secret(cluster, CREDENTIALS).await?["data"]["tls.crt"].take());
    cluster.mine(&["annotate", &format!("qcc/{STORE}"), &format!("quorate.dev/rotate-authority={old}")]).await?;
    poll::until("the old CA to be dropped", 3 * LIMIT, POLL, async || {
        ensure!(issuer().await? != old, "the old CA still issues certificates");
        ensure!(
            secret(cluster, &format!("{STORE}-tls-ca")).await?["data"]["previous.crt"].is_null(),
            "it is still trusted"
        );
        Ok(())
    })
    .await?;
    ensure!(
        secret(cluster, CREDENTIALS).await?["data"]["tls.crt"] != certificate,
        "the user's certificate is unchanged"
    );

    // Restart the members, so that the API server must connect again with the CA that it read at its start.
    edit(cluster, STORE, json!({"podTemplate": super::common::restarting("1")})).await?;
    super::common::ready_reason(cluster, STORE, "Reconciled").await?;
    ensure!(restarts().await? == restarts_before, "the API server restarted during the rotations");
    Ok(())
}
