//! Restores of a scheduled backup into a cluster with another name.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::site::BackupSite;
use super::{ORDERS, SCHEDULE};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, conditions, text};
use crate::kubernetes::scenarios::common::warning;
use crate::poll;

const RESTORED: &str = "consistentclusters/orders-restored";

/// Applies the two production examples. Only the values that their comments tell the user to adapt are changed.
pub async fn production_restored(suite: &Cluster) -> Result<String> {
    let site = BackupSite::start(suite, "production").await?;
    let outcome = apply_and_restore(&site).await;
    if outcome.is_err() {
        site.cluster.print_evidence().await;
    }
    // The examples request most of the nodes' CPU, so they must not remain after a failure.
    let deleted = site.delete_namespace().await;
    outcome.and(deleted).map(|()| String::new())
}

async fn apply_and_restore(site: &BackupSite) -> Result<()> {
    let [cluster, user, schedule] = site.example("production.yaml")?;
    site.apply(&[&cluster, &user, &schedule]).await?;
    site.reason(ORDERS, "Ready", "True").await?;
    connect_as(site, "orders", "checkout").await?;
    site.reason(SCHEDULE, "Ready", "Verified").await?;
    site.archived(SCHEDULE, &["put", "carts/1", "three apples"]).await?;
    let claim = site.cluster.mine(&["get", "jobs", "-o", "jsonpath={..volumeClaimTemplate}"]).await?;
    ensure!(claim.contains("ReadWriteOnce"), "the backup had no scratch volume");
    let own = "--field-selector=type=Warning,reportingComponent=quorate-operator";
    let warnings = site.cluster.mine(&["get", "events", own]).await?;
    ensure!(warnings.is_empty(), "the first apply has warnings: {warnings}");

    let [mut copy, user] = site.example("production-restore.yaml")?;
    let path = text(&copy, "/spec/bootstrap/restore/path").replace("shop", &site.cluster.args.namespace);
    copy["spec"]["bootstrap"]["restore"]["path"] = json!(path);
    site.apply(&[&copy, &user]).await?;
    site.reason(RESTORED, "Ready", "True").await?;
    connect_as(site, "orders-restored", "checkout-restored").await?;
    let values = site.values("orders-restored", "carts/").await?;
    ensure!(values == ["three apples"], "the restored cluster has {values:?}");

    let warnings = site.cluster.mine(&["get", "events", "--field-selector=type=Warning"]).await?;
    ensure!(!warnings.contains("cannot restore") && !warnings.contains("scratchVolume"), "{warnings}");
    poll::until("the scratch volumes to be deleted", LIMIT, POLL, async || {
        let claims = site.cluster.mine(&["get", "pvc", "-o", "name"]).await?;
        ensure!(!claims.contains("-scratch"), "{claims}");
        Ok(())
    })
    .await?;
    repeat_restore(site, copy).await
}

/// The example reads the backup again, although the first copy has left its volumes. Without its annotation, it warns.
async fn repeat_restore(site: &BackupSite, mut copy: Value) -> Result<()> {
    site.cluster.mine(&["delete", RESTORED]).await?;
    let first = site.cluster.mine(&["get", "pvc", "-l", "quorate.dev/cluster=orders-restored", "-o", "name"]).await?;
    site.archived(SCHEDULE, &["put", "carts/2", "a pear"]).await?;
    copy["spec"]["replicas"] = json!(1);
    site.apply(&[&copy]).await?;
    let restore = site.reason(RESTORED, "Ready", "True").await?["lastRestore"].clone();
    ensure!(restore["keys"] == 2, "the backup was not read again: {restore}");

    site.cluster.mine(&["delete", RESTORED]).await?;
    site.cluster.mine(&Vec::from_iter(std::iter::once("delete").chain(first.lines()))).await?;
    copy["metadata"]["annotations"] = json!({});
    site.apply(&[&copy]).await?;
    warning(&site.cluster, "involvedObject.name=orders-restored", "RestoreSkipped").await.map(drop)
}

/// Starts the pod in which [`BackupSite::etcdctl`] runs, with the Secret of a user, and checks that the user is
/// confined.
async fn connect_as(site: &BackupSite, cluster: &str, user: &str) -> Result<()> {
    site.reason(&format!("consistentusers/{user}"), "Ready", "Reconciled").await?;
    let (name, endpoints) = (format!("{cluster}-writer"), format!("--endpoints=https://{cluster}:2379"));
    let env = [("CACERT", "ca.crt"), ("CERT", "tls.crt"), ("KEY", "tls.key")]
        .map(|(name, file)| json!({"name": format!("ETCDCTL_{name}"), "value": format!("/tls/{file}")}));
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "checkout"}},
        "spec": {
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "client", "image": site.cluster.args.image, "imagePullPolicy": "IfNotPresent", "env": env,
                "command": ["/etcdctl", endpoints, "watch", "--prefix", "carts/"],
                "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
                "volumeMounts": [{"name": "tls", "mountPath": "/tls"}],
            }],
            "volumes": [{"name": "tls", "secret": {"secretName": format!("{user}-credentials")}}],
        },
    });
    site.cluster.apply(&pod).await?;
    poll::until("a write outside the user's permissions to be denied", LIMIT, POLL, async || {
        let put = site.cluster.mine(&["exec", &name, "--", "/etcdctl", &endpoints, "put", "prices/1", "0"]).await;
        ensure!(put.as_ref().is_err_and(|error| error.to_string().contains("permission denied")), "{put:?}");
        Ok(())
    })
    .await
}

/// Omits `path`, and then follows the advice in the status.
pub async fn wrong_folder(suite: &Cluster) -> Result<String> {
    let site = BackupSite::start(suite, "folder").await?;
    let [mut cluster, schedule] = site.example("backups/gitops.yaml")?;
    cluster["spec"] = json!({"replicas": 1});
    site.apply(&[&cluster]).await?;
    site.connect("orders").await?;
    site.apply(&[&schedule]).await?;
    site.reason(SCHEDULE, "Ready", "Verified").await?;

    cluster["metadata"]["name"] = json!("orders-restored");
    cluster["spec"]["bootstrap"] = json!({"restore": {"repository": schedule["spec"]["repository"]}});
    site.apply(&[&cluster]).await?;
    let message = conditions(&site.reason(RESTORED, "Ready", "RestoreFailed").await?);
    let folder = format!("{}/orders", site.cluster.args.namespace);
    for part in [&format!("\"{folder}-restored\""), &format!("\"{folder}\""), "spec.bootstrap.restore.path"] {
        ensure!(message.contains(part), "the status does not name {part}: {message}");
    }
    cluster["spec"]["bootstrap"]["restore"]["path"] = json!(folder);
    site.apply(&[&cluster]).await?;
    let status = site.reason(RESTORED, "Ready", "True").await?;
    ensure!(text(&status, "/lastRestore/source").ends_with(&folder), "{}", status["lastRestore"]);
    site.delete_namespace().await?;
    Ok(String::new())
}
