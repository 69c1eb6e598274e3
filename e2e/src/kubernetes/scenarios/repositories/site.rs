//! The environment of a backup scenario: a namespace under the restricted Pod Security Standard, and a local S3 server
//! that outlives the namespace.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, anyhow, ensure};
use quorate_testbed::TempCa;
use quorate_testbed::faults::TcpProxy;
use quorate_testbed::s3::{ACCESS_KEY, BUCKET, S3Server, SECRET_KEY};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::restore_watch::RestoreWatch;
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, text};
use crate::kubernetes::false_status;
use crate::poll;

const POD_SECURITY: &str = "pod-security.kubernetes.io/enforce";
const ENCRYPTION_KEY: &str = "0123456789abcdefghijklmnopqrstuvwxyz\r\n";

pub struct BackupSite {
    pub cluster: Cluster,
    pub s3: S3Server,
    test_ca: TempCa,
    /// The proxy through which pods reach the S3 server.
    proxy: TcpProxy,
    restores: RestoreWatch,
}

pub fn secret(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})
}

pub fn credentials(name: &str, secret_key: &str) -> Value {
    secret(name, json!({"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": format!("{secret_key}\n")}))
}

impl BackupSite {
    pub async fn start(suite: &Cluster, name: &str) -> Result<BackupSite> {
        let mut cluster = Cluster { args: suite.args.clone(), api: suite.api.clone() };
        cluster.args.namespace = format!("{}-{name}", suite.args.namespace);
        let test_ca = TempCa::generate();
        let s3 = S3Server::start_tls(&test_ca);
        let port = s3.endpoint().trim_start_matches("https://").parse::<SocketAddr>()?.port();
        let proxy = TcpProxy::start_routed(host_address(suite).await?, move || vec![port]).await?;
        let restores = RestoreWatch::start(suite.api.clone(), &cluster.args.namespace, s3.env(), ENCRYPTION_KEY)?;
        let site = BackupSite { cluster, s3, test_ca, proxy, restores };
        site.delete_namespace().await?;
        Ok(site)
    }

    /// Reads the objects of an example manifest and substitutes the endpoint of this S3 server.
    pub fn example<const N: usize>(&self, name: &str) -> Result<[Value; N]> {
        let yaml = std::fs::read_to_string(self.cluster.args.manifest.with_file_name(name))?;
        let mut objects =
            yaml_serde::Deserializer::from_str(&yaml).map(Value::deserialize).collect::<Result<Vec<_>, _>>()?;
        for object in &mut objects {
            for pointer in ["/spec/repository", "/spec/backup/repository", "/spec/bootstrap/restore/repository"] {
                if let Some(repository) = object.pointer_mut(pointer).filter(|found| found["url"].is_string()) {
                    repository["endpoint"] = json!("https://s3");
                    repository["caSecretRef"] = json!({"name": "s3-ca"});
                    repository["timeout"] = json!("10s");
                }
            }
        }
        objects.try_into().ok().with_context(|| format!("{name} does not have {N} objects"))
    }

    /// Applies the namespace, the Secrets, the S3 server's Service and `objects` in one `kubectl apply`.
    pub async fn apply(&self, objects: &[&Value]) -> Result<()> {
        let namespace = json!({"name": self.cluster.args.namespace, "labels": {POD_SECURITY: "restricted"}});
        let base = [
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": namespace}),
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s3"}, "spec": {"ports": [{"port": 443}]}}),
            json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": {"name": "s3", "labels": {"kubernetes.io/service-name": "s3"}},
                "addressType": if self.proxy.address.is_ipv4() { "IPv4" } else { "IPv6" },
                "ports": [{"port": self.proxy.address.port()}], "endpoints": [{"addresses": [self.proxy.address.ip()]}],
            }),
            secret("s3-ca", json!({"ca.crt": std::fs::read_to_string(self.test_ca.ca())?})),
            secret("backup-key", json!({"encryption.key": ENCRYPTION_KEY})),
            credentials("backup-credentials", SECRET_KEY),
        ];
        let items: Vec<&Value> = base.iter().chain(objects.iter().copied()).collect();
        self.cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items})).await.map(drop)
    }

    /// Waits until the S3 server responds and the Service through which pods reach it exists.
    pub async fn await_storage(&self) -> Result<()> {
        poll::until("the S3 server", LIMIT, POLL, async || {
            self.cluster.mine(&["get", "service/s3", "endpointslice/s3"]).await?;
            TcpStream::connect(self.proxy.address).await?;
            self.s3.request("GET", BUCKET, "").map(drop).map_err(|why| anyhow!("GET {BUCKET}: {why}"))
        })
        .await
    }

    /// Deletes every object in the bucket. The bucket must contain fewer than a thousand objects.
    pub fn empty_bucket(&self) -> Result<()> {
        let request =
            |method, path: &str| self.s3.request(method, path, "").map_err(|why| anyhow!("{method} {path}: {why}"));
        for entry in request("GET", BUCKET)?.split("<Key>").skip(1) {
            let (key, _) = entry.split_once("</Key>").context("the listing is invalid")?;
            request("DELETE", &format!("{BUCKET}/{key}"))?;
        }
        Ok(())
    }

    /// Waits for the next successful restore of a backup that a status lists. Returns the number of successful restores
    /// so far.
    pub async fn await_restore(&self) -> Result<usize> {
        let before = self.restores.successes();
        poll::until("a restore of a backup that the status lists", LIMIT, POLL, async || {
            let successes = self.restores.successes();
            ensure!(successes > before, "none has succeeded yet");
            Ok(successes)
        })
        .await
    }

    /// Deletes the namespace. Every scenario ends with this call, so it also checks that the backups reported as
    /// restorable could be restored.
    pub async fn delete_namespace(&self) -> Result<()> {
        false_status::check(&[], &self.restores.take())?;
        // Delete the pods immediately, because the suite's clients ignore SIGTERM.
        self.cluster.mine(&["delete", "pods", "-l", "app", "--now"]).await?;
        self.cluster
            .kubectl(&["delete", "namespace", &self.cluster.args.namespace, "--ignore-not-found"], None)
            .await
            .map(drop)
    }

    /// Lowers Pod Security enforcement to `baseline` while `start` launches one of the suite's client pods.
    pub async fn admit(&self, start: impl Future<Output = Result<()>>) -> Result<()> {
        let path = format!("/api/v1/namespaces/{}", self.cluster.args.namespace);
        let enforce = async |level: &str| {
            self.cluster.api.merge(&path, &json!({"metadata": {"labels": {POD_SECURITY: level}}})).await
        };
        enforce("baseline").await?;
        start.await?;
        enforce("restricted").await.map(drop)
    }

    /// Waits for a cluster, and starts a continuous writer in the pod `NAME-writer`.
    pub async fn connect(&self, name: &str) -> Result<()> {
        self.reason(&format!("consistentclusters/{name}"), "Ready", "True").await?;
        let (endpoint, secret) = (format!("https://{name}:2379"), format!("{name}-client-tls"));
        self.admit(self.cluster.writer_pod(&format!("{name}-writer"), &endpoint, Some(&secret), &["--pause-ms=500"]))
            .await
    }

    pub async fn etcdctl(&self, name: &str, args: &[&str]) -> Result<String> {
        let (pod, endpoints) = (format!("{name}-writer"), format!("--endpoints=https://{name}:2379"));
        let command = [&["exec", &pod, "--", "/etcdctl", &endpoints], args].concat();
        poll::until("etcdctl to succeed", LIMIT, POLL, async || self.cluster.mine(&command).await).await
    }

    pub async fn values(&self, name: &str, prefix: &str) -> Result<Vec<String>> {
        Ok(self
            .etcdctl(name, &["get", "--prefix", prefix, "--print-value-only"])
            .await?
            .lines()
            .map(str::to_owned)
            .collect())
    }

    /// Writes to the cluster `orders`, and waits until the schedule's restore window includes the write. Returns its
    /// revision.
    pub async fn archived(&self, schedule: &str, write: &[&str]) -> Result<i64> {
        let response: Value = serde_json::from_str(&self.etcdctl("orders", &[write, &["-w", "json"]].concat()).await?)?;
        let revision = response["header"]["revision"].as_i64().context("the response has no revision")?;
        self.until(schedule, |found| found["status"]["window"]["toRevision"].as_i64() >= Some(revision)).await?;
        Ok(revision)
    }

    /// Waits until a custom resource, given as `PLURAL/NAME`, satisfies `holds`. Returns the status of the resource.
    pub async fn until(&self, resource: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let path = format!("/apis/quorate.dev/v1alpha1/namespaces/{}/{resource}", self.cluster.args.namespace);
        poll::until(resource, 2 * LIMIT, POLL, async || {
            let mut found = self.cluster.api.get(&path).await?;
            ensure!(holds(&found), "{}", found["status"]);
            Ok(found["status"].take())
        })
        .await
    }

    /// Waits until the condition of type `kind` reflects the current generation, and its reason or its status equals
    /// `wanted`.
    pub async fn reason(&self, resource: &str, kind: &str, wanted: &str) -> Result<Value> {
        let holds = |found: &Value| {
            let conditions = found["status"]["conditions"].as_array().into_iter().flatten();
            let mut current =
                conditions.filter(|c| c["type"] == kind && c["observedGeneration"] == found["metadata"]["generation"]);
            current.any(|c| c["reason"] == wanted || c["status"] == wanted)
        };
        self.until(resource, holds).await.with_context(|| format!("{kind} is not {wanted}"))
    }
}

/// This machine's address on the network of the nodes.
async fn host_address(cluster: &Cluster) -> Result<IpAddr> {
    let node = cluster.api.get(&format!("/api/v1/nodes/{}", cluster.quiet_node().await?)).await?;
    let node: IpAddr = text(&node, "/status/addresses/0/address").parse()?;
    // Connecting a UDP socket selects a route and sends nothing.
    let socket = std::net::UdpSocket::bind(if node.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect((node, 1))?;
    Ok(socket.local_addr()?.ip())
}
