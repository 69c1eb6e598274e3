//! Tests certificates on Kubernetes: issuance, external issuers, expiry, CA rotation, and the secrecy of private keys.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::common::{OPERATOR, beside, edit, object, up};
use super::issuer::{self, FakeIssuer, Lifetime};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, WRITER, condition, conditions, text};
use crate::poll;

/// The kubelet takes up to 90 seconds to update a mounted Secret, and a CA rotation needs three updates.
const EXCHANGE_LIMIT: Duration = Duration::from_secs(600);
/// The certificate lifetime. Each phase of a CA rotation lasts a tenth of this lifetime, and must be longer than the
/// kubelet's delay in updating mounted Secrets.
const LIFETIME_SECONDS: u32 = 1_000;

/// How long to wait when checking that the operator takes no action.
const QUIET_PERIOD: Duration = Duration::from_secs(12);

async fn members(cluster: &Cluster, name: &str) -> Result<Vec<Value>> {
    let namespace = &cluster.args.namespace;
    cluster.api.items(&format!("/api/v1/namespaces/{namespace}/pods?labelSelector=quorate.dev/cluster={name}")).await
}

pub(super) async fn secret(cluster: &Cluster, name: &str) -> Result<Value> {
    cluster.api.get(&format!("/api/v1/namespaces/{}/secrets/{name}", cluster.args.namespace)).await
}

/// The operator's default certificate lifetime, in seconds.
pub(super) const DEFAULT_LIFETIME: u32 = 90 * 86_400;

/// Restarts the operator with another lifetime for the certificates that it issues.
pub(super) async fn certificate_lifetime(cluster: &Cluster, seconds: u32) -> Result<()> {
    let (namespace, setting) = (&cluster.args.operator_namespace, format!("QUORATE_CERTIFICATE_LIFETIME={seconds}"));
    cluster.kubectl(&["-n", namespace, "set", "env", OPERATOR, &setting], None).await?;
    cluster.kubectl(&["-n", namespace, "rollout", "status", OPERATOR, "--timeout=120s"], None).await.map(drop)
}

/// Waits until every member's pod has these TLS modes and the cluster is healthy.
async fn await_tls_modes(cluster: &Cluster, name: &str, count: usize, modes: &str) -> Result<()> {
    poll::until(&format!("{count} members with TLS modes {modes}"), LIMIT, POLL, async || {
        let pod_modes: Vec<String> = members(cluster, name)
            .await?
            .iter()
            .map(|pod| pod["metadata"]["annotations"]["quorate.dev/tls"].as_str().unwrap_or("none").to_owned())
            .collect();
        ensure!(pod_modes.len() == count && pod_modes.iter().all(|s| s == modes), "{pod_modes:?}");
        Ok(())
    })
    .await?;
    up(cluster, name).await
}

/// Waits until `TLSReady` is False and the status mentions `remedy`.
async fn lacks_for_tls(cluster: &Cluster, name: &str, remedy: &str) -> Result<()> {
    poll::until(&format!("{remedy:?} to be reported"), LIMIT, POLL, async || {
        let status = object(cluster, name).await?["status"].clone();
        let reported = conditions(&status);
        ensure!(condition(&status, "TLSReady") == "False" && reported.contains(remedy), "{reported}");
        Ok(())
    })
    .await
}

fn tls_spec(mode: &str) -> Value {
    json!({"tls": {"client": {"mode": mode}, "peer": {"mode": mode}}})
}

async fn remove(cluster: &Cluster, name: &str, pods: &[&str]) -> Result<()> {
    for pod in pods {
        cluster.mine(&["delete", "pod", pod, "--grace-period=0", "--force"]).await?;
    }
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await.map(drop)
}

/// Migrates from plaintext to required TLS and back while clients write. The clients first connect without a
/// certificate, and later with one.
pub async fn off_to_required(cluster: &Cluster) -> Result<String> {
    let (name, plain, by_tls) = ("opened", "writer-plain", "writer-tls");
    let mut wanted = beside(name, 3, json!({"size": "64Mi"}));
    wanted["spec"]["tls"] = tls_spec("Disabled")["tls"].clone();
    cluster.apply(&wanted).await?;
    up(cluster, name).await?;
    let refused = edit(cluster, name, tls_spec("Required")).await;
    ensure!(refused.is_err_and(|e| format!("{e:#}").contains("one step")), "skipping a TLS mode was accepted");
    let pace = ["--pause-ms=20", "--reconnect-every=10", "--seconds-max=900"];
    cluster.writer_pod(plain, "http://opened:2379", None, &pace).await?;
    edit(cluster, name, tls_spec("Preferred")).await?;
    await_tls_modes(cluster, name, 3, "Preferred/Preferred").await?;
    cluster.writer_pod(by_tls, "https://opened:2379", Some("opened-client-tls"), &pace).await?;
    let first = cluster.stop_writer(plain).await?;
    edit(cluster, name, tls_spec("Required")).await?;
    await_tls_modes(cluster, name, 3, "Required/Required").await?;
    let etcdctl = |endpoint: &'static str| {
        let command = ["exec", by_tls, "--", "/etcdctl", endpoint, "--command-timeout=3s", "get", "x"];
        async move { cluster.mine(&command).await }
    };
    etcdctl("--endpoints=https://opened:2379").await?;
    ensure!(etcdctl("--endpoints=http://opened:2379").await.is_err(), "plaintext is still accepted");
    let second = cluster.stop_writer(by_tls).await?;
    let summaries = (first.check()?, second.check()?);
    edit(cluster, name, tls_spec("Preferred")).await?;
    await_tls_modes(cluster, name, 3, "Preferred/Preferred").await?;
    edit(cluster, name, tls_spec("Disabled")).await?;
    await_tls_modes(cluster, name, 3, "none").await?;
    for endpoint in ["--endpoints=http://opened:2379", "--endpoints=http://opened-leader:2379"] {
        cluster.exec(&["/etcdctl", endpoint, "--command-timeout=3s", "get", "x"]).await?;
    }
    remove(cluster, name, &[plain, by_tls]).await?;
    Ok(format!("plain: {}; TLS: {}", summaries.0, summaries.1))
}

/// A cluster that was created before TLS became the default has no defaults annotation, and must remain unchanged.
pub async fn older(cluster: &Cluster) -> Result<String> {
    let name = "elder";
    let mut wanted = beside(name, 1, json!({"size": "64Mi"}));
    wanted["spec"]["tls"] = tls_spec("Disabled")["tls"].clone();
    wanted["spec"]["network"] = json!({"policy": "Disabled"});
    // Set these values explicitly. Only the current defaults supply them, so removing the defaults annotation would
    // otherwise change them.
    wanted["spec"]["resources"] = json!({"requests": {"cpu": "10m", "memory": "64Mi"}});
    wanted["spec"]["options"] = json!({"autoCompactionRetention": "1h"});
    cluster.apply(&wanted).await?;
    up(cluster, name).await?;
    let of = async || -> Result<Vec<String>> {
        Ok(members(cluster, name).await?.iter().map(|p| text(p, "/metadata/uid")).collect())
    };
    let before = of().await?;
    cluster.mine(&["annotate", &format!("service/{name}-peer"), "quorate.dev/defaults-"]).await?;
    let listener = json!({"mode": null});
    edit(cluster, name, json!({"tls": {"client": listener, "peer": listener}, "network": {"policy": null}})).await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    await_tls_modes(cluster, name, 1, "none").await?;
    ensure!(of().await? == before, "its member was restarted");
    let policy = format!("networkpolicy/{name}");
    ensure!(cluster.mine(&["get", &policy]).await.is_err(), "it has a NetworkPolicy now");
    let put = cluster.exec(&["/etcdctl", "--endpoints=http://elder:2379", "put", "a", "b"]).await?;
    ensure!(put.contains("OK"), "a plaintext put failed: {put:?}");
    remove(cluster, name, &[]).await?;
    Ok(String::new())
}

/// A corrupted Secret is reissued, and clients keep working.
pub async fn damaged(cluster: &Cluster) -> Result<String> {
    let name = format!("{NAME}-client-tls");
    let before = secret(cluster, &name).await?;
    let spoil = r#"[{"op":"remove","path":"/data/tls.key"}]"#;
    cluster.mine(&["patch", "secret", &name, "--type=json", "-p", spoil]).await?;
    poll::until("the Secret to be repaired", LIMIT, POLL, async || {
        let now = secret(cluster, &name).await?;
        ensure!(now["data"]["tls.key"].is_string(), "it has no key");
        ensure!(now["data"]["tls.crt"] != before["data"]["tls.crt"], "the certificate has not been reissued");
        Ok(())
    })
    .await?;
    let since = Instant::now();
    poll::until("etcdctl to work with the reissued key", LIMIT, POLL, async || {
        // The kubelet may have mounted the corrupted Secret. It refreshes the files when the pod changes, and otherwise
        // once a minute.
        let annotation = format!("refreshed-after-ms={}", since.elapsed().as_millis());
        cluster.mine(&["annotate", "pod", WRITER, "--overwrite", &annotation]).await?;
        cluster.etcdctl(&["put", "from", "a pod"]).await
    })
    .await?;
    Ok(String::new())
}

/// Leaf certificates and the CA are rotated while a writer keeps reconnecting. No request may fail.
pub async fn rotation(cluster: &Cluster) -> Result<String> {
    let (writer, client) = ("writer-rotation", format!("{NAME}-client-tls"));
    let pods = async || -> Result<BTreeSet<String>> {
        Ok(members(cluster, NAME).await?.iter().map(|p| text(p, "/metadata/uid")).collect())
    };
    let before = (secret(cluster, &client).await?, pods().await?);
    let issuer = |secret: &Value| secret["metadata"]["annotations"]["quorate.dev/issuer"].clone();
    let old = issuer(&before.0).as_str().context("the client's Secret does not name its issuer")?.to_owned();
    certificate_lifetime(cluster, LIFETIME_SECONDS).await?;
    let pace = ["--pause-ms=20", "--reconnect-every=5", "--seconds-max=1800"];
    cluster.writer_pod(writer, "https://orders:2379", Some(&client), &pace).await?;
    let since = Instant::now();
    let ask = format!("quorate.dev/rotate-authority={old}");
    cluster.mine(&["annotate", &format!("qcc/{NAME}"), &ask, "--overwrite"]).await?;
    poll::until("the old CA to be dropped", EXCHANGE_LIMIT, POLL, async || {
        let ca = secret(cluster, &format!("{NAME}-tls-ca")).await?;
        let now = secret(cluster, &client).await?;
        ensure!(issuer(&now) != old.as_str(), "clients still have a certificate from the old CA");
        ensure!(ca["data"]["previous.crt"].is_null(), "the old CA is still trusted");
        let status = cluster.status().await?;
        ensure!(condition(&status, "TLSReady") == "True", "{}", conditions(&status));
        Ok(())
    })
    .await?;
    let took = since.elapsed().as_secs();
    // Keep writing until the old CA has also been removed from the members' mounted files.
    tokio::time::sleep(Duration::from_secs(90)).await;
    let summary = cluster.stop_writer(writer).await?;
    let writes = summary.check()?;
    ensure!(
        summary.unknown == 0 && summary.unconnected == 0,
        "{} writes and {} connections failed",
        summary.unknown,
        summary.unconnected
    );
    ensure!(pods().await? == before.1, "members were restarted to load new certificates");
    certificate_lifetime(cluster, DEFAULT_LIFETIME).await?;
    cluster.mine(&["delete", "pod", writer, "--grace-period=0", "--force"]).await?;
    Ok(format!("{writes}, 0 connections refused, rotated in {took} s"))
}

/// Certificates must be renewed even while the cluster is paused or its spec is invalid, because they expire in any
/// state.
pub async fn renewed_while_held(cluster: &Cluster) -> Result<String> {
    const SECONDS: u32 = 150;
    let name = "held";
    certificate_lifetime(cluster, SECONDS).await?;
    let outcome = async {
        cluster.apply(&beside(name, 1, json!({"size": "64Mi"}))).await?;
        up(cluster, name).await?;
        let client = format!("{name}-client-tls");
        let refused = json!({"requests": {"cpu": "2"}, "limits": {"cpu": "1"}});
        for spec in [json!({"paused": true}), json!({"paused": false, "resources": refused})] {
            edit(cluster, name, spec).await?;
            let before = secret(cluster, &client).await?["data"]["tls.crt"].clone();
            poll::until("another certificate", LIMIT, POLL, async || {
                ensure!(
                    secret(cluster, &client).await?["data"]["tls.crt"] != before,
                    "the certificate has not been renewed"
                );
                Ok(())
            })
            .await?;
        }
        Ok(String::new())
    };
    let outcome = outcome.await;
    certificate_lifetime(cluster, DEFAULT_LIFETIME).await?;
    cluster.mine(&["delete", "consistentcluster", name, "--ignore-not-found", "--timeout=120s"]).await?;
    outcome
}

/// Lists a cluster's Certificate resources.
async fn certificates(cluster: &Cluster, name: &str) -> Result<Vec<Value>> {
    let namespace = &cluster.args.namespace;
    let path = format!(
        "/apis/cert-manager.io/v1/namespaces/{namespace}/certificates?labelSelector=quorate.dev/cluster={name}"
    );
    cluster.api.items(&path).await
}

/// Acts as cert-manager until the cluster is ready: fills in each Certificate's Secret and updates its status.
async fn issue_until_up(cluster: &Cluster, ca: &FakeIssuer, name: &str, members: u64) -> Result<()> {
    let mut filled = BTreeSet::new();
    poll::until(&format!("{name} to become ready with the issued certificates"), LIMIT, POLL, async || {
        for certificate in certificates(cluster, name).await? {
            let called = text(&certificate, "/metadata/name");
            if !filled.contains(&called) {
                fill(cluster, ca, &certificate, Lifetime::Long).await?;
                filled.insert(called);
            }
        }
        let status = object(cluster, name).await?["status"].clone();
        let ready = condition(&status, "Ready") == "True" && condition(&status, "TLSReady") == "True";
        ensure!(ready && status["readyReplicas"] == members, "{}", conditions(&status));
        Ok(())
    })
    .await
}

async fn fill(cluster: &Cluster, ca: &FakeIssuer, certificate: &Value, lifetime: Lifetime) -> Result<()> {
    let name = text(certificate, "/spec/secretName");
    let made = ca.issue(&certificate["spec"], lifetime)?;
    let data = json!({"ca.crt": made.ca, "tls.crt": made.certificate, "tls.key": made.key});
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": "kubernetes.io/tls", "stringData": data,
    });
    cluster.apply(&secret).await?;
    let status = json!({"status": {"conditions": [{
        "type": "Ready", "status": "True", "reason": "Ready", "message": "issued",
        "lastTransitionTime": certificate["metadata"]["creationTimestamp"],
    }]}});
    let what = format!("certificate.cert-manager.io/{}", text(certificate, "/metadata/name"));
    cluster.mine(&["patch", &what, "--subresource=status", "--type=merge", "-p", &status.to_string()]).await.map(drop)
}

fn by_cert_manager(name: &str, replicas: u64) -> Value {
    let mut wanted = beside(name, replicas, json!({"size": "64Mi"}));
    let listener = json!({"mode": "Required", "certManager": {"issuerRef": {"name": "house"}}});
    wanted["spec"]["tls"] = json!({"client": listener, "peer": listener});
    wanted
}

/// If cert-manager's CRD is missing, the `TLSReady` condition must advise installing cert-manager. Once the CRD exists,
/// the members must use the issued certificates.
pub async fn cert_manager(cluster: &Cluster) -> Result<String> {
    let name = "certified";
    cluster.apply(&by_cert_manager(name, 1)).await?;
    lacks_for_tls(cluster, name, "install cert-manager").await?;
    cluster.kubectl(&["apply", "-f", "-"], Some(&issuer::DEFINITION.to_string())).await?;
    let ca = FakeIssuer::new()?;
    issue_until_up(cluster, &ca, name, 1).await?;
    let writer = "writer-certified";
    cluster.writer_pod(writer, "https://certified:2379", Some("certified-client-tls"), &["--seconds-max=600"]).await?;
    let reported = cluster.stop_writer(writer).await?.check()?;
    remove(cluster, name, &[writer]).await?;
    let left = certificates(cluster, name).await?.len();
    cluster.kubectl(&["delete", "crd", "certificates.cert-manager.io", "--timeout=60s"], None).await?;
    Ok(format!("{reported}; {left} Certificate objects are left for Kubernetes to garbage-collect"))
}

/// The status must report a member whose certificates have expired, while the other members keep serving. The member
/// must recover automatically once it has new certificates.
pub async fn expired(cluster: &Cluster) -> Result<String> {
    let (name, writer) = ("lapsed", "writer-lapsed");
    cluster.kubectl(&["apply", "-f", "-"], Some(&issuer::DEFINITION.to_string())).await?;
    let ca = FakeIssuer::new()?;
    cluster.apply(&by_cert_manager(name, 3)).await?;
    issue_until_up(cluster, &ca, name, 3).await?;
    let pace = ["--pause-ms=20", "--reconnect-every=10", "--seconds-max=900"];
    cluster.writer_pod(writer, "https://lapsed-leader:2379", Some("lapsed-client-tls"), &pace).await?;
    let status = object(cluster, name).await?["status"].clone();
    let follower = status["members"].as_array().into_iter().flatten().find(|m| m["role"] == "Follower");
    let victim = text(follower.context("there is no follower")?, "/name");
    let own = async || -> Result<Vec<Value>> {
        let all = certificates(cluster, name).await?;
        Ok(all.into_iter().filter(|c| text(c, "/metadata/name").starts_with(&victim)).collect())
    };
    for certificate in own().await? {
        fill(cluster, &ca, &certificate, Lifetime::Over).await?;
    }
    // Restart the member, which would otherwise reload its certificates only after a minute.
    cluster.delete_pods(&[&format!("{victim}-0")]).await?;
    poll::until("the expired certificate to be reported", LIMIT, POLL, async || {
        let status = object(cluster, name).await?["status"].clone();
        let reported = conditions(&status);
        ensure!(condition(&status, "TLSReady") == "False" && reported.contains("has expired"), "{reported}");
        ensure!(reported.contains(&victim) && condition(&status, "Available") == "True", "{reported}");
        ensure!(status["readyReplicas"] == 2, "{} are ready", status["readyReplicas"]);
        Ok(())
    })
    .await?;
    let since = Instant::now();
    for certificate in own().await? {
        fill(cluster, &ca, &certificate, Lifetime::Long).await?;
    }
    poll::until("the member to be ready again", LIMIT, POLL, async || {
        let status = object(cluster, name).await?["status"].clone();
        let well = condition(&status, "TLSReady") == "True" && condition(&status, "Ready") == "True";
        ensure!(well && status["readyReplicas"] == 3, "{}", conditions(&status));
        Ok(())
    })
    .await?;
    let back = since.elapsed().as_secs();
    let reported = cluster.stop_writer(writer).await?.check()?;
    remove(cluster, name, &[writer]).await?;
    cluster.kubectl(&["delete", "crd", "certificates.cert-manager.io", "--timeout=60s"], None).await?;
    Ok(format!("{victim} recovered {back} s after it got new certificates; {reported}"))
}

/// A marker line for detecting leaked private keys. It must appear nowhere except in a key file.
const CANARY: &str = "Q0FOQVJZLW5vYm9keS1tYXktcmVhZC10aGlzLWxpbmUtYW55d2hlcmU=";

/// Returns the lines of all private keys in these Secrets, except lines so short that they could match other text by
/// accident.
pub(super) fn key_lines(secrets: &[Value]) -> Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    for (name, data) in secrets.iter().flat_map(|s| s["data"].as_object().into_iter().flatten()) {
        if name.ends_with(".key") {
            let bytes: ByteString = serde_json::from_value(data.clone())?;
            let pem = String::from_utf8_lossy(&bytes.0).into_owned();
            lines.extend(pem.lines().filter(|l| l.len() >= 40 && !l.contains("----")).map(str::to_owned));
            lines.extend(data.as_str().map(|text| text.chars().skip(60).take(60).collect()));
        }
    }
    Ok(lines)
}

/// The spec refers to a Secret that does not exist, as happens after kustomize renames it.
pub async fn missing_secret(cluster: &Cluster) -> Result<String> {
    let name = "unkeyed";
    let mut wanted = beside(name, 1, json!({"size": "64Mi"}));
    wanted["spec"]["tls"] = json!({"client": {"mode": "Required", "secretRef": {"name": "nowhere"}}});
    cluster.apply(&wanted).await?;
    lacks_for_tls(cluster, name, "names Secret nowhere").await?;
    remove(cluster, name, &[]).await?;
    Ok(String::new())
}

/// No private key appears in a log, Event, status or pod, even if the key cannot be parsed.
pub async fn keys_not_exposed(cluster: &Cluster) -> Result<String> {
    let (name, namespace) = ("canary", cluster.args.namespace.as_str());
    let pem = |kind: &str| format!("-----BEGIN {kind}-----\n{CANARY}\n-----END {kind}-----\n");
    let data = json!({
        "ca.crt": pem("CERTIFICATE"), "tls.crt": pem("CERTIFICATE"), "tls.key": pem("PRIVATE KEY"),
    });
    let broken = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data});
    cluster.apply(&broken).await?;
    let mut wanted = beside(name, 1, json!({"size": "64Mi"}));
    wanted["spec"]["tls"] = json!({"client": {"mode": "Required", "secretRef": {"name": name}}});
    cluster.apply(&wanted).await?;
    let logs = async || -> Result<String> {
        let mut all = String::new();
        for entry in std::fs::read_dir(&cluster.args.logs)? {
            all.push_str(&String::from_utf8_lossy(&std::fs::read(entry?.path())?));
        }
        Ok(all)
    };
    poll::until("a member to log that it cannot use its certificate", LIMIT, POLL, async || {
        ensure!(logs().await?.contains("/tls-client/"), "no member has logged the error");
        Ok(())
    })
    .await?;
    cluster.mine(&["delete", "consistentcluster", name, "--timeout=120s"]).await?;
    let secrets = cluster.api.items(&format!("/api/v1/namespaces/{namespace}/secrets")).await?;
    let mut keys = key_lines(&secrets)?;
    ensure!(
        keys.contains(CANARY) && keys.len() > 8,
        "the Secrets contain only {} lines of private keys, or lack the canary, so the leak check is not meaningful",
        keys.len()
    );
    keys.insert(CANARY.trim_end_matches('=').to_owned());
    let operator = cluster.args.operator_namespace.as_str();
    let places = [
        ("the members' logs", logs().await?),
        (
            "the operator's log",
            cluster.kubectl(&["-n", operator, "logs", "--all-pods=true", "deployment/quorate-operator"], None).await?,
        ),
        ("the Events", cluster.mine(&["get", "events", "-o", "json"]).await?),
        ("the status", cluster.mine(&["get", "qcc", "-o", "json"]).await?),
        ("pods and records", cluster.mine(&["get", "pods,statefulsets", "-o", "json"]).await?),
    ];
    for (place, contents) in &places {
        ensure!(contents.len() > 200, "{place}: the output is too short to check for leaked private keys");
        ensure!(!keys.iter().any(|line| contents.contains(line.as_str())), "a key is in {place}");
    }
    cluster.mine(&["delete", "secret", name]).await?;
    let searched: usize = places.iter().map(|(_, contents)| contents.len()).sum();
    Ok(format!("{} lines of keys, none in {} kB", keys.len(), searched / 1_000))
}
